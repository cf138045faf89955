"""The baseline's rent by load, which a router reads, against the scheduler's fleets, which a report solves."""

from dataclasses import replace
from functools import partial

import pytest

import coe
from coe.ledger.report.pricing.baseline import compare
from coe.ledger.report.sums.running_totals import RunningTotals
from coe.placement.baseline_rents import with_baseline_rents
from coe.placement.schedule import schedule
from coe.placement.served_baseline import baseline_inputs, solve_baseline
from coe.types import Plan
from coe.types.records import Answer
from tests.support.planning.small_projects import small_project

pytestmark = pytest.mark.slow


def test_a_router_prices_mixed_fleets_like_a_report():
    project = replace(small_project(1), prices=coe.machines(["aws/g4dn.xlarge", "aws/g6.xlarge"]))
    request = replace(project.request.for_single_models("large"), is_price_only=False, has_reasons=True)
    request = replace(request, has_details=False).with_workload(latency_s=10.0, rate_per_s=600.0)

    plan = with_baseline_rents(schedule(request), request)
    solver = partial(solve_baseline, baseline_inputs(plan, request), plan)

    costs = set()
    for queries in (130, 270, 390, 520):
        totals = RunningTotals(plan, 0.0)
        for _ in range(queries):
            totals.add(Answer("q", 0.0, 0.5, 0, 0, 1.0, False), 0.5)

        usage = totals.usage(1.0)
        solved_usd = compare(plan, usage, 0.0, solver=solver).baseline.usd
        assert compare(plan, usage, 0.0).baseline.usd == pytest.approx(solved_usd)
        costs.add(solved_usd)

    assert len(costs) > 2
    assert plan.model_dump()["version"] == 2
    assert Plan.model_validate_json(plan.model_dump_json(by_alias=True)) == plan
