"""Import of predictions that others recorded.

`plain` reads a CSV, Parquet or NPZ file with one row per item. A reader of your own is named by its path.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from coe.errors import InvalidInput, Problem
from coe.members.recorded import plain
from coe.members.recorded.importing import PredictionOptions, Recorded
from coe.utils.plugins import import_path

READERS: dict[str, Callable[[Path, PredictionOptions], Recorded]] = {"plain": plain.read}


def import_predictions(kind: str, path: Path, asked: PredictionOptions) -> Recorded:
    """The predictions recorded at `path`, read by the reader called `kind` or at that dotted path. Raises `InvalidInput`."""
    if kind in READERS:
        return READERS[kind](path, asked)
    if ":" not in kind:
        known = ", ".join(READERS)
        raise InvalidInput(
            Problem(f"kind '{kind}'", "is not supported", remedy=f"choose from: {known}; or package.module:reader")
        )
    reader: Callable[[Path, PredictionOptions], Recorded] = import_path(kind, "prediction reader")
    return reader(path, asked)


__all__ = ["READERS", "PredictionOptions", "Recorded", "import_predictions"]
