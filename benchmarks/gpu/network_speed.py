"""Time six networks on this machine's GPU, in `coe` and without it, beside the planner's estimate.

    python -m benchmarks.gpu.network_speed $DATA/text_banking77 [--baseline CHECKOUT] [--engine NAME] [--json OUT]

coe       A replica's runner, as a default plan loads it once float16 is certified.
          With `--engine cuda_graphs`, it packs texts and replays CUDA graphs.
padded    That runner with `engine: torch`, which pads texts in groups of similar length.
baseline  The default runner in another checkout, such as a `git worktree` of the previous release.
float32   Eager transformers or timm, with torch's defaults, which allow TF32 in convolutions.
float16   The same in float16. Image models are channels-last, and normalize on the GPU.
sorted    Texts only: float16, with each batch sorted by length and divided into passes of 64.
compiled  float16 with `torch.compile`, by default in the mode that uses CUDA graphs.
estimate  The planner's estimate for `coe`, which does not use the GPU.

A time runs from raw texts, or from decoded uint8 crops of 224 pixels, to probabilities on the host. It includes
tokenization and both copies, but not the decoding of image files. Each process has one thread and runs one batch at a
time, although a replica tokenizes during the previous batch. `short` texts are Banking77's questions, and `long` ones
are several of them joined. Weights are random.

All contenders get the same batches, and have seen each before it is timed, so no compilation counts. They take turns,
and the median of their rounds is reported. In the geometric means, all networks have equal weight.
"""

from __future__ import annotations

import argparse
import multiprocessing
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from itertools import product, repeat
from pathlib import Path
from statistics import geometric_mean, median
from typing import NamedTuple

from benchmarks.figures import publish, save
from benchmarks.gpu.machine import add_common_options, require_gpu
from benchmarks.gpu.networks import BERT, NETWORKS, save_network
from benchmarks.gpu.workers import BASELINE, COE, COMPILED, ESTIMATE, FLOAT16, FLOAT32, PADDED, SORTED, Settings, Worker

CONTENDERS = (COE, PADDED, BASELINE, FLOAT32, FLOAT16, SORTED, COMPILED, ESTIMATE)
FOR_TEXTS = (PADDED, SORTED)
SIZES = (1, 4, 16, 64, 256)
ROUNDS = 3


class Case(NamedTuple):
    """A network with a kind of inputs and a batch size."""

    network: str
    inputs: str
    size: int

    def __str__(self) -> str:
        return f"{self.network}, {self.inputs}, {self.size}"


Times = Mapping[Case, Mapping[str, float]]
"""The seconds per batch, by case and contender. A contender that failed is missing."""


def main(argv: Sequence[str] | None = None) -> int:
    """Print the times and the speedups. Return 1 if a contender failed."""
    args = _parse_arguments(argv)
    print(f"device: {'CPU' if args.cpu else require_gpu()}", flush=True)

    contenders = [name for name in args.contenders if name != BASELINE or args.baseline]
    times: dict[Case, dict[str, float]] = {}
    errors: list[str] = []

    with tempfile.TemporaryDirectory() as models:
        device = "cpu" if args.cpu else "cuda"
        settings = Settings(
            Path(models), args.banking77, tuple(args.sizes), device, args.compile_mode, args.baseline, args.engine
        )

        for first in range(0, len(args.networks), args.together):
            networks = args.networks[first : first + args.together]
            _save_networks(networks, settings.models, args.tokenizer)

            with ExitStack() as stack:
                workers = _start_workers(stack, networks, contenders, settings, args.limit)
                times |= measure(workers, settings.sizes, args.seconds)
                errors += [
                    f"{worker.network}, {worker.contender}: {worker.error}" for worker in workers if worker.error
                ]

    _report(times, args.json)
    for error in errors:
        print(f"\nfailed: {error}", file=sys.stderr)
    return 1 if errors else 0


def _parse_arguments(argv: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("banking77", type=Path, help="the folder text_banking77 from `make bench-data`")
    parser.add_argument("--baseline", type=Path, metavar="CHECKOUT", help="another version of this repository")
    parser.add_argument("--networks", nargs="+", choices=list(NETWORKS), default=list(NETWORKS))
    parser.add_argument("--contenders", nargs="+", choices=CONTENDERS, default=CONTENDERS)
    parser.add_argument("--sizes", nargs="+", type=int, default=SIZES, help="the batch sizes")
    parser.add_argument("--seconds", type=float, default=0.5, help="the duration of each contender's turn")
    parser.add_argument("--together", type=int, default=1, help="networks that warm up at once; each needs 12 GiB")
    parser.add_argument("--limit", type=float, default=900, help="seconds for loading and compiling them")
    parser.add_argument("--compile-mode", default="reduce-overhead", help="the mode of torch.compile")
    parser.add_argument("--tokenizer", default=BERT, help="a name on the Hugging Face Hub, or a folder")
    parser.add_argument("--json", help="a file for the times")
    add_common_options(parser)
    args = parser.parse_args(argv)

    if args.baseline and not (args.baseline / "coe/__init__.py").is_file():
        parser.error(f"--baseline must be a checkout of this repository, got {args.baseline}")
    return args


def _save_networks(names: Sequence[str], models: Path, tokenizer: str) -> None:
    with ProcessPoolExecutor(len(names), multiprocessing.get_context("spawn")) as pool:
        networks = [NETWORKS[name] for name in names]
        folders = [models / name for name in names]
        list(pool.map(save_network, networks, folders, repeat(tokenizer)))


def _start_workers(
    stack: ExitStack, networks: Sequence[str], contenders: Sequence[str], settings: Settings, limit_s: float
) -> list[Worker]:
    """Return workers that are warm or have failed. They end with the stack."""
    print(f"loading and compiling {', '.join(networks)}", flush=True)
    start_s = time.monotonic()

    workers = []
    for network, contender in product(networks, contenders):
        if NETWORKS[network].is_text or contender not in FOR_TEXTS:
            workers.append(Worker(network, contender, settings))
            stack.callback(workers[-1].stop)

    for worker in workers:
        worker.wait_until_ready(start_s + limit_s)

    print(f"timing, after {time.monotonic() - start_s:.0f} s", flush=True)
    return workers


def measure(workers: Sequence[Worker], sizes: Sequence[int], seconds: float) -> dict[Case, dict[str, float]]:
    """Time the workers in turns, and return each one's median over the rounds."""
    rounds_s: dict[Case, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))

    for _, worker in product(range(ROUNDS), workers):
        for inputs, size in product(NETWORKS[worker.network].inputs, sizes):
            if (batch_s := worker.time_batch_s(inputs, size, seconds)) is not None:
                rounds_s[Case(worker.network, inputs, size)][worker.contender].append(batch_s)

    return {case: {name: median(own_s) for name, own_s in row.items()} for case, row in rounds_s.items()}


def speedups(times: Times, contender: str) -> dict[Case, float]:
    """Return the throughput of `coe` as a multiple of a contender's, in the cases that have both."""
    return {case: row[contender] / row[COE] for case, row in times.items() if {COE, contender} <= row.keys()}


def mean_over_networks(ratios: Mapping[Case, float]) -> float:
    """Return the geometric mean in which a network with two kinds of inputs counts no more than one with one."""
    by_network = defaultdict(list)
    for case, ratio in ratios.items():
        by_network[case.network].append(ratio)

    return geometric_mean(map(geometric_mean, by_network.values()))


def summary_rows(times: Times) -> list[dict[str, object]]:
    """Return the mean and the extremes of the speedup over each contender, with the number of cases compared."""
    rows: list[dict[str, object]] = []
    for contender in CONTENDERS:
        if contender == COE or not (ratios := speedups(times, contender)):
            continue

        worst_case = min(ratios, key=ratios.__getitem__)
        rows.append(
            {
                "over": contender,
                "cases": len(ratios),
                "geometric mean": mean_over_networks(ratios),
                "best": max(ratios.values()),
                "worst": ratios[worst_case],
                "worst case": str(worst_case),
            }
        )
    return rows


def _report(times: Times, json_file: str | None) -> None:
    latencies = [
        {"case": str(case), **{name: 1000 * batch_s for name, batch_s in row.items()}} for case, row in times.items()
    ]
    throughputs = [
        {"case": str(case), **{name: round(case.size / batch_s) for name, batch_s in row.items()}}
        for case, row in times.items()
    ]

    publish("Milliseconds per batch", latencies, None)
    publish("Items per second", throughputs, None)
    if summary := summary_rows(times):
        publish("The speedup of coe", summary, None)

    if json_file:
        save("Seconds per batch on a GPU", [{**case._asdict(), **row} for case, row in times.items()], json_file)


if __name__ == "__main__":
    sys.exit(main())
