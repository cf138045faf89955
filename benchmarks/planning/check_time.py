"""Time `coe check` as a project grows, beside another checkout of coe.

    python -m benchmarks.planning.check_time [--against CHECKOUT] [--json OUT]

The figures are CPU seconds of a first check, after the models have been run and timed. The first project is that of
`coe init`. The others have made-up models with given timings, on three instance types. The last two have a written
cascade on four GPU types, as a fixed fleet and autoscaled.
"""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path

import numpy as np
import yaml

from benchmarks.figures import publish

ROOT = Path(__file__).parents[2]
SIZES = ((4, 5_000), (40, 5_000), (4, 50_000))
"""The numbers of models and of rows."""
GPU_SPEEDS = {"T4": 1.0, "L4": 2.2, "A10G": 2.6}
LIMIT_S = 90
"""The CPU seconds after which a check is stopped."""

MODELS = '''import numpy as np


def noisy(seed, noise):
    """Return a model that sees the first feature through noise, which it derives from the second."""

    def predict(x):
        x = np.asarray(x, dtype=np.float64)
        error = np.random.default_rng(seed).normal(size=10_007)[(np.abs(x[:, 1]) * 1e5).astype(int) % 10_007]
        positive = 0.5 + 0.5 * np.tanh((x[:, 0] + noise * error) / (noise + 0.1))
        return np.column_stack([1 - positive, positive]).astype(np.float32)

    return predict

'''

TIMER = """
import signal, sys, time, coe
project = coe.open(sys.argv[1])
project.predictions(), project.profiles()
signal.setitimer(signal.ITIMER_PROF, float(sys.argv[2]))
start_s = time.process_time()
str(project.check())
print(time.process_time() - start_s)
"""


def write_project(folder: Path, noise: Mapping[str, float], rows: int = 3000, **settings: object) -> Path:
    """Write a project of two classes whose models have this much noise. `settings` are the other keys of `coe.yaml`."""
    rng = np.random.default_rng(0)
    x = rng.normal(size=(rows, 2))
    is_positive = x[:, 0] + 0.1 * rng.normal(size=rows) > 0

    folder.mkdir(parents=True, exist_ok=True)
    lines = (f"{a:.5f},{b:.5f},{'yes' if label else 'no'}\n" for (a, b), label in zip(x, is_positive, strict=True))
    (folder / "rows.csv").write_text("a,b,label\n" + "".join(lines))

    functions = (f"\ndef {name}(x):\n    return noisy({seed}, {noise[name]})(x)\n\n" for seed, name in enumerate(noise))
    (folder / "noisy_models.py").write_text(MODELS + "".join(functions))

    file = {"models": {name: f"noisy_models:{name}" for name in noise}, "data": "rows.csv", **settings}
    (folder / "coe.yaml").write_text(yaml.safe_dump(file, sort_keys=False))
    return folder


def encoder_timings(
    launch_ms: float, item_ms: float, core_ms: float, speeds: Mapping[str, float] = GPU_SPEEDS
) -> dict[str, dict[int, str]]:
    """Return timings that kernel launches limit in small batches. `item_ms` is that of a T4."""
    timings = {"core": {1: f"{core_ms} ms", 8: f"{7 * core_ms} ms"}}
    for gpu, speed in speeds.items():
        timings[gpu] = {size: f"{max(launch_ms, 1 + size * item_ms / speed):.3f} ms" for size in (1, 4, 16, 64)}
    return timings


def write_sized_project(folder: Path, models: int, rows: int) -> Path:
    """Write a project with one large model, and small ones that are slower the more accurate they are."""
    noise = {f"small{number}": float(value) for number, value in enumerate(np.linspace(0.5, 0.2, models - 1))}
    timings = {name: encoder_timings(3, 0.05 / value, 2 / value) for name, value in noise.items()}
    return write_project(
        folder,
        {**noise, "large": 0.05},
        rows,
        timings={**timings, "large": encoder_timings(15, 4.5, 280)},
        machines=["aws/c7i.xlarge", "aws/g4dn.xlarge", "aws/g6.xlarge"],
        promise={"accuracy": "within 2% of large", "p99": "500 ms", "load": "1000/s"},
    )


def write_gpu_project(folder: Path, *, is_autoscaled: bool) -> Path:
    """Write a project with a cascade of three models on four GPU types, for a peak of 4,000 queries/s."""
    speeds = {**GPU_SPEEDS, "L40S": 7.0}
    small = encoder_timings(3.5, 0.17, 8, speeds)
    load = {"mean": "1200/s", "peak": "4000/s"} if is_autoscaled else "4000/s"
    return write_project(
        folder,
        {"first": 0.3, "second": 0.3, "large": 0.05},
        timings={"first": small, "second": small, "large": encoder_timings(15, 4.5, 280, speeds)},
        cascade=[{"ask": ["first", "second"], "answer_if": "all agree and confidence >= 0.8"}, "large"],
        machines=["aws/g4dn.xlarge", "aws/g6.xlarge", "aws/g5.xlarge", "aws/g6e.xlarge"],
        promise={"accuracy": "within 2% of large", "p99": "150 ms", "load": load},
        service={"scaling": is_autoscaled},
    )


def check_s(checkout: Path, project: Path) -> float | None:
    """Return the CPU seconds of a project's first check; None if it does not end within `LIMIT_S`."""
    shutil.rmtree(project / ".coe", ignore_errors=True)
    environment = os.environ | {"PYTHONPATH": str(checkout), "COE_AGREE": "1", "OMP_NUM_THREADS": "1"}
    command = [sys.executable, "-c", TIMER, str(project), str(LIMIT_S)]
    process = subprocess.run(command, cwd=project, env=environment, stdout=subprocess.PIPE, text=True, check=False)
    if process.returncode == -signal.SIGPROF:
        return None

    process.check_returncode()
    return round(float(process.stdout.split()[-1]), 1)


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--against", type=Path, metavar="CHECKOUT")
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()

    checkouts = {"this checkout, s": ROOT}
    if args.against:
        checkouts["the other, s"] = args.against.resolve()

    with tempfile.TemporaryDirectory() as folder:
        quickstart = Path(folder, "quickstart")
        subprocess.run([sys.executable, "-m", "coe", "init", str(quickstart)], check=True, capture_output=True)
        for checkout in checkouts.values():
            check_s(checkout, quickstart)  # compiles the search and the simulator

        projects = {"quickstart": quickstart}
        for models, rows in SIZES:
            name = f"{models} models, {rows:,} rows"
            projects[name] = write_sized_project(Path(folder, f"{models}-{rows}"), models, rows)
        for name in ("fixed", "autoscaled"):
            projects[f"four GPU types, {name}"] = write_gpu_project(Path(folder, name), is_autoscaled=name != "fixed")

        results = [
            {"project": name, **{column: check_s(checkout, project) for column, checkout in checkouts.items()}}
            for name, project in projects.items()
        ]
    publish("check_time", results, args.json)


if __name__ == "__main__":
    main()
