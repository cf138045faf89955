"""The command `coe predict`."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from coe.cli.console import Out, wrote
from coe.storage import files
from coe.types import Pool


def predict(
    pool: Annotated[Path, typer.Argument()],
    data: Annotated[Path, typer.Option("--data")],
    out: Out = Path("predictions.npz"),
) -> None:
    """Run every model on a data file. Superseded by coe check."""
    from coe.data.dataset import read_data
    from coe.members.predict import predict as run_models

    table = run_models(files.read(pool, Pool), pool.resolve().parent, read_data(data))

    files.write_predictions(out, table)
    wrote(out, f"{len(table.members)} models on {len(table)} items")
