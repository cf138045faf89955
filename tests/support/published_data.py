"""Published data sets that are not in the repository. `COE_DATA` names their folder; benchmarks/README.md has its layout."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

DATA = Path(os.environ.get("COE_DATA", Path(__file__).parents[3] / "shared" / "data"))


def needs_data(name: str) -> pytest.MarkDecorator:
    """A marker that skips a test unless `DATA` has this file or folder."""
    return pytest.mark.skipif(not (DATA / name).exists(), reason=f"needs published data: {name} in COE_DATA ({DATA})")


def skip_without(name: str) -> None:
    """The same from within a test, for a name that is one of its parameters."""
    if not (DATA / name).exists():
        pytest.skip(needs_data(name).kwargs["reason"])
