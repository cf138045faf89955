"""Explanations, sensitivities and diffs: each figure agrees with the plan that it describes."""

from __future__ import annotations

import re
from functools import partial
from types import SimpleNamespace

import pytest

from coe.placement import sensitivity
from coe.placement.diff import diff, format_diff
from coe.placement.effort import Effort
from coe.types import Cascade, LoadPoint, Prices, Tier
from coe.types.plans import break_even
from tests.support import factories, plan_case
from tests.support.plan_case import place

TABLE = factories.table(n=2000)


make_plan = partial(plan_case.planned, table=TABLE)
TIGHT = {"latency_s": 0.06, "rate_per_s": 100.0}


@pytest.mark.slow
def test_sensitivity_matches_the_cost_of_the_relaxed_plan() -> None:
    plan = make_plan(reasons=True, **TIGHT)
    latency = [s for s in plan.sensitivities if s.promise == "latency"]
    assert latency
    for s in latency:
        more = float(s.change.split(" ms")[0]) / 1000
        replanned = make_plan(**{**TIGHT, "latency_s": TIGHT["latency_s"] + more})
        assert s.usd_per_hour == pytest.approx(replanned.cost.usd_per_hour_allocation, abs=1e-5)
        saved = plan.cost.usd_per_hour_allocation - replanned.cost.usd_per_hour_allocation
        assert f"{s.change} would save at least ${saved:.3f}/h (binding constraint: latency)" in plan.explain()


@pytest.mark.slow
def test_load_points_match_the_plans_at_those_loads() -> None:
    plan = make_plan(reasons=True)
    assert [p.rate_per_s for p in plan.loads] == sorted(p.rate_per_s for p in plan.loads)
    for point in plan.loads[::3]:
        replanned = make_plan(rate_per_s=point.rate_per_s)
        assert point.cascade_usd_per_hour == pytest.approx(replanned.cost.usd_per_hour_allocation, abs=1e-5)
        assert replanned.baseline is not None
        assert point.single_usd_per_hour == pytest.approx(replanned.baseline.cost.usd_per_hour_allocation, abs=1e-5)


def test_copies_of_the_fleet_replace_a_simulation_of_ten_times_the_load(monkeypatch) -> None:
    tried = set()

    def find_nothing(request):
        tried.add((request.workload.rate_per_s, request.effort))
        return SimpleNamespace(best=None)

    prices = Prices(offers=(factories.offer(quota=None),))
    plan = make_plan(prices=prices)
    request = plan_case.request_for(plan, TABLE, factories.profiles(), prices)

    monkeypatch.setattr(sensitivity, "cheapest_fleet", find_nothing)
    tenfold = sensitivity.cost_at_other_loads(plan, request)[-1]

    assert {effort for rate_per_s, effort in tried if rate_per_s == 1000} == {Effort.ROUGH}
    assert tenfold.cascade_usd_per_hour == pytest.approx(10 * plan.cost.usd_per_hour_allocation)
    assert tenfold.single_usd_per_hour == pytest.approx(10 * plan.baseline.cost.usd_per_hour_allocation)


@pytest.mark.parametrize(
    ("loads", "expected"),
    [
        ([(1, 2.0, 1.0), (10, 2.0, 3.0)], "Break-even is between 1/s and 10/s"),
        ([(1, 1.0, 2.0), (5, 2.0, 2.0), (10, 2.0, 3.0)], "and 10/s; below that, either may be cheaper"),
        ([(1, 2.0, 1.0), (10, 3.0, 3.0)], "The cascade is not cheaper than a single model at any of these loads"),
        ([(1, 1.0, 2.0), (10, 2.0, None)], "is cheaper than a single model at all of these loads"),
        ([(1, 1.0, 2.0), (10, 3.0, 2.5)], "cheaper at 1/s, but not at every higher load"),
    ],
)
def test_break_even_sentence_describes_the_load_points(
    loads: list[tuple[float, float, float | None]], expected: str
) -> None:
    points = tuple(LoadPoint(rate_per_s=r, cascade_usd_per_hour=c, single_usd_per_hour=s) for r, c, s in loads)
    assert expected in break_even(make_plan().model_copy(update={"loads": points}))


def test_single_model_plan_has_no_break_even_section() -> None:
    """There is no cascade to compare the model with."""
    loads = (LoadPoint(rate_per_s=10, cascade_usd_per_hour=1.0, single_usd_per_hour=1.0),)
    cascade, alone = (
        make_plan(c).model_copy(update={"loads": loads}) for c in (None, Cascade(tiers=(Tier(members=("large",)),)))
    )
    assert "At other loads" in cascade.explain()
    assert "At other loads" not in alone.explain()


@pytest.mark.slow
def test_diff_reports_only_what_changed() -> None:
    before, after = make_plan(rate_per_s=50), make_plan(rate_per_s=400)
    changes = diff(before, after)
    assert changes.cost_increase == pytest.approx(
        after.cost.usd_per_1k_allocation / before.cost.usd_per_1k_allocation - 1
    )
    assert any(c.what == "load" and (c.before, c.after) == ("50/s", "400/s") for c in changes.promises)
    assert "allocation cost per month" in format_diff(changes)
    same = diff(before, before)
    assert not same.lines
    assert not same.placements
    assert not same.promises
    assert "the same cost per query" in format_diff(same)


@pytest.mark.parametrize("factor", [1.1, 1.0001])
def test_diff_prints_enough_digits_to_tell_amounts_apart(factor):
    before = make_plan(rate_per_s=50)
    costs = {key: 1e-5 for key in before.cost.model_dump() if key.startswith("usd_")}
    before = before.model_copy(update={"cost": before.cost.model_copy(update=costs)})
    after = before.model_copy(update={"cost": before.cost.model_copy(update=dict.fromkeys(costs, factor * 1e-5))})

    for change in diff(before, after).dollars:
        assert float(change.after[1:]) / float(change.before[1:]) == pytest.approx(factor, abs=(factor - 1) / 2)


def test_diff_says_that_an_amount_is_unchanged():
    plan = make_plan(rate_per_s=50)

    text = format_diff(diff(plan, plan))

    assert "a month (unchanged)" in text
    assert "-> $" not in text


def test_timeout_returns_the_incumbent_with_a_lower_bound() -> None:
    calls = iter([60.0] * 3)
    plan = place(
        factories.pool(),
        [factories.cascade(), factories.cascade(threshold=0.75)],
        TABLE,
        factories.profiles(),
        factories.prices(),
        factories.workload(**TIGHT),
        inputs={},
        uncertified=True,
        reasons=False,
        remaining=lambda: next(calls, 0.0),
    )
    assert plan.solver.bound_usd_per_hour <= plan.solver.usd_per_hour


@pytest.mark.slow
def test_explanation_shows_costs_constraints_and_sources() -> None:
    text = make_plan(table=factories.table(n=4000), reasons=True).explain(factories.profiles())
    for part in (
        "No placement of this cascade costs less on these instance types.",
        "on 1 vCPU of a shared t4-node",
        "large alone costs $",
        "accuracy: NOT CERTIFIED",
        "of 10 t4-node",
        "the limit is 60%",
        "a price list for tests (2026-11-01)",
        "Profiles: measured 2026-11-01",
    ):
        assert part in text


@pytest.mark.slow
def test_allocation_cost_is_the_sum_of_usage_router_and_idle_costs() -> None:
    plan = make_plan(table=factories.table(n=4000), router_node_type="cpu-node")
    line = next(line for line in plan.explain().splitlines() if line.strip().startswith("allocation $"))
    rented, used, router, idle = (float(x) for x in re.findall(r"\$(-?[0-9.]+)", line))
    assert rented == pytest.approx(used + router + idle, abs=2e-4)
    assert router == pytest.approx(0.1)
    assert idle > 0
    assert rented == pytest.approx(plan.cost.usd_per_hour_allocation, abs=1e-4)
