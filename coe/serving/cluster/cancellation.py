"""Lets another command end an update while it waits for replicas or nodes."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from coe.errors import Unavailable

_find_requester: ContextVar[Callable[[], str]] = ContextVar("find_requester", default=lambda: "")


@contextmanager
def cancellable(find_requester: Callable[[], str]) -> Iterator[None]:
    """Enclose an update. `find_requester` returns the command that wants to end it, or an empty string."""
    token = _find_requester.set(find_requester)
    try:
        yield
    finally:
        _find_requester.reset(token)


def raise_if_cancelled() -> None:
    """Raise `Unavailable` if another command wants to end the running update. Every waiting loop calls this."""
    if requester := _find_requester.get()():
        raise Unavailable(f"this update was ended by {requester}")
