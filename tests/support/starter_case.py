"""The project of `coe init`, for tests that run its models but do not time them."""

from __future__ import annotations

from pathlib import Path

from coe.project.starter import write_starter


def write_quick_starter(folder: Path) -> None:
    """Write the starter with a large model that gives nearly the same answers for a thousandth of the work."""
    write_starter(folder)
    text = (folder / "models.py").read_text()
    assert "size=(20_000, 8)" in text
    (folder / "models.py").write_text(text.replace("size=(20_000, 8)", "size=(20, 8)"))
