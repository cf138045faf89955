"""The command `coe validate`."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from coe.errors import InvalidInput, Problem
from coe.storage import files


def validate(paths: Annotated[list[Path], typer.Argument(metavar="FILE...")]) -> None:
    """Validate coe files individually. Every command now validates coe.yaml."""
    problems: list[Problem] = []
    for path in paths:
        try:
            content = files.read_any(path)
        except InvalidInput as error:
            problems += error.problems
        else:
            print(f"{path}: ok ({getattr(content, 'kind', 'predictions')})")

    if problems:
        raise InvalidInput(problems)
