"""A pytest plugin that continues an interrupted run: `--resume=FILE` records outcomes, and leaves out what passed.

pytest prints failures only at the end of a run, so they are also appended to a file with the suffix `.log`.
"""

from __future__ import annotations

import json
from collections import defaultdict
from contextlib import suppress
from pathlib import Path

import pytest


def read_outcomes(path: Path) -> dict[str, str]:
    """Return the latest outcome of each test in a file: passed, failed or skipped."""
    outcomes = {}
    for line in path.read_text(encoding="utf-8").splitlines() if path.exists() else ():
        with suppress(json.JSONDecodeError):  # the run was killed while it wrote this line
            outcomes.update(json.loads(line))
    return outcomes


def record_outcome(path: Path, name: str, outcome: str) -> None:
    """Append an outcome on a line of its own."""
    with path.open("a", encoding="utf-8") as file:
        file.write("\n" + json.dumps({name: outcome}))


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add `--resume`."""
    parser.addoption("--resume", type=Path, metavar="FILE", help="record outcomes here, and leave out passed tests")


def pytest_configure(config: pytest.Config) -> None:
    """Register the recorder if it is requested."""
    if path := config.getoption("--resume"):
        config.pluginmanager.register(_Recorder(path.resolve(), is_worker=hasattr(config, "workerinput")))


class _Recorder:
    def __init__(self, path: Path, *, is_worker: bool) -> None:
        self._path = path
        self._is_worker = is_worker
        self._passed = {name for name, outcome in read_outcomes(path).items() if outcome == "passed"}
        self._phases: dict[str, set[str]] = defaultdict(set)

    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> None:
        config.hook.pytest_deselected(items=[item for item in items if name_of(item) in self._passed])
        items[:] = [item for item in items if name_of(item) not in self._passed]

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if self._is_worker:
            return

        if not report.passed:
            with self._path.with_suffix(".log").open("a", encoding="utf-8") as log:
                log.write(f"=== {report.outcome}: {name_of(report)}\n{report.longreprtext}\n\n")

        phases = self._phases[report.nodeid]
        phases.add(report.outcome)
        if report.when == "teardown":
            worst = next(outcome for outcome in ("failed", "skipped", "passed") if outcome in phases)
            record_outcome(self._path, name_of(report), worst)

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and self._passed:
            session.exitstatus = pytest.ExitCode.OK


def name_of(test: pytest.Item | pytest.TestReport) -> str:
    """Return a test's node ID without the group that xdist appends."""
    file = test.nodeid.partition("::")[0]
    return f"{file}::{test.location[2]}"
