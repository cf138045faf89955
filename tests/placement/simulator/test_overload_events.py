"""A simulated service whose last tier is overloaded or lost."""

from functools import cache

import numpy as np
import pytest

from coe.ledger.report.live.view import live_view
from coe.ledger.report.summarise import summarise
from coe.ledger.report.views.text import render_text
from coe.placement.simulator.arrivals import poisson, stream
from coe.placement.simulator.router_run import run_routers
from coe.types import Cascade, Failures, NodeLoss, Scenario, Tier
from tests.ledger.report.records_case import counted, end_s
from tests.support import factories, plan_case

TABLE = factories.table(n=400)
CASCADE = Cascade(tiers=(Tier(members=("small",), rule="score", threshold=0.8), Tier(members=("large",))))
RATE_PER_S = 8.0
SLO_S = 5.0
SETTLED_S = 40.0


def profiles(slowdown=1.0):
    return factories.profiles({"small": 0.002, "large": 0.3 * slowdown})


@cache
def planned():
    return plan_case.planned(
        CASCADE, table=TABLE, profiles=profiles(), router_node_type="cpu-node", rate_per_s=RATE_PER_S, latency_s=SLO_S
    )


def simulate(plan, *, slowdown=1.0, hard_share=0.5, scenario=None, seconds=100.0):
    """Return the run, and masks of the easy and the hard queries."""
    arrival_s = poisson(stream(0, "arrivals"), RATE_PER_S, seconds)
    is_hard = np.random.default_rng(0).random(len(arrival_s)) < hard_share

    confidence = TABLE.only(["small"]).probs.max(axis=(1, 2))
    item = np.where(is_hard, confidence.argmin(), confidence.argmax())
    return run_routers(plan, profiles(slowdown), TABLE, arrival_s, scenario, item=item), ~is_hard, is_hard


def undersized(**changes):
    """Return the plan with two replicas of the large model, as if a quarter of the queries were to escalate."""
    plan = planned()
    small, large = plan.placements
    stats = plan.stats.model_copy(update={"reach": (1.0, 0.25)})
    placements = (small, large.model_copy(update={"replicas": 2}))
    return plan.model_copy(update={"placements": placements, "stats": stats, **changes})


@pytest.mark.parametrize(
    ("backlog_s", "slowdown", "hard_share", "cause"),
    [
        ((), 1.0, 0.75, "of the queries escalate to large"),
        ((0.1, SLO_S), 1.0, 0.75, "of the queries escalate to large"),
        ((), 2.0, 0.3, "large on t4-node"),
    ],
    ids=["escalations triple", "in a plan that a simulation sized", "twice as slow"],
)
def test_a_full_last_tier_spares_easy_queries_and_answers_in_time(backlog_s, slowdown, hard_share, cause):
    plan = undersized(backlog_s=backlog_s)
    run, is_easy, is_hard = simulate(plan, slowdown=slowdown, hard_share=hard_share)

    hard_s = run.latency_s[is_hard & (run.arrival_s > SETTLED_S)]
    assert (run.latency_s[is_easy] < SLO_S).all()
    assert 0.1 < np.isnan(hard_s).mean() < 0.5
    assert (hard_s > SLO_S).mean() <= 0.01

    records = sorted(run.records, key=end_s)
    alert = live_view(counted(records, 0.0, plan), run.arrival_s[-1] + SLO_S).alerts[0]
    report = " ".join(render_text(summarise(plan, records)).split())
    assert alert.kind == "failed_queries"
    assert cause in alert.text
    assert cause in report.partition("Likely cause")[2].partition("Next")[0]


@pytest.mark.parametrize("rejects_degraded", [False, True])
def test_hard_queries_are_degraded_or_rejected_while_the_last_tier_has_no_node(rejects_degraded):
    plan = undersized(workload=planned().workload.model_copy(update={"rejects_degraded": rejects_degraded}))
    nodes = next(nodes.count for nodes in plan.nodes if nodes.node_type == "t4-node")
    losses = (NodeLoss(at_s=5.0, node_type="t4-node"),) * nodes
    scenario = Scenario(failures=Failures(losses=losses), node_start_s=30.0)
    run, is_easy, is_hard = simulate(plan, hard_share=0.25, scenario=scenario)

    assert (run.latency_s[is_easy] < SLO_S).all()
    assert (run.figures.degraded == 0) == rejects_degraded
    assert (run.latency_s[is_hard & (run.arrival_s > 75)] < SLO_S).all()
