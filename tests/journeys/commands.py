"""Runs commands in this process, and fails on an internal error."""

from __future__ import annotations

import io
import json
import re
from contextlib import chdir, redirect_stderr, redirect_stdout
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from coe.cli import main
from tests.remedies.copying import apply_remedy, find_remedies

INTERNAL_ERROR = "This is a bug in coe"


@dataclass(frozen=True)
class Result:
    """A command's exit code and output."""

    command: str
    exit_code: int
    stdout: str
    stderr: str

    def __str__(self) -> str:
        return f"`{self.command}` exited with code {self.exit_code}:\n{self.stdout[-3000:]}\n{self.stderr[-5000:]}"

    @property
    def text(self) -> str:
        """The standard output without its line breaks."""
        return " ".join(self.stdout.split())

    @property
    def error(self) -> str:
        return self.stderr.partition("error: ")[2]

    def json(self) -> Any:
        return json.loads(self.stdout)


def attempt(folder: Path, *arguments: str | Path) -> Result:
    """Run a command in a project folder. It may succeed or be refused."""
    words = list(map(str, arguments))
    with chdir(folder), redirect_stdout(io.StringIO()) as stdout, redirect_stderr(io.StringIO()) as stderr:
        exit_code = main.run(words)

    result = Result(" ".join(["coe", *words]), exit_code, stdout.getvalue(), stderr.getvalue())
    if INTERNAL_ERROR in result.stderr or "Traceback (most recent call last)" in result.stderr:
        raise AssertionError(result)
    return result


def run(folder: Path, *arguments: str | Path) -> Result:
    """Run a command that must succeed."""
    result = attempt(folder, *arguments)
    if result.exit_code != 0:
        raise AssertionError(result)
    return result


def run_refused(folder: Path, *arguments: str | Path, cause: str) -> Result | None:
    """Run a command that must be refused for a cause, and copy its remedy, which must succeed.

    Returns:
        The result of the remedy, or None if the message proposes nothing to copy.
    """
    result = attempt(folder, *arguments)
    if result.exit_code != 2 or not re.search(cause, result.error):
        raise AssertionError(f"expected a refusal that matches {cause!r}, but {result}")

    if not find_remedies(result.error):
        return None
    return run(folder, *apply_remedy(result.error, folder, list(map(str, arguments))))
