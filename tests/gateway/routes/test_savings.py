"""The headline on what a gateway saves, and the sums over time behind its picture."""

from __future__ import annotations

import random
from functools import reduce

import pytest

from coe.gateway.routes.money import MAX_SLOTS, Bill, Estimate, Month
from coe.gateway.routes.proof import Proof, Tally
from coe.gateway.routes.savings import Cost, added_up, headline, safety

DECEMBER = "2026-12"
MINUTE_S = 60.0


def cost(usd: float, alone: Estimate | float | None, *, unknown_calls: int = 0, name: str = "gpt-4o") -> Cost:
    """A route's cost of a hundred requests, of which cheap models answered 57."""
    known = Estimate(alone, alone, alone) if isinstance(alone, float) else alone
    return Cost(name=name, requests=100, early=57, usd=usd, alone=known, unknown_calls=unknown_calls)


@pytest.mark.parametrize(
    ("costs", "said"),
    [
        ([cost(1.48, 2.38)], "$0.90 saved in December: $1.48 instead of $2.38 (38%)."),
        (
            [cost(212.0, Estimate(640.0, 632.0, 648.0))],
            "About $428 saved in December: $212 instead of about $640 (67%).",
        ),
        ([cost(1.0, 2.0), cost(2.0, 8.0)], "$7.00 saved in December: $3.00 instead of $10.00 (70%)."),
        ([cost(2.0, 2.0)], "Nothing saved yet in December: $2.00 paid, the same as for the expensive model alone."),
        (
            [cost(2.1, 2.0)],
            "Nothing saved yet in December: $2.10 instead of $2.00, because comparing models adds cost.",
        ),
        ([cost(2.0, None)], "$2.00 paid in December. The cost without cheap models is not known yet."),
        (
            [cost(0.0, 0.0, unknown_calls=100)],
            "Unknown cost in December. The price of 100 calls is unknown, so savings cannot be estimated.",
        ),
        (
            [cost(1.0, 2.0), cost(3.0, None, name="claude")],
            "$1.00 saved in December: $1.00 instead of $2.00 (50%). The savings of claude are unknown.",
        ),
    ],
    ids=["exact", "estimated", "two routes", "nothing", "still learning", "no estimate", "no price", "one unknown"],
)
def test_the_headline_says_what_is_known(costs: list[Cost], said: str) -> None:
    assert headline(costs, DECEMBER).sentence == said


def test_what_cheap_models_answer_stands_beside_what_was_checked() -> None:
    proof = Proof([Tally()], 0.03, 0.05, status="saving", checks=75)
    said = "Cheap models answered 57% of 100 requests. 0 of 75 audited replies were worse; the guarantee allows 3%."
    assert safety(added_up([cost(1.0, 2.0)]), [proof]) == said


def test_the_course_of_a_month_ends_at_its_sums() -> None:
    """A thousand requests over a month: watched, answered by cheap models, or forwarded."""
    bill, chance, at_s = Bill(), random.Random(0), 0.0
    for _ in range(1_000):
        at_s += chance.expovariate(1 / (40 * MINUTE_S))
        asked = chance.random() < 0.3
        replies = {"mini": 0} if chance.random() < 0.8 else {}
        is_known = asked or not replies
        bill.add((0.1,), is_known * 1.0, (), at_s, is_first=not asked, replies=replies, is_expensive_known=is_known)
        bill.add_failed(at_s, "anna")
    for month in bill.months:
        course, alone = bill.course(month, at_s), bill.alone(month)
        assert alone is not None
        assert course[0].usd == pytest.approx(0.0, abs=1e-9)
        assert (course[-1].usd, course[-1].alone_usd) == pytest.approx((bill.months[month].usd, alone.usd))
        assert [moment.at_s for moment in course] == sorted(moment.at_s for moment in course)
        assert [moment.usd for moment in course] == sorted(moment.usd for moment in course)
        line = bill.over_time[month]
        assert len(line.slots) <= MAX_SLOTS
        assert reduce(Month.__add__, line.slots.values()).failed == bill.months[month].failed > 0


def test_sums_from_before_there_was_a_course_are_its_beginning() -> None:
    bill = Bill(by_client={"1970-01": {"anna": Month(requests=9, usd=5.0, expensive_usd=5.0)}})
    bill.add_forwarded(1.0, 90.0)
    assert bill.course("1970-01", 1e9) == [(60.0, 5.0, 5.0), (120.0, 6.0, 6.0)]
