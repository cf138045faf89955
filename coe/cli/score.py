"""The command `coe score`."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from coe.cli.consent import ask_first, is_attended
from coe.cli.console import HERE, Yes, paused, say, show, steps
from coe.project.kind import json_text

if TYPE_CHECKING:
    from coe.ledger.report.jobs import Estimate


def score(
    table: Annotated[str, typer.Argument(metavar="TABLE", help="File, directory, or URI in a bucket.")],
    out: Annotated[
        str, typer.Option("--out", "-o", metavar="PATH", help="Output: a .parquet or .csv file, or a directory.")
    ],
    project: Annotated[
        Path, typer.Option(metavar="FOLDER", help="Directory with a coe.yaml.", show_default=False)
    ] = HERE,
    differs: Annotated[
        str | None,
        typer.Option(metavar="P%", help="Certify that at most P% of the rows differ from the reference model."),
    ] = None,
    certified: Annotated[bool, typer.Option("--certified", help="Use the project's certified cascade.")] = False,
    deadline: Annotated[
        str | None,
        typer.Option(metavar="TIME", help="Choose the cheapest nodes and APIs that finish in this time, such as 6h."),
    ] = None,
    address: Annotated[str | None, typer.Option(metavar="HOST:PORT", help="Run on this Ray cluster.")] = None,
    local: Annotated[bool, typer.Option("--local", help="Run on this machine, ignoring `machines`.")] = False,
    ids: Annotated[
        list[str] | None, typer.Option("--id", metavar="COLUMN", help="Column to copy to the output. Repeatable.")
    ] = None,
    columns: Annotated[
        list[str] | None, typer.Option("--column", metavar="COLUMN", help="Column that the models read. Repeatable.")
    ] = None,
    classes: Annotated[str, typer.Option(metavar="A,B", help="Class names, in the model's order.")] = "",
    skip_malformed: Annotated[
        bool, typer.Option("--skip-malformed", help="Skip and list CSV or JSON lines that cannot be parsed.")
    ] = False,
    no_escape_formulas: Annotated[
        bool, typer.Option("--no-escape-formulas", help="In CSV output, add no apostrophe to text like =1 or -a.")
    ] = False,
    string_ids: Annotated[bool, typer.Option("--string-ids", help="Write the ID columns as strings.")] = False,
    parts: Annotated[
        bool, typer.Option("--parts", help="Split a directory output into files of about 2 million rows.")
    ] = False,
    max_usd: Annotated[
        float | None,
        typer.Option(metavar="USD", help="Confirm any estimate up to this total, and stop before exceeding it."),
    ] = None,
    max_failed: Annotated[
        str, typer.Option(metavar="P%", help="Stop with exit code 6 if more than P% of the rows get no answer.")
    ] = "5%",
    overwrite: Annotated[bool, typer.Option("--overwrite", help="Replace another job's output.")] = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Stop after the pilot sample and the estimate.")] = False,
    as_json: Annotated[bool, typer.Option("--json", help="Print JSON.")] = False,
    yes: Yes = False,
) -> None:
    """Score a whole table offline, after an estimate of its cost. The same command resumes an interrupted job.

    \b
    Example:
      coe score reviews/ -o scored/ --differs 2%
      coe score reviews/ -o scored/ --differs 2% --overwrite --max-usd 20
      coe score s3://bucket/reviews -o scored.parquet --deadline 6h --address 10.0.0.1:6379
    """
    from coe.scoring.jobs import api

    def confirm(estimate: Estimate) -> bool:
        with paused():
            say(f"\n{estimate}")
            if yes or max_usd is not None:
                return not estimate.is_overrun
            return typer.confirm("Continue?", err=True) if is_attended() else not estimate.is_billed

    ask_first(project, yes=yes)
    with steps() as progress:
        bill = api.score(
            table,
            out,
            project,
            differs=differs,
            certified=certified,
            deadline=deadline,
            address=address,
            local=local,
            ids=ids or (),
            columns=columns or (),
            classes=[name.strip() for name in classes.split(",")] if classes else (),
            skip_malformed=skip_malformed,
            escape_formulas=not no_escape_formulas,
            string_ids=string_ids,
            parts=parts,
            overwrite=overwrite,
            dry_run=dry_run,
            max_usd=max_usd,
            max_failed=max_failed,
            confirm=confirm,
            progress=progress,
        )
    if as_json:
        print(json_text(bill.as_dict()))
    else:
        show(str(bill.estimate if dry_run and bill.estimate else bill))
