"""`tighten` on a planned fleet, with each shape of cascade, with several routers, and with autoscaling."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest

from coe.cascade.evaluate import route
from coe.ledger.report.summarise import summarise
from coe.placement.simulator.router_run import RouterRun, run_routers
from coe.types import Audits, Cascade, Plan, Scaling, Scenario, Tier
from coe.types.records import Answer
from tests.support.shared_replica_case import ENSEMBLE, PROFILES, TABLE, plan_of

pytestmark = pytest.mark.slow

LIMIT = 0.05
AUDITS = Audits(share=0.5, usd_per_hour=1000.0, alarm_above=LIMIT, tighten=True)
LARGE = TABLE.members.index("large")
LAST_TIER = Tier(members=("large",))
GATES = (
    Tier(members=("small",), rule="score", threshold=0.7),
    Tier(members=("middle",), rule="score", threshold=0.5),
)
CASCADES = {
    "three tiers": Cascade(tiers=(*GATES, LAST_TIER)),
    "staged votes": Cascade(tiers=(Tier(members=ENSEMBLE, quorum=2, dispatch="staged"), LAST_TIER)),
    "shared replicas": Cascade(tiers=(Tier(members=ENSEMBLE, quorum=2), LAST_TIER)),
}


def drifted_table():
    """Return predictions in which the reference has changed its answer on every fourth row."""
    probs = TABLE.probs.copy()
    probs[::4, LARGE] = np.roll(probs[::4, LARGE], 1, axis=1)
    return replace(TABLE, probs=probs, answers=probs.argmax(axis=2))


DRIFTED = drifted_table()


def serve(plan: Plan, queries: int, rate_per_s: float, scenario: Scenario | None = None) -> RouterRun:
    return run_routers(plan, PROFILES, DRIFTED, np.arange(queries) / rate_per_s, scenario, audits=AUDITS)


def answers_of(run: RouterRun) -> np.recarray:
    """Return the outcome of each query, in the order of arrival."""
    by_id = {record.query_id: record for record in run.records if isinstance(record, Answer)}
    answers = [by_id[f"q{number}"] for number in range(len(run.item))]

    expected = DRIFTED.answers[run.item, LARGE]
    rows = [(a.tier, a.status, a.answer != label) for a, label in zip(answers, expected, strict=True)]
    return np.rec.fromrecords(rows, names="tier,status,differs")


@pytest.mark.parametrize(("shape", "routers"), [*((shape, 1) for shape in CASCADES), ("three tiers", 4)])
def test_every_early_tier_yields_to_the_reference_until_the_limit_holds(shape: str, routers: int) -> None:
    plan = plan_of(CASCADES[shape])
    plan = plan.model_copy(update={"router": plan.router.model_copy(update={"replicas": routers})})
    assert any(len(placement.members) > 1 for placement in plan.placements) == (shape == "shared replicas")

    run = serve(plan, 2000, rate_per_s=40)
    answers = answers_of(run)
    assert set(answers.status) == {"ok"}
    assert answers.differs[500:].mean() < LIMIT
    assert summarise(plan, run.records).audits.verdict == "drift"

    planned_tiers = route(plan.cascade, DRIFTED).tier[run.item]
    last = len(plan.cascade.tiers) - 1
    for tier in range(last):
        assert set(answers.tier[planned_tiers == tier]) == {tier, last}


def test_autoscaling_adds_the_capacity_for_withheld_answers() -> None:
    plan = plan_of(CASCADES["three tiers"], rate_per_s=200.0)
    scaling = Scaling(max_cost="9x", upscale_delay_s=5, look_back_s=4)

    answers = answers_of(serve(plan, 4000, 120, Scenario(scaling=scaling, node_start_s=5)))

    assert set(answers.status) == {"ok", "fallback"}
    assert set(answers.status[-1000:]) == {"ok"}
    assert answers.differs[-1000:].mean() < LIMIT
