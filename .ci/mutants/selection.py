"""Selects the fast tests that run a line, from the coverage of each test."""

from __future__ import annotations

import ast
import sys
from collections import Counter, defaultdict
from collections.abc import Sequence
from pathlib import Path

import pytest
from coverage import Coverage, CoverageData


def record_coverage(paths: Sequence[Path], data_file: Path) -> None:
    """Run the fast tests, record which of them run each line of some files, and exit with pytest's status."""
    coverage = Coverage(str(data_file), include=list(map(str, paths)), config_file=False)
    coverage.set_option("run:core", "ctrace")  # the default, sys.monitoring, sees each line only in its first test
    with coverage.collect():
        status = pytest.main(["-m", "not slow"], plugins=[_Contexts(coverage)])

    coverage.save()
    sys.exit(status)


class _Contexts:
    """A pytest plugin that names the running test in the coverage."""

    def __init__(self, coverage: Coverage) -> None:
        self._coverage = coverage

    def pytest_fixture_setup(self, fixturedef: pytest.FixtureDef[object], request: pytest.FixtureRequest) -> None:
        """Charge a shared fixture to its whole file, since later tests get what it has computed."""
        if fixturedef.scope in ("class", "module"):
            self._coverage.switch_context(request.node.nodeid.partition("::")[0])

    def pytest_runtest_setup(self, item: pytest.Item) -> None:
        self._coverage.switch_context(item.nodeid)

    def pytest_runtest_call(self, item: pytest.Item) -> None:
        self._coverage.switch_context(item.nodeid)


class CoveringTests:
    """The tests that run each line of one source file.

    Args:
        path: The file.
        coverage: The result of `record_coverage`.
    """

    def __init__(self, path: Path, coverage: CoverageData) -> None:
        self._path = path
        self._tree = ast.parse(path.read_text(encoding="utf-8"))

        measured = next(name for name in coverage.measured_files() if name.endswith(str(path)))
        self._contexts = {line: set(filter(None, each)) for line, each in coverage.contexts_by_lineno(measured).items()}
        self._all_contexts = set().union(*self._contexts.values())

    def of(self, line: int) -> list[list[str]]:
        """Return pytest's arguments for each test file that runs a line, the most promising file first."""
        by_file = defaultdict(set)
        for test in self._contexts_of(line):
            by_file[test.partition("::")[0]].add(test)

        files = sorted(by_file, key=lambda file: (-self._closeness(file), len(by_file[file]), file))
        return [[file] if file in by_file[file] else sorted(by_file[file]) for file in files]

    def _contexts_of(self, line: int) -> set[str]:
        """Return the tests of a line's statement. Any test may depend on a constant, a default or a decorator."""
        functions = (node for node in ast.walk(self._tree) if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef))
        if not any(node.body[0].lineno <= line <= (node.end_lineno or 0) for node in functions):
            return self._all_contexts

        starts = (node.lineno for node in ast.walk(self._tree) if isinstance(node, ast.stmt) and node.lineno <= line)
        return self._contexts.get(line) or self._contexts.get(max(starts), set())

    def _closeness(self, test_file: str) -> int:
        """Return the number of words that the paths of a test file and of the source have in common."""
        return (_words(Path(test_file)) & _words(self._path)).total()


def _words(path: Path) -> Counter[str]:
    return Counter("_".join(path.with_suffix("").parts).split("_"))
