"""Lets the models of one replica launch all their work on a GPU before any of them waits for it.

Each model runs in a thread of its own, and only one of these threads at a time. An engine calls `let_others_launch`
before it waits. So no runner has to be split in two, and threads do not compete for the interpreter lock.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

_pause: ContextVar[Callable[[], None] | None] = ContextVar("pause", default=None)


def let_others_launch() -> None:
    """Return once the replica's other models have launched their work on the batch. Later calls return at once."""
    if (pause := _pause.get()) is not None:
        _pause.set(None)
        pause()


@contextmanager
def pausing_with(pause: Callable[[], None] | None) -> Iterator[None]:
    """Return a context in which this thread's first `let_others_launch` calls a function."""
    token = _pause.set(pause)
    try:
        yield
    finally:
        _pause.reset(token)
