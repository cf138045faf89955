"""Replicas and nodes of a simulated service follow the load."""

import re
from collections import Counter

import numpy as np
import pytest

from coe.placement.simulator.arrivals import poisson, stream
from coe.placement.simulator.router_run import run_routers
from coe.types import Audits, Cascade, Failures, NodeLoss, Prices, Scaling, Scenario, Tier
from coe.types.records import Answer, Audit
from tests.placement.solver.shared_nodes_case import cpu, make_profiles
from tests.placement.solver.shared_nodes_case import make_plan as make_shared_plan
from tests.support import factories, plan_case

pytestmark = pytest.mark.slow

TABLE = factories.table(n=2000)
SAMPLE = TABLE.split("certification")
CASCADE = Cascade(tiers=(Tier(members=("small",), rule="score", threshold=0.8), Tier(members=("large",))))
PEAK_PER_S = 20.0
FAST = {"look_back_s": 10.0, "upscale_delay_s": 2.0, "peak_window_s": 20.0, "node_idle_s": 5.0}


def profiles(slowdown=1.0):
    return factories.profiles({"small": 0.002, "large": 0.3 * slowdown})


@pytest.fixture(scope="module")
def plan():
    offers = [offer for offer in factories.prices().offers if offer.accelerator != "A100"]
    prices = Prices(offers=tuple(offer.model_copy(update={"quota": 50}) for offer in offers))
    return plan_case.planned(
        CASCADE,
        table=TABLE,
        profiles=profiles(),
        prices=prices,
        router_node_type="cpu-node",
        rate_per_s=PEAK_PER_S,
        latency_s=8.0,
    )


def load(*phases):
    """Return the arrival times for consecutive (queries per second, seconds) phases."""
    arrival_s = []
    start_s = 0.0
    for seed, (rate_per_s, seconds) in enumerate(phases):
        if rate_per_s:
            arrival_s.append(start_s + poisson(stream(seed, "arrivals"), rate_per_s, seconds))
        start_s += seconds
    return np.concatenate(arrival_s)


def simulate(plan, arrival_s, slowdown=1.0, settings=(), **options):
    scenario = Scenario(scaling=Scaling(**FAST | dict(settings)), node_start_s=5.0)
    return run_routers(plan, profiles(slowdown), SAMPLE, arrival_s, scenario, **options)


def changes(run):
    """Return the large model's (before, after) replica counts."""
    matches = (re.fullmatch(r"large@\S+ (\d+) -> (\d+) replicas", event) for _, event in run.events)
    return [(int(match[1]), int(match[2])) for match in matches if match]


def test_nodes_rise_to_the_plan_and_fall_back(plan):
    large = plan.placements[-1]
    run = simulate(plan, load((1, 20), (1.3 * PEAK_PER_S, 40), (1, 80)))
    counts = [after for _, after in changes(run)]

    assert large.replicas >= 3
    assert (changes(run)[0][0], max(counts), counts[-1]) == (1, large.replicas, 1)
    assert any(f"needs more than its maximum of {large.replicas}" in event for _, event in run.events)

    events = Counter(word for _, event in run.events for word in ("requested", "released") if word in event)
    assert events["requested"] == events["released"] > 0

    planned_nodes = next(nodes.count for nodes in plan.nodes if nodes.node_type == large.node_type)
    assert run.figures.node_hours[large.node_type] < 0.75 * planned_nodes * 140 / 3600


def test_replicas_beyond_the_quota_stay_pending_and_are_reported_once(plan):
    node_type = plan.placements[-1].node_type
    quota = next(nodes.count for nodes in plan.nodes if nodes.node_type == node_type)
    offers = tuple(offer.model_copy(update={"quota": quota}) for offer in plan.offers)

    run = simulate(
        plan.model_copy(update={"offers": offers}), load((3 * PEAK_PER_S, 40)), settings={"max_replicas": 100}
    )

    assert changes(run)[-1][1] > quota
    assert [event for _, event in run.events].count(f"{node_type}: quota exhausted") == 1
    assert run.figures.node_hours[node_type] == pytest.approx(quota * run.figures.duration_s / 3600)


@pytest.mark.parametrize(("replicas", "has_room"), [(4, True), (5, False)])
def test_an_added_router_shares_a_node_only_if_a_vcpu_is_free(replicas, has_room):
    """Of two nodes with three vCPUs, the first holds a router and two replicas, and the second holds the rest."""
    plan = make_shared_plan(cpu(vcpus=3.0), rate_per_s=55 * replicas)
    assert (plan.router.shares_node, plan.placements[0].replicas) == (True, replicas)

    # The routers are much slower than planned, so a second one is needed.
    workload = plan.workload.model_copy(update={"router_s_per_query": 0.008})
    scenario = Scenario(scaling=Scaling(**FAST, min_replicas=replicas, max_routers=2), node_start_s=1.0)
    run = run_routers(
        plan.model_copy(update={"workload": workload}), make_profiles("CPU"), SAMPLE, load((100, 20)), scenario
    )

    events = [event for _, event in run.events]
    assert "routers: 1 -> 2" in events
    assert any(event.endswith("requested for a router") for event in events) != has_room


def test_one_decision_removes_several_replicas(plan):
    run = simulate(plan, load((PEAK_PER_S, 11), (0, 40), (1, 5)), settings={"peak_window_s": 0, "interval_s": 9})
    befores = [before for before, _ in changes(run)]

    assert max(before - after for before, after in changes(run)) > 1
    assert len(set(befores)) == len(befores)
    assert sum("released" in event for _, event in run.events) > 1


@pytest.mark.parametrize("slowdown", [0.4, 1.6])
def test_the_fleet_follows_the_real_speed_instead_of_the_planned_one(plan, slowdown):
    real_plan_replicas = plan.placements[-1].replicas * plan.placements[-1].utilisation / 0.6 * slowdown
    run = simulate(plan, load((PEAK_PER_S, 120)), slowdown, settings={"max_replicas": 100})
    assert 0.9 * real_plan_replicas <= changes(run)[-1][1] <= 1.3 * real_plan_replicas + 1


@pytest.mark.parametrize("policy", ["reach", "ongoing"])
def test_queries_are_rejected_until_a_model_at_zero_has_started(plan, policy):
    settings = {"min_replicas": {"large": 0}, "policy": policy, "downscale_delay_s": 20.0}
    run = simulate(plan, load((1, 40), (0, 60), (1, 30)), settings=settings)
    answers = [record for record in run.records if isinstance(record, Answer) and record.arrival_s > 100]

    assert (1, 0) in changes(run)
    assert changes(run)[-1] == (0, 1)
    assert {answer.status for answer in answers} == {"ok", "refused"}
    assert {answer.tier for answer in answers if answer.status == "ok"} == {0, 1}


def test_easy_queries_and_their_audits_do_not_keep_the_large_model(plan):
    arrival_s = load((2, 60))
    easy_row = SAMPLE.probs[:, SAMPLE.members.index("small")].max(axis=1).argmax()
    run = simulate(
        plan,
        arrival_s,
        settings={"min_replicas": {"large": 0}},
        item=np.full(len(arrival_s), easy_row),
        audits=Audits(share=0.5, usd_per_hour=100.0, alarm_above=0.5),
    )

    assert changes(run) == [(1, 0)]
    assert run.figures.unanswered == 0
    assert {audit.outcome for audit in run.records if isinstance(audit, Audit) and audit.done_s > 30} == {"busy"}


def test_the_replacement_of_a_node_under_notice_is_not_scaled_away(plan):
    failures = Failures(losses=(NodeLoss(at_s=20.0, node_type=plan.placements[-1].node_type, notice_s=15.0),))
    scenario = Scenario(scaling=Scaling(max_replicas=1), node_start_s=5.0, failures=failures)
    run = run_routers(plan, profiles(), SAMPLE, load((1, 40)), scenario)

    assert sum(event.startswith("t4-node") and "requested for" in event for _, event in run.events) == 0
    assert run.figures.degraded == run.figures.unanswered == 0


def test_a_scenario_takes_the_projects_settings_unless_it_has_its_own():
    project = Scaling(node_start_s=90)
    assert Scenario().with_scaling(project) == Scenario(scaling=project, node_start_s=90)
    assert Scenario(node_start_s=5).with_scaling(project).node_start_s == 5
    assert Scenario(scaling=Scaling()).with_scaling(project) == Scenario(scaling=Scaling())
