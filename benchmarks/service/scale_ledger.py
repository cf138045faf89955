"""Measure the ledger's CPU time and memory per million records, and the cost report of a month at 100,000 queries/s.

    python -m benchmarks.service.scale_ledger [--routers 30] [--quick] [--json OUT]

Each step runs in its own process. Times are CPU seconds without imports, and memory is the peak resident set. The
baselines are the standard library's JSON encoder for writing, and a report that reads every record.

The month is synthetic. The sums of real records are scaled up to one router-hour, with latencies in every bucket from 1
ms to 10 s, and the service's own writer stores them for each hour and router. The report over these files is measured.
"""

from __future__ import annotations

import argparse
import json
import shutil
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from itertools import islice
from multiprocessing import get_context
from pathlib import Path
from typing import Any

import numpy as np

import coe
from benchmarks.figures import publish
from benchmarks.service.ledger_records import START_S, records
from benchmarks.service.serving import plan_of
from coe.deploy.retraining.labeled_report import with_labels
from coe.deploy.services.on_cluster import remember
from coe.deploy.services.statement import statement
from coe.ledger import Ledger, LedgerLimits, LedgerReader
from coe.ledger.archive import archive
from coe.ledger.lines import header_line
from coe.ledger.report.summarise import summarise, summarised
from coe.ledger.report.sums.ledger_totals import LedgerTotals
from coe.ledger.report.views.focus import focus_csv
from coe.ledger.summing import Tally
from coe.ledger.sums_file import Position, SumsWriter
from coe.opening import kind_of
from coe.types.records import Answer, NodeSpan
from coe.types.sums import HOUR_S

RATE_PER_S = 100_000
FLUSHED = 4000
"""Records of a busy router in the half second between two writes."""
LABELS = 1000
PLAN = plan_of(4)


def written(folder: Path, count: int, sample: float | None) -> float:
    """Seconds for writing records. sample: None for lines by the standard library, without sums."""
    ledger = Ledger(folder / "router.jsonl", PLAN.fingerprint(), START_S, LedgerLimits(sample=sample or 1.0))
    stream, seconds = records(PLAN, count), 0.0
    with (folder / "plain").open("w") as file:
        while group := list(islice(stream, FLUSHED)):
            seconds -= time.process_time()
            if sample is None:
                file.writelines(json.dumps(record) + "\n" for record in group)
            else:
                for record in group:
                    ledger.append(record)
                ledger.flush()
            seconds += time.process_time()
    ledger.close()
    return seconds


def bill_of_lines(folder: Path) -> None:
    summarise(PLAN, iter(LedgerReader(folder)))


def bill_of_sums(folder: Path) -> None:
    summarised(PLAN, LedgerTotals.of_sums(PLAN, LedgerReader(folder).sums()))


def report_with_labels(folder: Path, ledger: Path) -> float:
    """Return the seconds of `coe report --labels` on a copy of a ledger."""
    project = new_project(folder)
    shutil.copytree(ledger, folder / ".coe/ledger")
    labels = folder / "labels.csv"
    labels.write_text("id,label\n" + "".join(f"i{item},{PLAN.pool.classes[0]}\n" for item in range(LABELS)))

    start_s = time.process_time()
    with_labels(project, project.report(), labels)
    return time.process_time() - start_s


def new_project(folder: Path) -> coe.Project:
    """Create a project that has served the plan."""
    folder.mkdir()
    (folder / "coe.yaml").write_text("models: {last: last.onnx}\n")
    project = coe.open(folder)
    remember(project.cache, PLAN)
    return project


def write_month(folder: Path, routers: int, hours: int) -> int:
    """A project whose routers have left their sums; the number of queries."""
    new_project(folder)
    (folder / ".coe/ledger").mkdir()
    slow = [
        Answer("", START_S, START_S + took_s, 0, 0, 1.0, False) for took_s in np.geomspace(0.001, 10, 1000).tolist()
    ]
    sample, tally = [*records(PLAN, 20_000), *slow], Tally()
    tally.add(sample, round(RATE_PER_S * HOUR_S / routers / sum(type(r) is Answer for r in sample)), is_sample=True)
    (hour,) = tally.hours
    first_s = hour.start_s
    for name in map("router{}".format, range(routers)):
        header = header_line(PLAN.fingerprint(), first_s, 1, 0, name=name, cluster="one")
        writer = SumsWriter(folder / f".coe/ledger/{name}.jsonl", header)
        for number in range(hours):
            hour.start_s = hour.first_s = first_s + number * HOUR_S
            hour.last_s, following = hour.start_s + HOUR_S, writer.following()
            following.merge(
                [hour], (NodeSpan(n.node_type, n.count, n.usd_per_hour, hour.start_s, hour.last_s) for n in PLAN.nodes)
            )
            writer.add(following)
            writer.save(Position(1, 0, (number + 1) * hour.requests, is_closed=number == hours - 1))
    return routers * hours * hour.requests


def month_report(folder: Path, queries: int) -> None:
    assert coe.open(folder).report().served.requests == queries


def month_as_focus(folder: Path) -> None:
    focus_csv("month", {}, statement(kind_of(coe.open(folder))).charges)


def _measured(step: Callable[[], float | None]) -> tuple[float, float]:
    began_s = time.process_time()
    seconds = step() or time.process_time() - began_s
    return seconds, int(Path("/proc/self/status").read_text().split("VmHWM:")[1].split()[0]) / 1024


def row(name: str, count: int, step: Callable[[], float | None], stored: Path, pattern: str = "*") -> dict[str, Any]:
    """The figures of a step. stored, pattern: the files that it writes or reads."""
    with ProcessPoolExecutor(1, get_context("spawn")) as process:
        seconds, mib = process.submit(_measured, step).result()
    size = sum(path.stat().st_size for path in stored.rglob(pattern))
    return {
        "step": name,
        "lines or queries": f"{count:,}",
        "CPU s": seconds,
        "peak MiB": mib,
        "files MiB": size / 2**20,
    }


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--routers", type=int, default=30, help="number of routers that share the month's load")
    parser.add_argument("--quick", action="store_true", help="100,000 lines, and a day in place of the month")
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()
    count, hours = (100_000, 24) if args.quick else (1_000_000, 720)
    with tempfile.TemporaryDirectory(prefix="coe-ledger-") as name:
        plain, full, sampled, store, month = (
            Path(name, each) for each in ("plain", "full", "sampled", "store", "month")
        )
        queries = write_month(month, args.routers, hours)
        rows = [
            row("write with json.dumps", count, partial(written, plain, count, None), plain),
            row("write lines and sums", count, partial(written, full, count, 1.0), full),
            row("the same, sample 0.01", count, partial(written, sampled, count, 0.01), sampled),
            row("copy as Parquet", count, partial(archive, full, str(store)), store, "*.parquet"),
            row("bill from lines", count, partial(bill_of_lines, full), full),
            row("bill from sums", count, partial(bill_of_sums, full), full, "*.sums"),
            row("report with labels", count, partial(report_with_labels, Path(name, "labeled"), full), full),
            row(f"bill of {hours} h at {RATE_PER_S:,}/s", queries, partial(month_report, month, queries), month),
            row("the same as FOCUS", queries, partial(month_as_focus, month), month),
        ]
    publish("scale_ledger", rows, args.json)


if __name__ == "__main__":
    main()
