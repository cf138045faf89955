"""Machines by name: what an entry may be, and what is said of one that is wrong."""

from __future__ import annotations

import re

import pytest

from coe.cost.machines import Hardware, name_of, offers, price_list
from coe.errors import InvalidInput
from coe.types import Offer


def test_names_stand_for_hardware_and_price_of_the_list() -> None:
    cpu, t4, _ = offers(["aws/c7i.xlarge", "aws/g4dn.xlarge"]).offers
    assert (cpu.vcpus, cpu.memory_gib, cpu.usd_per_hour, cpu.accelerators_per_node) == (4, 8, 0.1785, 0)
    assert (t4.accelerator, t4.accelerator_memory_gib, t4.usd_per_hour) == ("T4", 15, 0.526)
    assert "github.com/" in t4.source


def test_your_own_price_is_one_word_and_says_that_it_is_yours() -> None:
    listed, own, _ = offers(["aws/c7i.xlarge", {"aws/g6.xlarge": 0.55}], day="2026-12-01").offers
    assert (own.accelerator, own.usd_per_hour, own.source, own.date) == ("L4", 0.55, "your own price", "2026-12-01")
    assert listed.source != own.source


def test_a_machine_of_ones_own_is_described() -> None:
    box = {"vcpus": 16, "memory_gib": 64, "accelerator": "RTX 4090", "usd_per_hour": 0.35}
    found = offers(["aws/c7i.xlarge", {"my-box": box}]).offer("my-box")
    assert (found.accelerator, found.accelerators_per_node, found.accelerator_memory_gib) == ("RTX-4090", 1, 24)
    assert found.market == "owned"


@pytest.mark.parametrize(
    ("machines", "said"),
    [
        pytest.param(["aws/g6.xlrge"], "is not an instance type in the price list, got 'aws/g6.xlrge'; did you mean", id="typo"),
        pytest.param(["g6.xlarge"], "did you mean aws/g6.xlarge", id="without-provider"),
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


def test_the_parts_of_this_machine_cost_what_it_costs() -> None:
    router, rest = offers(["here"], here=lambda: Hardware(vcpus=4, memory_gib=15.5)).offers
    like = next(o for o in price_list().offers if name_of(o) in rest.source)
    assert router.usd_per_hour + rest.usd_per_hour == pytest.approx(like.usd_per_hour)
    assert (router.vcpus, rest.vcpus, like.vcpus) == (1, 3, 4)
    _, mine = offers([{"here": 0.40}], here=lambda: Hardware(4, 16, "RTX-4090", 1)).offers
    assert (mine.usd_per_hour, mine.accelerator) == (pytest.approx(0.30), "RTX-4090")


def test_every_machine_of_the_list_has_one_name() -> None:
    machines: list[Offer] = [o for o in price_list().offers if o.market != "serverless"]
    assert len(machines) == len({name_of(o).lower() for o in machines}) > 150


def test_routers_get_a_small_machine_of_the_same_provider() -> None:
    dear, router = offers(["aws/g6.xlarge"], routers=2).offers
    assert (router.provider, router.accelerators_per_node, router.for_routers) == (dear.provider, 0, True)
    assert router.usd_per_hour < 0.1
    assert offers([f"aws/{router.node_type}"]).offers == (router.model_copy(update={"for_routers": False}),)


def test_spot_machines_and_small_quotas_do_not_suit_the_routers() -> None:
    without = offers(["gcp/g2-standard-4"]).offers
    spot = offers(["gcp/g2-standard-4", "gcp/n2d-standard-2-spot"]).offers
    assert (spot[0], spot[-1]) == without
    small = without[-1]
    few = offers([{name_of(small): {"quota": 1}}], routers=2).offers
    assert [(o.quota, o.for_routers) for o in few] == [(1, False), (None, True)]
    assert few[1].node_type != small.node_type


def test_each_provider_gets_a_router_machine_of_its_own() -> None:
    """A plan uses one of them, so that each must be complete."""
    aws, gcp = offers(["aws/g6.xlarge"]).offers, offers(["gcp/g2-standard-4"]).offers
    assert set(offers(["aws/g6.xlarge", "gcp/g2-standard-4"]).offers) == {*aws, *gcp}


def test_no_router_is_added_in_another_region() -> None:
    """A cluster has one region, and the list knows the prices of one."""
    gpu, plain = (
        {name: {"usd_per_hour": 1.0, "region": "eu-central-1"}} for name in ("aws/g6.xlarge", "aws/c7i.xlarge")
    )
    assert [offer.node_type for offer in offers([gpu, plain]).offers] == ["g6.xlarge", "c7i.xlarge"]
    with pytest.raises(
        InvalidInput,
        match=r"machines: the router needs an on-demand, CPU-only instance type in eu-central-1.*add one with its price",
    ):
        offers([gpu])
