"""Runs the batches of a replica whose preprocessing is separate from its models.

1. Each distinct step runs once per item, for all models. Beside a GPU, this begins as soon as a batch arrives,
   while the previous batch is still running. Images are spread over a pool of threads, and texts take one.
2. The models run one after another, so that a CPU replica keeps to its vCPUs.
3. A model that raises or hangs loses its own vote, and no other. The watchdog keeps timing its call.
"""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from functools import partial
from itertools import chain
from typing import Any, NamedTuple

import numpy as np

from coe.io.data.images import BadPicture
from coe.members.base import Batch, BatchReply, Checked
from coe.members.preprocessing import PreprocessingPool, Step, apply_chains, apply_chains_to_batch, takes_batches
from coe.router.queries import DeviceLost, MemberReply
from coe.serving.batch_executor import BatchExecutor
from coe.serving.watchdog import Watchdog
from coe.types import Placement, Pool

log = logging.getLogger("coe.member")

HUNG_S = 10.0
HUNG_BATCHES = 10
"""A shared replica goes on without a model whose call has lasted that many seconds, and that many full batches."""

_MAX_ERROR_CHARS = 500

Timed = Callable[[Callable[[], MemberReply], int], MemberReply]
"""Runs the work on a batch of a given size, and returns its reply with the replica's node and busy time."""


class LoadedModel(NamedTuple):
    """A model's steps, and its prediction for an array of their results. Without steps, it gets the batch itself."""

    steps: Sequence[Step]
    predict: Callable[[Batch], BatchReply]


class ModelWorker:
    """The thread that loads one model and runs it. Libraries keep some of their settings per thread.

    Args:
        name: The model's name.
        load: Loads the model. The constructor raises its errors.
        hung_after_s: The time after which a call is abandoned. The model is then skipped until that call returns.
    """

    def __init__(self, name: str, load: Callable[[], LoadedModel], hung_after_s: float = math.inf) -> None:
        self.name = name
        self._timeout_s = hung_after_s if math.isfinite(hung_after_s) else None
        self._thread = ThreadPoolExecutor(1, thread_name_prefix=name)

        self._latest_call: Future[Any] = self._thread.submit(load)
        self.model: LoadedModel = self._latest_call.result()

    def predict(self, inputs: Batch, watchdog: Watchdog) -> BatchReply:
        """Return the model's reply, or raise its error or `TimeoutError`."""
        if self._latest_call.done():
            call = self._thread.submit(self.model.predict, inputs)
            self._latest_call = call
            if wait([call], self._timeout_s).done:
                return call.result()
            watchdog.follow(call)
        raise TimeoutError(f"a call has been running for more than {self._timeout_s:g} s")


class Pipeline:
    """The preprocessing and the models of one replica.

    Args:
        workers: The models, in the order of the placement's members.
        classes: The number of classes.
        timed: Measures the busy time. It covers the wait for a batch's preprocessing, but not the part that overlaps
            with an earlier batch.
        threads: The number of threads that preprocess ahead; 0 preprocesses each batch when its turn comes.
        watchdog: Times the batches, and the calls that they abandon.
    """

    def __init__(
        self,
        workers: Sequence[ModelWorker],
        classes: int,
        timed: Timed,
        threads: int = 0,
        watchdog: Watchdog | None = None,
    ) -> None:
        self._watchdog = watchdog or Watchdog()
        self._workers = workers
        self._classes = classes
        self._timed = timed

        self._preprocess = _preprocessor([worker.model.steps for worker in workers], threads)
        self._batches = ThreadPoolExecutor(1, thread_name_prefix="batches")

    def submit(self, batch: Batch) -> Future[MemberReply]:
        """Queue a batch. The future has an error only if all models fail, or if the GPU is lost."""
        work = partial(self._run, batch, self._preprocess(batch))
        return self._batches.submit(self._watchdog.run, partial(self._timed, work, len(batch)), batch)

    def _run(self, batch: Batch, preprocessed: Iterable[Sequence[Any]]) -> MemberReply:
        start_s = time.perf_counter()
        inputs_by_model = list(zip(*preprocessed, strict=True))

        # Shape (models, items, classes). A row that stays NaN is a missing vote.
        probs = np.full((len(self._workers), len(batch), self._classes), np.nan, dtype=np.float32)
        answers = np.zeros(probs.shape[:2], dtype=np.int64)
        model_s = []
        errors: dict[str, str] = {}
        truncated: set[int] = set()
        overflowed: dict[str, int] = {}

        for number, worker in enumerate(self._workers):
            model_start_s = time.perf_counter()
            try:
                cut_rows, n_overflowed = _write_votes(
                    worker, batch, inputs_by_model[number], probs[number], answers[number], self._watchdog
                )
            except BaseException as error:  # including a call of sys.exit()
                errors[worker.name] = f"{type(error).__name__}: {error}"[:_MAX_ERROR_CHARS]
                if isinstance(error, DeviceLost) or len(errors) == len(self._workers):
                    raise
                log.warning("%s failed on a batch", worker.name, exc_info=error)
            else:
                truncated |= cut_rows
                overflowed |= {worker.name: n_overflowed} if n_overflowed else {}
            model_s.append(time.perf_counter() - model_start_s)

        total_s = time.perf_counter() - start_s
        return MemberReply(
            probs.reshape(-1, self._classes),
            total_s,
            answers=answers.ravel(),
            model_shares=[seconds / total_s for seconds in model_s],
            model_errors=errors,
            truncated=sorted(truncated),
            overflowed=overflowed or None,
        )


def build_pipeline(
    load: Callable[[str], Checked], pool: Pool, placement: Placement, executor: BatchExecutor
) -> Pipeline:
    """Load a placement's models into a pipeline.

    Args:
        load: Returns the loaded runner of a model.
        pool: The plan's pool.
        placement: The replica's placement.
        executor: Runs and times the batches.
    """
    hung_after_s = max(HUNG_S, HUNG_BATCHES * placement.full_s) if placement.shared else math.inf
    workers = [
        ModelWorker(name, partial(_load_model, load, name, executor), hung_after_s) for name in placement.members
    ]

    threads = executor.device.threads if executor.device.gpu else 0
    return Pipeline(workers, len(pool.classes), executor.timed, threads, executor.watchdog)


def _load_model(load: Callable[[str], Checked], name: str, executor: BatchExecutor) -> LoadedModel:
    runner = load(name)
    steps = runner.preprocessing()
    return LoadedModel(steps, partial(executor.predict, runner, is_preprocessed=bool(steps)))


def _preprocessor(chains: Sequence[Sequence[Step]], threads: int) -> Callable[[Batch], Iterable[Sequence[Any]]]:
    """Return a function from a batch to each row's inputs for the models.

    With threads, the work begins when that function is called. Without, it begins when its result is read: the
    built-in `map` is lazy, and that of an executor starts at once.
    """
    if not takes_batches(chains):
        map_rows = PreprocessingPool(chains, threads).map if threads else map
        return partial(map_rows, partial(apply_chains, chains))

    map_batches = ThreadPoolExecutor(1, thread_name_prefix="preprocess").map if threads else map
    return lambda batch: chain.from_iterable(map_batches(partial(apply_chains_to_batch, chains), [batch]))


def _write_votes(
    worker: ModelWorker, batch: Batch, inputs: Sequence[Any], probs: np.ndarray, answers: np.ndarray, watchdog: Watchdog
) -> tuple[set[int], int]:
    """Run one model on the items whose preprocessing succeeded, and write its outputs to `probs` and `answers`.

    Returns:
        The rows that exceeded its token limit, and the number of those that overflowed.
    """
    usable = [row for row, item in enumerate(inputs) if not isinstance(item, Exception)]
    damaged = [row for row, item in enumerate(inputs) if isinstance(item, BadPicture)]
    if not usable and not damaged:
        raise inputs[0]

    truncated = set()
    n_overflowed = 0
    if usable:
        if worker.model.steps:
            batch = np.fromiter((inputs[row] for row in usable), dtype=object)
        reply = worker.predict(batch, watchdog)
        probs[usable] = reply.probs
        answers[usable] = reply.probs.argmax(axis=1) if reply.answers is None else reply.answers
        truncated = {usable[row] for row in reply.truncated}
        n_overflowed = len(reply.overflowed)

    # The model abstains, because a client's file must not count as its failure.
    probs[damaged] = 0.0
    return truncated, n_overflowed
