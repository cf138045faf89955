"""Compare packed and padded texts without a GPU: the passes that a GPU would run, and the speed on one CPU core.

    python -m benchmarks.classifiers.packed_texts $DATA/text_banking77 [--networks NAME ...]

tokens    Computed tokens for each real one, in a typical batch on a GPU in float16.
launches  Kernels that the host launches for that batch. A CUDA graph counts as one. Both are for an L4.
speedup   Items per second on this CPU, as a multiple of padded torch with its groups of similar length.
"""

from __future__ import annotations

import argparse
import os
import tempfile
from collections.abc import Iterator, Sequence
from itertools import product
from pathlib import Path
from typing import Any

import numpy as np

from benchmarks.figures import publish
from benchmarks.gpu.coe_runner import planned_pool
from benchmarks.gpu.networks import BERT, NETWORKS, Network, make_items, save_network
from benchmarks.gpu.workers import ONE_THREAD, time_batches_s
from coe.cost import accelerators
from coe.members.devices.assignment import CPU
from coe.members.profiling.estimate import core_times
from coe.serving.model_loading import loaded_on

GPU_SIZES = (16, 64, 256)
CPU_SIZES = {"short": (1, 16), "long": (4,)}
SAMPLE = 512
ROUNDS = 3


def main(argv: Sequence[str] | None = None) -> None:
    """Print both tables."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("banking77", type=Path, help="the folder text_banking77 from `make bench-data`")
    texts = [name for name, network in NETWORKS.items() if network.is_text]
    parser.add_argument("--networks", nargs="+", choices=texts, default=texts[:2])
    args = parser.parse_args(argv)
    os.environ.update(ONE_THREAD)

    samples = {
        inputs: np.array(make_items(inputs, SAMPLE, args.banking77), dtype=object)[:, None] for inputs in CPU_SIZES
    }
    for name in args.networks:
        with tempfile.TemporaryDirectory() as models:
            folder = Path(models) / "network"
            save_network(NETWORKS[name], folder, BERT)
            publish(f"{name}: the passes on a GPU", list(_gpu_rows(NETWORKS[name], folder, samples)), None)
            publish(f"{name}: the speedup on a CPU", list(_cpu_rows(NETWORKS[name], folder, samples)), None)


def _gpu_rows(network: Network, folder: Path, samples: dict[str, Any]) -> Iterator[dict[str, object]]:
    pool = planned_pool(network, folder, "cuda_graphs")
    member = pool.members[0].model_copy(update={"precision": "float16", "gpu_precision": None})

    for inputs, sample in samples.items():
        times = core_times(member, pool, folder.parent, sample, max_seconds=0).on(accelerators.find("L4"))
        use, work = times.graphs, times.work
        if use is None or use.buckets is None or work is None:
            raise RuntimeError(f"the network gets no CUDA graphs: {use}")

        for size in GPU_SIZES:
            shapes = use.passes_of(size)
            buckets = [use.buckets.shape_for(*shape) for shape in shapes]
            computed = sum((bucket or shape).size for bucket, shape in zip(buckets, shapes, strict=True))
            yield {
                "case": f"{inputs}, {size}",
                "padded tokens": sum(times.passes_of(size)) / size,
                "packed tokens": computed / (size * use.item_size),
                "padded launches": round(work.calls * len(times.passes_of(size))),
                "packed launches": round(sum(1 if bucket else work.calls for bucket in buckets)),
            }


def _cpu_rows(network: Network, folder: Path, samples: dict[str, Any]) -> Iterator[dict[str, object]]:
    def load(engine: str | None) -> Any:
        pool = planned_pool(network, folder, engine)
        return loaded_on(CPU, pool.members[0], pool, folder.parent)

    # No key names the packed engine on a CPU, where it only takes part in the choice of the fastest.
    runners = {"torch": load("torch"), "packed": load("torch"), "fastest": load(None)}
    task = runners["packed"].inner._task
    task.engine = task._packed_engine()

    for inputs, sizes in CPU_SIZES.items():
        for size in sizes:
            batches = np.split(samples[inputs][: 2 * size], 2)
            times_s = dict.fromkeys(runners, np.inf)
            for _, (name, runner) in product(range(ROUNDS), runners.items()):
                times_s[name] = min(times_s[name], time_batches_s(runner.predict, batches, seconds=0.1))

            speedups = {name: times_s["torch"] / times_s[name] for name in ("packed", "fastest")}
            yield {"case": f"{inputs}, {size}", **speedups, "its engine": runners["fastest"].inner._task.engine.name}


if __name__ == "__main__":
    main()
