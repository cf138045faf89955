"""Copies of packaged models in the project's folder. They are deployed with it, so nodes need neither registry nor archive."""

from __future__ import annotations

import tempfile
from collections.abc import Callable
from pathlib import Path

from coe.errors import InvalidInput, Problem

COPIES = "fetched-models"


def make_copy(place: Path, fill: Callable[[Path], object], where: str) -> None:
    """Create a folder completely or not at all. fill: writes its files into an empty folder."""
    try:
        place.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix=".", dir=place.parent) as temporary:
            (new := Path(temporary, "new")).mkdir()
            fill(new)
            new.rename(place)
    except OSError as error:
        if not place.is_dir():  # otherwise another process was faster
            raise InvalidInput(Problem(where, f"cannot be copied to {place}", str(error))) from None
