"""Each kind of printed cost is that of a fresh plan for its situation, within one node, or is marked as a bound."""

import re
import subprocess
import sys
from dataclasses import replace

import pytest

from coe.cost.money import monthly
from coe.errors import Infeasible
from coe.ledger.report.pricing.baseline import downsized_month
from coe.placement.effort import WorkBudget
from coe.placement.month import with_daily_cycle
from coe.placement.schedule import schedule
from coe.placement.solver.pins import Pin
from coe.types import Scaling
from coe.types.loads import LoadCurve
from tests.support.planning.month_projects import month_plan, month_project, month_usd
from tests.support.planning.small_projects import small_project

pytestmark = pytest.mark.slow

SEEDS = [0, 2, *(pytest.param(seed, marks=pytest.mark.long) for seed in (4, 5, 6, 7))]


@pytest.fixture(scope="module", params=SEEDS)
def case(request):
    """A request, its plan with all explanations, and the monthly price of its most expensive node."""
    project = small_project(request.param)
    full = replace(project.request, is_price_only=False, has_reasons=True)
    return full, schedule(full), 730 * max(offer.usd_per_hour for offer in project.prices.offers) + 0.01


def fresh_usd(request):
    return monthly(schedule(request.for_price_only())).usd


def test_the_baseline_costs_what_its_own_plan_does(case):
    request, plan, _ = case

    assert monthly(plan).single_usd == pytest.approx(fresh_usd(request.for_single_models("large")))


def test_costs_at_other_loads_are_upper_bounds(case):
    request, plan, _ = case

    assert "At other loads (at most" in plan.explain()
    for point in plan.loads[2:-1]:
        at_load = request.at_load(point.rate_per_s)
        assert fresh_usd(at_load) <= 730 * point.cascade_usd_per_hour + 0.01
        assert fresh_usd(at_load.for_single_models("large")) <= 730 * point.single_usd_per_hour + 0.01


@pytest.mark.parametrize("fraction", [0.05, 0.35, 0.7])
def test_a_report_never_overprices_the_baseline(case, fraction):
    request, plan, _ = case
    rate_per_s = fraction * plan.workload.rate_per_s
    true_usd = fresh_usd(request.for_single_models("large").at_load(rate_per_s))

    # Earlier releases stored only upper bounds.
    changes = ({"single_usd_per_hour": 2 * p.single_usd_per_hour, "is_single_exact": False} for p in plan.loads)
    stored = plan.model_copy(
        update={"loads": tuple(p.model_copy(update=c) for p, c in zip(plan.loads, changes, strict=True))}
    )

    for served in (plan, stored):
        assert 0 < downsized_month(served, monthly(plan), rate_per_s).single_usd <= true_usd + 0.01


def test_a_looser_constraint_saves_at_least_the_stated_amount(case):
    request, plan, _ = case
    workload = plan.workload

    for sensitivity in plan.sensitivities:
        amount = float(re.search(r"[\d.]+", sensitivity.change)[0])
        changes = {
            "latency": {"latency_s": workload.latency_s + amount / 1000},
            "utilisation": {"target_utilisation": amount / 100},
            "load": {"rate_per_s": workload.rate_per_s * (1 - amount / 100)},
        }
        assert fresh_usd(request.with_workload(**changes[sensitivity.promise])) <= 730 * sensitivity.usd_per_hour + 0.01


def test_a_proposed_slo_costs_at_most_the_stated_amount(case):
    request, *_ = case
    with pytest.raises(Infeasible) as error:
        schedule(request.with_workload(latency_s=1e-4))

    slo_s, usd = re.search(r"SLO of (\S+) s .* at most \$([\d,]+)", error.value.nearest[0]).groups()
    assert fresh_usd(request.with_workload(latency_s=float(slo_s))) <= float(usd.replace(",", "")) + 1


def test_the_advice_to_autoscale_has_the_costs_of_that_plan(case):
    request, plan, node_usd = case
    month = with_daily_cycle(plan, request).month
    autoscaled = replace(request, load=LoadCurve.daily(month.mean_per_s, plan.workload.rate_per_s), scaling=Scaling())

    assert month.autoscaled.usd == pytest.approx(fresh_usd(autoscaled), abs=node_usd)
    assert month.single_autoscaled.usd == pytest.approx(fresh_usd(autoscaled.for_single_models("large")), abs=node_usd)


def test_a_written_placement_gets_no_credit_for_the_cascades_saving(case):
    request, plan, _ = case
    main = plan.placements[-1]
    wasteful = Pin("large", frozenset([main.node_type]), replicas=sum(n.count for n in plan.nodes) + 3, share=1.0)

    cascade, placement = schedule(replace(request, pins=(wasteful,), work=WorkBudget(0))).saving_steps

    assert cascade.usd_per_hour == pytest.approx(plan.cost.usd_per_hour_allocation)
    assert placement.usd_per_hour > cascade.usd_per_hour


def test_a_spent_work_budget_shortens_the_advice_but_not_the_plan(case):
    request, plan, _ = case

    hurried = schedule(replace(request, work=WorkBudget(1)))

    assert hurried.placements == plan.placements
    assert [p.single_usd_per_hour for p in hurried.loads] == [p.single_usd_per_hour for p in plan.loads[:5]]


@pytest.mark.parametrize("seed", [0, 3])
def test_no_batch_size_beats_the_searched_month(seed):
    project = month_project(seed)
    node_types = frozenset(offer.node_type for offer in project.prices.offers)

    pinned_usd = min(month_usd(month_plan(project, (Pin("large", node_types, batch_size=n),))) for n in (2, 4, 8))

    assert month_usd(month_plan(project)) <= 1.02 * pinned_usd < float("inf")


def test_the_solvers_output_is_discarded_but_not_that_of_python():
    code = (
        "import ctypes; from coe.placement.solver.native_output import without_native_output\n"
        "puts = ctypes.CDLL(None).puts\n"
        "with without_native_output(): puts(b'solver'); print('python', flush=True)\n"
        "puts(b'later')"
    )

    assert subprocess.check_output([sys.executable, "-c", code], text=True).split() == ["python", "later"]
