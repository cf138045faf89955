from __future__ import annotations

from pathlib import Path

import pytest

from tests.scoring import case


@pytest.fixture
def log(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The calls of the models of `case`, whose project is the working directory."""
    case.write_project(tmp_path)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("CALLS", str(tmp_path / "calls.log"))
    return tmp_path / "calls.log"
