from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.scoring import case
from tests.scoring.hosted_case import texts, write_project
from tests.scoring.provider import Provider
from tests.support.threaded_server import listening


@pytest.fixture
def log(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The calls of the models of `case`, whose project is the working directory."""
    case.write_project(tmp_path)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("CALLS", str(tmp_path / "calls.log"))
    return tmp_path / "calls.log"


@pytest.fixture
def provider(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Provider]:
    """The mock provider of `hosted_case`, whose project is the working directory."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("coe.scoring.batch_api.POLL_S", 0.01)
    monkeypatch.setattr("coe.scoring.hosted.RETRY_PAUSES_S", (0.0,))
    monkeypatch.setattr("coe.members.runners.openai_runner.FIRST_PAUSE_S", 0.001)
    server = Provider()
    with listening(server.app, timeout_keep_alive=600) as server.address:
        write_project(server.address, texts(600), "big")
        yield server
