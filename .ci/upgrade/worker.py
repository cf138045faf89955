"""Runs commands with the release that this process imports. As a script, it serves requests from standard input."""

from __future__ import annotations

import io
import json
import os
import pkgutil
import shlex
import subprocess
import sys
from collections.abc import Callable
from contextlib import chdir, redirect_stderr, redirect_stdout
from pathlib import Path
from typing import Any

from facts import Facts, folder_facts, json_facts

_SHELL_WORDS = ("|", ">", ">>", "<", "&&")


def command_facts(words: list[str], exit_code: int, stdout: str) -> Facts:
    """Return the facts about a command that has just ended in the current folder."""
    facts = {"exit code": str(exit_code), **json_facts(stdout)}
    if "--write" in words[:-1]:
        facts |= folder_facts(Path(words[words.index("--write") + 1]))
    return facts


def run_quietly(arguments: list[str]) -> tuple[int, str, str]:
    """Run `coe` in this process, and return its exit code, its output and its messages."""
    from coe.cli import main

    with redirect_stdout(io.StringIO()) as stdout, redirect_stderr(io.StringIO()) as stderr:
        exit_code = main.run(arguments)
    return exit_code, stdout.getvalue(), stderr.getvalue()


def run(command: str) -> tuple[Facts, str]:
    """Run a command line in the current folder, and return its facts and its messages."""
    words = shlex.split(command.replace("\\\n", " "), comments=True)
    if words[0] == "coe" and not any(word in _SHELL_WORDS or word.startswith("2>") for word in words):
        exit_code, stdout, stderr = run_quietly(words[1:])
        return command_facts(words, exit_code, stdout), stderr

    python = shlex.quote(sys.executable)
    script = f'python() {{ {python} "$@"; }}; coe() {{ python -m coe "$@"; }}\n{command}'
    done = subprocess.run(["bash", "-c", script], stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    return command_facts(words, done.returncode, done.stdout), done.stderr


def run_with_fixed_measurements(command: str) -> tuple[Facts, str]:
    """Return the result of `run`, without depending on this machine's speed."""
    from tests.journeys.measurements import fixed_measurements

    with fixed_measurements():
        return run(command)


def run_checked(command: str) -> Facts:
    """Run a command that must succeed with the old release, and return its facts."""
    facts, messages = run(command)
    if facts["exit code"] != "0":
        raise RuntimeError(f"`{command}` fails with the old release: {messages}")
    return facts


class Worker:
    """A process that runs commands with the release in another source tree."""

    def __init__(self, tree: Path) -> None:
        self._tree = tree
        self._process = subprocess.Popen(
            [sys.executable, __file__], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=self.environment()
        )

    def environment(self) -> dict[str, str]:
        """Return this process's variables, changed so that Python imports the worker's release."""
        return {**os.environ, "PYTHONPATH": str(self._tree)}

    def run(self, command: str, folder: str, *, is_journey: bool) -> tuple[Facts, str]:
        """Return the result of `run` in a folder. In a journey, all measurements have fixed values."""
        facts, messages = self.call(run_with_fixed_measurements if is_journey else run, command, folder=folder)
        return facts, messages

    def call(self, function: Callable[..., Any], *arguments: Any, folder: str | Path) -> Any:
        """Call a function of this package in the worker, in a folder. Its arguments and its result must be JSON."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None

        request = {
            "function": f"{function.__module__}:{function.__name__}",
            "arguments": arguments,
            "folder": str(folder),
            "environment": self.environment(),
        }
        print(json.dumps(request), file=self._process.stdin, flush=True)
        return json.loads(self._process.stdout.readline())

    def close(self) -> None:
        """End the process."""
        self._process.communicate()


def _answer(request: dict[str, Any]) -> Any:
    os.environ.clear()
    os.environ.update(request["environment"])
    with chdir(request["folder"]):
        return pkgutil.resolve_name(request["function"])(*request["arguments"])


def _serve() -> None:
    # Commands must neither read the requests nor print into the replies.
    requests = sys.stdin
    replies = os.fdopen(os.dup(sys.stdout.fileno()), "w")
    os.dup2(sys.stderr.fileno(), sys.stdout.fileno())
    sys.stdin = io.StringIO()

    for line in requests:
        print(json.dumps(_answer(json.loads(line))), file=replies, flush=True)


if __name__ == "__main__":
    _serve()
