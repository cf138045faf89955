"""The requests that a router has yet to answer. The totals count a query only when it ends, so they miss a stall."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial

from coe.ledger.report.live.overdue import Overdue
from coe.router.queries import Answers, AnswersCallback, Item, Submit


class OpenRequests:
    """Keeps the arrival time and the size of each request until it ends."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._count = 0
        self._open: dict[int, tuple[float, int]] = {}
        """The arrival time and the queries of each request, by its number."""

    def submit(self, submit: Submit, items: Mapping[str, Item], timeout_s: float, on_answers: AnswersCallback) -> None:
        """Submit a request, which is open until its callback is called."""
        number = self._add(len(items))
        try:
            submit(items, timeout_s, partial(self._deliver, number, on_answers))
        except BaseException:
            del self._open[number]
            raise

    @contextmanager
    def one_more(self, queries: int) -> Iterator[None]:
        """Count a request as open during a block."""
        number = self._add(queries)
        try:
            yield
        finally:
            del self._open[number]

    def older_than(self, limit_s: float) -> Overdue:
        """Return the requests that have waited for longer than a limit."""
        now_s = self._clock()
        late = [(now_s - arrival_s, size) for arrival_s, size in self._open.values() if now_s - arrival_s > limit_s]
        longest_s = max((wait_s for wait_s, _ in late), default=0.0)
        return Overdue(len(late), sum(size for _, size in late), longest_s)

    def _add(self, queries: int) -> int:
        self._count += 1
        self._open[self._count] = (self._clock(), queries)
        return self._count

    def _deliver(self, number: int, on_answers: AnswersCallback, answers: Answers | BaseException) -> None:
        del self._open[number]
        on_answers(answers)
