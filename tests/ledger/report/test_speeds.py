"""The speeds that a ledger yields, against the times that its calls were drawn from."""

from __future__ import annotations

import numpy as np
import pytest

from coe.ledger.report.pricing.measured_baseline import with_measured_baseline
from coe.ledger.report.speeds import MIN_CALLS, measure_speeds
from coe.ledger.report.sums.totals import Totals
from coe.ledger.summing import Tally
from coe.types import Cascade, Tier
from coe.types.observations import BatchCurve
from coe.types.records import BatchRun
from tests.support import report_case as case

PLAN = case.plan()
LARGE = next(placement for placement in PLAN.placements if placement.member == "large")
CURVE = BatchCurve(deployment=LARGE.deployment, batch_sizes=(1, 64), busy_s=(0.011, 0.074))
"""10 ms per call, and 1 ms per item."""


def calls(count, call_s=0.01, item_s=0.001, sizes=(1, 17), sigma=0.1, status="ok", seed=0):
    rng = np.random.default_rng(seed)
    items = rng.integers(*sizes, count)
    busy_s = (call_s + item_s * items) * rng.lognormal(-(sigma**2) / 2, sigma, count)
    pairs = zip(items.tolist(), busy_s.tolist(), strict=True)
    return [BatchRun(1, "large", LARGE.node_type, 1.0, n, case.EPOCH_S, seconds, status) for n, seconds in pairs]


def speed_of(runs, curve=CURVE, plan=PLAN):
    totals = Totals(2)
    for run in runs:
        totals.add_call(run)
    return next(iter(measure_speeds(plan, totals.calls, curves=[curve])), None)


def test_each_batch_size_gets_its_own_factor():
    speed = speed_of(calls(4000, call_s=0.002, item_s=0.003))

    assert speed.batch_range[0] == 1
    assert len(speed.slowdowns) > 2
    for size, factor, *_ in speed.slowdowns:
        assert factor == pytest.approx((0.002 + 0.003 * size) / (0.01 + 0.001 * size), rel=0.15)


def test_lines_and_hourly_sums_give_the_same_speed():
    runs = calls(500, item_s=0.004)
    tally = Tally()
    tally.add(runs)
    totals = Totals(2)
    for hour in tally.hours:
        totals.add_hour(hour)

    (from_sums,) = measure_speeds(PLAN, totals.calls, curves=[CURVE])
    assert np.array(from_sums.slowdowns) == pytest.approx(np.array(speed_of(runs).slowdowns))


def test_the_interval_covers_the_true_speed_and_noise_is_no_deviation():
    speeds = [speed_of(calls(150, sigma=0.4, seed=seed)) for seed in range(60)]

    assert np.mean([abs(speed.factor - 1) <= speed.error for speed in speeds]) >= 0.8
    assert not any(speed.deviates for speed in speeds)


def test_warm_up_and_failed_calls_do_not_count():
    runs = [*calls(5, call_s=3.0), *calls(300), *calls(100, call_s=1.0, status="failed")]
    assert speed_of(runs).factor == pytest.approx(1, rel=0.05)


def test_frequent_slow_calls_are_part_of_the_time():
    runs = [*calls(900, sizes=(1, 2)), *calls(100, call_s=0.12, sizes=(1, 2))]
    assert speed_of(runs).factor == pytest.approx(2, rel=0.1)


def test_too_few_calls_measure_nothing():
    assert speed_of(calls(MIN_CALLS - 1, item_s=0.01)) is None


@pytest.mark.parametrize(("recorded", "factor"), [(0.5, 0.5), (1, 1), (3, 1), (8, 2)])
def test_a_time_that_idle_neighbors_explain_is_no_slowdown(recorded, factor):
    shared = CURVE.model_copy(update={"max_busy_s": tuple(4 * seconds for seconds in CURVE.busy_s)})
    speed = speed_of(calls(500, call_s=recorded * 0.01, item_s=recorded * 0.001), shared)
    assert speed.factor == pytest.approx(factor, rel=0.05)


def test_a_machine_in_place_of_the_planned_nodes_measures_nothing():
    offers = tuple(offer.model_copy(update={"market": "simulated"}) for offer in PLAN.offers)
    assert speed_of(calls(500), plan=PLAN.model_copy(update={"offers": offers})) is None


def test_a_plan_that_is_its_own_baseline_gains_no_saving_from_running_slowly():
    alone = Cascade(tiers=(Tier(members=("large",)),))
    slow = speed_of(calls(4000, call_s=0.03, item_s=0.003))
    assert with_measured_baseline(PLAN, [slow], 1.0).is_repriced

    for cascade in (alone, alone.audited_by("small")):
        plan = PLAN.model_copy(update={"cascade": cascade})
        assert with_measured_baseline(plan, [slow], 1.0).plan == plan
