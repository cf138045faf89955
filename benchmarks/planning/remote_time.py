"""Time the planning of one project with its large model on own replicas, in an application, or behind an API or a link.

    python -m benchmarks.planning.remote_time [--projects 30] [--first-seed 240000] [--traces FILE] [--results FILE]
        [--minutes 5] [--json OUT]

The projects are those of `mixed_projects`. A variant counts only if both it and the own replicas have a plan.
"""

from __future__ import annotations

import argparse
import math
import statistics
import time
from collections.abc import Sequence
from pathlib import Path

from benchmarks.figures import publish
from benchmarks.planning.mixed_projects import KINDS, mixed_project
from benchmarks.planning.monotonicity import invoice_usd
from benchmarks.planning.resumable import Row, add_resume_arguments, run_seeds
from benchmarks.planning.small_projects import SmallProject, contested_project
from coe.cli.console import quiet_solver

OWN, *REMOTE = KINDS


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--projects", type=int, default=30)
    parser.add_argument("--first-seed", type=int, default=240_000)
    parser.add_argument("--traces", type=Path, nargs="+", default=[], help="files for half of the autoscaled loads")
    parser.add_argument("--json", metavar="OUT")
    add_resume_arguments(parser)
    args = parser.parse_args()

    _planning_s(contested_project(0))  # loads the solver and the simulator

    rows = list(run_seeds(lambda seed: _measure(seed, args.traces), args))
    publish("remote_time", [_summary(kind, rows) for kind in REMOTE], args.json)


def _measure(seed: int, traces: Sequence[Path]) -> Row:
    return {"seed": seed, **{kind: _planning_s(mixed_project(seed, traces, kind)) for kind in KINDS}}


def _planning_s(project: SmallProject) -> float | None:
    """Return the CPU seconds to find a project's plan, or None if it has none."""
    start_s = time.process_time()
    with quiet_solver():
        usd = invoice_usd(project)
    return None if usd == math.inf else time.process_time() - start_s


def _summary(kind: str, rows: Sequence[Row]) -> Row:
    planned = [row for row in rows if row[kind] and row[OWN]]
    if not planned:
        return {"large model": kind, "projects": 0}

    ratios = [row[kind] / row[OWN] for row in planned]
    return {
        "large model": kind,
        "projects": len(planned),
        "total ratio": sum(row[kind] for row in planned) / sum(row[OWN] for row in planned),
        "median ratio": statistics.median(ratios),
        "largest ratio": max(ratios),
    }


if __name__ == "__main__":
    main()
