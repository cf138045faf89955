"""The scheduler's choices between finished plans, and the parts that it adds to them."""

import math
from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest

from coe.cost.money import SAME
from coe.errors import Infeasible
from coe.placement import schedule as scheduler
from coe.placement.request import single_model_cascade
from coe.types import Scaling
from coe.types.loads import LoadCurve
from tests.placement.test_widening import PINS, REQUEST, chosen, fleet
from tests.support import factories

PLAIN = replace(REQUEST, has_reasons=False)


def infeasible(_):
    raise Infeasible(["no fleet"])


@pytest.fixture(scope="module")
def peak():
    """The request, the best placement and the result of its search."""
    return scheduler._peak_fleet(PLAIN)


# --- Spare replicas or covered voters ---


def with_spares(monkeypatch, plan, covered):
    """Return the chosen plan, given the one with spare replicas and the one with covered voters."""
    best = SimpleNamespace(total_usd_per_hour=10.0)
    monkeypatch.setattr(scheduler, "_peak_fleet", lambda request: (request, best, None))
    monkeypatch.setattr(scheduler, "_complete_plan", lambda *_: plan)
    monkeypatch.setattr(scheduler, "_covered_plan", lambda *_: covered)
    monkeypatch.setattr(scheduler, "monthly_invoice_usd", lambda priced: priced.usd)
    return scheduler._unmonitored_plan(PLAIN)


@pytest.mark.parametrize(
    ("usd", "is_covered"), [(500, True), (994.9, True), ((1 - SAME) * 1000, True), (995.1, False), (1500, False)]
)
def test_covered_voters_must_save_half_a_percent_of_the_month(monkeypatch, usd, is_covered):
    plan = SimpleNamespace(month="priced", usd=1000)
    covered = SimpleNamespace(month="priced", usd=usd)

    assert with_spares(monkeypatch, plan, covered) is (covered if is_covered else plan)


def test_without_a_month_the_cost_at_the_peak_decides(monkeypatch):
    plan = SimpleNamespace(month=None, usd=1000)
    covered = SimpleNamespace(month=None, usd=1500)

    assert with_spares(monkeypatch, plan, covered) is covered
    assert with_spares(monkeypatch, plan, None) is plan


def test_voters_cover_each_other_at_any_price_if_spare_replicas_do_not_fit(monkeypatch):
    monkeypatch.setattr(scheduler, "_peak_fleet", infeasible)
    monkeypatch.setattr(scheduler, "_covered_plan", lambda _, limit_usd: ("covered", limit_usd))
    assert scheduler._unmonitored_plan(PLAIN) == ("covered", math.inf)

    monkeypatch.setattr(scheduler, "_covered_plan", lambda *_: None)
    with pytest.raises(Infeasible, match="no fleet"):
        scheduler._unmonitored_plan(PLAIN)


def first_covered(monkeypatch, costs_usd, surviving):
    """Return the name of the covered plan that replaces one for $10 an hour. A cost of None stands for no fleet."""

    def peak_fleet(name):
        if costs_usd[name] is None:
            raise Infeasible(["no fleet"])
        return name, SimpleNamespace(total_usd_per_hour=costs_usd[name]), None

    monkeypatch.setattr(scheduler, "covering_requests", lambda _: costs_usd)
    monkeypatch.setattr(scheduler, "_peak_fleet", peak_fleet)
    monkeypatch.setattr(scheduler, "_complete_plan", lambda name, *_: name)
    monkeypatch.setattr(scheduler, "with_outages", lambda name, _: name)
    monkeypatch.setattr(scheduler, "survives_loss_of_covered_voters", surviving.__contains__)
    return scheduler._covered_plan(PLAIN, 10.0)


@pytest.mark.parametrize(("usd", "expected"), [(9.949, "tight"), ((1 - SAME) * 10, "tight"), (9.951, None)])
def test_covered_voters_must_save_half_a_percent_at_the_peak(monkeypatch, usd, expected):
    assert first_covered(monkeypatch, {"tight": usd}, surviving={"tight"}) == expected


@pytest.mark.parametrize(("surviving", "expected"), [({"tight", "wide"}, "tight"), ({"wide"}, "wide"), (set(), None)])
def test_the_first_covered_plan_that_survives_its_outages_is_taken(monkeypatch, surviving, expected):
    assert first_covered(monkeypatch, {"tight": 8.0, "wide": 9.0}, surviving) == expected


def test_more_headroom_is_not_tried_if_the_least_has_no_fleet(monkeypatch):
    assert first_covered(monkeypatch, {"tight": None, "wide": 9.0}, surviving={"wide"}) is None


# --- Wider requests ---


def test_pinned_replicas_try_each_higher_target_that_a_trace_could_choose():
    trace = LoadCurve(np.tile([5.0, 10.0], 24), 3600.0)
    fixed = replace(PLAIN, pins=PINS, load=trace)

    assert scheduler._pinned_targets(fixed) == [0.8, 0.95]
    assert scheduler._pinned_targets(replace(fixed, scaling=Scaling())) == [0.65, 0.7, 0.75, 0.8, 0.85, 0.9, 0.95]


def test_every_wider_request_also_frees_gpus_at_equal_cost(monkeypatch):
    options = []
    monkeypatch.setattr(type(PLAIN), "with_router_type", lambda request: request)
    monkeypatch.setattr(type(PLAIN), "without_noise_margin", lambda request: request)
    monkeypatch.setattr(
        scheduler, "cheapest_fleet", lambda _, **given: options.append(given) or scheduler.FleetResult(None)
    )

    list(scheduler._widened_fleets(PLAIN))

    assert options == [{"frees_gpus": True}] * 3


@pytest.mark.parametrize("rented", [None, fleet(routers=9)], ids=["no fleet", "few routers"])
def test_an_unlisted_type_does_not_help_unless_the_routers_need_it(monkeypatch, rented):
    monkeypatch.setattr(type(PLAIN), "with_router_type", lambda request: request)

    with pytest.raises(Infeasible):
        chosen(monkeypatch, PLAIN, [None, rented])


# --- The parts of a plan ---


def single(cascade, usd_per_hour):
    return SimpleNamespace(cascade=cascade, rounded_total_usd_per_hour=usd_per_hour, describe_cost=lambda: "its cost")


def message_beside(monkeypatch, peak, unproven=None, cheapest=None, **workload):
    """Return the solver's message of a plan that is compared with these single models."""
    request, best, result = peak
    baselines = SimpleNamespace(unproven=unproven, cheapest=cheapest, baseline=None, plan_fields=lambda *_: {})
    monkeypatch.setattr(scheduler, "choose_baselines", lambda *_: baselines)

    request = replace(request, has_reasons=True, has_details=False).with_workload(**workload)
    return scheduler._peak_plan(request, best, result).solver.message


@pytest.mark.parametrize(("more_usd", "is_named"), [(-0.01, True), (0.0, False), (0.01, False)])
def test_a_single_model_is_named_only_if_it_is_strictly_cheaper(monkeypatch, peak, more_usd, is_named):
    large = single(single_model_cascade("large"), peak[1].rounded_total_usd_per_hour + more_usd)
    note = f"A SINGLE MODEL IS CHEAPER at this load: {large.cascade.in_words}, its cost."

    assert message_beside(monkeypatch, peak, cheapest=large) == (note if is_named else "")


def test_an_uncertified_single_model_is_named_before_a_certified_one(monkeypatch, peak):
    middle, large = (single(single_model_cascade(name), 0.01) for name in ("middle", "large"))

    assert "middle" in message_beside(monkeypatch, peak, unproven=middle, cheapest=large)


def test_a_plan_is_not_compared_with_its_own_cascade_or_with_none(monkeypatch, peak):
    own = single(factories.cascade(first=("small",)), 0.01)

    assert message_beside(monkeypatch, peak, cheapest=own) == ""
    assert message_beside(monkeypatch, peak) == ""


def test_a_plan_that_pays_for_accuracy_names_no_cheaper_model(monkeypatch, peak):
    large = single(single_model_cascade("large"), 0.01)

    assert message_beside(monkeypatch, peak, cheapest=large, max_accuracy_loss=-0.01) == ""


@pytest.mark.parametrize("has_details", [False, True])
@pytest.mark.parametrize("has_reasons", [False, True])
def test_looser_constraints_are_priced_only_among_detailed_reasons(monkeypatch, peak, has_reasons, has_details):
    request, best, result = peak
    monkeypatch.setattr(scheduler, "sensitivities", lambda *_: ("looser",))
    monkeypatch.setattr(scheduler, "cost_at_other_loads", lambda *_: ("other load",))
    monkeypatch.setattr(scheduler, "saving_steps", lambda *_: ("step",))

    plan = scheduler._complete_plan(replace(request, has_reasons=has_reasons, has_details=has_details), best, result)

    assert bool(plan.sensitivities) == (has_reasons and has_details)
    assert bool(plan.loads) == bool(plan.saving_steps) == has_reasons


@pytest.mark.parametrize("model", ["large", "middle", "small"])
def test_only_the_reference_model_alone_needs_no_profile_for_the_shift_alert(model):
    request = PLAIN.with_workload(reference="middle").for_cascades(single_model_cascade(model))

    assert (scheduler.schedule(request).answer_profile is None) == (model == "middle")


@pytest.mark.parametrize("is_price_only", [False, True])
def test_only_a_plan_that_will_be_served_gets_standbys_and_outages(monkeypatch, peak, is_price_only):
    monkeypatch.setattr(scheduler, "_peak_fleet", lambda request: (request, *peak[1:]))
    monkeypatch.setattr(scheduler, "with_standbys", lambda plan, *_: plan.model_copy(update={"standbys": ("one",)}))
    monkeypatch.setattr(scheduler, "with_outages", lambda plan, _: plan.model_copy(update={"outages": ("one",)}))

    plan = scheduler.schedule(replace(PLAIN, is_price_only=is_price_only))

    assert [bool(plan.standbys), bool(plan.outages), plan.answer_profile is not None] == [not is_price_only] * 3
