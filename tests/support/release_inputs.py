"""The files that the tests of `make test-release` depend on, and their digest.

Every tracked file counts, except for prose, the Python files in `tests/`, and the programs in `.ci/`'s folders. These
count if the tests name them, directly or through other files. A name in any string is enough, which errs on the side
of testing again.
"""

from __future__ import annotations

import ast
import hashlib
import re
import subprocess
from collections.abc import Mapping, Sequence
from fnmatch import fnmatch
from pathlib import Path

TEST_FILES = {
    "test-kubernetes": ("tests/deploy/on_kubernetes.py", ""),
    "test-focus": ("tests/project/with_focus_validator.py", ""),
    "test-upgrade": (".ci/upgrade/*.py", ""),
    "test-rays": ("tests/serving/on_any_ray.py", ""),
    "test-newest": ("tests/*.py", r"(from|import) ray\b|mark\.serving|fleet_cluster|ray_session"),
    "test-deferred": ("*tests/*.py", r"mark\.(slow|serving|network|system)\b|\bstarter\b|ray_session"),
    "test-long": ("*tests/*.py", r"mark\.long\b"),
    "test-life": ("tests/life/many_histories.py", ""),
    "test-faults": ("tests/faults/*.py", ""),
}
"""Target -> the files that it runs: a pattern for their paths, and a regular expression for their text."""

_COUNTS_IF_NAMED = re.compile(
    r"[^/]+\.md|docs/.+\.(md|svg|png)|\.github/.+|\.ci/\w+/.+|tests/(?!stored/|golden/).+\.py"
)


class Inputs:
    """The files that tests depend on.

    Args:
        entries: Each tracked file's path -> a text that changes with its content.
    """

    def __init__(self, entries: Mapping[str, str]) -> None:
        self._entries = entries
        self._packages = [path for path in entries if fnmatch(path, "tests/*__init__.py")]

        # Benchmarks and the guide's scripts always count, but they may name pages too.
        self._nameable = {path for path in entries if _COUNTS_IF_NAMED.fullmatch(path) or _is_script(path)}
        self._always = {path for path in entries if path not in self._nameable or _is_script(path)}
        self._named: dict[str, set[str]] = {}

    @classmethod
    def from_index(cls) -> Inputs:
        """Read the files as Git's index has them."""
        listing = subprocess.check_output(["git", "ls-files", "--stage", "-z"], text=True)
        return cls({entry.partition("\t")[2]: entry for entry in listing.split("\0") if entry})

    def test_files(self, target: str) -> list[str]:
        """Return the files that a target runs."""
        path_pattern, text_pattern = TEST_FILES.get(target, ("*tests/*.py", ""))
        paths = (path for path in self._entries if fnmatch(path, path_pattern))
        return [path for path in paths if re.search(text_pattern, Path(path).read_text(encoding="utf-8"))]

    def of(self, test_files: Sequence[str]) -> set[str]:
        """Return the files whose change can affect the outcome of some test files."""
        conftests = {str(folder / "conftest.py") for path in test_files for folder in Path(path).parents}
        unread = [*test_files, *self._packages, *(conftests & self._entries.keys())]
        found = set(unread)
        while unread:
            new = self._named_by(unread.pop()) - found
            found |= new
            unread += [path for path in new if path.endswith(".py")]

        return found | self._always

    def digest(self, test_files: Sequence[str]) -> str:
        """Return a digest of the names and contents of the inputs of some test files."""
        entries = [self._entries[path] for path in sorted(self.of(test_files))]
        return hashlib.sha256("\0".join(entries).encode()).hexdigest()[:12]

    def _named_by(self, path: str) -> set[str]:
        if path not in self._named:
            self._named[path] = _named_in(_code(path), self._nameable)
        return self._named[path]


def _is_script(path: str) -> bool:
    return path.startswith(("benchmarks/", "docs/")) and path.endswith(".py")


def _named_in(text: str, paths: set[str]) -> set[str]:
    """Return the files that a text mentions by name, or imports, also in a script that it holds as a string."""
    modules = set(re.findall(r"\w+(?:\.\w+)+", text))
    for package, names in re.findall(r"from ([\w.]+) import (.+)", text):
        modules |= {f"{package}.{name}" for name in re.findall(r"\w+", names)}
    modules |= {module.rpartition(".")[0] for module in modules}

    def is_named(path: str) -> bool:
        return Path(path).name in text or path.removesuffix(".py").replace("/", ".") in modules

    return set(filter(is_named, paths))


def _code(path: str) -> str:
    """Return the code of a Python file without its comments and docstrings."""
    tree = ast.parse(Path(path).read_text(encoding="utf-8"))
    for node in ast.walk(tree):
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
            node.value.value = ""
    return ast.unparse(tree)
