"""Compare the CPU time of `coe check` for a whole cloud with that for three instance types.

    python -m benchmarks.planning.whole_cloud [--runs 3] [--only NAME ...] [--out FILE]

Each run is a new process without cached results. The projects are variants of the one that `coe init` writes. Their
models take almost no time to run, so planning is a larger share of the total than in a real project.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from statistics import median

import yaml

from benchmarks.figures import publish
from tests.support.starter_case import write_quick_starter

THREE_TYPES = ["aws/c7i.large", "aws/g4dn.xlarge", "aws/g6.xlarge"]
GPU_TIMINGS = {
    "core": {1: "400 ms"},
    "T4": {1: "9 ms", 32: "150 ms"},
    "L4": {1: "6 ms", 32: "60 ms"},
    "A10G": {1: "5 ms", 32: "55 ms"},
    "L40S": {1: "3 ms", 32: "25 ms"},
    "A100-40GB": {1: "3 ms", 32: "22 ms"},
    "H100-80GB": {1: "2 ms", 32: "10 ms"},
}
PROJECTS = ("cpu", "gpu", "autoscaled")


def write_project(folder: Path, name: str, machines: str | list[str]) -> None:
    """Write one of `PROJECTS` with this value of `machines`."""
    write_quick_starter(folder)
    settings = yaml.safe_load((folder / "coe.yaml").read_text())
    settings["machines"] = machines

    if name != "cpu":
        settings["timings"]["large"] = GPU_TIMINGS
    if name == "autoscaled":
        settings["promise"]["load"] = {"mean": "2000/s", "peak": "6000/s"}
        settings["service"] = {"scaling": True}
    (folder / "coe.yaml").write_text(yaml.safe_dump(settings, sort_keys=False))


def time_check(name: str, machines: str | list[str]) -> tuple[float, float]:
    """Return the CPU seconds of a first `coe check`, and the monthly cost that it finds."""
    with tempfile.TemporaryDirectory() as folder:
        write_project(Path(folder), name, machines)
        command = [sys.executable, "-m", "coe", "-q", "check", folder, "--json"]

        before = os.times()
        output = subprocess.check_output(command, env=os.environ | {"COE_AGREE": "1"})
        after = os.times()

    cpu_s = (after.children_user + after.children_system) - (before.children_user + before.children_system)
    return cpu_s, json.loads(output)["usd_per_month"]


def compare(name: str, runs: int) -> dict[str, object]:
    """Return the median times of one project, from alternating runs."""
    pairs = [(time_check(name, THREE_TYPES), time_check(name, "aws")) for _ in range(runs)]
    listed_s = median(seconds for (seconds, _), _ in pairs)
    cloud_s = median(seconds for _, (seconds, _) in pairs)
    (_, listed_usd), (_, cloud_usd) = pairs[0]

    return {
        "project": name,
        "3 types, s": listed_s,
        "aws, s": cloud_s,
        "ratio": cloud_s / listed_s,
        "3 types, $": round(listed_usd),
        "aws, $": round(cloud_usd),
    }


def main() -> None:
    """Time the projects, and print the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--only", nargs="+", choices=PROJECTS, default=list(PROJECTS))
    parser.add_argument("--out")
    options = parser.parse_args()

    rows = [compare(name, options.runs) for name in options.only]
    publish("coe check with a whole cloud", rows, options.out)


if __name__ == "__main__":
    main()
