"""`make demo`: serve the cascade in `coe.yaml` on simulated GPUs and report its cost.

    python deployments/digits/demo.py [--keep]          # --keep leaves the service and its dashboard running

This is equivalent to `python models.py`, `coe up`, `coe bench`, `coe report` and `coe down`. The exit code is 0 only if all
requirements were met.
"""

from __future__ import annotations

import argparse
import os
import shutil
import sys
import textwrap
import time
from pathlib import Path

import coe
from coe.cli.console import quiet_solver
from coe.cost import formatting
from coe.deploy.services import bills, shutdown
from coe.deploy.up import bench
from coe.io.storage import files
from coe.ledger.report.types import Report
from coe.ledger.report.views.html import render_html
from coe.ledger.report.views.plots import report_plots
from coe.ledger.report.views.summary_text import WIDTH, cost_table, summary_lines
from coe.members.base import make_runner
from coe.members.devices import local_hardware
from coe.members.profiling.measure import measure
from coe.opening import kind_of
from coe.project.cache import FOLDER, MANIFEST

HERE = Path(__file__).parent
BATCH = 64
LEDGER_S = 1.5
"""The router writes its ledger once a second."""


def main() -> int:
    """Run everything; return 0 if all requirements were met, and 4 otherwise."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n")[0])
    parser.add_argument("--keep", action="store_true", help="leave the service running")
    keep = parser.parse_args().keep
    started_s = time.monotonic()

    say("training four models on 500 handwritten digits")
    import models

    models.write_all()
    say("certifying the cascade and placing its models on CPUs and GPUs")
    project = coe.open(HERE)
    with quiet_solver():
        by_hand = placed_by_hand(project)
        try:
            running = kind_of(project).up(notify=say)
            say("sending held-out digits")
            bench.bench(project)
            time.sleep(LEDGER_S)
            report = bills.report(project, benched=True)
            page = project.cache.folder / "report.html"
            files.write_text(page, render_html(report, report_plots(report)))
        finally:
            if not keep:
                say("stopping the service")
                shutdown.down(project)
    card = local_hardware.hardware().accelerator
    own = [on_own_gpu(project, card)] if card else []
    print(f"\n{screen(project, report, by_hand, page, running.url, own, kept_up=keep)}")
    say(f"\n{time.monotonic() - started_s:.0f} s")
    return 4 if report.missed else 0


def placed_by_hand(project: coe.Project) -> str:
    """The price of `placement.yaml` beside the planner's, as `coe check` prints it when that file is appended to `coe.yaml`."""
    folder = project.cache.folder / "by-hand"
    project.plan()
    shutil.rmtree(folder, ignore_errors=True)
    shutil.copytree(HERE, folder, ignore=shutil.ignore_patterns(FOLDER))
    (folder / FOLDER).mkdir()
    for name in (MANIFEST, "predictions.npz", "profiles.yaml"):  # so that no model is run again
        shutil.copy2(project.cache.path(name), folder / FOLDER / name)
    files.write_text(
        folder / "coe.yaml", "".join(files.read_text(HERE / name) for name in ("coe.yaml", "placement.yaml"))
    )
    return coe.open(folder).check().placement()


def on_own_gpu(project: coe.Project, card: str) -> str:
    """The time of the large model on the GPU of this machine, in words."""
    runner = make_runner(project.pool.member("large"), project.pool, HERE)
    runner.load()
    try:
        (timing,) = measure(runner.predict, lambda size: project.data.x[:size], [BATCH], clock=time.perf_counter)
    finally:
        runner.close()
    return (
        f"On this machine's real {card}, large classifies {BATCH} digits in "
        f"{formatting.seconds(timing.latency_p50_s)}. To plan with this GPU, set `machines: here`."
    )


def screen(
    project: coe.Project, report: Report, by_hand: str, page: Path, url: str, own: list[str], *, kept_up: bool
) -> str:
    """The text that the demo prints at its end, in 80 columns and on one screen."""
    summary = project.check().summary
    latency = report.latency
    assert latency is not None
    assert report.month is not None
    assert report.summary is not None

    verdict = "All requirements were met." if not report.missed else f"Not met: {'; '.join(report.missed)}."
    paragraphs = [
        f"{report.month.sentence} The nodes are simulated, and the models' timings and memory sizes are made up.",
        [*summary_lines(summary), *textwrap.wrap(summary.guarantee, WIDTH)],
        cost_table(report.summary),
        f"Served over HTTP: {report.served.answered:,} of {report.served.requests:,} held-out digits, "
        f"{latency.quantile:.0%} within {formatting.seconds(latency.observed_s)} (SLO: "
        f"{formatting.seconds(latency.promised_s)}). {verdict}",
        *own,
        f"Adding placement.yaml gives each network its own GPU. {by_hand}",
        [
            f"Dashboard   {url}/" + ("" if kept_up else "   (make serve keeps it running)"),
            f"Report      {os.path.relpath(page)}",
            f"Next        {'make stop' if kept_up else '.venv/bin/coe init try-it && .venv/bin/coe check try-it'}",
        ],
    ]
    return "\n\n".join(textwrap.fill(p, WIDTH) if isinstance(p, str) else "\n".join(p) for p in paragraphs)


def say(text: str) -> None:
    """Progress, on stderr."""
    print(text, file=sys.stderr, flush=True)


if __name__ == "__main__":
    sys.exit(main())
