"""Shadow mode in the router, compared with offline routing for every position of the reference model."""

import asyncio
from dataclasses import replace

import numpy as np
import pytest

from coe.cascade.audit_forecast import disagreement_bound
from coe.cascade.evaluate import route
from coe.ledger.report.sums.audits import audited, audited_by_hour
from coe.ledger.summing import Tally
from coe.placement.simulator.virtual_clock import run_virtually
from coe.router.context import RouterContext
from coe.router.core import RouterCore
from coe.router.queries import MemberReply, Unanswered
from coe.serving.http.protocol import answer_headers
from coe.types import Cascade, Placement, Tier
from coe.types.cascades import ProbabilityScale
from coe.types.records import Audit, Auditing
from tests.support import factories

TABLE = factories.table(n=150, classes=3)
A, B, C, LARGE = TABLE.members
GATE = Tier(members=(A,), rule="score", threshold=0.6)
TIERS = {
    "last": (GATE, Tier(members=(LARGE,))),
    "absent": (GATE, Tier(members=(B,))),
    "pooled": (GATE, Tier(members=(LARGE,), rule="pool:0.3,0.7", carry=1)),
    "staged": (GATE, Tier(members=(B, C, LARGE), dispatch="staged")),
    "middle": (GATE, Tier(members=(LARGE,), rule="score", threshold=0.9), Tier(members=(B, C))),
}


def in_shadow_mode(position: str) -> Cascade:
    return Cascade(tiers=TIERS[position]).audited_by(LARGE).model_copy(update={"shadow_of": LARGE})


async def serve(cascade: Cascade, failing: str = "", **settings):
    async def call(placement: Placement, batch: np.ndarray) -> MemberReply:
        if placement.member == failing:
            raise RuntimeError("out of order")
        return MemberReply(TABLE.probs[batch[:, 0], TABLE.members.index(placement.member)], 0.001)

    records = []
    scales = [ProbabilityScale(reference_voter=0)] * len(cascade.tiers)
    clock = asyncio.get_running_loop().time
    context = RouterContext(TABLE.classes, 0.0, 5.0, call, clock, records.append, scales=scales, version="v1")

    sizes = {"replicas": 1, "share": 1, "batch_size": 256, "traffic": 1, "expected_batch": 1, "utilisation": 0.1}
    placements = [Placement(member=name, node_type="node", expected_busy_s=0.001, **sizes) for name in cascade.members]
    core = RouterCore(cascade, placements, replace(context, **settings))

    running = asyncio.ensure_future(core.run())
    answers = await core.predict({str(row): np.array([row]) for row in range(len(TABLE))})
    running.cancel()
    await core.close()
    return answers, [record for record in records if isinstance(record, Audit)]


@pytest.mark.parametrize("position", TIERS)
def test_clients_get_the_reference_and_every_change_is_recorded(position: str) -> None:
    cascade = in_shadow_mode(position)
    answers, audits = run_virtually(serve(cascade))

    assert [answer.answer for answer in answers] == TABLE.answers[:, 3].tolist()
    assert [answer.tier for answer in answers] == route(cascade, TABLE).tier.tolist()
    assert answers.probabilities() == TABLE.probs[:, 3].tolist()
    assert answer_headers(answers)["x-coe-version"] == "v1"

    changed = np.flatnonzero(route(cascade.unmonitored, TABLE).answer != TABLE.answers[:, 3]).tolist()
    assert sorted(int(audit.query_id) for audit in audits if audit.outcome == "differs") == changed
    assert disagreement_bound(cascade, TABLE, 0.05)[0] == len(changed) > 0


def test_a_failing_cheap_model_does_not_affect_clients() -> None:
    answers, _ = run_virtually(serve(in_shadow_mode("pooled"), failing=A))
    assert [answer.answer for answer in answers if not answer.degraded] == TABLE.answers[:, 3].tolist()


def test_without_the_reference_answers_are_flagged_or_withheld() -> None:
    answers, audits = run_virtually(serve(in_shadow_mode("staged"), failing=LARGE))
    assert {(answer.status, answer.degraded) for answer in answers} == {("fallback", True)}
    assert not audits

    answers, _ = run_virtually(serve(in_shadow_mode("staged"), failing=LARGE, rejects_degraded=True))
    assert all(isinstance(answer, Unanswered) for answer in answers)


def test_audits_of_a_pooled_tier_use_only_its_own_model() -> None:
    pooled, plain = (disagreement_bound(Cascade(tiers=TIERS[name]), TABLE, 0.05) for name in ("pooled", "last"))
    assert pooled == plain


# --- A live share ---


def with_live_share(position: str, live_share: float) -> Cascade:
    return in_shadow_mode(position).model_copy(update={"live_share": live_share})


@pytest.mark.parametrize("position", TIERS)
def test_each_side_of_a_live_share_gets_its_own_answers(position: str) -> None:
    cascade = with_live_share(position, 0.4)
    answers, audits = run_virtually(serve(cascade))

    on_live_side = np.array([answer.side == "cascade" for answer in answers])
    expected = np.where(on_live_side, route(cascade.unmonitored, TABLE).answer, TABLE.answers[:, 3])
    assert [answer.answer for answer in answers] == expected.tolist()
    assert 0.3 < on_live_side.mean() < 0.5
    assert answer_headers(answers)["x-coe-side"] == "cascade,reference"

    assert not any(on_live_side[int(audit.query_id)] for audit in audits)
    changed = (route(cascade.unmonitored, TABLE).answer != TABLE.answers[:, 3]) & ~on_live_side
    assert sum(audit.outcome == "differs" for audit in audits) == changed.sum()


def test_the_reference_is_planned_for_the_shadow_and_the_live_escalations() -> None:
    table = factories.table(n=4000, classes=3)
    escalated = (route(in_shadow_mode("last").unmonitored, table).tier == 1).mean()
    reach = (route(with_live_share("last", 0.7), table).tier == 1).mean()
    assert reach == pytest.approx(0.3 + 0.7 * escalated, abs=0.01)


def test_audits_count_only_the_queries_that_were_compared() -> None:
    cascade = with_live_share("last", 0.5)
    answers, audits = run_virtually(serve(cascade))
    records = [Auditing(0.0, 1.0, 1.0, 0.05, 0.1), *answers, *audits]
    shadowed = sum(answer.side == "reference" for answer in answers)

    tally = Tally()
    tally.add(records)
    for figures in (audited(cascade, records, 0.0), audited_by_hour(cascade, tally.hours, 0.0)):
        assert figures.rate == pytest.approx(figures.differing / shadowed)
