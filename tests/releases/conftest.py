"""Fixtures for the command lines of release 0.1.0."""

import shutil
from pathlib import Path

import pytest

from coe.cli.main import run

STORED = Path(__file__).parents[1] / "stored" / "0.1.0"


@pytest.fixture
def command(tmp_path, monkeypatch, capsys):
    """Return a function that runs a command in a copy of the project, checks its exit code and returns its output."""
    shutil.copytree(STORED, tmp_path / "project")
    monkeypatch.chdir(tmp_path / "project")

    def run_command(line, exit_code=0):
        actual = run(line.split())
        output = capsys.readouterr()
        assert actual == exit_code, output.err
        return output.err if exit_code else output.out

    return run_command
