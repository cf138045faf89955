"""The cost of a call before any placement: on the cheapest hardware on offer that holds the member."""

from __future__ import annotations

import pytest

from coe.cost.capacity import fits
from coe.cost.machines import offers
from coe.cost.model import (
    monthly_mistakes_usd,
    monthly_usd,
    node_lines,
    price_factor,
    saved_share,
    unit_costs,
    usage_line,
    usd_per_busy_s,
    usd_per_item,
    without_profile,
)
from coe.errors import InvalidInput
from coe.types import PlannedNodes, Prices, Profiles, RouterPlacement
from tests.support import factories

SLOW = factories.profile("m", "T4", 0.01)  # batch b takes 0.01 * (2 + b) seconds
FAST = factories.profile("m", "A100", 0.001)
T4 = factories.offer(usd_per_hour=3.6)
A100 = factories.offer("a100-node", "A100", 18.0)


def costs(prices: Prices, batch: float | None = None, **changes: float) -> float:
    profiles = Profiles(profiles=tuple(p.model_copy(update=changes) for p in (SLOW, FAST)))
    return unit_costs(["m"], profiles, prices, batch)["m"]


def test_a_call_by_hand() -> None:
    # T4 at $0.001 per second, one item in 0.03 s: $0.00003; A100 at $0.005 per second, 0.003 s: $0.000015
    assert costs(Prices(offers=(T4,)), batch=1) == pytest.approx(30e-6)
    assert costs(Prices(offers=(T4, A100)), batch=1) == pytest.approx(15e-6)
    # in batches of 16: 0.18 s and 0.018 s, shared by 16
    assert costs(Prices(offers=(T4, A100))) == pytest.approx(0.018 * 0.005 / 16)


def test_a_load_that_fills_more_than_the_largest_profiled_batch_counts_as_that_one() -> None:
    assert costs(Prices(offers=(T4,)), batch=51.0) == pytest.approx(usd_per_item(SLOW, T4, 16))


def test_hardware_that_cannot_be_had_or_is_too_small_has_no_price() -> None:
    sold_out = A100.model_copy(update={"quota": 0})
    assert costs(Prices(offers=(T4, sold_out)), batch=1) == pytest.approx(30e-6)
    small = A100.model_copy(update={"accelerator_memory_gib": 2.0})
    assert costs(Prices(offers=(T4, small)), batch=1, memory_gib=3.0) == pytest.approx(30e-6)
    assert fits(SLOW, T4, 1 / 8)
    assert not fits(SLOW, T4, 1 / 16), "its process needs memory beside the model"


@pytest.mark.parametrize(
    ("machine", "memory_gib", "share", "expected"),
    [
        ("aws/g6.xlarge", 21.0, 1.0, True),
        ("aws/g6.xlarge", 23.0, 1.0, False),  # an L4 is sold as 24 GB, and has 22.35 GiB
        ("aws/g6.xlarge", 22.0, 1.0, False),  # CUDA needs the rest
        ("aws/g5.xlarge", 11.0, 0.5, False),  # and needs it in each of two processes
        ("aws/g6e.xlarge", 46.0, 1.0, False),
        ({"aws/g6.xlarge": {"accelerator_memory_gib": 24}}, 23.0, 1.0, True),  # what the user states
    ],
)
def test_a_model_is_placed_where_its_memory_is(
    machine: str | dict[str, dict[str, float]], memory_gib: float, share: float, expected: bool
) -> None:
    offer = next(o for o in offers([machine]).offers if o.accelerators_per_node)
    assert fits(SLOW.model_copy(update={"memory_gib": memory_gib}), offer, share) == expected


def test_members_that_cannot_be_priced_are_all_named() -> None:
    profiles = Profiles(profiles=(SLOW.model_copy(update={"memory_gib": 17.0}),))
    with pytest.raises(InvalidInput) as caught:
        unit_costs(["m", "other"], profiles, Prices(offers=(T4,)))
    big, unknown = caught.value.problems
    assert "profiles: m: does not fit on any available accelerator with a nonzero quota, got 17 GiB" in str(big)
    assert "profiles: other: has no profile on any available accelerator" in str(unknown)


def test_a_usage_line_is_hours_times_price() -> None:
    line = usage_line(1, "m", T4.node_type, device_hours=0.5, price=0.9)
    assert (line.name, line.quantity, line.unit) == ("tier 2: m on t4-node", 0.5, "busy device-h")
    assert line.unit_price_usd == pytest.approx(0.9)
    assert line.usd == pytest.approx(0.45)


def test_gpus_and_vcpus_divide_a_nodes_price_by_the_nodes_that_each_would_fill() -> None:
    """A node has 2 GPUs and 14 vCPUs for models. 6 GPUs fill three nodes and 14 vCPUs one, so they pay 3/4 and 1/4."""
    node = factories.offer(accelerators_per_node=2, vcpus=16.0)

    assert price_factor(node, 6, 14, on_vcpus=False) == pytest.approx(3 / 4)
    assert 14 * price_factor(node, 6, 14, on_vcpus=True) == pytest.approx(2 * 1 / 4)
    assert price_factor(node, 6, 0, on_vcpus=False) is None
    assert price_factor(node.cpu_side, 0, 14, on_vcpus=True) is None


def test_a_batch_that_does_not_fit_is_priced_at_the_largest_that_does() -> None:
    timings = tuple(each.model_copy(update={"memory_gib": 2.0 + 2 * each.batch_size}) for each in SLOW.timings)
    profiles = Profiles(profiles=(SLOW.model_copy(update={"timings": timings}),))

    assert unit_costs(["m"], profiles, Prices(offers=(T4,)), 16) == {"m": pytest.approx(0.06 * 0.001 / 4)}


def test_a_model_without_a_gpu_profile_is_priced_at_a_typical_vcpu_beside_the_gpu() -> None:
    profiles = Profiles(profiles=(factories.profile("m", T4.cpu_side.accelerator, 0.01),))

    assert unit_costs(["m"], profiles, Prices(offers=(T4,)), 1) == {"m": pytest.approx(0.03 * 0.045 / 3600)}


def test_a_smaller_batch_counts_only_where_the_loads_batch_may_not_fit():
    """Batches above four are slow here, but the load fills them."""
    timings = tuple(t.model_copy(update={"latency_p50_s": 9.0}) if t.batch_size > 4 else t for t in SLOW.timings)
    sized = tuple(t.model_copy(update={"memory_gib": 2.0 * t.batch_size}) for t in SLOW.timings)

    assert costs(Prices(offers=(T4,)), batch=16, timings=timings) == pytest.approx(0.001 * 9 / 16)
    assert costs(Prices(offers=(T4,)), batch=16, timings=sized) == pytest.approx(0.001 * 0.06 / 4)


def test_a_month_has_730_hours_of_rent_and_of_mistakes():
    assert monthly_usd(2.0, 5.0, None) == 1460
    assert monthly_usd(2.0, 5.0, 0.001) == pytest.approx(1460 + 730 * 18)
    assert monthly_mistakes_usd(5.0, None) is None
    assert monthly_mistakes_usd(5.0, 0.0) == 0


@pytest.mark.parametrize(("baseline_usd", "saved"), [(120.0, 0.75), (20.0, -0.5), (0.0, None), (None, None)])
def test_the_saving_is_a_share_of_the_baselines_cost(baseline_usd, saved):
    assert saved_share(30.0, baseline_usd) == saved


def test_a_replica_pays_for_its_share_of_one_of_the_nodes_gpus():
    node = factories.offer(usd_per_hour=9.0, accelerators_per_node=4)

    assert usd_per_busy_s(node, 0.4) == pytest.approx(0.9 / 3600)


def test_gpus_and_vcpus_that_fill_parts_of_nodes_pay_the_whole_price_together():
    """A node has 4 GPUs and 28 vCPUs for models. 6 GPUs fill 1.5 nodes and 70 vCPUs 2.5, so they pay 3/8 and 5/8."""
    node = factories.offer(accelerators_per_node=4, vcpus=32.0)

    assert price_factor(node, 6, 70, on_vcpus=False) == pytest.approx(3 / 8)
    assert 28 * price_factor(node, 6, 70, on_vcpus=True) == pytest.approx(4 * 5 / 8)


def test_replicas_that_share_a_gpu_are_cheaper_if_they_spend_time_on_the_host():
    """Of 0.03 s, the GPU computes for 0.01 s. Four replicas on its four vCPUs keep it busy."""
    timing = SLOW.timings[0].model_copy(update={"host_s": 0.02})

    assert costs(Prices(offers=(T4,)), timings=(timing,)) == pytest.approx(0.01 * 0.001)
    assert costs(Prices(offers=(T4,)), timings=(timing,), memory_gib=12.0) == pytest.approx(0.03 * 0.001)


def test_a_server_is_priced_only_on_nodes_with_enough_gpus():
    two_gpus = factories.offer("two-t4", usd_per_hour=14.4, accelerators_per_node=2)

    assert costs(Prices(offers=(T4, two_gpus)), batch=1, devices=2.0) == pytest.approx(0.03 * 0.002)


def test_a_model_that_needs_the_memory_of_several_vcpus_pays_for_all_of_them():
    """Each vCPU has 4 GiB and costs $0.001 a second. 7 GiB need two, and the second does not shorten the call."""
    cpus = factories.offer("cpu-node", "CPU-node", 14.4, accelerators_per_node=0, accelerator_memory_gib=0.0)
    profiles = Profiles(profiles=(factories.profile("m", "CPU-node", 0.01, memory_gib=7.0),))

    assert unit_costs(["m"], profiles, Prices(offers=(T4, cpus)), 1) == {"m": pytest.approx(2 * 0.03 * 0.001)}


def test_a_missing_profile_is_reported_with_the_models_own_profiles_and_a_similar_name():
    profiled_on = {"a": "H100", "middle": "A100-40GB", "z": "TPU"}
    profiles = Profiles(profiles=tuple(factories.profile(*pair, 0.01) for pair in profiled_on.items()))

    similar, unlike, unknown = without_profile(["Middle".lower(), "z", "new"], Prices(offers=(T4, A100)), profiles)

    assert "got profiles only on A100-40GB" in str(similar)
    assert similar.remedy == "check whether A100-40GB is an alias of A100; otherwise profile it on one of: A100, T4"
    assert "got profiles only on TPU" in str(unlike)
    assert unlike.remedy == unknown.remedy == "profile it on one of: A100, T4"
    assert "profiles only" not in str(unknown)


def rented(offer, count):
    return PlannedNodes(count=count, **offer.model_dump(include=set(PlannedNodes.model_fields)))


def test_node_lines_separate_the_routers_share_of_their_instance_type():
    """Three routers take one vCPU each, or three quarters of a node."""
    cpus = factories.offer("cpu-node", "CPU-node", 0.4, accelerators_per_node=0)
    router = RouterPlacement(node_type="CPU-node".lower(), replicas=3, vcpus=1)
    nodes = [rented(A100, 1), rented(cpus, 2), rented(T4, 3)]

    lines = node_lines(nodes, router, cpus, hours=10)

    assert [line.name for line in lines] == [
        "nodes: a100-node",
        "router: cpu-node",
        "nodes: cpu-node",
        "nodes: t4-node",
    ]
    assert [line.quantity for line in lines] == pytest.approx([10, 7.5, 12.5, 30])
    assert [line.unit_price_usd for line in lines] == [18, 0.4, 0.4, 3.6]
    assert [line.usd for line in lines] == pytest.approx([180, 3, 5, 108])


def test_dedicated_router_nodes_have_one_line_for_one_hour_by_default():
    cpus = factories.offer("cpu-node", "CPU-node", 0.4, accelerators_per_node=0)

    (line,) = node_lines([rented(cpus, 2)], RouterPlacement(node_type="cpu-node", replicas=2), cpus)

    assert (line.name, line.quantity, line.usd) == ("router: cpu-node", 2, 0.8)


def test_memory_that_is_known_only_for_the_largest_batch_limits_the_batch():
    timings = (*SLOW.timings[:-1], SLOW.timings[-1].model_copy(update={"memory_gib": 20.0}))

    assert costs(Prices(offers=(T4,)), batch=16, timings=timings) == pytest.approx(0.001 * 0.1 / 8)
