"""Requests that a route does not compare: the reason, their share of the bill, and the line in coe.yaml that changes it."""

from __future__ import annotations

import json
from collections.abc import Iterable

from coe.gateway.routes.money import Bill
from coe.gateway.routes.prompts import MIN_SHORT, Prompts, ReplyHistory
from coe.types import FrozenModel

MAX_ROWS = 10
"""The most kinds of requests that have a row; the others share one."""
OTHERS = "others"
TEAM = "send the header x-coe-team with the application's name"
REWORDED = {
    "offer tools that are no functions": "offer tools other than functions",
    "hold images, sound or files": "contain images, audio or files",
    "may go to no other model": "are restricted to the expensive model",
    "belong to rare tasks, or came when the route had its most tasks (name theirs under `tasks`)": (
        "belong to rare tasks, or arrived after the route reached its task limit (list their task under `tasks`)"
    ),
}
"""Stored reason -> the text that reports show. Reasons are keys in a route's stored state, so their own text cannot change."""


class Forwarded(FrozenModel):
    """Requests of one kind that only the expensive model is asked."""

    name: str
    """The first words of their prompts, or their team; empty where they have none in common."""
    why: str
    requests: int
    usd: float
    """The expensive model's known charges for them."""
    share: float | None
    """Their share of the route's bill; None before there is one."""
    remedy: str
    """The keys for the route in coe.yaml after which they are compared, or else what to do; empty where nothing helps."""


def forwarded(prompts: Prompts, bill: Bill) -> tuple[Forwarded, ...]:
    """The requests of a route that are not compared, those that cost most first."""
    paid = sum(month.usd for month in bill.months.values())
    found: dict[tuple[str, ...], list[ReplyHistory]] = {}
    for history in prompts.replies.values():
        if history.forwarded and not history.is_read and 2 * history.forwarded > history.replies:
            found.setdefault(_explained(history), []).append(history)
    rows = [_row(explained, histories, paid) for explained, histories in found.items()]
    rows.sort(key=lambda row: (-row.usd, -row.requests))
    if len(rows) > MAX_ROWS:
        rare = [history for row in rows[MAX_ROWS - 1 :] for history in found[row.name, row.why, row.remedy]]
        rows[MAX_ROWS - 1 :] = [_row((OTHERS, "various request types", ""), rare, paid)]
    return tuple(rows)


def _row(explained: tuple[str, ...], histories: Iterable[ReplyHistory], paid: float) -> Forwarded:
    name, why, remedy = explained
    requests, usd = (sum(sums) for sums in zip(*((each.forwarded, each.usd) for each in histories), strict=True))
    return Forwarded(
        name=name, why=why, requests=int(requests), usd=usd, share=usd / paid if paid else None, remedy=remedy
    )


def _explained(history: ReplyHistory) -> tuple[str, str, str]:
    """Name, reason and remedy."""
    if history.reason:
        return history.words, f"they {REWORDED.get(history.reason, history.reason)}", ""
    why, answers = "the replies are free text", "package.module:name"
    if history.read > 1 - MIN_SHORT:
        return history.words, "some replies are short and others are free text", TEAM
    if history.short >= MIN_SHORT:
        why, answers = "the replies are short, but longer than a word or a number", "short text"
    named = f"tasks: {{{json.dumps(history.words, ensure_ascii=False)}: {{answers: {answers}}}}}"
    return history.words, why, named if history.words else TEAM
