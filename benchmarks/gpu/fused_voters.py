"""Time three voters on this machine's GPU: fused in one process, and in three. Check the cost model's assumptions.

    python -m benchmarks.gpu.fused_voters $DATA/text_banking77 [--engine NAME] [--compile] [--json OUT]

Each process runs the pipeline of a replica, from raw texts to probabilities, with two batches in flight as under load.
An item counts once all three voters have answered it. The router's work, which fusion reduces too, is left out. The
layouts take turns, and the median of their rounds is reported. Weights are random.
"""

from __future__ import annotations

import argparse
import multiprocessing
import os
import tempfile
from collections import deque
from collections.abc import Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from multiprocessing.connection import Connection
from pathlib import Path
from statistics import fmean, median
from time import perf_counter
from typing import Any, NamedTuple

import numpy as np
import psutil

from benchmarks.figures import publish, save
from benchmarks.gpu.coe_runner import planned_pool, this_machine
from benchmarks.gpu.machine import add_common_options, require_gpu
from benchmarks.gpu.networks import BERT, NETWORKS, make_items, save_network
from benchmarks.gpu.workers import BATCHES, ONE_THREAD
from coe.cost.capacity import CONTEXT_GIB, GPU_PROCESS_GIB, IN_FLIGHT_PER_REPLICA
from coe.members.devices.assignment import CPU, GIB
from coe.serving.fused_timing import loaded_pipeline, trial_placement
from coe.serving.model_loading import device_of
from coe.serving.pipeline import Pipeline

VOTERS = ("a", "b", "c")
SIZES = (1, 8, 64, 256)
ROUNDS = 3


@dataclass(frozen=True)
class Settings:
    """The settings that all processes share. `folder` has the weights of every voter."""

    network: str
    folder: Path
    texts: Sequence[str]
    sizes: Sequence[int]
    engine: str | None
    compiles: bool
    is_on_cpu: bool


class Memory(NamedTuple):
    """The memory that is in use, as one process sees it.

    Attributes:
        gpu_gib: Of the GPU, by all processes.
        reserved_gib: Of the GPU, by this process's tensors.
        host_gib: Of the machine, by this process, with its part of the libraries that it shares.
    """

    gpu_gib: float
    reserved_gib: float
    host_gib: float


class Times(NamedTuple):
    """The seconds per batch of one voter alone, of the slowest of three busy processes, and of the fused voters."""

    alone_s: float
    processes_s: float
    fused_s: float


class Replica:
    """A process with some of the voters."""

    def __init__(self, voters: Sequence[str], settings: Settings) -> None:
        context = multiprocessing.get_context("spawn")
        self.pipe, other_end = context.Pipe()
        self._process = context.Process(target=_serve, args=(voters, settings, other_end))
        self._process.start()
        other_end.close()

    def memory(self) -> Memory:
        """Return the memory that is in use now."""
        self.pipe.send(None)
        return Memory(*self.pipe.recv())

    def close(self) -> None:
        """End the process."""
        self._process.kill()
        self._process.join()
        self.pipe.close()


def _serve(voters: Sequence[str], settings: Settings, pipe: Connection) -> None:
    """Send the time of the start. Then answer a batch size and a duration with a time, and None with the memory."""
    os.environ.update(ONE_THREAD | ({"CUDA_VISIBLE_DEVICES": ""} if settings.is_on_cpu else {}))
    from coe.members.devices.torch_device import stop_compiling  # torch reads those variables

    texts = np.array([[text] for text in settings.texts], dtype=object)
    batches = {size: np.split(texts[: BATCHES * size], BATCHES) for size in settings.sizes}

    start_s = perf_counter()
    pipeline = _load(voters, settings)
    for own in batches.values():
        _time_batch_s(pipeline, own, seconds=0)
    stop_compiling()
    pipe.send(perf_counter() - start_s)

    while True:
        request = pipe.recv()
        pipe.send(_memory(settings) if request is None else _time_batch_s(pipeline, batches[request[0]], request[1]))


def _load(voters: Sequence[str], settings: Settings) -> Pipeline:
    pool = planned_pool(NETWORKS[settings.network], settings.folder, settings.engine)
    members = tuple(pool.members[0].model_copy(update={"name": name}) for name in voters)
    placement = trial_placement(voters, max(settings.sizes), voters if settings.compiles else ())
    device = CPU if settings.is_on_cpu else device_of(this_machine(), 1.0)
    return loaded_pipeline(pool.model_copy(update={"members": members}), placement, settings.folder.parent, device)


def _time_batch_s(pipeline: Pipeline, batches: Sequence[Any], seconds: float) -> float:
    """Run the batches in turn for `seconds`, and each at least once. Return the mean time of one."""
    start_s = perf_counter()
    in_flight = deque(pipeline.submit(batches[0]) for _ in range(IN_FLIGHT_PER_REPLICA))

    n_answered = 0
    while in_flight:
        if errors := in_flight.popleft().result().model_errors:
            raise RuntimeError(errors)

        n_answered += 1
        if n_answered < len(batches) or perf_counter() < start_s + seconds:
            in_flight.append(pipeline.submit(batches[n_answered % len(batches)]))
    return (perf_counter() - start_s) / n_answered


def _memory(settings: Settings) -> tuple[float, float, float]:
    import torch

    info = psutil.Process().memory_full_info()
    host_gib = getattr(info, "pss", info.rss) / GIB
    if settings.is_on_cpu:
        return 0.0, 0.0, host_gib

    free_bytes, total_bytes = torch.cuda.mem_get_info()
    return (total_bytes - free_bytes) / GIB, torch.cuda.memory_reserved() / GIB, host_gib


def _time_together_s(replicas: Sequence[Replica], size: int, seconds: float) -> float:
    """Keep these replicas busy at once, and return the time per batch of the slowest."""
    for replica in replicas:
        replica.pipe.send((size, seconds))
    return max([replica.pipe.recv() for replica in replicas])


def _time_layouts(fused: Replica, separate: Sequence[Replica], size: int, seconds: float) -> Times:
    layouts = (separate[:1], separate, [fused])
    rounds = [[_time_together_s(replicas, size, seconds) for replicas in layouts] for _ in range(ROUNDS)]
    return Times(*map(median, zip(*rounds, strict=True)))


def speed_rows(times: dict[int, Times]) -> list[dict[str, object]]:
    """Return the throughput of both layouts at each batch size."""
    return [
        {
            "batch": size,
            "one voter, items/s": round(size / each.alone_s),
            "three processes": round(size / each.processes_s),
            "fused": round(size / each.fused_s),
            "speedup": each.processes_s / each.fused_s,
        }
        for size, each in times.items()
    ]


def assumption_rows(times: dict[int, Times], before: Memory, separate: Sequence[Memory]) -> list[dict[str, object]]:
    """Return the cost model's assumptions beside their measured values.

    Args:
        times: The times by batch size.
        before: The memory before the separate processes started.
        separate: Their memory after they had.
    """
    contexts_gib = separate[-1].gpu_gib - before.gpu_gib - sum(memory.reserved_gib for memory in separate)
    figures = [
        ("GPU memory of a context, GiB", CONTEXT_GIB, contexts_gib / len(separate)),
        ("host memory of a process, GiB", GPU_PROCESS_GIB, fmean(memory.host_gib for memory in separate)),
    ]
    for size, each in times.items():
        figures.append((f"three processes / one voter, batch {size}", len(VOTERS), each.processes_s / each.alone_s))
        figures.append((f"fused / one voter, batch {size}", len(VOTERS), each.fused_s / each.alone_s))
    return [{"quantity": name, "assumed": assumed, "measured": measured} for name, assumed, measured in figures]


def measure(settings: Settings, seconds: float) -> dict[str, list[dict[str, object]]]:
    """Run both layouts, and return the tables by their titles."""
    with ExitStack() as stack:
        fused = stack.enter_context(closing(Replica(VOTERS, settings)))
        fused_start_s = fused.pipe.recv()
        before = fused.memory()

        separate = [stack.enter_context(closing(Replica([voter], settings))) for voter in VOTERS]
        separate_start_s = max([replica.pipe.recv() for replica in separate])
        memories = [replica.memory() for replica in separate]

        times = {size: _time_layouts(fused, separate, size, seconds) for size in settings.sizes}

    starts = [{"layout": "fused", "seconds": fused_start_s}, {"layout": "three processes", "seconds": separate_start_s}]
    return {
        "Three voters": speed_rows(times),
        "The cost model's assumptions": assumption_rows(times, before, memories),
        "Loading and warm-up": starts,
    }


def main() -> None:
    """Print the tables."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("banking77", type=Path, help="the folder of that data set")
    parser.add_argument("--network", default="MiniLM-L6", choices=[name for name, n in NETWORKS.items() if n.is_text])
    parser.add_argument("--inputs", default="short", choices=["short", "long"])
    parser.add_argument("--sizes", type=int, nargs="+", default=SIZES, help="the batch sizes")
    parser.add_argument("--seconds", type=float, default=0.7, help="the duration of each measurement")
    parser.add_argument("--tokenizer", default=BERT, help="a name on the Hugging Face Hub, or a folder")
    parser.add_argument("--compile", action="store_true", help="compile the voters, as a plan may choose to")
    parser.add_argument("--json", help="also write the tables to this file")
    add_common_options(parser)
    options = parser.parse_args()

    device = "a CPU" if options.cpu else require_gpu()
    texts = make_items(options.inputs, BATCHES * max(options.sizes), options.banking77)
    with tempfile.TemporaryDirectory() as models:
        folder = Path(models) / options.network
        save_network(NETWORKS[options.network], folder, options.tokenizer)
        settings = Settings(options.network, folder, texts, options.sizes, options.engine, options.compile, options.cpu)
        tables = measure(settings, options.seconds)

    for title, rows in tables.items():
        publish(f"{title}: {options.network}, {options.inputs} texts, on {device}", rows, None)
    if options.json:
        save(f"fused voters on {device}", [row for rows in tables.values() for row in rows], options.json)


if __name__ == "__main__":
    main()
