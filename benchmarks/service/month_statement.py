"""Compare one month's statement from ten months of ledger with that from a ledger of this month alone.

    python -m benchmarks.service.month_statement [--runs 5] [--quick] [--json OUT]

The month lies in the middle of the ten. Each ratio divides the lowest of several runs on the long ledger by the lowest
on the short one. "Command" is the CPU time and peak resident set of `coe report --month`. "Statement" leaves out
Python's start and the imports, and its memory is the peak of Python's allocations.
"""

from __future__ import annotations

import argparse
import gc
import os
import subprocess
import sys
import tempfile
import time
import tracemalloc
from collections.abc import Callable
from functools import partial
from pathlib import Path

import coe
from benchmarks.figures import publish
from benchmarks.service.serving import plan_of
from coe.deploy.services.statement import statement
from coe.ledger import Ledger, LedgerLimits
from coe.opening import kind_of
from coe.types import Plan
from coe.types.billing import month_period
from coe.types.records import Answer, BatchRun, NodeSpan
from coe.types.sums import HOUR_S

MONTH = "2026-06"
QUERIES_PER_HOUR = 50
RESTARTS = {"never": 10_000, "weekly": 7 * 24, "daily": 24}
"""The hours between two starts of the router."""


def write_project(folder: Path, months: range, restart_hours: int) -> Path:
    """Write the ledgers of some months of 2026. A router that restarts gets a new plan each month."""
    folder.mkdir()
    (folder / "coe.yaml").write_text("models: {last: last.onnx}\n")
    plan = plan_of(4)

    periods = [month_period(f"2026-{month:02}") for month in months]
    if restart_hours == RESTARTS["never"]:
        periods = [(periods[0][0], periods[-1][1])]

    for start_s, end_s in periods:
        hours = range(int(start_s), int(end_s), int(HOUR_S))
        for first in range(0, len(hours), restart_hours):
            updated = plan.model_copy(update={"name": f"from-{hours.start}"})
            _write_ledger(folder / ".coe/ledger", updated, hours[first : first + restart_hours])
    return folder


def _write_ledger(folder: Path, plan: Plan, hours: range) -> None:
    now_s = float(hours.start)
    ledger = Ledger(folder / f"{hours.start}.jsonl", plan.fingerprint(), now_s, LedgerLimits(), lambda: now_s, "one")
    ledger.store_plan(plan)

    for now_s in hours:
        for node in plan.nodes:
            ledger.append(NodeSpan(node.node_type, node.count, node.usd_per_hour, now_s, now_s + HOUR_S))
        for tier, members in enumerate(tier.members for tier in plan.cascade.tiers):
            for placed in (placement for placement in plan.placements if placement.member in members):
                ledger.append(BatchRun(tier, placed.member, placed.node_type, placed.share, QUERIES_PER_HOUR, now_s, 1))
        for number in range(QUERIES_PER_HOUR):
            ledger.append(Answer(f"{now_s}-{number}", now_s, now_s + 0.01 * 1.1**number, 0, 0, 1.0, False))
        ledger.count_queries("search", QUERIES_PER_HOUR, 0.01)
        ledger.flush()
    ledger.close()


def run_command(folder: Path) -> tuple[float, float]:
    """Return the CPU seconds and the peak resident set of the whole command."""
    command = [sys.executable, "-m", "coe", "-q", "report", str(folder), "--month", MONTH]
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL)
    _, status, usage = os.wait4(process.pid, 0)
    process.returncode = os.waitstatus_to_exitcode(status)
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, command)
    return usage.ru_utime + usage.ru_stime, usage.ru_maxrss


def run_statement(folder: Path) -> tuple[float, float]:
    """Return the CPU seconds and the peak allocation of the statement alone."""
    compute = partial(statement, kind_of(coe.open(folder)), month=MONTH)
    gc.collect()  # otherwise a full collection falls into some runs only
    start_s = time.process_time()
    compute()
    seconds = time.process_time() - start_s

    tracemalloc.start()
    compute()
    _, peak_bytes = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    return seconds, peak_bytes


def ratios(run: Callable[[Path], tuple[float, float]], short: Path, long: Path, runs: int) -> tuple[float, float]:
    """Return the ratios of time and memory. The runs on the two ledgers alternate."""
    pairs = [(*run(short), *run(long)) for _ in range(runs)]
    short_s, short_memory, long_s, long_memory = map(min, zip(*pairs, strict=True))
    return long_s / short_s, long_memory / short_memory


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--quick", action="store_true", help="only the router that never restarts, and one run")
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()

    rows = []
    runs = 1 if args.quick else args.runs
    for name in ["never"] if args.quick else RESTARTS:
        with tempfile.TemporaryDirectory(prefix="coe-months-") as folder:
            short = write_project(Path(folder, "short"), range(6, 7), RESTARTS[name])
            long = write_project(Path(folder, "long"), range(1, 11), RESTARTS[name])

            row: dict[str, object] = {"restarts": name}
            row["command: time"], row["command: memory"] = ratios(run_command, short, long, runs)
            row["statement: time"], row["statement: memory"] = ratios(run_statement, short, long, runs)
            rows.append(row)
    publish("month_statement", rows, args.json)


if __name__ == "__main__":
    main()
