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
from coe.members.devices.assignment import GIB
from coe.members.predict import answered
from coe.scoring.items import Items, bisect_failures
from coe.scoring.store import Scores
from coe.types import MISSING_VOTE, Member, Pool

MAX_LOSSES = 3
"""The number of workers lost on one task at which the task counts as the cause."""
POLL_S = 1.0
FREE_MEMORY_FACTOR = 4
"""The multiple of a model's size that must be free before another copy is loaded."""

Scorer = Callable[[Items], Scores]
ModelLoader = Callable[[threading.Event], AbstractContextManager[Scorer]]
"""A function that loads a model for one worker. It may give up with `WorkerLost` once the event is set."""


class WorkerLost(Exception):
    """The process or node of a worker is gone."""


@dataclass(frozen=True)
class ModelCall:
    """A model with the settings for calling it on a task's items."""

    member: Member
    pool: Pool
    batch_rows: int
    probe: NDArray[Any] | None = None
    """An item that the model has answered before. If that fails too, an error is the model's and not the row's."""

    def warm_up(self, runner: Checked) -> None:
        """Check a loaded model against its library if that fits in memory, and make its slow first call."""
        if runner.has_room_to_compare():
            runner.compare()
        if self.probe is not None:
            with suppress(Exception):
                runner.ask(self.probe)

    def score(self, runner: Checked, items: Items) -> Scores:
        """Run the model on all items. A row on which it fails gets an error.

        Raises:
            Unavailable: The model itself no longer works.
        """
        started_s = time.perf_counter()
        n_rows = len(items.rows)
        answers = np.full(n_rows, MISSING_VOTE, dtype=np.int64)
        probs = np.zeros((n_rows, len(self.pool.classes)), dtype=np.float32)
        errors: dict[int, str] = {}

        for start in range(0, n_rows, self.batch_rows):
            batch = slice(start, min(n_rows, start + self.batch_rows))
            has_probed = False
            for span, reply in bisect_failures(lambda span: runner.ask(items.x[span]), batch, Exception):
                if isinstance(reply, BatchReply):
                    probs[span] = reply.probs
                    answers[span] = answered(reply.probs, reply.answers)
                    continue

                if not has_probed:
                    self._check_health(runner)
                    has_probed = True
                errors[int(items.rows[span.start])] = f"{self.member.name} failed: {describe_error(reply)}"

        probs[answers == MISSING_VOTE] = 0.0
        busy_s = time.perf_counter() - started_s
        return Scores(items.rows, answers, None if runner.inner.only_answers else probs, errors, busy_s)

    def _check_health(self, runner: Checked) -> None:
        if self.probe is None:
            return
        try:
            runner.ask(self.probe)
        except Exception as error:
            message = f"{self.member.name} fails on a row that it has answered: {describe_error(error)}"
            raise Unavailable(message) from error


class LocalLoader:
    """A `ModelLoader` for copies of a model in this process. A further copy is loaded only if memory allows."""

    def __init__(self, call: ModelCall, folder: Path, has_copies: bool = False) -> None:
        self._call = call
        self._folder = folder
        self._has_copies = has_copies
        self._load_lock = threading.Lock()  # libraries such as transformers change global state while they load
        self._copy_bytes = 0.0

    @contextmanager
    def __call__(self, stop: threading.Event | None = None) -> Iterator[Scorer]:
        with self._load_lock:
            has_memory = psutil.virtual_memory().available >= FREE_MEMORY_FACTOR * self._copy_bytes
            runner = self._load() if has_memory else None

        if runner is None:  # this worker stays idle, and the others take its tasks
            assert stop is not None
            stop.wait()
            raise WorkerLost

        with closing(runner):
            yield lambda items: self._call.score(runner, items)

    def _load(self) -> Checked:
        runner = make_runner(self._call.member, self._call.pool, self._folder)
        runner.load()
        if self._has_copies and find_spec("threadpoolctl"):
            from threadpoolctl import threadpool_limits

            threadpool_limits(1, "openmp")  # applies only to this thread

        self._call.warm_up(runner)
        self._copy_bytes = runner.memory_gib() * GIB
        return runner


class WorkerPool:
    """Threads that each drive one loaded model, in this process or in a Ray actor.

    Models are loaded on first use. A lost worker is replaced, and its task is run again.

    Args:
        load_model: Loads the model for one worker.
        size: The number of workers.
        prefetch: The number of tasks that may wait for a free worker.
    """

    def __init__(self, load_model: ModelLoader, size: int, prefetch: int = 1) -> None:
        self._max_in_flight = size + prefetch
        self._load_model = load_model
        self._stop = threading.Event()
        self._tasks = queue.SimpleQueue[tuple[Items, int] | None]()  # each with the number of workers lost on it
        self._results = queue.SimpleQueue[Scores | BaseException]()
        self._threads = [threading.Thread(target=self._work, daemon=True) for _ in range(size)]

    def map(self, tasks: Iterator[Items]) -> Iterator[Scores | None]:
        """Yield the outputs of the tasks as they finish, and None after each `POLL_S` without any."""
        in_flight = 0
        for task in tasks:
            self._tasks.put((task, 0))
            in_flight += 1
            if in_flight <= len(self._threads) and self._threads[in_flight - 1].ident is None:
                self._threads[in_flight - 1].start()

            while in_flight >= self._max_in_flight or not self._results.empty():
                result = self._poll()
                yield result
                if result is not None:
                    in_flight -= 1

        while in_flight:
            result = self._poll()
            yield result
            if result is not None:
                in_flight -= 1

    def close(self) -> None:
        """Release the models. A worker in the middle of a task is left to finish it."""
        self._stop.set()
        started = [thread for thread in self._threads if thread.ident is not None]
        for _ in started:
            self._tasks.put(None)

        deadline_s = time.monotonic() + 3 * POLL_S
        for thread in started:
            thread.join(max(0.0, deadline_s - time.monotonic()))

    def _poll(self) -> Scores | None:
        try:
            result = self._results.get(timeout=POLL_S)
        except queue.Empty:
            return None

        if isinstance(result, BaseException):
            raise result
        return result

    def _work(self) -> None:
        try:
            while not self._stop.is_set():
                with suppress(WorkerLost), self._load_model(self._stop) as score:
                    while (task := self._tasks.get()) is not None and not self._stop.is_set():
                        scores = self._run_task(score, *task)
                        self._results.put(scores)
                        if scores.interruption:
                            return
        except BaseException as error:  # `map` raises it
            self._results.put(error)

    def _run_task(self, score: Scorer, items: Items, losses: int) -> Scores:
        """Score a task, and put it back in the queue if the worker is lost."""
        try:
            return score(items)
        except WorkerLost as error:
            if losses + 1 == MAX_LOSSES:
                rows = f"rows {items.rows.min() + 1:,} to {items.rows.max() + 1:,}"
                raise Unavailable(f"{MAX_LOSSES} workers were lost on {rows}: {error}") from None
            self._tasks.put((items, losses + 1))
            raise


def describe_error(error: BaseException) -> str:
    """Return an error's type and message on one line, for the result's column `error`."""
    message = " ".join(str(error).split())
    return f"{type(error).__name__}: {message[:300]}"
