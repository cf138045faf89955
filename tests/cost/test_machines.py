"""Machines by name: what an entry may be, and what is said of one that is wrong."""

from __future__ import annotations

import re

import pytest

from coe.cost.machines import Hardware, name_of, offers, price_list, with_cpu_nodes
from coe.cost.own_machines import GpuGroup, at_whole_price
from coe.errors import InvalidInput
from coe.project.kind import price_age_notes
from coe.types import Offer
from coe.types.hardware import provenance


def test_names_stand_for_hardware_and_price_of_the_list() -> None:
    cpu, t4 = offers(["aws/c7i.xlarge", "aws/g4dn.xlarge"]).offers
    assert (cpu.vcpus, cpu.memory_gib, cpu.usd_per_hour, cpu.accelerators_per_node) == (4, 8, 0.1785, 0)
    assert (t4.accelerator, t4.accelerator_memory_gib, t4.usd_per_hour) == ("T4", 15, 0.526)
    assert "github.com/" in t4.source


def test_your_own_price_is_one_word_and_says_that_it_is_yours() -> None:
    listed, own = offers(["aws/c7i.xlarge", {"aws/g6.xlarge": 0.55}], day="2026-12-01").offers
    assert (own.accelerator, own.usd_per_hour, own.source, own.date) == ("L4", 0.55, "your price", "2026-12-01")
    assert listed.source != own.source


@pytest.mark.parametrize(
    ("entry", "citation"),
    [
        ({"aws/g6.xlarge": 0.55}, "your own price"),
        ({"box": {"vcpus": 4, "memory_gib": 8, "usd_per_hour": 0.55}}, "your own price"),
        ({"aws/g6.xlarge": {"usd_per_hour": 0.55, "source": "our contract"}}, "our contract, your own price"),
        ({"aws/g6.xlarge": {"usd_per_hour": 0.55, "date": "2026-12-01"}}, "your price (2026-12-01, 2 days old)"),
    ],
)
def test_your_own_price_is_cited_with_a_date_only_if_you_gave_one(entry, citation):
    prices = offers([entry]).offers

    assert provenance(prices, "2026-12-03") == citation
    assert bool(price_age_notes(prices)) == ("2026" in citation)


def test_a_machine_of_ones_own_is_described() -> None:
    box = {"vcpus": 16, "memory_gib": 64, "accelerator": "RTX 4090", "usd_per_hour": 0.35}
    found = offers(["aws/c7i.xlarge", {"my-box": box}]).offer("my-box")
    assert (found.accelerator, found.accelerators_per_node, found.accelerator_memory_gib) == ("RTX-4090", 1, 24)
    assert found.market == "owned"


@pytest.mark.parametrize(
    ("machines", "said"),
    [
        pytest.param(["aws/g6.xlrge"], "is not an instance type in the price list, got 'aws/g6.xlrge'; did you mean", id="typo"),
        pytest.param(["my-box"], "describe a custom instance type: {my-box: {vcpus: 8", id="unlisted"),
        pytest.param([{"aws/c7i.large": "cheap"}], "must be a price in dollars per hour, got 'cheap'", id="no-price"),
        pytest.param([{"aws/c7i.large": -1}], "machines[0].aws/c7i.large: usd_per_hour", id="negative"),
        pytest.param([{"aws/c7i.large": {"quto": 3}}], "quto", id="unknown-key"),
        pytest.param(["aws/c7i.large", "aws/c7i.large"], "'c7i.large' is listed twice", id="twice"),
        pytest.param(["laptop", "aws/c7i.large"], "'laptop' cannot be combined with other entries", id="mixed"),
        pytest.param([], "must list at least one", id="none"),
    ],
)  # fmt: skip
def test_what_cannot_be_resolved_is_refused_with_a_remedy(machines: list, said: str) -> None:
    with pytest.raises(InvalidInput, match=re.escape(said)):
        offers(machines)


def test_the_laptop_says_that_it_is_simulated() -> None:
    fleet = offers(["laptop"])
    assert {o.market for o in fleet.offers} == {"simulated"}
    assert {o.accelerator for o in fleet.offers} >= {"T4", "L4", "A100"}


@pytest.mark.parametrize("vcpus", [1, 4])
def test_this_machine_is_one_offer_at_the_price_of_a_similar_instance(vcpus: int) -> None:
    (here,) = offers(["here"], here=lambda: Hardware(vcpus, memory_gib=15.5)).offers
    like = next(o for o in price_list().offers if f"{name_of(o)}:" in here.source)
    assert (here.node_type, here.vcpus, here.quota, here.part_of) == ("here", vcpus, 1, None)
    assert here.usd_per_hour == like.usd_per_hour
    assert like.vcpus >= vcpus


def test_a_local_gpu_that_cannot_be_rented_needs_a_price() -> None:
    hardware = Hardware(4, 16, "RTX-4090", 1)
    (here,) = offers([{"here": 0.40}], here=lambda: hardware).offers
    assert (here.usd_per_hour, here.accelerator, here.accelerator_memory_gib) == (0.40, "RTX-4090", 24)
    with pytest.raises(InvalidInput, match=re.escape("1 x RTX-4090; give its cost per hour: {here: 0.40}")):
        offers(["here"], here=lambda: hardware)


def test_a_local_gpu_whose_memory_is_not_reported_needs_it_stated() -> None:
    hardware = Hardware(20, 120, gpus=(GpuGroup("GB10", 1, 0.0),))
    with pytest.raises(InvalidInput, match="does not report the memory of the GB10"):
        offers([{"here": 0.40}], here=lambda: hardware)
    (here,) = offers([{"here": {"usd_per_hour": 0.40, "accelerator_memory_gib": 96}}], here=lambda: hardware).offers
    assert (here.accelerator, here.accelerator_memory_gib) == ("GB10", 96)


def test_each_local_gpu_type_is_priced_like_an_instance_that_has_it() -> None:
    hardware = Hardware(8, 32, gpus=(GpuGroup("T4", 1, 15), GpuGroup("L4", 1, 22.35)))
    t4, l4 = offers(["here"], here=lambda: hardware).offers
    assert [(o.node_type, o.part_of, o.quota, o.vcpus) for o in (t4, l4)] == [
        ("here-T4", "here", 1, 4),
        ("here-L4", "here", 1, 4),
    ]
    assert 0 < t4.usd_per_hour < l4.usd_per_hour


@pytest.mark.parametrize("vcpus", [2, 3, 7.5, 16])
def test_the_parts_of_a_machine_with_several_gpu_types_add_up_to_it(vcpus: float) -> None:
    gpus = {"Tesla T4": 1, "L4": 2, "RTX 4070": {"count": 5, "memory_gib": 12}}
    box = {"vcpus": vcpus, "memory_gib": 64, "usd_per_hour": 0.9, "accelerators": gpus, "quota": 3}
    parts = offers([{"box": box}]).offers

    assert [(o.node_type, o.accelerators_per_node, o.accelerator_memory_gib) for o in parts] == [
        ("box-T4", 1, 15),
        ("box-L4", 2, 22.35),
        ("box-RTX-4070", 5, 12),
    ]
    assert {(o.part_of, o.quota) for o in parts} == {("box", 3)}
    for key in ("vcpus", "memory_gib", "usd_per_hour"):
        assert sum(getattr(o, key) for o in parts) == pytest.approx(box[key])
    assert vcpus < len(parts) or min(o.vcpus for o in parts) >= 1
    assert [o.usd_per_hour for o in at_whole_price(parts)] == pytest.approx([0.9] * 3)


SERVER = {"vcpus": 16, "memory_gib": 64, "usd_per_hour": 0.2}


def test_a_gpu_outside_the_list_is_described_by_its_memory() -> None:
    (box,) = offers([{"box": SERVER | {"accelerator": "GeForce RTX 4070", "accelerator_memory_gib": 12}}]).offers
    assert (box.accelerator, box.accelerators_per_node, box.accelerator_memory_gib) == ("RTX-4070", 1, 12)


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"vcpu": 16, "memory_gib": 64, "usd_per_hour": 0.2}, "box.vcpu: is not a known key; did you mean vcpus?"),
        ({"vcpus": 16, "memory_gb": 64, "usd_per_hour": 0.2}, "box.memory_gb: is not a known key; did you mean memory_gib?"),
        ({"vcpus": 16, "memory_gib": 64, "price": 0.2}, "did you mean usd_per_hour?"),
        ({"vcpus": 16, "memory_gib": 64}, "box.usd_per_hour: is missing"),
        (SERVER | {"gpu": "T4"}, "box.gpu: is not a known key; did you mean accelerator?"),
        (SERVER | {"xyz": 1}, "box.xyz: is not a known key; use "),
        (SERVER | {"accelerator": "RTX-4070"}, "`accelerator_memory_gib: 12`"),
        (SERVER | {"accelerator": "L40SS"}, "did you mean L40S"),
        (SERVER | {"accelerator": "A100"}, "specify A100-40GB or A100-80GB"),
        (SERVER | {"accelerator": "RTX-4090", "accelerator_memory_gib": 48}, "or call it RTX-4090-48GB"),
        (SERVER | {"accelerator": "RTX-4070", "accelerator_memory_gib": "12 GB"}, "in GiB, such as 12, got '12 GB'"),
        (SERVER | {"accelerator": "RTX-4070", "accelerator_memory_gib": 12282}, "in GiB, such as 12, got 12282"),
        (SERVER | {"accelerator": ["T4", "L4"]}, "write `accelerators: {T4: 1, L4: 1}` instead of `accelerator`"),
        (SERVER | {"accelerators_per_node": 2}, "box.accelerator: is missing"),
        (SERVER | {"accelerators": ["T4", "L4"]}, "write {T4: 1, L4: 1}"),
        (SERVER | {"accelerators": {"T4": 0.5}}, "box.accelerators.T4: must be a whole number"),
        (SERVER | {"accelerators": {"T4": 1, "Tesla T4": 1}}, "names T4 twice"),
        (SERVER | {"accelerators": {"RTX-4070": 2}}, "`RTX-4070: {count: 2, memory_gib: 12}`"),
        (SERVER | {"accelerators": {"RTX-4070": {"vram": 12}}}, "RTX-4070.vram: is not a known key"),
        (SERVER | {"accelerator": "T4", "accelerators": {"L4": 1}}, "cannot be combined with accelerator"),
        (SERVER | {"accelerator": "T4", "accelerators": 2}, "write `accelerators_per_node: 2`"),
    ],
)  # fmt: skip
def test_a_mistake_in_the_description_of_a_server_is_named(keys: dict, message: str) -> None:
    with pytest.raises(InvalidInput, match=re.escape(message)) as error:
        offers([{"box": keys}])
    assert "is not an instance type" not in str(error.value)


def test_every_machine_of_the_list_has_one_name() -> None:
    machines: list[Offer] = [o for o in price_list().offers if o.market != "serverless"]
    assert len(machines) == len({name_of(o).lower() for o in machines}) > 150


@pytest.mark.parametrize(
    "machines",
    [
        ["aws/g6.xlarge"],
        ["aws/g6.xlarge", "gcp/g2-standard-4"],
        [{"aws/g6.xlarge": {"usd_per_hour": 1.0, "region": "eu-central-1"}}],
        [{"gpu": SERVER | {"accelerator": "RTX-4090", "quota": 1}}, {"cpu": SERVER | {"quota": 1}}],
    ],
)
def test_no_instance_type_is_added_if_a_listed_one_can_run_the_router(machines: list) -> None:
    assert [offer.for_routers for offer in offers(machines).offers] == [False] * len(machines)


def test_spot_machines_and_small_quotas_do_not_suit_the_routers() -> None:
    spot, added = offers(["gcp/n2d-standard-2-spot"]).offers
    assert (spot.market, added.market, added.provider, added.for_routers) == ("spot", "on_demand", "gcp", True)

    few = offers([{name_of(added): {"quota": 1}}], routers=2).offers
    assert [(o.quota, o.for_routers) for o in few] == [(1, False), (None, True)]
    assert few[1].node_type != added.node_type


def test_each_provider_gets_a_cpu_type_of_its_own_for_a_gateway() -> None:
    """A plan uses one of them, so that each must be complete."""
    prices = with_cpu_nodes(offers(["aws/g6.xlarge", "gcp/g2-standard-4"]))
    added = [(o.provider, o.accelerators_per_node) for o in prices.offers if o.for_routers]
    assert added == [("aws", 0), ("gcp", 0)]


def test_no_router_is_added_in_another_region() -> None:
    """A cluster has one region, and the list knows the prices of one."""
    gpu = {"aws/g6.xlarge": {"usd_per_hour": 1.0, "region": "eu-central-1", "quota": 1}}
    with pytest.raises(InvalidInput, match=r"CPU-only instance type in eu-central-1.*usd_per_hour: PRICE"):
        offers([gpu], routers=2)
