"""A model's vote is its own prediction, even if that is not its most probable class."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from coe.cascade.evaluate import route, validate_cascade
from coe.members.base import make_runner
from coe.router.queries import MemberReply
from coe.serving.batch_executor import BatchExecutor
from coe.serving.replica_server import ReplicaServer
from coe.serving.transport import ReplicaConnection
from coe.types import Cascade, Member, Placement, Pool, Tier
from coe.types.records import Answer
from tests.support.core_case import TABLE, Service

assert TABLE.probs is not None
EAGER = replace(TABLE, answers=np.where(TABLE.probs[:, :, 1] >= 0.1, 1, TABLE.answers))
"""All members answer class 1 from a probability of 0.1 on."""


class OwnAnswers(Service):
    def honest(self, where: Placement, batch: np.ndarray) -> MemberReply:
        own = EAGER.answers[batch[:, 0].astype(int), EAGER.members.index(where.member)]
        return super().honest(where, batch)._replace(answers=own.tolist())


@pytest.mark.parametrize(
    ("first", "last"),
    [
        ({"rule": "vote", "quorum": 2}, {}),
        ({"rule": "score", "threshold": 0.6}, {"rule": "vote", "carry": True}),
        ({"rule": "mean", "threshold": 0.6}, {"rule": "pool", "carry": True}),
    ],
)
def test_router_matches_offline_evaluation_with_decision_thresholds(
    first: dict[str, Any], last: dict[str, Any]
) -> None:
    cascade = Cascade(tiers=(Tier(members=("small", "middle"), **first), Tier(members=("large",), **last)))
    expected = route(cascade, EAGER).answer
    assert (expected != route(cascade, TABLE).answer).any()
    assert [a.answer for a in OwnAnswers(cascade, EAGER).ask() if isinstance(a, Answer)] == expected.tolist()


def probabilities(batch: np.ndarray) -> np.ndarray:
    if (batch < 0).any():
        raise ValueError("an unknown value")
    return np.concatenate([1 - batch, batch], axis=1)


@pytest.mark.parametrize("last", [0.7, -1.0], ids=["as one batch", "item by item after a failure"])
def test_replica_sends_predictions_with_unchanged_probabilities(tmp_path: Path, last: float) -> None:
    member = Member(name="m", runner="callable", model=f"{__name__}:probabilities", threshold=0.15)
    runner = make_runner(member, Pool(classes=("0", "1"), input_shape=(1,), members=(member,)), tmp_path)
    runner.load()

    async def ask() -> MemberReply:
        server = ReplicaServer("replica", "127.0.0.1", lambda: partial(BatchExecutor("node").run, runner))
        connection = ReplicaConnection(await server.address("127.0.0.1"))
        try:
            return await connection.predict(np.array([[0.14], [0.15], [0.16], [last]], dtype=np.float32))
        finally:
            connection.close()
            await server.close()

    reply = asyncio.run(ask())
    assert reply.answers is not None
    assert list(reply.answers)[:3] == [0, 1, 1]
    assert reply.probs[:3, 1] == pytest.approx([0.14, 0.15, 0.16])


def test_threshold_below_one_half_can_escalate_improbable_predictions() -> None:
    least = 0.9 / len(TABLE.classes)
    cascade = Cascade(tiers=(Tier(members=("small",), rule="score", threshold=least), Tier(members=("large",))))
    assert route(cascade, EAGER).tier.any()
    validate_cascade(cascade, EAGER)
