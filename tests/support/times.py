"""A pytest plugin that records the time of a run: `--times=FILE` writes it by file and by test, longest first.

CPU time includes fixtures, and the subprocesses that a test waits for. A Ray cluster shows only in the wall time.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Generator
from pathlib import Path

import pytest

from tests.support.resume import name_of

_reported_cpu_s = 0.0


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add `--times`."""
    parser.addoption("--times", type=Path, metavar="FILE", help="write the CPU and wall time of each file and test")


def pytest_configure(config: pytest.Config) -> None:
    """Register the recorder if it is requested. Workers send their times with their reports."""
    if (path := config.getoption("--times")) and not hasattr(config, "workerinput"):
        config.pluginmanager.register(_Recorder(path.resolve()))


def pytest_collection_finish() -> None:
    """Keep the collection out of the first test's time."""
    _take_cpu_s()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add the CPU time to the report of a test's setup, call or teardown."""
    report = yield
    report.cpu_s = _take_cpu_s()
    return report


def _take_cpu_s() -> float:
    """Return the CPU time of this process and its ended subprocesses since the last call."""
    global _reported_cpu_s

    times = os.times()
    earlier_s = _reported_cpu_s
    _reported_cpu_s = times.user + times.system + times.children_user + times.children_system
    return _reported_cpu_s - earlier_s


class _Recorder:
    def __init__(self, path: Path) -> None:
        self._path = path
        self._cpu_s: Counter[str] = Counter()
        self._wall_s: Counter[str] = Counter()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if not hasattr(report, "cpu_s"):  # xdist reports a worker's crash
            return

        for name in ("total", report.fspath, name_of(report)):
            self._cpu_s[name] += report.cpu_s
            self._wall_s[name] += report.duration

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        names = sorted(self._cpu_s, key=lambda name: ("::" in name, -self._cpu_s[name]))
        lines = [f"{self._cpu_s[name]:.2f}\t{self._wall_s[name]:.2f}\t{name}\n" for name in names]

        self._path.parent.mkdir(parents=True, exist_ok=True)
        self._path.write_text("cpu_s\twall_s\tname\n" + "".join(lines), encoding="utf-8")
        terminalreporter.write_line(f"CPU time of the tests: {self._cpu_s['total']:.0f} s. By file: {self._path}")
