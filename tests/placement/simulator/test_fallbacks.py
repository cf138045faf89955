"""Sold-out instance types, lost spot nodes and wrong estimates, from `coe.yaml` to the simulated bill."""

from __future__ import annotations

import re

import numpy as np
import pytest

from coe.errors import InvalidInput
from coe.ledger.report.summarise import summarise
from coe.placement.simulator.router_run import run_routers
from coe.project.check.fleet_notes import absorbed_slowdown, cost_ceiling_line, fleet_notes
from coe.router.fleet import Fleet, FleetPolicy, Reading
from coe.router.scaling import planned_rent_usd_per_hour
from coe.serving.cluster.autoscaler import AutoscalerState, GroupState
from coe.serving.cluster.node_groups import node_groups
from coe.serving.cluster.pending import DeploymentState
from coe.serving.cluster_snapshot import ClusterSnapshot
from coe.serving.cluster_watch import Shortages
from coe.types import Plan
from coe.types.records import NodeSpan
from coe.types.scenarios import Failures, NodeLoss, Scaling, Scenario, Shortage, Slowdown
from tests.support.service.incidents import (
    A10G,
    L4,
    ON_SPOT,
    SPOT_L4,
    T4,
    peak_usd_per_hour,
    rent_usd,
    share_in_time,
    write_project,
)

# The benchmark's project at a quarter of its speed, which needs the same three nodes for fewer queries.
RATE_PER_S = 4
SLO_S = 20
TIMINGS = {"large": {"L4": {1: "1600 ms"}, "A10G": {1: "1600 ms"}, "core": {1: "60 s"}}}
PROMISE = {"p99": f"{SLO_S} s", "load": f"{RATE_PER_S}/s"}
DELAYS = {"node_start_s": 60, "node_idle_s": 20, "interval_s": 5}

EVENT_S = 40
RECOVERED_S = EVENT_S + DELAYS["node_start_s"] + 120
AVAILABLE_S = 320
END_S = 460


def open_project(folder, promise=None, **settings):
    return write_project(folder, {"timings": TIMINGS, "promise": PROMISE | (promise or {}), **settings}, DELAYS)


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    return open_project(tmp_path_factory.mktemp("fallbacks"))


def serve(project, failures, max_cost=None, *, starts_quiet=False):
    """Send evenly spaced queries, of which every fourth escalates."""
    arrival_s = np.arange(0, END_S, 1 / RATE_PER_S)
    if starts_quiet:
        arrival_s = arrival_s[(arrival_s >= EVENT_S) | (arrival_s % 2 == 0)]

    table = project.predictions()
    confidence = table.only(["small"]).probs.max(axis=(1, 2))
    item = np.resize([confidence.argmin(), *[confidence.argmax()] * 3], len(arrival_s))

    scenario = Scenario(failures=failures).with_scaling(Scaling(**DELAYS, max_cost=max_cost))
    return run_routers(project.plan(), project.profiles(), table, arrival_s, scenario, item=item)


def nodes_at(run, node_type, at_s):
    spans = [record for record in run.records if isinstance(record, NodeSpan) and record.node_type == node_type]
    return sum(span.count for span in spans if span.start_s <= at_s < span.end_s)


def sold_out(node_type, lost=0):
    shortage = Shortage(node_type=node_type, from_s=EVENT_S - 1, until_s=AVAILABLE_S)
    return Failures(shortages=(shortage,), losses=(NodeLoss(node_type=node_type, at_s=EVENT_S),) * lost)


def slower(factor):
    return Failures(slowdowns=(Slowdown(member="large", factor=factor, from_s=EVENT_S),))


# --- The plan ---


@pytest.mark.slow
def test_the_plan_names_the_fallback_and_its_price(project):
    plan = project.plan()

    assert f"large: 3 x {A10G} at the peak, ${3 * plan.offer(A10G).usd_per_hour:.3f} per hour" in plan.explain()
    assert "small: none" in plan.explain()
    assert Plan.model_validate_json(plan.model_dump_json()) == plan


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings",
    [
        pytest.param({"placement": {"large": {"machine": f"aws/{L4}"}}}, id="pinned"),
        pytest.param({"timings": {"large": TIMINGS["large"] | {"A10G": {1: "21 s"}}}}, id="too-slow"),
        pytest.param({"service": {"scaling": False}}, id="fixed-fleet"),
    ],
)
def test_there_is_no_fallback_against_the_users_terms(tmp_path, settings):
    assert open_project(tmp_path, **settings).plan().standbys == ()


@pytest.mark.slow
def test_the_check_states_the_ceiling(project):
    assert "\nCeiling: $2.94 per hour, enough for the peak if models take up to 1." in str(project.check())


def test_node_groups_grow_as_far_as_the_ceiling_allows(project):
    def sizes(scaling):
        return {g.offer.node_type: (g.count, g.count + g.more) for g in node_groups(project.plan(), scaling=scaling)}

    assert sizes(None) == {T4: (1, 1), L4: (3, 3)}
    assert sizes(Scaling()) == {T4: (1, 1), L4: (1, 3), A10G: (0, 1)}

    # A T4 costs $0.53 per hour, an L4 $0.80, and an A10G $1.01.
    assert sizes(Scaling(max_cost="$6/h")) == {T4: (1, 9), L4: (1, 6), A10G: (0, 4)}


@pytest.mark.parametrize("max_cost", [12, "12", "$12", "$300/month", "0x", "-2x", "nanx", True])
def test_a_ceiling_needs_its_unit(max_cost):
    with pytest.raises(ValueError, match="such as 3x"):
        Scaling(max_cost=max_cost)


def test_the_proposed_ceilings_work_when_copied(project):
    origins = {f"large@{L4}": "estimated within a factor of 3"}
    plan = project.plan().model_copy(update={"profile_origins": origins})
    for_error, for_fallback = (re.search(r"max_cost: (\S+/h)", str(note))[1] for note in fleet_notes(plan, Scaling()))

    assert absorbed_slowdown(plan, Scaling()) < 3 <= absorbed_slowdown(plan, Scaling(max_cost=for_error))
    assert len(list(fleet_notes(plan, Scaling(max_cost=for_fallback)))) == 1
    assert "may be rejected" in cost_ceiling_line(plan, Scaling(max_cost="$2/h"))


# --- The policy ---


def test_replicas_that_never_start_are_replaced_without_any_error_from_the_cloud(project):
    policy = FleetPolicy(Fleet.of(project.plan(), Scaling(node_start_s=100, upscale_delay_s=0, max_cost="3x")))

    def standbys_at(now_s, planned_ready, standby_ready):
        readings = {
            f"small@{T4}": Reading(1, 0.1, 0.1),
            f"large@{L4}": Reading(planned_ready, 1.6, 1.6),
            f"large@{A10G}": Reading(standby_ready, 0.0, 1.6),
        }
        return policy.decide(now_s, readings)[f"large@{A10G}"]

    steps = [(0, 1, 0), (1, 1, 0), (200, 1, 0), (220, 1, 0), (320, 1, 2), (400, 2, 2), (401, 3, 1)]
    assert [standbys_at(*step) for step in steps] == [0, 0, 0, 2, 2, 1, 0]


@pytest.mark.parametrize(("max_cost", "usd_per_hour"), [(None, 2.95), ("$5/h", 5.0)])
def test_no_readings_make_the_policy_exceed_the_ceiling(project, max_cost, usd_per_hour):
    plan = project.plan()
    policy = FleetPolicy(Fleet.of(plan, Scaling(max_cost=max_cost, peak_window_s=100)))
    random = np.random.default_rng(0)

    targets = dict.fromkeys(policy.fleet.deployments, 0)
    for now_s in range(0, 6000, 60):
        readings = {}
        for name, target in targets.items():
            ready = int(random.integers(target + 1))
            work = random.exponential(1.5)
            readings[name] = Reading(ready, work, work, random.choice([None, ready]))

        targets = policy.decide(now_s, readings)
        rent = sum(targets[p.deployment] * plan.offer(p.node_type).usd_per_hour for p in plan.all_placements)
        assert rent <= usd_per_hour


@pytest.mark.parametrize(
    ("group", "obtainable"),
    [
        pytest.param(GroupState("g6-xlarge", {}, failed_s=0), 1, id="by-name"),
        pytest.param(GroupState("gpus", {"type": L4}, failed_s=0), 1, id="by-label"),
        pytest.param(GroupState("g6-xlarge", {}, booting=1, failed_s=0), 2, id="one-node-is-booting"),
        pytest.param(GroupState("g6-xlarge", {}, failed_s=-3600), None, id="old-failure"),
        pytest.param(GroupState("g6-xlarge-spot", {}, failed_s=0), None, id="another-group"),
    ],
)
def test_a_failed_launch_limits_the_deployments_of_its_group(project, group, obtainable):
    waiting = DeploymentState({"type": L4}, pending=frozenset("ab"), placed=1)
    snapshot = ClusterSnapshot(deployments={f"large@{L4}": waiting}, autoscaler=AutoscalerState(groups=(group,)))

    shortages = Shortages(project.plan())
    shortages.update(snapshot, 0)
    assert not shortages.obtainable

    shortages.update(snapshot, 10)
    assert shortages.obtainable.get(f"large@{L4}") == obtainable


# --- Incidents ---


@pytest.mark.slow
def test_work_moves_to_the_fallback_and_back_and_is_billed(project):
    run = serve(project, sold_out(L4), "3x", starts_quiet=True)

    assert share_in_time(run, RECOVERED_S, SLO_S) == 1
    assert nodes_at(run, A10G, RECOVERED_S) >= 2
    assert nodes_at(run, A10G, END_S - 1) == 0

    report = summarise(project.plan(), run.records)
    assert sum(row.usd for row in report.nodes) == pytest.approx(rent_usd(run), rel=0.01)
    assert any(f"{A10G} ran as a fallback" in note for note in report.notes)


@pytest.mark.slow
def test_without_a_ceiling_of_its_own_a_fallback_costs_no_more_than_the_plan(project):
    run = serve(project, sold_out(L4), starts_quiet=True)

    assert share_in_time(run, RECOVERED_S, SLO_S) >= 0.99
    assert peak_usd_per_hour(run) <= planned_rent_usd_per_hour(project.plan())


@pytest.mark.slow
@pytest.mark.parametrize("spot", [0.7, 1.0])
def test_on_demand_nodes_replace_spot_nodes_until_those_return(tmp_path, spot):
    project = open_project(tmp_path, {"spot": spot}, machines=ON_SPOT["machines"])
    run = serve(project, sold_out(SPOT_L4, lost=3), "3x")

    assert share_in_time(run, RECOVERED_S, SLO_S) == 1
    assert nodes_at(run, L4, RECOVERED_S) >= 3
    assert nodes_at(run, L4, END_S - 1) == nodes_at(run, L4, 0) < 3


@pytest.mark.slow
def test_a_slow_model_costs_dollars_up_to_the_ceiling(project):
    assert share_in_time(serve(project, slower(2), "3x"), RECOVERED_S, SLO_S) >= 0.99
    assert 5 < peak_usd_per_hour(serve(project, slower(6), "$6/h")) <= 6


@pytest.mark.slow
def test_the_stated_error_is_what_the_fleet_absorbs(project):
    factor = absorbed_slowdown(project.plan(), Scaling())

    assert share_in_time(serve(project, slower(factor)), 0, SLO_S) == 1
    assert share_in_time(serve(project, slower(1.4 * factor)), RECOVERED_S, SLO_S) < 0.99


@pytest.mark.slow
def test_a_calm_service_rents_the_plan_whatever_its_ceiling(project):
    run = serve(project, Failures(), "3x")

    assert peak_usd_per_hour(run) == pytest.approx(planned_rent_usd_per_hour(project.plan()))
    assert {row.node_type for row in summarise(project.plan(), run.records).nodes} == {T4, L4}


def test_a_misspelled_shortage_is_rejected(project):
    with pytest.raises(InvalidInput, match=L4):
        serve(project, sold_out("L4"))
