"""One process for each network and way of running it, so that none inherits another's settings or memory.

Workers load and warm up in parallel. They are then timed one at a time, while the others wait.
"""

from __future__ import annotations

import gc
import multiprocessing
import os
import statistics
import sys
import traceback
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from multiprocessing.connection import Connection
from pathlib import Path
from time import monotonic, perf_counter
from typing import Any

from benchmarks.gpu.networks import NETWORKS, make_items

COE = "coe"
PADDED = "padded"
BASELINE = "baseline"
FLOAT32 = "float32"
FLOAT16 = "float16"
SORTED = "sorted"
COMPILED = "compiled"
ESTIMATE = "estimate"

BATCHES = 4
"""The number of different batches of each size."""
WARM_UP_ROUNDS = 3
"""`torch.compile` replays a CUDA graph from the third call with a shape on."""
ONE_THREAD = {"OMP_NUM_THREADS": "1", "TOKENIZERS_PARALLELISM": "false"}

Timer = Callable[[str, int, float], float | None]
"""From a kind of inputs, a batch size and a duration in seconds, to the seconds per batch."""


@dataclass(frozen=True)
class Settings:
    """The settings that all workers share.

    Attributes:
        models: The parent of the networks' folders.
        banking77: The folder of that data set.
        sizes: The batch sizes.
        device: `cuda` or `cpu`.
        compile_mode: The mode of `torch.compile`.
        baseline: Another checkout of `coe`, if any.
        engine: The `engine` of this checkout's runner, if it is not the default.
    """

    models: Path
    banking77: Path
    sizes: tuple[int, ...]
    device: str
    compile_mode: str
    baseline: Path | None = None
    engine: str | None = None


class Worker:
    """A process that runs one network in one way.

    Attributes:
        error: The reason why it has no more times, if it failed.
    """

    def __init__(self, network: str, contender: str, settings: Settings) -> None:
        self.network = network
        self.contender = contender
        self.error = ""

        context = multiprocessing.get_context("spawn")
        self._pipe, other_end = context.Pipe()
        self._process = context.Process(target=_serve, args=(network, contender, settings, other_end))
        self._process.start()
        other_end.close()

    def wait_until_ready(self, deadline_s: float) -> None:
        """Wait for the warm-up. At `deadline_s` of the monotonic clock, give up."""
        if self._pipe.poll(max(0.0, deadline_s - monotonic())):
            self._receive()
        else:
            self.error = "not ready within the time limit"
            self.stop()

    def time_batch_s(self, inputs: str, size: int, seconds: float) -> float | None:
        """Run batches for about `seconds`, and return the time of one, or None after a failure."""
        if self.error:
            return None

        self._pipe.send((inputs, size, seconds))
        return self._receive()

    def stop(self) -> None:
        """End the process."""
        self._process.kill()
        self._process.join()
        self._pipe.close()

    def _receive(self) -> float | None:
        try:
            batch_s, self.error = self._pipe.recv()
        except EOFError:
            batch_s, self.error = None, "its process ended"
        return batch_s


def time_batches_s(predict: Callable[[Any], object], batches: Sequence[Any], seconds: float) -> float:
    """Run all batches in turn for `seconds`, and at least once. Return the mean of their median times."""
    times_s: list[list[float]] = [[] for _ in batches]
    end_s = perf_counter() + seconds

    while not times_s[0] or perf_counter() < end_s:
        for batch, own_times_s in zip(batches, times_s, strict=True):
            start_s = perf_counter()
            predict(batch)
            own_times_s.append(perf_counter() - start_s)

    return statistics.fmean(map(statistics.median, times_s))


def _serve(network: str, contender: str, settings: Settings, pipe: Connection) -> None:
    """Answer a `Worker`'s requests with pairs of a time and an error."""
    os.environ.update(ONE_THREAD)
    if settings.device == "cpu":
        os.environ["CUDA_VISIBLE_DEVICES"] = ""

    try:
        timer = _estimator(network, settings) if contender == ESTIMATE else _warm_timer(network, contender, settings)
        gc.collect()
        pipe.send((None, ""))

        while True:
            pipe.send((timer(*pipe.recv()), ""))
    except Exception:
        pipe.send((None, traceback.format_exc(limit=-4)))


def _warm_timer(name: str, contender: str, settings: Settings) -> Timer:
    runner = _load_runner(name, contender, settings)

    # The largest batch comes first, so that the allocator's blocks fit all others.
    batches = {}
    for inputs in NETWORKS[name].inputs:
        items = _items(inputs, settings)
        for size in sorted(settings.sizes, reverse=True):
            batches[inputs, size] = [runner.prepare(items[n * size : (n + 1) * size]) for n in range(BATCHES)]

    for _ in range(WARM_UP_ROUNDS):
        for batches_of_a_size in batches.values():
            time_batches_s(runner.predict, batches_of_a_size, seconds=0)

    return lambda inputs, size, seconds: time_batches_s(runner.predict, batches[inputs, size], seconds)


def _load_runner(name: str, contender: str, settings: Settings) -> Any:
    network = NETWORKS[name]
    folder = settings.models / name

    if contender == BASELINE:
        assert "coe" not in sys.modules, "the baseline's package must be the first to be imported"
        sys.path.insert(0, str(settings.baseline))

    engines = {COE: settings.engine, PADDED: "torch", BASELINE: None}
    if contender in engines:
        from benchmarks.gpu.coe_runner import CoeRunner

        return CoeRunner(network, folder, max(settings.sizes), engines[contender])

    from benchmarks.gpu.plain_runners import plain_runner

    precision = "float32" if contender == FLOAT32 else "float16"
    compile_mode = settings.compile_mode if contender == COMPILED else None
    return plain_runner(network, folder, settings.device, precision, compile_mode, sorts=contender == SORTED)


def _estimator(name: str, settings: Settings) -> Timer:
    from benchmarks.gpu.coe_runner import estimate_s

    network = NETWORKS[name]
    estimates_s = {
        inputs: estimate_s(network, settings.models / name, _items(inputs, settings), settings.sizes, settings.engine)
        for inputs in network.inputs
    }
    return lambda inputs, size, _seconds: estimates_s[inputs].get(size)


def _items(inputs: str, settings: Settings) -> list[Any]:
    return make_items(inputs, BATCHES * max(settings.sizes), settings.banking77)
