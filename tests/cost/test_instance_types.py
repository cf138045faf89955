"""Clouds, patterns and spellings in `machines`, and the facts about instance families."""

from __future__ import annotations

import random
from contextlib import suppress

import pytest

import coe
from coe.cost import instance_types, machines
from coe.cost.estimate import VNNI_SPEEDUP, CoreTimes
from coe.errors import InvalidInput
from coe.members.profiling.estimate import profiles_on


def types_of(entries, **options):
    return {offer.node_type: offer for offer in coe.machines(entries, **options).offers if not offer.for_routers}


def test_a_cloud_is_all_its_types_except_the_old_ones_and_virtual_gpus():
    listed = {o.node_type for o in machines.price_list().offers if (o.provider, o.market) == ("aws", "on_demand")}
    retired = {"p3.2xlarge", "p3.8xlarge", "p3.16xlarge", "p3dn.24xlarge"}
    old = retired | {name for name in listed if name.startswith("m5.")}

    assert listed - types_of(["aws"]).keys() == old | {"g6f.large", "g6f.xlarge", "g6f.2xlarge", "g6f.4xlarge"}
    assert "p3.2xlarge" in types_of(["aws", "aws/p3.2xlarge"])


@pytest.mark.parametrize(
    ("pattern", "gpus"), [("aws/g6.*", {"L4"}), ("AWS/G6*", {"L4", "L40S"}), ("g[56].xlarge", {"A10G", "L4"})]
)
def test_patterns_are_those_of_a_shell(pattern, gpus):
    assert {offer.accelerator for offer in types_of([pattern]).values()} == gpus


def test_patterns_select_spot_instances_only_on_request():
    def markets(entries, **options):
        return {offer.market for offer in types_of(entries, **options).values()}

    assert markets(["gcp"]) == {"on_demand"}
    assert markets(["gcp"], spot=True) == {"on_demand", "spot"}
    assert markets(["gcp/g2-*-spot"]) == {"spot"}


@pytest.mark.parametrize("order", [1, -1])
def test_the_most_specific_entry_wins_in_any_order(order):
    offers = types_of(["aws", {"aws/g6.*": {"quota": 0}}, {"aws/g6.xlarge": 0.5}][::order])

    assert (offers["g6.xlarge"].usd_per_hour, offers["g6.xlarge"].quota) == (0.5, None)
    assert offers["g6.2xlarge"].quota == 0
    assert offers["g5.xlarge"].quota is None


@pytest.mark.parametrize("name", ["azure/Standard_NC4as_T4_v3", "Azure/NC4as T4 v3", "standard_nc4as_t4_v3"])
def test_the_clouds_own_spellings_are_accepted(name):
    assert types_of([name]) == types_of(["azure/NC4as-T4-v3"])


def test_a_spot_price_needs_no_description_of_the_hardware():
    spot = types_of([{"aws/g6.xlarge-spot": 0.3}])["g6.xlarge-spot"]

    assert (spot.market, spot.usd_per_hour, spot.instance_type, spot.accelerator) == ("spot", 0.3, "g6.xlarge", "L4")


def test_a_described_type_belongs_to_its_cloud_and_a_server_to_its_owner():
    hardware = {"vcpus": 2, "memory_gib": 4, "usd_per_hour": 0.09}
    offers = types_of([{"aws/c8i.large": hardware}, {"lambda": hardware}])

    rented = offers["c8i.large"]
    assert (rented.provider, rented.region, rented.market) == ("aws", "us-east-1", "on_demand")
    assert offers["lambda"].market == "owned"


@pytest.mark.parametrize(
    ("entry", "message"),
    [
        ("aws/c8i.large", "{aws/c8i.large: {vcpus: 8"),
        ("aws/x9.*", "matches no current instance type"),
        ("aws/p3.*", "is retired"),
        ("aws/g7.2xlarge-spot", "{aws/g7.2xlarge-spot: "),
        ("aws/g7.*-spot", "{aws/g7.2xlarge-spot: "),
        ({"aws/g6.*": 0.5}, "cannot be set for a cloud or a pattern"),
        ({"aws": {"region": "eu-central-1"}}, "region: eu-central-1}}"),
    ],
)
def test_an_entry_without_a_price_is_one_problem_with_a_remedy(entry, message):
    with pytest.raises(InvalidInput) as refusal:
        coe.machines([entry])

    (problem,) = refusal.value.problems
    assert message in str(problem)


def test_random_entries_are_resolved_or_rejected():
    rng = random.Random(0)
    parts = ["aws", "gcp/", "/", "*", "[", "]", "!", "?", "g6.xlarge", "-spot", " ", "Standard_", "\\", "é"]
    values = [{}, 0.5, {"quota": -1}, {"region": []}, {"vcpus": 2, "memory_gib": 4, "usd_per_hour": 1}]

    for _ in range(150):
        name = "".join(rng.choices(parts, k=rng.randrange(4)))
        with suppress(InvalidInput):
            assert coe.machines([{name: rng.choice(values)}]).offers


def test_the_instruction_set_of_every_family_of_the_large_clouds_is_known():
    offers = types_of(["aws", "gcp", "azure"], spot=True)

    assert [name for name, offer in offers.items() if instance_types.has_vnni(offer) is None] == []


@pytest.mark.parametrize(("used_vnni", "slowdown"), [(True, VNNI_SPEEDUP), (False, 1), (None, 1)])
def test_int8_speed_with_vnni_is_not_assumed_without_it(used_vnni, slowdown):
    times = CoreTimes(
        member="m",
        seconds={1: 0.01},
        memory_gib=0.1,
        load_s=0,
        uses_gpu=False,
        machine="",
        code="",
        used_vnni=used_vnni,
    )
    profiles = profiles_on([times], coe.machines(["aws/c6a.large", "aws/c7i.large"]))

    zen_3_s = profiles.find("m", "CPU-c6a.large").timings[0].latency_p50_s
    sapphire_rapids_s = profiles.find("m", "CPU-c7i.large").timings[0].latency_p50_s
    assert zen_3_s == pytest.approx(slowdown * sapphire_rapids_s)
