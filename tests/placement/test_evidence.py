"""Measurements correct the profiles and the sample, and keep a plan steady."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest

from coe.cascade.evaluate import route
from coe.ledger.report.reach import measure_reach
from coe.placement.corrections import corrected_profiles, reweighted, seconds_at
from coe.placement.evidence import ServedTraffic, served_version
from coe.placement.stored_timings import Estimates
from coe.placement.timing_evidence import updated_timings
from coe.types import Cascade, Profiles, Tier
from coe.types.billing import DAY_S
from coe.types.observations import Observations, ObservedReach
from tests.support.planning.misestimated import QUERIES, Conditions, draw_project
from tests.support.planning.replanning import operate
from tests.support.planning.shared_results import shared_results
from tests.support.planning.small_projects import TABLE

pytestmark = pytest.mark.slow


def without_jitter(profile):
    timings = tuple(timing.model_copy(update={"latency_p99_s": timing.latency_p50_s}) for timing in profile.timings)
    return profile.model_copy(update={"timings": timings})


@pytest.fixture(scope="module")
def planned():
    """A project whose estimates are right, and its plan, which runs the large model on T4s."""
    project = draw_project(7)
    truth = tuple(map(without_jitter, project.request.profiles.profiles))
    project = replace(project, truth=Profiles(profiles=truth))
    return project, project.plan(Observations())


def traffic_of(planned, factor, end_s=0.0, seed=0):
    project, plan = planned
    return ServedTraffic(plan, project.serve(plan, Conditions(slowdown=factor), seed).totals, end_s)


def observe(planned, known, hours):
    project, plan = planned
    versions = {name: served_version(plan, name) for name in plan.cascade.members}
    return Observations(timings=updated_timings(known.timings, hours, Estimates(project.request.profiles, versions)))


def slowdowns(planned, observations, member="large"):
    """Return the corrected time of a single item as a multiple of the estimate, by GPU type."""
    estimates = planned[0].request.profiles
    corrected = corrected_profiles(estimates, observations.timings)
    return {
        p.accelerator: float(seconds_at(corrected.find(member, p.accelerator), 1) / seconds_at(p, 1))
        for p in estimates.profiles
        if p.member == member and not p.accelerator.startswith("CPU")
    }


@pytest.mark.parametrize(("factor", "elsewhere"), [(0.5, 1.0), (1.5, 1.5)])
def test_other_gpus_stay_estimates_which_only_a_slowdown_raises(planned, factor, elsewhere):
    project, _ = planned
    observations = observe(planned, Observations(), [traffic_of(planned, factor)])
    factors = slowdowns(planned, observations)

    assert factors.pop("T4") == pytest.approx(factor, rel=0.08)
    assert factors
    assert list(factors.values()) == pytest.approx([elsewhere] * len(factors), rel=0.08)

    corrected = corrected_profiles(project.request.profiles, observations.timings)
    on_t4 = corrected.find("large", "T4")
    assert {corrected.find("large", gpu).origin for gpu in factors} == {"estimated"}
    assert (on_t4.origin_at(1), on_t4.origin_at(on_t4.timings[-1].batch_size)) == ("measured", "extrapolated")


def test_noise_changes_no_input_of_the_plan(planned):
    known = observe(planned, Observations(), [traffic_of(planned, 0.7)])

    for seed, factor in enumerate([0.67, 0.74, 0.7], start=1):
        assert observe(planned, known, [traffic_of(planned, factor, seed=seed)]) == known
    assert observe(planned, known, [traffic_of(planned, 0.9)]) != known


def test_a_plan_that_slowed_a_model_down_does_not_come_back(planned):
    crowded = traffic_of(planned, 1.4)
    known = observe(planned, Observations(), [crowded])

    next_day = observe(planned, known, [crowded, traffic_of(planned, 1.0, end_s=DAY_S)])
    assert slowdowns(planned, next_day)["T4"] == pytest.approx(1.4, rel=0.08)

    much_later = observe(planned, known, [crowded, traffic_of(planned, 1.0, end_s=40 * DAY_S)])
    assert slowdowns(planned, much_later)["T4"] == pytest.approx(1, rel=0.08)


@pytest.mark.parametrize("reach", [0.05, 0.6])
def test_the_reweighted_sample_escalates_like_the_traffic(reach):
    def cascade(threshold):
        return Cascade(tiers=(Tier(members=("small",), rule="score", threshold=threshold), Tier(members=("large",))))

    def reach_of(threshold, table):
        return float(np.mean(route(cascade(threshold), table).tier == 1))

    sample = reweighted(TABLE, [ObservedReach(cascade=cascade(0.6), reach=(1.0, reach), queries=10_000)])

    assert reach_of(0.6, sample) == pytest.approx(reach, abs=1 / len(TABLE))
    assert (reach_of(0.7, sample) > reach_of(0.7, TABLE)) == (reach > reach_of(0.6, TABLE))


def test_the_benchmarks_sums_give_the_measurements_of_a_ledger(planned):
    project, plan = planned
    conditions = Conditions(slowdown=1.3)
    ledger = project.serve(plan, conditions, 0, QUERIES).totals
    summed = project.totals(plan, conditions, 0, ledger.requests / plan.workload.rate_per_s)

    expected = observe(planned, Observations(), [ServedTraffic(plan, ledger, 0.0)])
    with shared_results():
        assert observe(planned, Observations(), [ServedTraffic(plan, summed, 0.0)]) == expected
    assert measure_reach(plan, summed).shares == pytest.approx(measure_reach(plan, ledger).shares)


@pytest.mark.long
def test_a_month_of_replanning_ends_at_the_plan_for_the_true_times():
    outcome = operate("trial", seed=3)

    assert (outcome["harmful_hours"], outcome["meets_slo"]) == ([], True)
    assert outcome["cost"] <= 1.1
