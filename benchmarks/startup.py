"""The time of the first `coe check` and `coe up --local`, against an earlier commit in the same run.

    python -m benchmarks.startup [--against COMMIT] [--only-check] [--json OUT]

Both versions are laid out as `pip install` leaves them: with Python's bytecode and without numba's. They share this environment's
dependencies. Both run the earlier commit's starter project, whose models are timed and for which all rules are searched. The last
row is today's starter, which states its timings. CPU time includes every process of the cluster.

One line of the earlier commit is changed where it started Ray's dashboard process, which queries the metadata addresses of
clouds. That saves it time, so the ratio of `coe up --local` errs in its favour.
"""

from __future__ import annotations

import argparse
import compileall
import os
import resource
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import psutil

from benchmarks.figures import publish
from coe.deploy import local_cluster

ROOT = Path(__file__).parent.parent
AGAINST = "05ff5c3"
PACKAGES = ("coe", "deployments")
COE = "from coe.cli.main import main; main()"
STOCK_RAY = '"-m", "ray.scripts.scripts"'
RAY_WITHOUT_DASHBOARD = (
    "from ray._private.node import Node; from unittest import mock; from ray.scripts.scripts import main; "
    "mock.patch.object(Node, 'start_api_server').start(); main()"
)


@dataclass(frozen=True)
class Seconds:
    """The elapsed time and the CPU time of a command."""

    wall_s: float
    cpu_s: float


def run(installed: Path, project: Path, *arguments: str) -> Seconds:
    """Run one version's command line in a project. Each project has a cache of its own for numba."""
    environment = os.environ | {"PYTHONPATH": str(installed), "NUMBA_CACHE_DIR": f"{project}.numba"}
    project.mkdir(exist_ok=True)
    started_s, cpu_s = time.perf_counter(), _children_s()
    done = subprocess.run(
        [sys.executable, "-P", "-c", COE, *arguments], cwd=project, env=environment, capture_output=True, text=True
    )
    if done.returncode:
        sys.exit(f"coe {' '.join(arguments)} failed in {installed.name}:\n{done.stderr}")
    return Seconds(time.perf_counter() - started_s, _children_s() - cpu_s)


def up(installed: Path, project: Path) -> Seconds:
    """The time until a checked project answers; the cluster is ended afterwards."""
    with open(project / "coe.yaml", "a") as file:
        file.write(f"service: {{port: {local_cluster.free_port()}}}\n")
    try:
        command = run(installed, project, "up", "--local")
        return Seconds(command.wall_s, command.cpu_s + sum(_cluster_s(project)))
    finally:
        local_cluster.down(project / ".coe")


def _children_s() -> float:
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


def _cluster_s(project: Path) -> Iterator[float]:
    """CPU seconds of each process of the project's cluster, with those of its children that have ended."""
    state = local_cluster.current(project / ".coe")
    assert state is not None
    for pid in local_cluster.processes(state):
        with suppress(psutil.NoSuchProcess):
            yield sum(psutil.Process(pid).cpu_times()[:4])


def export_commit(commit: str, target: Path) -> Path:
    """Install an earlier commit into a folder."""
    target.mkdir()
    archive = subprocess.run(["git", "archive", commit, *PACKAGES], cwd=ROOT, stdout=subprocess.PIPE, check=True)
    subprocess.run(["tar", "x"], cwd=target, input=archive.stdout, check=True)
    if not (target / "coe/deploy/ray_start.py").exists():
        cluster = target / "coe/deploy/local_cluster.py"
        if STOCK_RAY not in (code := cluster.read_text()):
            sys.exit(f"{commit} starts Ray in an unknown way, perhaps with its dashboard process")
        cluster.write_text(code.replace(STOCK_RAY, f'"-c", {RAY_WITHOUT_DASHBOARD!r}'))
    compileall.compile_dir(target, quiet=1)
    return target


def export_checkout(target: Path) -> Path:
    """Install the files of this checkout into a folder."""
    for package in PACKAGES:
        shutil.copytree(ROOT / package, target / package, ignore=shutil.ignore_patterns("__pycache__", ".*"))
    compileall.compile_dir(target, quiet=1)
    return target


def _row(command: str, before: Seconds, now: Seconds) -> dict[str, object]:
    return {
        "command": command,
        "before_s": before.wall_s,
        "now_s": now.wall_s,
        "ratio": now.wall_s / before.wall_s,
        "before_cpu_s": before.cpu_s,
        "now_cpu_s": now.cpu_s,
        "cpu_ratio": now.cpu_s / before.cpu_s,
    }


def main() -> None:
    """Time both versions, and print the ratios."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n")[0])
    parser.add_argument("--against", default=AGAINST, help="the earlier commit")
    parser.add_argument("--only-check", action="store_true", help="start no cluster")
    parser.add_argument("--json")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="coe-startup-") as name:
        folder = Path(name)
        old, new = export_commit(args.against, folder / "old"), export_checkout(folder / "new")
        before, now, starter = folder / "before", folder / "now", folder / "starter"
        for installed, project in ((old, before), (old, now), (new, starter)):
            run(installed, project, "init")
        subprocess.run(
            [sys.executable, "-c", "import numba, ray.serve, scipy.optimize"], check=True
        )  # the disk's cache
        first_check = run(old, before, "check")
        rows = [_row("coe check", first_check, run(new, now, "check"))]
        if not args.only_check:
            rows.append(_row("coe up --local", up(old, before), up(new, now)))
        rows.append(_row("coe check, today's starter", first_check, run(new, starter, "check")))
    publish("startup", rows, args.json)


if __name__ == "__main__":
    main()
