"""The file-based forms of `coe bench` and `coe report`, which measure a running service."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal

import typer

from coe.cli.console import Out, place, wrote
from coe.errors import GateExceeded, InvalidInput, Problem
from coe.storage import files
from coe.types import Plan, Workload
from coe.types.records import Bench

if TYPE_CHECKING:
    from coe.report.types import Report

ReportFormat = Literal["text", "json", "markdown", "html"]


def bench(
    url: Annotated[str, typer.Argument()],
    data: Annotated[Path, typer.Option("--data")],
    split: Annotated[str, typer.Option("--split")] = "test",
    workload: Annotated[Path | None, typer.Option("--workload")] = None,
    rate: Annotated[float | None, typer.Option("--rate", min=0.001)] = None,
    seed: Annotated[int, typer.Option("--seed")] = 0,
    token: Annotated[str | None, typer.Option("--token", envvar="COE_TOKEN")] = None,
    out: Out = Path("bench.json"),
) -> None:
    """Send a labeled split to a service. Superseded by coe bench in a folder with a coe.yaml."""
    from coe.data.dataset import read_data
    from coe.project.classifiers.serve.load_test import drive

    if rate is None:
        if workload is None:
            raise InvalidInput(Problem("--rate", "is missing", remedy="pass it, or --workload"))
        rate = files.read(workload, Workload).rate_per_s

    rows = read_data(data).split(split)
    result = drive(url, rows, rate_per_s=rate, seed=seed, source=f"{data.name}:{split}", token=token)

    files.write(out, result)
    wrote(out, f"{len(result.answers)} queries")


def report(
    plan_file: Annotated[Path, typer.Option("--plan")],
    ledger: Annotated[Path, typer.Option("--ledger")],
    bench_file: Annotated[Path | None, typer.Option("--bench")] = None,
    predictions: Annotated[Path | None, typer.Option("--predictions")] = None,
    output_format: Annotated[ReportFormat, typer.Option("--format")] = "text",
    gate: Annotated[bool, typer.Option("--gate")] = False,
    out: Annotated[Path | None, typer.Option("--out", "-o", callback=place)] = None,
) -> None:
    """Report the costs in a ledger. Superseded by coe report in a folder with a coe.yaml."""
    from coe.cli.legacy.ledgers import open_ledger
    from coe.report.summarise import gather, summarised

    plan = files.read(plan_file, Plan)
    reader = open_ledger(ledger, plan_file)
    load_test = None if bench_file is None else files.read(bench_file, Bench)
    table = None if predictions is None else files.read_predictions(predictions)

    totals = gather(plan, reader, bench=load_test, table=table)
    summary = summarised(
        plan, totals, bench=load_test, table=table, unaccounted=reader.unaccounted, ledger_notes=reader.notes
    )

    text = _render(summary, output_format)
    if out is None:
        print(text, end="")
    else:
        files.write_text(out, text)
        wrote(out, f"report on {summary.served.answered} answers")

    if gate and summary.missed:
        raise GateExceeded(summary.missed)


def _render(summary: Report, output_format: ReportFormat) -> str:
    from coe.report.views.text import render_text

    if output_format == "html":
        from coe.report.views.html import render_html

        return render_html(summary)
    if output_format == "json":
        return summary.model_dump_json(indent=1) + "\n"

    text = render_text(summary)
    return f"```\n{text}```\n" if output_format == "markdown" else text
