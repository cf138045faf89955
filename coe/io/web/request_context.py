"""The state of one request, and the functions that derive its ID, headers and path."""

from __future__ import annotations

import itertools
import re
import uuid
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from starlette.types import Scope

from coe.types.records import Answer

SERVE_SENDS_ID = "id_is_sent"
"""The key in a request's ASGI `state` that is set if Ray Serve adds the request's ID to the response."""

TEST_HEADER = "x-coe-test"
"""The header that marks a request as test traffic."""

_VALID_ID = re.compile(r"[A-Za-z0-9._:-]{1,128}")


@dataclass
class RequestContext:
    """A request's ID, its client, and the outcomes of its items.

    Attributes:
        headers: The headers, with lowercase names.
        answers: The answer or the error for each item.
        needs_release: Whether the end of the request affects its client's limits or bill.
    """

    request_id: str
    client: str
    headers: Mapping[str, str] = field(default_factory=dict)
    answers: Sequence[Answer | Exception] = ()
    needs_release: bool = False
    started_s: float = 0.0

    @property
    def tiers(self) -> Counter[int]:
        """The number of items that each tier answered. Tiers are numbered from 1."""
        return Counter(answer.tier + 1 for answer in self.answers if isinstance(answer, Answer))

    @property
    def degraded(self) -> int:
        """The number of items that lacked a vote or an answer."""
        return sum(isinstance(answer, Exception) or answer.degraded for answer in self.answers)


class UniqueIds(Iterator[str]):
    """An iterator of unique IDs that are cheap to generate. A copy in another process yields different ones."""

    def __init__(self) -> None:
        self._prefix = uuid.uuid4().hex[:12]
        self._counter = itertools.count()

    def __next__(self) -> str:
        return f"{self._prefix}-{next(self._counter)}"

    def __reduce__(self) -> tuple[type[UniqueIds], tuple[()]]:
        """Unpickle as a new iterator with a new prefix."""
        return UniqueIds, ()


def choose_request_id(client_id: str | None, fallback: str) -> str:
    """Return the client's `x-request-id`, or `fallback` if it is missing or unsafe for a log or a header."""
    return client_id if client_id is not None and _VALID_ID.fullmatch(client_id) else fallback


def first_headers(scope: Scope) -> dict[str, str]:
    """Return a request's headers with lowercase names. If a header is repeated, its first value wins."""
    return {name.decode("latin-1"): value.decode("latin-1") for name, value in reversed(scope["headers"])}


def path_of(scope: Scope) -> str:
    """Return a request's path without the prefix under which the application is mounted."""
    path: str = scope["path"]
    return path.removeprefix(scope.get("root_path", ""))
