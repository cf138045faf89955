"""The files of the kept releases. Each is stored under its SHA-256, so releases share an unchanged model."""

from __future__ import annotations

import hashlib
import os
import shutil
from contextlib import suppress
from pathlib import Path

from coe.errors import InvalidInput
from coe.io.storage import files
from coe.io.storage.permissions import private_folder
from coe.project.cache import ProjectCache, file_digest
from coe.project.history import RELEASES, Release, read_history

STORE = f"{RELEASES}/files"


def store_file(cache: ProjectCache, source: Path) -> str:
    """Keep a private copy of a file, and return its SHA-256. A hard link would follow edits to the original."""
    sha256 = file_digest(source)
    if not is_stored(cache, sha256):
        with source.open("rb") as original:
            files.write_atomically(stored_path(cache, sha256), lambda copy: shutil.copyfileobj(original, copy))
    return sha256


def store_text(cache: ProjectCache, text: str) -> str:
    """Keep a text as a private file, and return its SHA-256."""
    content = text.encode()
    sha256 = hashlib.sha256(content).hexdigest()
    files.write_atomically(stored_path(cache, sha256), lambda file: file.write(content))
    return sha256


def restore_files(cache: ProjectCache, release: Release, folder: Path) -> None:
    """Fill an empty folder with a release's files. They are hard links where possible, so they must not be edited."""
    for name, sha256 in release.files.items():
        stored = cache.path(f"{STORE}/{sha256}")
        path = private_folder((folder / name).parent) / Path(name).name

        try:
            os.link(stored, path)
        except OSError:
            shutil.copy(stored, path)
        if name in release.executables:
            path.chmod(path.stat().st_mode | 0o100)


def delete_unused_files(cache: ProjectCache) -> None:
    """Delete the copies that no release has. While a history cannot be read, all of them stay."""
    with suppress(InvalidInput, OSError):
        services = [cache, *cache.for_each_service()]
        histories = [read_history(service, is_local=is_local) for service in services for is_local in (False, True)]
        used = {sha256 for history in histories for sha256 in history.used_files}

        for path in cache.path(STORE).iterdir():
            if path.name not in used:
                path.unlink()


def is_stored(cache: ProjectCache, sha256: str) -> bool:
    """Return whether there is an intact copy of a file."""
    path = cache.path(f"{STORE}/{sha256}")
    return path.is_file() and file_digest(path) == sha256


def stored_path(cache: ProjectCache, sha256: str) -> Path:
    """Return the place of a file's copy, after creating its folder."""
    cache.make_folder()
    return private_folder(cache.path(STORE)) / sha256
