"""Time `coe check` on several projects, beside another checkout of coe.

    python -m benchmarks.planning.check_time [--against CHECKOUT] [--only NAME ... | --imagenet FOLDER] [--json OUT]

The figures are CPU seconds of the whole command, with its imports. The starter is the project of `coe init`, with a
large model that takes no time to run. The others have made-up models with given timings. Those with a number of rows
and the searched ones search their cascade, and the rest have a written one. The starter and the searched projects are
checked three times: first, unchanged, and after an edit of the load.

With `--imagenet`, the searched projects replay real models instead; see `benchmarks.planning.recorded_project`.
"""

from __future__ import annotations

import argparse
import os
import re
import resource
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

import numpy as np
import yaml

from benchmarks.figures import publish
from benchmarks.planning.recorded_project import write_recorded_project
from tests.support.planning.timed_starter import GPU_SPEEDS, encoder_timings, write_project
from tests.support.starter_case import write_quick_starter

ROOT = Path(__file__).parents[2]
SIZES = ((4, 5_000), (40, 5_000), (4, 50_000))
"""The numbers of models and of rows."""
TWO_GPU_TYPES = ("aws/g4dn.xlarge", "aws/g6.xlarge")
FOUR_GPU_TYPES = (*TWO_GPU_TYPES, "aws/g5.xlarge", "aws/g6e.xlarge")
LIMIT_S = 120
"""The CPU seconds after which a check is stopped."""


def write_sized_project(
    folder: Path, models: int, rows: int, machines: Sequence[str] = ("aws/c7i.xlarge", *TWO_GPU_TYPES)
) -> Path:
    """Write a project with one large model, and small ones that are slower the more accurate they are."""
    noise = {f"small{number}": float(value) for number, value in enumerate(np.linspace(0.5, 0.2, models - 1))}
    timings = {name: encoder_timings(3, 0.05 / value, 2 / value) for name, value in noise.items()}
    return write_project(
        folder,
        {**noise, "large": 0.05},
        rows,
        timings={**timings, "large": encoder_timings(15, 4.5, 280)},
        machines=list(machines),
        promise={"accuracy": "within 2% of large", "p99": "500 ms", "load": "1000/s"},
    )


def write_gpu_project(folder: Path, *, is_autoscaled: bool = False, machines: Sequence[str] = FOUR_GPU_TYPES) -> Path:
    """Write a project with a cascade of three models on GPUs, for a peak of 4,000 queries/s."""
    speeds = {**GPU_SPEEDS, "L40S": 7.0}
    small = encoder_timings(3.5, 0.17, 8, speeds)
    load = {"mean": "1200/s", "peak": "4000/s"} if is_autoscaled else "4000/s"
    return write_project(
        folder,
        {"first": 0.3, "second": 0.3, "large": 0.05},
        timings={"first": small, "second": small, "large": encoder_timings(15, 4.5, 280, speeds)},
        cascade=[{"ask": ["first", "second"], "answer_if": "all agree and confidence >= 0.8"}, "large"],
        machines=list(machines),
        promise={"accuracy": "within 2% of large", "p99": "150 ms", "load": load},
        service={"scaling": is_autoscaled},
    )


def write_six_model_project(folder: Path) -> Path:
    """Write a project with five voters and a large model, on three GPU types."""
    voters = [f"voter{number}" for number in range(5)]
    return write_project(
        folder,
        {**dict.fromkeys(voters, 0.3), "large": 0.05},
        timings={**{name: encoder_timings(3.5, 0.17, 8) for name in voters}, "large": encoder_timings(15, 4.5, 280)},
        cascade=[{"ask": voters, "answer_if": "all agree and confidence >= 0.7"}, "large"],
        machines=["aws/g4dn.xlarge", "aws/g6.xlarge", "aws/g5.xlarge"],
        promise={"accuracy": "within 2% of large", "p99": "300 ms", "load": "1000/s"},
    )


PROJECTS: dict[str, Callable[[Path], object]] = {
    "starter": write_quick_starter,
    "searched, 3 models": partial(write_sized_project, models=3, rows=6000, machines=TWO_GPU_TYPES),
    "searched, 6 models": partial(write_sized_project, models=6, rows=6000, machines=TWO_GPU_TYPES),
    "searched, 3 models, aws": partial(write_sized_project, models=3, rows=6000, machines=["aws"]),
    "two types": partial(write_gpu_project, machines=["aws/g6.xlarge", "aws/g6e.xlarge"]),
    "aws": partial(write_gpu_project, machines=["aws"]),
    "all clouds": partial(write_gpu_project, machines=["aws", "gcp"]),
    "six models": write_six_model_project,
    "four types, autoscaled": partial(write_gpu_project, is_autoscaled=True),
    **{f"{m} models, {rows:,} rows": partial(write_sized_project, models=m, rows=rows) for m, rows in SIZES},
}


def recorded_projects(imagenet: Path) -> dict[str, Callable[[Path], object]]:
    """Return the searched ones of `PROJECTS`, with recorded predictions."""
    write = partial(write_recorded_project, imagenet=imagenet)
    return {
        "searched, 3 models": partial(write, models=3, machines=TWO_GPU_TYPES),
        "searched, 6 models": partial(write, models=6, machines=TWO_GPU_TYPES),
        "searched, 3 models, aws": partial(write, models=3, machines=["aws"]),
    }


def check_s(checkout: Path, project: Path) -> float | None:
    """Return the CPU seconds of `coe check`; None if it does not end within `LIMIT_S`."""
    environment = os.environ | {"PYTHONPATH": str(checkout), "COE_AGREE": "1", "OMP_NUM_THREADS": "1"}
    environment.pop("PYTHONDONTWRITEBYTECODE", None)

    def limit_time() -> None:
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        resource.setrlimit(resource.RLIMIT_CPU, (LIMIT_S, 2 * LIMIT_S))

    command = [sys.executable, "-m", "coe", "-q", "check"]
    before = os.times()
    process = subprocess.run(
        command, cwd=project, env=environment, stdout=subprocess.DEVNULL, preexec_fn=limit_time, check=False
    )
    after = os.times()
    if process.returncode == -signal.SIGXCPU:
        return None

    process.check_returncode()
    return round(after.children_user + after.children_system - before.children_user - before.children_system, 1)


def measure(name: str, write: Callable[[Path], object], checkout: Path) -> Iterator[tuple[str, object, object]]:
    """Yield the name, the CPU seconds and the plan's hourly rent for each check of a project."""
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(temporary, "project")
        write(folder)

        settings = folder / "coe.yaml"

        def check(case: str) -> tuple[str, object, object]:
            seconds = check_s(checkout, folder)
            if seconds is None:
                return case, f"over {LIMIT_S}", ""
            plan = yaml.safe_load((folder / ".coe" / "plan.yaml").read_text())
            return case, seconds, plan["cost"]["usd_per_hour_allocation"]

        yield check(name)
        if name.startswith(("starter", "searched")) and (folder / ".coe" / "plan.yaml").exists():
            yield check(f"{name}, unchanged")

            settings.write_text(re.sub(r"load: \d+/s", "load: 2500/s", settings.read_text()))
            yield check(f"{name}, edited")


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--against", type=Path, metavar="CHECKOUT")
    selection = parser.add_mutually_exclusive_group()
    selection.add_argument("--imagenet", type=Path, metavar="FOLDER")
    selection.add_argument("--only", nargs="+", choices=list(PROJECTS), default=list(PROJECTS), metavar="NAME")
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()

    checkouts = {"this": ROOT}
    if args.against:
        checkouts["other"] = args.against.resolve()
    for checkout in checkouts.values():
        next(measure("starter", write_quick_starter, checkout))  # compiles the modules, the search and the simulator

    projects = recorded_projects(args.imagenet) if args.imagenet else {name: PROJECTS[name] for name in args.only}
    rows: dict[str, dict[str, object]] = {}
    for name, write in projects.items():
        for label, checkout in checkouts.items():
            for case, seconds, usd_per_hour in measure(name, write, checkout):
                print(f"{case}, {label}: {seconds} s", file=sys.stderr)
                rows.setdefault(case, {"project": case}).update({f"{label}, s": seconds, f"{label}, $/h": usd_per_hour})
    publish("check_time", list(rows.values()), args.json)


if __name__ == "__main__":
    main()
