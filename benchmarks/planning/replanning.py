"""Operate drawn projects for 30 virtual days with the guide's nightly job.

    python -m benchmarks.planning.replanning [--job nightly|trial|auto] [--projects 50] [--results FILE]

`trial` also measures each type that a check names, and `auto` adds `target_utilization: auto`.

Each project has two or three GPU types. Its true times per call and per item are 0.4 to 2.5 times the estimates. An
hour is scaled up from a short simulation, which equal hours of the same fleet share. A new fleet is there at once.
A seed is left out if it has no plan with the estimates, or none with the true times.
"""

from __future__ import annotations

import argparse
from functools import partial
from statistics import fmean

from benchmarks.figures import publish
from benchmarks.planning.resumable import add_resume_arguments, run_seeds
from coe.cli.console import quiet_solver
from tests.support.planning.replanning import operate

JOBS = ("nightly", "trial", "auto")


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--job", choices=JOBS, default="trial")
    parser.add_argument("--projects", type=int, default=50)
    parser.add_argument("--first-seed", type=int, default=9002)
    parser.add_argument("--json", metavar="OUT")
    add_resume_arguments(parser)
    args = parser.parse_args()

    with quiet_solver():
        rows = [row for row in run_seeds(partial(operate, args.job), args) if "cost" in row]

    large = [row["cost"] for row in rows if row["nodes"] >= 5]
    baselines = [row["baselines"] for row in rows if row["baselines"]]
    figures = {
        "job": args.job,
        "new plans that miss an SLO which the one before met": sum(len(row["harmful_hours"]) for row in rows),
        "last plans that meet the SLO": sum(row["meets_slo"] for row in rows),
        "share of the last week on a plan that misses it": fmean(row["too_small"] for row in rows),
        "mean cost of the last week": fmean(row["cost"] for row in rows),
        "projects within 1.1": sum(row["cost"] <= 1.1 for row in rows),
        "highest": max(row["cost"] for row in rows),
        "mean with five nodes or more": f"{fmean(large):.2f} ({len(large)} projects)" if large else "none",
        "changes of the fleet": fmean(row["changes"] for row in rows),
        "trials": fmean(row["trials"] for row in rows),
        "baselines equal to the check's": f"{sum(abs(a - b) < 1e-6 for a, b in baselines)} of {len(baselines)}",
    }
    publish(f"a month of replanning for {len(rows)} projects", [figures], args.json)


if __name__ == "__main__":
    main()
