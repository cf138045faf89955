"""A multi-label service of texts whose models are faked, for tests of its routes. No Ray."""

from __future__ import annotations

from typing import Any

import numpy as np

from coe.members.label_scores import SetCodec
from coe.router.queries import MemberReply
from coe.types import Placement, Plan
from coe.types.label_sets import set_classes
from coe.types.pool import LabelOutputs
from tests.serving.web_case import FakeRouter, planned

SCORES = {"toxic": 0.9, "insult": 0.2, "threat": 0.4}
OUTPUTS = LabelOutputs(names=tuple(SCORES), thresholds={"toxic": 0.5, "insult": 0.5, "threat": 0.3})
MAX_CHARS = 50


def changed(plan: Plan, member_fields: dict[str, Any], **pool_fields: Any) -> Plan:
    """Return a plan with other fields in its pool, and in all of its models."""
    members = tuple(member.model_copy(update=member_fields) for member in plan.pool.members)
    return plan.model_copy(update={"pool": plan.pool.model_copy(update={"members": members, **pool_fields})})


class ModerationRouter(FakeRouter):
    """Its models give `SCORES` to texts with "idiot", and truncate after `MAX_CHARS` characters."""

    def __init__(self, **pool_fields: Any) -> None:
        labels = {"labels": OUTPUTS.names, "classes": set_classes(OUTPUTS.names)}
        super().__init__(changed(planned(is_text=True), {"label_outputs": OUTPUTS}, **labels, **pool_fields))

    async def call(self, where: Placement, batch: np.ndarray) -> MemberReply:
        self.asked += len(batch)
        texts = batch[:, 0].tolist()
        scores = [list(SCORES.values()) if "idiot" in text else [0.01] * len(SCORES) for text in texts]

        pool = self.plan.pool
        probs = SetCodec(pool.member(where.member), pool).encode(np.array(scores, dtype=np.float32))
        return MemberReply(probs, 0.001, truncated=[row for row, text in enumerate(texts) if len(text) > MAX_CHARS])
