"""Runs the batches of a replica that has several models, or whose preprocessing is separate from its model.

1. Each distinct step runs once per item, for all models. Beside a GPU, this begins as soon as a batch arrives,
   while the previous batch is still running. Images are spread over a pool of threads, and texts take one.
2. On a GPU, all models launch their passes before any waits for its own. On CPUs they run one after another, so that
   the replica keeps to its vCPUs.
3. A model that raises or hangs loses its own vote, and no other. The watchdog keeps timing its call.
"""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from itertools import chain
from typing import Any

import numpy as np

from coe.io.data.images import BadPicture
from coe.members.base import Batch, Checked
from coe.members.preprocessing import PreprocessingPool, Step, apply_chains, apply_chains_to_batch, takes_batches
from coe.router.queries import DeviceLost, MemberReply
from coe.serving.batch_executor import BatchExecutor
from coe.serving.model_worker import LoadedModel, ModelCall, ModelWorker
from coe.serving.watchdog import Watchdog
from coe.types import Member, Placement, Pool

log = logging.getLogger("coe.member")

HUNG_S = 10.0
HUNG_BATCHES = 10
"""A shared replica goes on without a model whose call has lasted that many seconds, and that many full batches."""

_MAX_ERROR_CHARS = 500

Timed = Callable[[Callable[[], MemberReply], int], MemberReply]
"""Runs the work on a batch of a given size, and returns its reply with the replica's node and busy time."""


class _Ballot:
    """One model's part in a batch. Making this object launches the model on the items whose preprocessing succeeded.

    Attributes:
        call: The model's call, if there was one.
        error: The reason why the model has no votes, if it has failed.
        truncated: The rows that exceeded its token limit.
        n_overflowed: The number of rows that overflowed.
    """

    def __init__(self, worker: ModelWorker, batch: Batch, inputs: Sequence[Any]) -> None:
        self.name = worker.name
        self.call: ModelCall | None = None
        self.error: BaseException | None = None
        self.truncated: list[int] = []
        self.n_overflowed = 0

        self._usable = [row for row, item in enumerate(inputs) if not isinstance(item, Exception)]
        self._damaged = [row for row, item in enumerate(inputs) if isinstance(item, BadPicture)]
        if not self._usable:
            self.error = None if self._damaged else inputs[0]
            return

        if worker.model.steps:
            batch = np.fromiter((inputs[row] for row in self._usable), dtype=object)
        try:
            self.call = worker.launch(batch)
        except TimeoutError as error:
            self.error = error

    def collect(self, probs: np.ndarray, answers: np.ndarray, watchdog: Watchdog) -> None:
        """Wait for the model, and write its outputs to `probs` and `answers`."""
        if self.call is not None:
            try:
                reply = self.call.result(watchdog)
            except BaseException as error:  # including a call of sys.exit()
                self.error = error
            else:
                probs[self._usable] = reply.probs
                answers[self._usable] = reply.probs.argmax(axis=1) if reply.answers is None else reply.answers
                self.truncated = [self._usable[row] for row in reply.truncated]
                self.n_overflowed = len(reply.overflowed)

        # The model abstains, because a client's file must not count as its failure.
        if self.error is None:
            probs[self._damaged] = 0.0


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
        inputs_by_model = zip(*preprocessed, strict=True)
        ballots = [
            _Ballot(worker, batch, inputs) for worker, inputs in zip(self._workers, inputs_by_model, strict=True)
        ]

        # Shape (models, items, classes). A row that stays NaN is a missing vote.
        probs = np.full((len(ballots), len(batch), self._classes), np.nan, dtype=np.float32)
        answers = np.zeros(probs.shape[:2], dtype=np.int64)
        for number, ballot in enumerate(ballots):
            ballot.collect(probs[number], answers[number], self._watchdog)

        errors = _report_errors(ballots)
        total_s = time.perf_counter() - start_s
        return MemberReply(
            probs.reshape(-1, self._classes),
            total_s,
            answers=answers.ravel(),
            model_shares=_model_shares([ballot.call for ballot in ballots], total_s),
            model_errors=errors,
            truncated=sorted({row for ballot in ballots for row in ballot.truncated}),
            overflowed={ballot.name: ballot.n_overflowed for ballot in ballots if ballot.n_overflowed} or None,
        )


def _report_errors(ballots: Sequence[_Ballot]) -> dict[str, str]:
    """Log and return the errors by model. Raise one if it has cost the GPU, or if all models have failed."""
    errors = {ballot.name: ballot.error for ballot in ballots if ballot.error is not None}
    for number, (name, error) in enumerate(errors.items(), start=1):
        if isinstance(error, DeviceLost) or number == len(ballots):
            raise error
        log.warning("%s failed on a batch", name, exc_info=error)

    return {name: f"{type(error).__name__}: {error}"[:_MAX_ERROR_CHARS] for name, error in errors.items()}


def _model_shares(calls: Sequence[ModelCall | None], total_s: float) -> list[float]:
    """Return each model's share of a batch's time. Where models overlap, all gain in the same proportion."""
    own_s = [0.0 if call is None else call.own_s for call in calls]
    turns_s = sum(call.turns_s for call in calls if call is not None)
    return [seconds and (seconds / sum(own_s)) * (turns_s / total_s) for seconds in own_s]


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
    is_fused = bool(placement.shared and executor.device.gpu)
    workers = [
        ModelWorker(name, partial(_load_model, load, pool.member(name), executor, is_fused=is_fused), hung_after_s)
        for name in placement.members
    ]

    has_steps = any(worker.model.steps for worker in workers)
    threads = executor.device.threads if executor.device.gpu and has_steps else 0
    return Pipeline(workers, len(pool.classes), executor.timed, threads, executor.watchdog)


def _load_model(
    load: Callable[[str], Checked], member: Member, executor: BatchExecutor, *, is_fused: bool
) -> LoadedModel:
    """Load a model. This runs in its own thread."""
    runner = load(member.name)
    steps = runner.preprocessing()
    model = LoadedModel(steps, partial(executor.predict, runner, is_preprocessed=bool(steps)), pauses=is_fused)

    # Streams come with the graphs, because eager kernels are launched too slowly to overlap much.
    if is_fused and member.may_use_cuda_graphs and member.runs_in_torch(runner.inner.variant):
        from coe.members.engines.own_stream import OwnStream  # imports torch

        return model._replace(stream=OwnStream())
    return model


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
