"""Compare the audits' stated bound with the truth, and measure the CPU time of the sample of inputs.

    python -m benchmarks.classifiers.live_bounds [--streams FOLDER] [--queries N]

With `--streams`, real tables are replayed in time order through the router on the planned fleet, with default audits.
Each is replayed as it is, and with drift that grows until the reference model is saturated.
"""

from __future__ import annotations

import argparse
import os
import tempfile
import time
from pathlib import Path

import numpy as np

from benchmarks.classifiers.drift import PERIOD_ENDS, student_probabilities
from benchmarks.classifiers.virtual_service import VirtualService, write_project
from coe.types import FloatArray

GUARANTEE = "differs: at most 2% from large"
LIMIT = 0.02
READINGS = 40
SCENARIOS = {
    "as recorded": (False, "monitoring: audits\n"),
    "added drift": (True, "monitoring: audits\n"),
    "added drift, tighten": (True, "service: {audits: {tighten: true}}\n"),
}


def with_drift(scores: FloatArray, rng: np.random.Generator) -> FloatArray:
    """Make the small model ever less confident, and the large model's scores ever less like its scores."""
    strength = np.clip(np.linspace(-0.5, 1.5, len(scores)), 0, 1)
    small = scores[:, 0] * (1 - 0.85 * strength)
    large = scores[:, 1] + 0.6 * strength * np.abs(scores[:, 1]).mean() * rng.normal(size=len(scores))
    return np.stack([small, large], axis=1)


def replay(certification: FloatArray, traffic: FloatArray, settings: str, seed: int) -> str:
    """Serve the traffic, and compare each reading with the answers that clients received during its window."""
    with tempfile.TemporaryDirectory() as folder:
        service = VirtualService(write_project(Path(folder), certification, GUARANTEE, settings), seed=seed)

        too_low = falsely_kept = 0
        for part in np.array_split(traffic, READINGS):
            latest = service.send(part)
            audits = service.router.totals.view().audits
            assert audits is not None

            start_s = audits.window_start_s or 0.0
            truth = np.mean([served.differs for served in service.served if served.answer.done_s >= start_s])
            too_low += audits.high < truth
            falsely_kept += audits.verdict == "kept" and truth > LIMIT
        service.stop()

    assert audits is not None
    return (
        f"bound too low in {too_low} of {READINGS} readings, falsely kept in {falsely_kept}; at the end "
        f"{audits.verdict}, {audits.low:.2%} to {audits.high:.2%}, truth {truth:.2%}, "
        f"{1 - len(latest) / len(part):.0%} rejected, {audits.degraded:.0%} degraded"
    )


def measure_stream(folder: Path, name: str, queries: int) -> None:
    """Print the results of each scenario on one table."""
    training_end, certification_end = PERIOD_ENDS[name]
    probabilities = np.stack(student_probabilities(folder / f"{name}.csv.gz", "boosting", training_end), axis=1)
    probabilities = probabilities.clip(0.001, 0.999)
    scores = np.log(probabilities / (1 - probabilities)) / 2

    for seed, (scenario, (has_drift, settings)) in enumerate(SCENARIOS.items()):
        rng = np.random.default_rng(seed)
        periods = np.array_split(np.arange(certification_end, len(scores)), 100)
        traffic = scores[np.concatenate([rng.choice(period, queries // len(periods)) for period in periods])]
        if has_drift:
            traffic = with_drift(traffic, rng)

        print(
            f"{name}, {scenario}: {replay(scores[training_end:certification_end], traffic, settings, seed)}", flush=True
        )


def measure_sample(queries: int) -> None:
    """Print the CPU time with a sample of 10,000 inputs, relative to that without one."""
    rng = np.random.default_rng(0)
    scores = rng.normal(size=(queries, 1)) + rng.normal(size=(queries, 2)) * 0.1

    # The services take turns, so that both see the same state of the machine.
    with tempfile.TemporaryDirectory() as plain, tempfile.TemporaryDirectory() as sampled:
        settings = {plain: "", sampled: "service: {ledger: {input_rows: 10000}}\n"}
        services = [VirtualService(write_project(Path(at), scores[:4000], GUARANTEE, settings[at])) for at in settings]

        cpu_s = [0.0, 0.0]
        for part in np.array_split(scores, 100):
            for number, service in enumerate(services):
                start_s = time.process_time()
                service.send(part)
                cpu_s[number] += time.process_time() - start_s
                service.served.clear()

        for service in services:
            service.stop()
    print(f"CPU time with the sample: {cpu_s[1] / cpu_s[0]:.3f} times that without, on {queries:,} queries")


def main() -> None:
    """Run the part that the command line selects."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--streams", type=Path, help="a folder with the tables; see benchmarks/README.md")
    parser.add_argument("--queries", type=int, default=100_000)
    args = parser.parse_args()
    os.environ["COE_AGREE"] = "1"  # The projects' code is this benchmark's own.

    if args.streams is None:
        measure_sample(args.queries)
        return

    for name in PERIOD_ENDS:
        measure_stream(args.streams, name, args.queries)


if __name__ == "__main__":
    main()
