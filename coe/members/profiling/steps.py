"""Times a model's preprocessing steps, so that the planner knows what sharing them would save."""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import suppress
from statistics import fmean
from typing import Any

import numpy as np

from coe.cost.estimate import CoreTimes
from coe.io.data.images import BadPicture
from coe.members.base import Batch, Checked
from coe.members.preprocessing import takes_batches
from coe.members.profiling.timing_sample import representative

HOST_BATCH_SIZE = 64
HOST_RUNS = 4


class StepTimer:
    """Runs a loaded model step by step, and sums the CPU time of each step.

    The steps are timed within the calls that time the model, so both figures come from the same rows and caches.
    """

    def __init__(self, runner: Checked) -> None:
        self._runner = runner
        self._steps = runner.preprocessing()

        # Only the largest batches count, because the fixed cost of a call distorts them least.
        self._batch_size = 0
        self._step_s: dict[str, float] = {}
        self._total_s = 0.0

    def predict(self, batch: Batch) -> None:
        """Run a batch."""
        if not self._steps:
            self._runner.predict(batch)
            return

        if len(batch) > self._batch_size:
            self._batch_size = len(batch)
            self._step_s = {step.key: 0.0 for step in self._steps}
            self._total_s = 0.0

        start_s = time.process_time()
        inputs = self._preprocess_batch(batch) if takes_batches([self._steps]) else self._preprocess_rows(batch)
        if inputs:
            self._runner.ask_preprocessed(inputs)
        self._total_s += time.process_time() - start_s

    def step_shares(self) -> dict[str, float]:
        """Return each step's share of the CPU time, by its key."""
        return {key: seconds / self._total_s for key, seconds in self._step_s.items() if self._total_s}

    def time_shares(self) -> tuple[float, float]:
        """Return `Runner.time_shares`, including the steps, which ran outside the runner."""
        in_steps = sum(self.step_shares().values())
        on_host, in_network = self._runner.inner.time_shares()
        return in_steps + (1 - in_steps) * on_host, (1 - in_steps) * in_network

    def _preprocess_batch(self, items: Any) -> Sequence[Any]:
        for step in self._steps:
            assert step.apply_batch is not None
            start_s = time.process_time()
            items = step.apply_batch(items)
            self._step_s[step.key] += time.process_time() - start_s
        return list(items)

    def _preprocess_rows(self, batch: Batch) -> Sequence[Any]:
        inputs = []
        for row in batch:
            with suppress(BadPicture):  # the model abstains
                inputs.append(self._preprocess(row))
        return inputs

    def _preprocess(self, item: Any) -> Any:
        for step in self._steps:
            start_s = time.process_time()
            item = step.apply(item)
            self._step_s[step.key] += time.process_time() - start_s
        return item


def time_host(runner: Checked, sample: Batch) -> tuple[float, dict[str, float]] | None:
    """Time what a model leaves to the host beside a GPU, in full batches and without running its network.

    Beside the network on a CPU, that part would mostly consist of the fixed costs of many small passes.

    Returns:
        The CPU seconds per item, and each step's share of them. None if the runner cannot leave out its network.
    """
    without_network = runner.inner.without_network()
    if without_network is None:
        return None

    warm_up, *batches = np.split(representative(sample, (1 + HOST_RUNS) * HOST_BATCH_SIZE), 1 + HOST_RUNS)
    timer = StepTimer(runner)
    with without_network:
        runner.predict(warm_up)
        start_s = time.process_time()
        for batch in batches:
            timer.predict(batch)
        total_s = time.process_time() - start_s
    return total_s / (HOST_RUNS * HOST_BATCH_SIZE), timer.step_shares()


def with_common_step_times(times: Sequence[CoreTimes]) -> list[CoreTimes]:
    """Scale each model's time beside a GPU to the mean times of its steps over all models.

    Otherwise noise could make the same decoding cheaper in the baseline than in the cascade, or the reverse.
    """
    step_s = [_host_step_s(model_times) for model_times in times]

    scaled = []
    for model_times, own_s in zip(times, step_s, strict=True):
        common_s = sum(fmean(other_s[key] for other_s in step_s if key in other_s) for key in own_s)
        factor = common_s / sum(own_s.values()) if any(own_s.values()) else 1.0
        scaled.append(model_times.model_copy(update={"host_item_s": factor * model_times.host_item_s}))
    return scaled


def _host_step_s(times: CoreTimes) -> dict[str, float]:
    if not times.step_shares or not times.host_item_s or not times.host_share:
        return {}
    return {key: times.host_item_s * share / times.host_share for key, share in times.step_shares.items()}
