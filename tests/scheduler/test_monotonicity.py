"""An easier project never costs more. `benchmarks.planning.monotonicity` tries 500 pairs."""

import math

import pytest

from benchmarks.planning.monotonicity import MONTH_TOLERANCE, RELAXATIONS, months_usd, rents_usd_per_hour
from benchmarks.planning.month_projects import month_plan, month_project
from benchmarks.planning.small_projects import contested_project
from coe.simulator.month import running_replicas
from coe.types import Scaling

QUICK = [(0, "more types"), (2, "lower load"), (5, "looser SLO"), (13, "faster timings")]
SLOW = [pytest.param(seed, name, marks=pytest.mark.slow) for seed, name in ((1, "machines: aws"), (3, "more types"))]
LONG = [pytest.param(seed, RELAXATIONS[seed % 5], marks=pytest.mark.long) for seed in range(20, 60)]


@pytest.mark.parametrize(("seed", "relaxation"), [*QUICK, *SLOW, *LONG])
def test_an_easier_project_never_costs_more(seed, relaxation):
    before, after = rents_usd_per_hour(contested_project(seed), seed, relaxation)

    assert after <= before + 1e-6
    assert before < math.inf or seed >= 20, "the shorter tiers should compare real plans"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "relaxation"), [(0, "more types"), (1, "higher quota"), (2, "looser SLO"), (3, "more types")]
)
def test_an_easier_month_costs_no_more(seed, relaxation):
    before, after = months_usd(month_project(seed), seed, relaxation)

    assert after <= (1 + MONTH_TOLERANCE) * before < math.inf


@pytest.mark.slow
def test_the_on_demand_floor_holds_below_the_peak():
    project = month_project(7058)
    plan = month_plan(project)
    assert project.workload.on_demand_floor == 0.5

    replicas = running_replicas(plan, 0.1 * plan.workload.rate_per_s, Scaling())
    on_demand = {p.member for p in plan.placements if replicas[p.deployment] and not p.node_type.endswith("spot")}
    assert on_demand == set(plan.cascade.members)


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "opponent_usd"), [(12094, 944), (13033, 978)], ids=["batch limits", "equal GPUs"])
def test_similar_layouts_do_not_crowd_out_those_that_meet_a_tight_slo(seed, opponent_usd):
    assert month_plan(month_project(seed)).month.autoscaled.usd < 1.02 * opponent_usd
