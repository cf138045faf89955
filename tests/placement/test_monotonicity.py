"""An easier project never costs more. `benchmarks.planning.monotonicity` tries 500 pairs."""

import math
from dataclasses import replace

import pytest

from coe.placement.simulator.month import running_replicas
from coe.types import Scaling
from coe.types.loads import LoadCurve
from tests.support.planning.hard_projects import draw_project
from tests.support.planning.mixed_projects import mixed_project
from tests.support.planning.month_projects import month_plan, month_project
from tests.support.planning.price_laws import LAWS, apply_edit, compare, compare_in_folders, invoice_usd
from tests.support.planning.small_projects import contested_project
from tests.support.published_data import DATA, needs_data

PROTEUS = "throughput_proteus/aggregate_profiled.csv"
RELAXATIONS = ("one more type", "machines: aws", "looser SLO", "faster model", "lower load")
QUICK = [(0, "one more type"), (2, "lower load"), (5, "looser SLO"), (13, "faster model")]
SLOW = [pytest.param(seed, name, marks=pytest.mark.slow) for seed, name in ((1, "machines: aws"), (3, "one more type"))]
LONG = [pytest.param(seed, RELAXATIONS[seed % 5], marks=pytest.mark.long) for seed in range(20, 60)]


@pytest.mark.parametrize(("seed", "relaxation"), [*QUICK, *SLOW, *LONG])
def test_an_easier_project_never_costs_more(seed, relaxation):
    before, after = map(invoice_usd, apply_edit(contested_project(seed), relaxation, seed))

    assert after <= before + 1e-6
    assert before < math.inf or seed >= 20, "the shorter tiers should compare real plans"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "relaxation"), [(0, "one more type"), (1, "higher quota"), (2, "looser SLO"), (3, "one more type")]
)
def test_an_easier_month_costs_no_more(seed, relaxation):
    before, after = map(invoice_usd, apply_edit(month_project(seed), relaxation, seed))

    assert after <= 1.02 * before < math.inf


def assert_laws_hold(pairs):
    pairs = list(pairs)

    assert {pair.side for pair in pairs} == {"plan", "baseline"}
    assert all(pair.before_usd < math.inf for pair in pairs)
    assert [pair for pair in pairs if pair.is_violation] == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "laws"),
    [
        pytest.param(30_000, ["twice the load", "one more type", "lower price"], id="CPU fleet"),
        pytest.param(30_001, ["lower load"], id="tight SLO"),
        pytest.param(30_002, ["looser SLO"], id="four tiers"),
        pytest.param(30_003, ["faster model"], id="estimated times"),
        pytest.param(30_000, LAWS, id="CPU fleet, all laws", marks=pytest.mark.long),
        pytest.param(30_001, LAWS, id="tight SLO, all laws", marks=pytest.mark.long),
        pytest.param(30_002, LAWS, id="four tiers, all laws", marks=pytest.mark.long),
    ],
)
def test_the_laws_hold_for_large_fleets(seed, laws):
    assert_laws_hold(compare(draw_project(seed), seed, laws))


@pytest.mark.slow
@needs_data(PROTEUS)
def test_a_fleet_without_a_layout_at_the_full_wait_gets_a_shorter_one():
    assert_laws_hold(compare(draw_project(110_013, DATA / PROTEUS), 110_013, ["twice the load"]))


@pytest.mark.slow
def test_one_more_type_does_not_hide_a_fleet_that_needs_a_shorter_wait():
    assert_laws_hold(compare(mixed_project(230_008), 230_008, ["one more type"]))


@pytest.mark.slow
@needs_data(PROTEUS)
def test_the_laws_hold_for_measured_profiles():
    assert_laws_hold(compare(draw_project(30_004, DATA / PROTEUS), 30_004, ["twice the load", "looser SLO"]))


@pytest.mark.slow
def test_the_laws_hold_for_a_large_autoscaled_fleet():
    assert_laws_hold(compare(month_project(30_000), 30_000, ["twice the load"]))


@pytest.mark.long
@pytest.mark.parametrize("is_edited", [False, True], ids=["fresh", "edited"])
@pytest.mark.parametrize("load", [None, LoadCurve.daily(1, 3)], ids=["fixed", "autoscaled"])
def test_the_laws_hold_for_searched_cascades(is_edited, load):
    project = replace(draw_project(30_000), load=load)

    assert_laws_hold(compare_in_folders(project, 30_000, ["faster model"], is_edited=is_edited))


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
