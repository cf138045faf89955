"""The identity of the installed release: its version and a digest of its code.

Installations from git have the same version for many commits, so the version alone does not say whether two processes, or a
process and a stored result, have the same code.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from importlib import metadata
from pathlib import Path

from coe import __version__

SHIPPED = (".py", ".yaml", ".json", ".txt", ".html", ".css", ".js")
"""Suffixes of the files that a distribution ships; others are left by Python, numba and editors."""


@cache
def release_id() -> str:
    """The version and the digest of the code, such as ``1.2.3+3f9c2a71d0be``. The files are read once in a process."""
    return f"{__version__}+{code_digest(Path(__file__).parent.parent)}"


def code_digest(package: Path) -> str:
    """A digest of the names and contents of a package's files, the same for every location and either kind of line ending."""
    digest = hashlib.sha256()
    for name, path in sorted(_shipped_files(str(package))):
        with open(path, "rb", buffering=0) as file:
            content = file.read().replace(b"\r\n", b"\n")
        digest.update(f"{name}\0{len(content)}\0".encode() + content)
    return digest.hexdigest()[:12]


def _shipped_files(folder: str, prefix: str = "") -> Iterator[tuple[str, str]]:
    """Yield the relative name and the path of each file. Every command does this, and `pathlib` would be slow."""
    for entry in list(os.scandir(folder)):
        if entry.name.startswith(".") or entry.name == "__pycache__":
            continue

        if entry.is_dir(follow_symlinks=False):
            yield from _shipped_files(entry.path, f"{prefix}{entry.name}/")
        elif entry.name.endswith(SHIPPED):
            yield prefix + entry.name, entry.path


def installed_version(package: str) -> str | None:
    """The version of a package here, also where a build of it with another name is installed; None where none is."""
    for name in (package, f"{package}-gpu", f"{package}-cpu"):
        with suppress(metadata.PackageNotFoundError):
            return metadata.version(name)
    return None
