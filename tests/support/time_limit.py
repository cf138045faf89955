"""A pytest plugin that holds the tests of `make test` to their limit of one second.

A test above the limit is listed, and one far above it fails. None may fail by chance, so only work that is the same in
every run counts: the main thread's CPU time, without shared fixtures, imports, compilation and garbage collection.
"""

from __future__ import annotations

import gc
import sys
import time
from collections.abc import Generator
from threading import get_ident

import pytest
from numba.core import event

from tests.support.resume import name_of
from tests.support.tiers import is_fast_tier

LIMIT_S = 1.0
MARGIN = 5
"""A test fails at this multiple of the limit, or at a higher one on a slow machine."""
IMPORT_S = 0.02
"""The allowance for each module that a test is the first to import. It covers compiling the bytecode."""
REFERENCE_LOOP_S = 0.1
"""The CPU time of the loop in `_slowdown` on a machine for which the limit is meant."""


def pytest_configure(config: pytest.Config) -> None:
    """Apply the limit to the fast tier. Other runs may trace coverage, or draw more examples."""
    if not is_fast_tier(config):
        return

    stopwatch = _Stopwatch()
    event.register("numba:compiler_lock", stopwatch)
    gc.callbacks.append(stopwatch.on_garbage_collection)
    config.pluginmanager.register(_Limit(stopwatch))


class _Stopwatch(event.Listener):
    """Measures the main thread's CPU time, except between `on_start` and `on_end`, which may be nested."""

    def __init__(self) -> None:
        self._thread = get_ident()
        self._pauses = 0
        self._paused_at_s = 0.0
        self.reset()

    def reset(self) -> None:
        self._zero_s = time.thread_time()
        self._modules = len(sys.modules)

    def elapsed_s(self) -> float:
        new_modules = max(0, len(sys.modules) - self._modules)
        return time.thread_time() - self._zero_s - IMPORT_S * new_modules

    def on_start(self, _event: object = None) -> None:
        if get_ident() == self._thread:
            self._pauses += 1
            if self._pauses == 1:
                self._paused_at_s = time.thread_time()

    def on_end(self, _event: object = None) -> None:
        if get_ident() == self._thread:
            if self._pauses == 1:
                self._zero_s += time.thread_time() - self._paused_at_s
            self._pauses -= 1

    def on_garbage_collection(self, phase: str, _details: object) -> None:
        if phase == "start":
            self.on_start()
        else:
            self.on_end()


class _Limit:
    def __init__(self, stopwatch: _Stopwatch) -> None:
        self._stopwatch = stopwatch

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self) -> None:
        self._stopwatch.reset()

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef: pytest.FixtureDef) -> Generator[None, object, object]:
        if fixturedef.scope == "function":
            return (yield)

        self._stopwatch.on_start()
        try:
            return (yield)
        finally:
            self._stopwatch.on_end()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        if report.when != "call" or not report.passed:
            return report

        elapsed_s = self._stopwatch.elapsed_s()
        if elapsed_s > LIMIT_S:
            elapsed_s /= max(1.0, _slowdown())
        report.limited_s = elapsed_s

        if elapsed_s > MARGIN * LIMIT_S:
            report.outcome = "failed"
            report.longrepr = _describe(report)
        return report

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        for report in terminalreporter.stats.get("passed", ()):
            if report.limited_s > LIMIT_S:
                terminalreporter.write_line(_describe(report))


def _describe(report: pytest.TestReport) -> str:
    return f"{name_of(report)} takes {report.limited_s:.1f} s of CPU time; shorten it to {LIMIT_S:g} s, or mark it slow"


def _slowdown() -> float:
    """Return how many times slower than the reference this machine is at the moment."""
    start_s = time.thread_time()
    _ = {str(number): number for number in range(300_000)}
    return (time.thread_time() - start_s) / REFERENCE_LOOP_S
