"""The order in which the scheduler widens a request that has no fleet, and what the plan then says."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from coe.errors import Infeasible
from coe.placement import schedule as scheduler
from coe.placement.effort import Effort
from coe.placement.fleet_state import FleetResult
from coe.placement.request import SPLIT, PlanRequest
from coe.placement.solver.pins import Pin
from coe.types import Prices, Profiles
from tests.support import factories

PINS = (Pin("large", frozenset(["t4-node"]), replicas=2),)
REQUEST = PlanRequest(
    factories.pool(),
    factories.table(n=400).split(SPLIT),
    factories.profiles(),
    Prices(offers=(factories.offer(),)),
    factories.workload(rate_per_s=10),
    cascades=(factories.cascade(first=("small",)),),
    effort=Effort.BOUND,
)


def fleet(*, is_late=False, routers=1):
    return SimpleNamespace(best=SimpleNamespace(problem=SimpleNamespace(router_replicas=routers)), is_late=is_late)


def chosen(monkeypatch, request, fleets):
    """Return the request and the fleet that the scheduler takes if its attempts have these results."""
    results = iter(fleets)
    monkeypatch.setattr(scheduler, "cheapest_fleet", lambda *_, **__: next(results) or FleetResult(None))
    monkeypatch.setattr(scheduler, "explain_no_fleet", lambda *_: Infeasible("no fleet"))
    widened, _, found = scheduler._peak_fleet(request)
    return widened, found


@pytest.mark.parametrize(
    ("attempts", "target"), [("+++", 0.6), ("-++", 0.8), ("--+", 0.95), ("LL+", 0.95), ("-LL", 0.8), ("L--", 0.6)]
)
def test_pinned_replicas_run_as_little_above_their_target_as_keeps_them_in_time(monkeypatch, attempts, target):
    fleets = [None if result == "-" else fleet(is_late=result == "L") for result in attempts]

    widened, _ = chosen(monkeypatch, replace(REQUEST, pins=PINS), fleets)

    assert widened.workload.target_utilisation == target


def test_only_higher_targets_are_tried_and_only_for_fixed_numbers_of_replicas(monkeypatch):
    pinned = replace(REQUEST, pins=PINS).with_workload(target_utilisation=0.8)
    assert chosen(monkeypatch, pinned, [None, fleet()])[0].workload.target_utilisation == 0.95

    with pytest.raises(Infeasible):
        chosen(monkeypatch, replace(REQUEST, pins=(Pin("large", frozenset(["t4-node"])),)), [None, fleet()])


def test_a_fixed_number_of_replicas_raises_only_its_own_target():
    free = replace(REQUEST, has_reasons=False).with_workload(rate_per_s=240, latency_s=5)
    pin = Pin("small", frozenset(["t4-node"]), replicas=1, share=1.0, batch_size=1)

    small, large = scheduler.schedule(replace(free, pins=(pin,))).placements

    assert 0.6 < small.utilisation <= 0.8
    assert large.replicas == 5  # four would be 70% busy
    assert large.target_utilization == 0.6


@pytest.mark.parametrize("routers", [10, 11])
def test_an_unlisted_type_is_rented_only_for_more_routers_than_the_listed_nodes_hold(monkeypatch, routers):
    extended = replace(REQUEST, name="with a type for routers")
    monkeypatch.setattr(PlanRequest, "with_router_type", lambda _: extended)
    assert REQUEST.max_router_nodes == 10

    if routers > 10:
        assert chosen(monkeypatch, REQUEST, [None, fleet(routers=routers)])[0] is extended
    else:
        with pytest.raises(Infeasible):
            chosen(monkeypatch, REQUEST, [None, fleet(routers=routers)])


def test_the_margin_for_noise_is_given_up_last_and_the_plan_says_so(monkeypatch):
    profiles = tuple(profile.model_copy(update={"noise_factor": 1.1}) for profile in REQUEST.profiles.profiles)
    noisy = replace(REQUEST, profiles=Profiles(profiles=profiles))
    solved = scheduler.cheapest_fleet(REQUEST)

    widened, found = chosen(monkeypatch, noisy, [None, solved])

    assert widened.profiles == REQUEST.profiles
    assert (found.solver.lacks_margin, found.solver.message) == (True, scheduler.NO_MARGIN)
    assert not chosen(monkeypatch, noisy, [solved])[1].solver.lacks_margin
    with pytest.raises(Infeasible):
        chosen(monkeypatch, noisy, [None, None])


@pytest.mark.parametrize(("rate_per_s", "max_loss", "is_named"), [(1, 0.05, False), (100, 0.3, True)])
def test_a_plan_names_a_single_model_only_if_that_costs_less(rate_per_s, max_loss, is_named):
    plan = scheduler.peak_plan(REQUEST.with_workload(rate_per_s=rate_per_s, max_accuracy_loss=max_loss))

    single = plan.unproven or plan.baseline
    assert (single.cost.usd_per_hour_allocation < plan.cost.usd_per_hour_allocation) == is_named
    assert ("SINGLE MODEL" in plan.solver.message) == is_named


@pytest.mark.parametrize(("usd_per_hour", "is_covered"), [(9.0, True), (10.0, False), (15.0, False)])
def test_voters_cover_each_other_only_if_that_costs_less_than_spare_replicas(monkeypatch, usd_per_hour, is_covered):
    best = SimpleNamespace(total_usd_per_hour=usd_per_hour)
    monkeypatch.setattr(scheduler, "covering_requests", lambda request: [request])
    monkeypatch.setattr(scheduler, "_peak_fleet", lambda request: (request, best, None))
    monkeypatch.setattr(scheduler, "_complete_plan", lambda *_: "covered")
    monkeypatch.setattr(scheduler, "with_outages", lambda plan, _: plan)
    monkeypatch.setattr(scheduler, "survives_loss_of_covered_voters", bool)

    assert scheduler._covered_plan(REQUEST, 10.0) == ("covered" if is_covered else None)


@pytest.mark.parametrize("has_reasons", [False, True])
def test_a_cascade_gets_a_profile_for_the_shift_alert_and_its_reasons_only_on_request(has_reasons):
    plan = scheduler.schedule(replace(REQUEST, has_reasons=has_reasons, has_details=False))

    assert plan.answer_profile is not None
    assert bool(plan.saving_steps) == has_reasons
