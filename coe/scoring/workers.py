"""Workers that each hold a loaded model and take the next task when they are free."""

from __future__ import annotations

import queue
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import numpy as np
import psutil
from numpy.typing import NDArray

from coe.errors import Unavailable
from coe.members.base import BatchReply, Checked, make_runner
from coe.members.devices import GIB
from coe.members.predict import answered
from coe.scoring.items import Items, isolating
from coe.scoring.store import Scores
from coe.types import MISSING_VOTE, Member, Pool

MAX_LOSSES = 3
"""Workers that may be lost on one task before the task counts as the cause."""
TICK_S = 1.0
SPARE = 4
"""The multiple of a model's size that must be free before it is loaded once more."""

Score = Callable[[Items], Scores]
Start = Callable[[threading.Event], AbstractContextManager[Score]]
"""A function that loads a model. It may give up, with `WorkerLost`, once the event is set."""


class WorkerLost(Exception):
    """The process or node of a worker is gone."""


@dataclass(frozen=True)
class ModelCall:
    """The way in which a model is called on a task's items."""

    member: Member
    pool: Pool
    batch_rows: int
    probe: NDArray[Any] | None = None
    """An item that the model has answered before. If that fails too, an error is the model's and not the row's."""

    def warm_up(self, runner: Checked) -> None:
        """Check a loaded model against its library, as a replica does, and get its slow first call over with."""
        runner.compare()
        if self.probe is not None:
            with suppress(Exception):
                runner.ask(self.probe)

    def scores(self, runner: Checked, items: Items) -> Scores:
        """The outputs for all items. Raises `Unavailable` where the model itself no longer works."""
        started_s, count = time.perf_counter(), len(items.rows)
        answers, errors = np.full(count, MISSING_VOTE, dtype=np.int64), dict[int, str]()
        probs = np.zeros((count, len(self.pool.classes)), dtype=np.float32)
        for start in range(0, count, self.batch_rows):
            batch, failures = slice(start, min(count, start + self.batch_rows)), len(errors)
            for at, reply in isolating(lambda at: runner.ask(items.x[at]), batch, Exception):
                if isinstance(reply, BatchReply):
                    probs[at], answers[at] = reply.probs, answered(reply.probs, reply.answers)
                    continue
                if len(errors) == failures:
                    self._check_model(runner)
                errors[int(items.rows[at.start])] = f"{self.member.name} failed: {one_line(reply)}"
        probs[answers == MISSING_VOTE] = 0.0
        own = None if runner.inner.only_answers else probs
        return Scores(items.rows, answers, own, errors, time.perf_counter() - started_s)

    def _check_model(self, runner: Checked) -> None:
        try:
            if self.probe is not None:
                runner.ask(self.probe)
        except Exception as error:
            raise Unavailable(f"{self.member.name} fails on a row that it has answered: {one_line(error)}") from error


class InThisProcess:
    """A `Start` for copies of a model on this machine. A further copy is loaded only while there is memory to spare."""

    def __init__(self, call: ModelCall, folder: Path, has_copies: bool = False) -> None:
        self._call, self._folder, self._has_copies = call, folder, has_copies
        self._loading = threading.Lock()  # libraries such as transformers change global state while they load
        self._copy_bytes = 0.0

    @contextmanager
    def __call__(self, stop: threading.Event | None = None) -> Iterator[Score]:
        with self._loading:
            runner = None if psutil.virtual_memory().available < SPARE * self._copy_bytes else self._loaded()
        if runner is None:
            assert stop is not None
            stop.wait()
            raise WorkerLost
        with closing(runner):
            yield lambda items: self._call.scores(runner, items)

    def _loaded(self) -> Checked:
        runner = make_runner(self._call.member, self._call.pool, self._folder)
        runner.load()
        if self._has_copies and find_spec("threadpoolctl"):
            from threadpoolctl import threadpool_limits

            threadpool_limits(1, "openmp")  # a setting of this thread alone
        self._call.warm_up(runner)
        self._copy_bytes = runner.memory_gib() * GIB
        return runner


class Workers:
    """Threads that each drive one loaded model, here or in a Ray actor. A lost worker is replaced, and its task run again."""

    def __init__(self, start: Start, count: int) -> None:
        self._start, self._stop = start, threading.Event()
        self._tasks = queue.SimpleQueue[tuple[Items, int] | None]()
        self._results = queue.SimpleQueue[Scores | BaseException]()
        self._threads = [threading.Thread(target=self._work, daemon=True) for _ in range(count)]

    def map(self, tasks: Iterator[Items]) -> Iterator[Scores | None]:
        """The outputs of the tasks as they finish, and None after each second without any. Models are loaded on first use."""
        outstanding = 0
        for task in tasks:
            self._tasks.put((task, 0))
            outstanding += 1
            if outstanding <= len(self._threads) and self._threads[outstanding - 1].ident is None:
                self._threads[outstanding - 1].start()
            while outstanding > len(self._threads) or not self._results.empty():
                yield (result := self._next())
                outstanding -= result is not None
        while outstanding:
            yield (result := self._next())
            outstanding -= result is not None

    def close(self) -> None:
        """Release the models. A worker in the middle of a task is left to finish it."""
        self._stop.set()
        started = [thread for thread in self._threads if thread.ident is not None]
        for _ in started:
            self._tasks.put(None)
        until_s = time.monotonic() + 3 * TICK_S
        for thread in started:
            thread.join(max(0.0, until_s - time.monotonic()))

    def _next(self) -> Scores | None:
        try:
            result = self._results.get(timeout=TICK_S)
        except queue.Empty:
            return None
        if isinstance(result, BaseException):
            raise result
        return result

    def _work(self) -> None:
        try:
            while not self._stop.is_set():
                with suppress(WorkerLost), self._start(self._stop) as score:
                    while (task := self._tasks.get()) is not None and not self._stop.is_set():
                        self._results.put(scores := self._scored(score, *task))
                        if scores.outage:
                            return
        except BaseException as error:  # `map` raises it
            self._results.put(error)

    def _scored(self, score: Score, items: Items, losses: int) -> Scores:
        try:
            return score(items)
        except WorkerLost as error:
            if losses + 1 == MAX_LOSSES:
                rows = f"rows {items.rows.min() + 1:,} to {items.rows.max() + 1:,}"
                raise Unavailable(f"{MAX_LOSSES} workers were lost on {rows}: {error}") from None
            self._tasks.put((items, losses + 1))
            raise


def one_line(error: BaseException) -> str:
    """An error's type and message, for the column `error`."""
    return f"{type(error).__name__}: {' '.join(str(error).split())[:300]}"
