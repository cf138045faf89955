"""The options of `coe report` for a company's books."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Annotated

import typer

from coe.cli.console import say, show, steps

Focus = Annotated[
    bool, typer.Option("--focus", help="Print the charges of all plans as CSV in the columns of FOCUS 1.2.")
]
Month = Annotated[
    str | None, typer.Option("--month", metavar="YYYY-MM", help="The charges of all plans in this month (UTC).")
]
CloudExport = Annotated[
    list[Path] | None,
    typer.Option(
        "--cloud-export", metavar="PATH", help="Take what was paid from this export: AWS, Google Cloud, FOCUS."
    ),
]


def print_statement(folder: Path, month: str | None, exports: Sequence[Path], *, focus: bool, as_json: bool) -> None:
    """Print a project's statement as a table, as FOCUS or as JSON."""
    from coe.project.classifiers.results import ProjectResults
    from coe.project.statement import statement
    from coe.report.focus import focus_csv
    from coe.report.text import render_statement

    project = ProjectResults(folder)
    with steps() as progress:
        progress("read the charges", 0, 1)
        found = statement(project, month=month, exports=exports)
    if focus:
        print(focus_csv(project.name, project.file.service.billing.tags, found.charges), end="")
        for note in found.notes:
            say(note)
    elif as_json:
        print(json.dumps(asdict(found), indent=1))
    else:
        show(render_statement(found))
