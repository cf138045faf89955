"""`coe sample`, which exports a service's sample of live inputs, or recertifies on it."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from coe.cli.commands import Name, _locked, _print
from coe.cli.consent import ask_first, is_attended
from coe.cli.console import HERE, Folder, Yes
from coe.deploy.commands import Classifiers
from coe.errors import InvalidInput, Problem
from coe.project.services import naming_application


def sample(
    folder: Folder = HERE,
    recertify: Annotated[
        bool, typer.Option("--recertify", help="Make the sample the `data` of coe.yaml, and certify on it.")
    ] = False,
    labels: Annotated[
        Path | None,
        typer.Option("--labels", help="The exported sample's labels, in the columns id and label."),
    ] = None,
    yes: Yes = False,
    name: Name = None,
) -> None:
    """Export the service's random sample of live inputs as a data file, or recertify on it.

    The service keeps the sample if `service.ledger.input_rows` is set. With `history_rows`, `--recertify` retrains on
    all kept answers, and replaces the cascade only if the new one is certified, and cheaper or needed.

    \b
    Example:
      coe sample
      coe sample --recertify && coe up
    """  # noqa: D301  (Click reads the escape, and keeps the example's lines)
    from coe.deploy.retraining import recertify as steps

    if labels is not None and not recertify:
        raise InvalidInput(Problem("--labels", "applies only with --recertify", str(labels), "add --recertify"))
    ask_first(folder, yes=yes)

    with (
        naming_application(name),
        _locked(folder, "coe sample --recertify" if recertify else "coe sample", yes=yes) as kind,
    ):
        if not isinstance(kind, Classifiers):
            raise InvalidInput(Problem("coe sample", "applies to classifiers, not to an LLM gateway"))
        if kind.project.file.service.ledger.history_rows and not (yes or is_attended()):
            kind.project.go_on = None  # A scheduled round declines fees, instead of waiting for an answer.

        output = steps.recertify(kind.project, labels) if recertify else steps.export_sample(kind.project)
    _print(output)
