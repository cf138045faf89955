"""Long texts in a service: those that `long_texts` rejects before any model is called, and those that a model cut."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import numpy as np

from coe.errors import InvalidInput
from coe.members.token_limits import LengthGuard, too_long_problem
from coe.router.queries import Unanswered
from coe.serving.http.byte_budget import Claim
from coe.serving.http.parsed_items import ParsedItems
from coe.serving.http.protocol import Service, TooLarge, spent_of, with_test_mark
from coe.serving.http.text_counts import REJECTED_TEXTS
from coe.types.records import Answer

MAX_CHARS_IN_EVENT_LOOP = 2**15
"""The tokens of a larger request are counted in a thread. This many take about 10 ms."""


async def ask_within_limits(
    service: Service, claim: Claim, items: Mapping[str, np.ndarray], timeout_s: float, headers: Mapping[str, str]
) -> list[Answer | Unanswered]:
    """Return the answers to a request that fits its claim and passes `reject_long_texts`.

    Every protocol asks the router this way.
    """
    claim.hold_items(items.values())

    guard = service.length_guard
    if guard is not None and sum(len(item[0]) for item in items.values()) > MAX_CHARS_IN_EVENT_LOOP:
        await service.parser.count_tokens_in_thread(reject_long_texts, guard, items)
    elif guard is not None:
        reject_long_texts(guard, items)
    return await service.ask(with_test_mark(items, headers), timeout_s)


def reject_long_texts(guard: LengthGuard, items: Mapping[str, np.ndarray]) -> None:
    """Apply the token limits to a request. In a partial request, a long text gets an error in place of its input.

    Raises:
        TooLarge: A text is too long, and the request is not partial or has no other item.
    """
    names = list(items)
    too_long = guard.too_long(list(items.values()))
    REJECTED_TEXTS.update(limit.model for limit in too_long.values())

    is_partial = isinstance(items, ParsedItems) and items.is_partial
    errors: dict[str, InvalidInput] = {}
    for position, limit in too_long.items():
        where = "the text" if is_partial or len(names) == 1 else f"text {position + 1} of the request"
        errors[names[position]] = TooLarge(too_long_problem(where, limit))

    if errors and isinstance(items, ParsedItems) and is_partial:
        items.fail(errors)
    elif errors:
        raise next(iter(errors.values()))


def truncated_items(answers: Sequence[Answer | Unanswered]) -> list[int]:
    """Return the positions of the items that a model has read only in part."""
    return [position for position, spent in enumerate(spent_of(answers)) if spent.is_truncated]
