"""Voters protect each other instead of having spare replicas, but only where that is certified and cheaper."""

from collections import Counter
from dataclasses import replace

import pytest

from coe.cascade.reduced import reduced_path
from coe.errors import Infeasible
from coe.placement import schedule as scheduler
from coe.placement.effort import Effort
from coe.placement.request import SPLIT, PlanRequest
from coe.types import Prices, Profiles
from tests.support import factories

TABLE = factories.table(n=400)
CASCADE = factories.cascade(first=("small", "other"), rule="vote")


def request(quota=None, large_s=0.002, *, is_certified=True):
    """Each model fills a T4's memory. Without a voter, everything escalates."""
    times_s = {"small": 0.001, "other": 0.001, "large": large_s}
    profiles = [factories.profile(member, "T4", item_s, memory_gib=12.0) for member, item_s in times_s.items()]
    profiles = [profile.model_copy(update={"timings": profile.timings[:1]}) for profile in profiles]

    return PlanRequest(
        factories.pool(),
        TABLE.split(SPLIT),
        Profiles(profiles=tuple(profiles)),
        Prices(offers=(factories.offer(quota=quota),)),
        factories.workload(rate_per_s=10, latency_s=5.0, survive_node_loss=True, router_replicas=2),
        cascades=(CASCADE,),
        certify_without=lambda cascade, absent: reduced_path(cascade, absent, TABLE)[0] if is_certified else None,
        effort=Effort.BOUND,
        has_reasons=False,
    )


def replicas(plan):
    return Counter({placement.member: placement.replicas for placement in plan.placements})


@pytest.mark.parametrize("quota", [None, 4])
def test_voters_with_a_reduced_cascade_need_no_spare(quota):
    plan = scheduler.schedule(request(quota))

    assert replicas(plan) == {"small": 1, "other": 1, "large": 2}
    assert [outage.fits for outage in plan.outages] == [True, True]


def test_voters_without_one_keep_their_spares():
    assert replicas(scheduler.schedule(request(is_certified=False))) == {"small": 2, "other": 2, "large": 2}


def test_spares_are_cheaper_than_a_slow_last_tier_that_takes_all_queries():
    plan = scheduler.schedule(request(large_s=0.2))

    assert (replicas(plan)["small"], replicas(plan)["other"]) == (2, 2)


def test_a_quota_below_the_covered_fleet_is_infeasible():
    with pytest.raises(Infeasible):
        scheduler.schedule(replace(request(quota=3), has_details=False))


@pytest.mark.parametrize(("covered_usd", "voters"), [(99.0, 1), (100.0, 2), (101.0, 2)])
def test_with_a_varying_load_the_month_decides_and_not_the_peak(monkeypatch, covered_usd, voters):
    monkeypatch.setattr(scheduler, "with_month", lambda plan, _: plan.model_copy(update={"month": "simulated"}))
    monkeypatch.setattr(scheduler, "with_outages", lambda plan, _: plan)
    monkeypatch.setattr(scheduler, "survives_loss_of_covered_voters", lambda _: True)
    monkeypatch.setattr(
        scheduler, "monthly_invoice_usd", lambda plan: covered_usd if replicas(plan)["small"] == 1 else 100.0
    )

    assert replicas(scheduler._unmonitored_plan(request()))["small"] == voters
