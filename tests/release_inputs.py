"""The files that a target of `make test-release` depends on, and their digest.

Every tracked file counts, except for prose and for the Python files in `tests/`. These count if the target runs them,
or if the code that it runs names them, directly or through other files. A name in any string is enough, which errs on
the side of testing again.
"""

from __future__ import annotations

import ast
import hashlib
import re
import subprocess
from fnmatch import fnmatch
from pathlib import Path

TEST_FILES = {
    "test-kubernetes": ("tests/deploy/on_kubernetes.py", ""),
    "test-focus": ("tests/project/with_focus_validator.py", ""),
    "test-upgrade": (".ci/upgrade/*.py", ""),
    "test-newest": ("tests/*.py", r"(from|import) ray\b|mark\.serving|fleet_cluster|ray_session"),
    "test-long": ("tests/*.py", r"mark\.long\b"),
    "test-faults": ("tests/faults/*.py", ""),
}
"""Target -> the files that it runs: a pattern for their paths, and a regular expression for their text."""

_COUNTS_IF_NAMED = re.compile(r"[^/]+\.md|docs/.+\.(md|svg|png)|\.github/.+|tests/(?!stored/|golden/).+\.py")
_LOADED_BY_PYTEST = ("conftest.py", "__init__.py")


def content_digest(target: str) -> str:
    """Return a digest of the names and contents of a target's inputs, as Git's index has them."""
    listing = subprocess.check_output(["git", "ls-files", "--stage", "-z"], text=True)
    entries = {entry.partition("\t")[2]: entry for entry in listing.split("\0") if entry}

    inputs = input_files(target, list(entries))
    return hashlib.sha256("\0".join(entries[path] for path in sorted(inputs)).encode()).hexdigest()[:12]


def input_files(target: str, tracked: list[str]) -> set[str]:
    """Return the tracked files whose change can affect a target's outcome."""
    path_pattern, text_pattern = TEST_FILES.get(target, ("tests/*.py", ""))
    unread = [
        path
        for path in tracked
        if (fnmatch(path, path_pattern) and re.search(text_pattern, Path(path).read_text(encoding="utf-8")))
        or (path.startswith("tests/") and Path(path).name in _LOADED_BY_PYTEST)
    ]

    # Benchmarks and the guide's scripts always count, but they may name pages too.
    unnamed = {path for path in tracked if _COUNTS_IF_NAMED.fullmatch(path) or _is_script(path)} - set(unread)
    while unread:
        text = _code(unread.pop())
        named = _named_in(text, unnamed)
        unnamed -= named
        unread += [path for path in named if path.endswith(".py")]

    return {path for path in tracked if path not in unnamed or _is_script(path)}


def _is_script(path: str) -> bool:
    return path.startswith(("benchmarks/", "docs/")) and path.endswith(".py")


def _named_in(text: str, paths: set[str]) -> set[str]:
    """Return the files that a text mentions by name, or may import."""
    words = set(re.findall(r"\w+", text))

    def is_named(path: str) -> bool:
        folder, _, name = path.rpartition("/")
        if not name.endswith(".py"):
            return name in text
        return name.removesuffix(".py") in words and (name in text or folder.replace("/", ".") in text)

    return set(filter(is_named, paths))


def _code(path: str) -> str:
    """Return the code of a Python file without its comments and docstrings."""
    tree = ast.parse(Path(path).read_text(encoding="utf-8"))
    for node in ast.walk(tree):
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
            node.value.value = ""
    return ast.unparse(tree)
