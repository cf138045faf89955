"""Plans seeded projects for `benchmarks.planning.release_prices`, with whichever checkout of coe is on the path.

It reads one `Job` per line of its input, and prints one `Priced` for each, both as JSON. The other checkout runs this
file, so it may import only what both have.
"""

from __future__ import annotations

import json
import math
import sys
import time
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from benchmarks.planning.hard_projects import draw_project
from benchmarks.planning.month_projects import month_plan, month_project, month_usd
from benchmarks.planning.small_projects import SmallProject
from coe.cli.console import quiet_solver
from coe.cost.model import HOURS_PER_MONTH
from coe.placement.fleet import cheapest_fleet
from coe.placement.request import single_model_cascade
from coe.placement.solver.plan_builder import build_plan
from coe.types import Plan


class Job(NamedTuple):
    """A seed's project or its baseline. `profiles` and `traces` are the paths of its data."""

    seed: int
    is_baseline: bool
    is_autoscaled: bool
    profiles: str | None
    traces: list[str]

    def project(self) -> SmallProject:
        """Return the project."""
        profiles = None if self.profiles is None else Path(self.profiles)
        if self.is_autoscaled:
            project = month_project(self.seed, list(map(Path, self.traces)), profiles)
        else:
            project = draw_project(self.seed, profiles)
        return replace(project, cascade=single_model_cascade("large"), alternatives=()) if self.is_baseline else project


class Priced(NamedTuple):
    """A monthly invoice, with the time to find it and the plan as JSON. Without a plan, it is infinite."""

    usd: float
    cpu_s: float
    plan: str | None


def main() -> None:
    """Answer each job of the input."""
    for line in sys.stdin:
        project = Job(*json.loads(line)).project()

        start_s = time.process_time()
        with quiet_solver():
            usd, plan = _cheapest(project)
        cpu_s = time.process_time() - start_s

        print(json.dumps(Priced(usd, cpu_s, plan and plan.model_dump_json())), flush=True)


def _cheapest(project: SmallProject) -> tuple[float, Plan | None]:
    if project.load is not None:
        plan = month_plan(project)
        return month_usd(plan), plan

    best = cheapest_fleet(project.request).best
    if best is None:
        return math.inf, None
    return HOURS_PER_MONTH * best.usd_per_hour, build_plan(best, project.request)


if __name__ == "__main__":
    main()
