"""The speed and memory of `coe score` on one machine, beside a hand-written loop and Ray Data's `map_batches`.

python -m benchmarks.scoring.score [--rows 1000000 10000000]

The table has 32 synthetic columns in Parquet parts. The models are scikit-learn networks: a small one, and a reference with two
layers of 1,024 units. Each program runs as a process of its own, and its time includes the start. `coe score` also chooses and
certifies its threshold; the other two are given that threshold.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
import warnings
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as arrow
from pyarrow import parquet

COLUMNS = [f"x{number}" for number in range(32)]
PART_ROWS, BATCH_ROWS, TRAINING_ROWS = 250_000, 8192, 20_000
MAX_RAY_ROWS = 1_000_000
"""Ray Data would take several minutes for a larger table."""
HIDDEN = {"small": (32,), "large": (1024, 1024)}


def rows(count: int, seed: int) -> tuple[np.ndarray, np.ndarray]:
    """Points, and the class among ten that a fixed random network gives them."""
    world = np.random.default_rng(0)
    x = np.random.default_rng([1, seed]).normal(size=(count, len(COLUMNS))).astype(np.float32)
    return x, (np.tanh(x @ world.normal(size=(len(COLUMNS), 16)) / 8) @ world.normal(size=(16, 10))).argmax(axis=1)


def write_project(folder: Path) -> None:
    from sklearn.neural_network import MLPClassifier
    from skops import io

    for name, hidden in HIDDEN.items():
        with warnings.catch_warnings(action="ignore"):  # about convergence
            model = MLPClassifier(hidden, max_iter=30 if name == "small" else 3, random_state=0).fit(
                *rows(TRAINING_ROWS, 0)
            )
        del model._optimizer
        io.dump(model, folder / f"{name}.skops")
    (folder / "coe.yaml").write_text("models: {small: small.skops, large: large.skops}\n")


def write_table(folder: Path, count: int) -> None:
    folder.mkdir()
    for start in range(0, count, PART_ROWS):
        x, _ = rows(min(PART_ROWS, count - start), 1 + start)
        table = arrow.table({"id": np.arange(start, start + len(x)), **dict(zip(COLUMNS, x.T, strict=True))})
        parquet.write_table(table, folder / f"part-{start // PART_ROWS:05}.parquet", use_dictionary=False)


class Cascade:
    """The cascade as one would write it by hand."""

    def __init__(self, folder: Path, threshold: float) -> None:
        from skops import io

        self.small, self.large = (io.load(folder / f"{name}.skops") for name in HIDDEN)
        self.threshold = threshold

    def __call__(self, batch: Any) -> dict[str, np.ndarray]:
        x = np.stack([np.asarray(batch[name]) for name in COLUMNS], axis=1)
        probs = self.small.predict_proba(x)
        top = np.partition(probs, -2, axis=1)
        if (is_hard := top[:, -1] - top[:, -2] < self.threshold).any():
            probs[is_hard] = self.large.predict_proba(x[is_hard])
        ids = np.asarray(batch["id"])
        return {"id": ids, "answer": probs.argmax(axis=1), "confidence": probs.max(axis=1), "tier": 1 + is_hard}


def plain_loop(folder: Path, table: Path, threshold: float) -> None:
    cascade, writer = Cascade(folder, threshold), None
    for part in sorted(table.iterdir()):
        for batch in parquet.ParquetFile(part).iter_batches(BATCH_ROWS):
            scored = arrow.table(cascade(batch))
            writer = writer or parquet.ParquetWriter(folder / "loop.parquet", scored.schema)
            writer.write_table(scored)
    writer.close()


def ray_data(folder: Path, table: Path, threshold: float) -> None:
    os.environ["RAY_DATA_PARQUET_FOOTER_NUM_ACTORS"] = "1"  # by default there are 32
    import ray.data

    from coe.serving.cluster.connection import start_here

    start_here()
    cascade = Cascade(folder, threshold)  # in tasks, since actors would hold the CPUs that reading needs
    ray.data.read_parquet(str(table)).map_batches(cascade, batch_size=BATCH_ROWS).write_parquet(
        str(folder / table.name[1:])
    )


def timed(command: list[str]) -> tuple[float, float, str]:
    """Seconds, the peak memory in MiB of the process itself, and its output."""
    started_s = time.perf_counter()
    process = subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, stdin=subprocess.DEVNULL, text=True
    )
    output = process.stdout.read()
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    if process.returncode:
        raise SystemExit(f"failed: {' '.join(command)}")
    return time.perf_counter() - started_s, usage.ru_maxrss / 1024, output


def measured(folder: Path, count: int, rivals: list[str]) -> dict[str, float]:
    table, out, this = (
        folder / f"_rows-{count}",
        folder / f"scored-{count}.parquet",
        [sys.executable, "-m", __spec__.name],
    )
    timed([*this, "--step", "table", str(folder), str(table), str(count)])
    options = ["-o", str(out), "--project", str(folder), "--differs", "2% from large", "--json"]
    seconds, mib, output = timed([sys.executable, "-m", "coe", "score", str(table), *options])
    job = json.loads(output)
    found = {"rows": count, "seconds": seconds, "mib": mib, "escalated": job["answered"][-1] / count}
    print(
        f"{count:,} rows, {found['escalated']:.0%} escalated\n  coe score: {seconds:.1f} s, {mib:.0f} MiB", flush=True
    )
    for rival in rivals:
        threshold = str(job["cascade"]["tiers"][0]["threshold"])
        theirs, mib, _ = timed([*this, "--step", rival, str(folder), str(table), threshold])
        found[f"{rival}_seconds"] = theirs
        print(f"  {rival}: {theirs:.1f} s; coe score has {theirs / seconds:.2f} of its rate", flush=True)
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n")[0])
    parser.add_argument("--rows", type=int, nargs="+", default=[1_000_000, 10_000_000])
    parser.add_argument("--json", type=Path)
    parser.add_argument("--step", nargs=4, help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.step:  # a child inherits the peak memory of its parent, which therefore does no work itself
        step, folder, table, number = args.step
        steps = {
            "project": lambda: write_project(Path(folder)),
            "table": lambda: write_table(Path(table), int(number)),
            "loop": lambda: plain_loop(Path(folder), Path(table), float(number)),
            "ray": lambda: ray_data(Path(folder), Path(table), float(number)),
        }
        return steps[step]()
    with tempfile.TemporaryDirectory() as folder:
        timed([sys.executable, "-m", __spec__.name, "--step", "project", folder, "", ""])
        results = [
            measured(Path(folder), count, ["loop", "ray"] if count <= MAX_RAY_ROWS else ["loop"]) for count in args.rows
        ]
    if args.json:
        args.json.write_text(json.dumps(results, indent=1))
    return None


if __name__ == "__main__":
    main()
