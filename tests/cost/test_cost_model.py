"""The cost of a call before any placement: on the cheapest hardware on offer that holds the member."""

from __future__ import annotations

import pytest

from coe.cost.capacity import fits
from coe.cost.machines import offers
from coe.cost.model import monthly_usd, price_factor, unit_costs, usage_line, usd_per_item
from coe.errors import InvalidInput
from coe.types import Prices, Profiles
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
