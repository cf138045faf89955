"""The retry hint for an unanswered query: the time until the first trial call, if all members are backing off."""

from __future__ import annotations

import numpy as np
import pytest

from coe.router.circuit_breaker import PlacementPicker
from coe.router.queries import Answers, MemberReply, Unanswered
from coe.types import Placement
from coe.types.records import Answer
from coe.utils.backoff import Backoff
from tests.support.core_case import CASCADE, Service, fails, items


def told(service: Service, requests: int = 1) -> list[Answers]:
    """The answers to requests about the same row, one after the other."""

    async def talk() -> list[Answers]:
        answers = [await service.core.predict(items([0])) for _ in range(requests)]
        return [a for a in answers if isinstance(a, Answers)]

    return service.during(talk())


def test_retry_after_is_the_first_trial_if_all_members_back_off() -> None:
    service = Service(CASCADE)
    service.faults = dict.fromkeys(CASCADE.members, fails)
    first, second = (answers.retry_after_s for answers in told(service, 2))
    assert first is not None
    assert Backoff().first_s - 0.5 < first <= Backoff().first_s
    assert second is not None
    assert second <= first, "further failures of the same outage do not extend the backoff"


def test_no_retry_after_if_a_member_is_healthy() -> None:
    async def without_a_row(where: Placement, batch: np.ndarray) -> MemberReply:
        reply = service.honest(where, batch)
        reply.probs[0] = np.nan  # no answer to this item, and a valid reply to the other
        return reply

    service = Service(CASCADE)
    service.faults = dict.fromkeys(CASCADE.members, without_a_row)

    async def talk() -> list[Answer | Unanswered]:
        return await service.core.predict({i: np.array([0], dtype=np.float32) for i in ("a", "b")})

    answers = service.during(talk())
    assert isinstance(answers, Answers)
    assert [type(a) for a in answers] == [Unanswered, Answer]
    assert answers.retry_after_s is None


def test_no_retry_after_if_a_standby_is_healthy() -> None:
    picker = PlacementPicker([1.0, 0.0])
    picker.breakers[0].on_failure(10.0)
    assert picker.retry_in_s(10.5) is None
    picker.breakers[1].on_failure(10.4)
    assert picker.retry_in_s(10.5) == pytest.approx(0.5)
    assert picker.retry_in_s(99.0) == 0.0
    picker.breakers[1].on_reply(100.0)
    assert picker.retry_in_s(100.0) is None
