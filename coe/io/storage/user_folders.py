"""The folders for a user's data, caches and settings. They follow the XDG convention on macOS too."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from platformdirs.unix import Unix

from coe.errors import Unavailable

_FOLDERS = Unix("coe")


class NoHome(Unavailable):
    """The user has no home folder, as in some containers."""


def data_path(name: str) -> Path:
    """Return the path of a file that all of this user's projects share."""
    with _needing_home("XDG_DATA_HOME"):
        return _FOLDERS.user_data_path / name


def cache_path(name: str) -> Path:
    """Return the path of files that can be fetched or made again."""
    with _needing_home("XDG_CACHE_HOME"):
        return _FOLDERS.user_cache_path / name


def config_path(name: str) -> Path:
    """Return the path of a setting."""
    with _needing_home("XDG_CONFIG_HOME"):
        return _FOLDERS.user_config_path / name


@contextmanager
def _needing_home(variable: str) -> Iterator[None]:
    try:
        yield
    except RuntimeError:
        raise NoHome(f"this user has no home folder; set {variable} to a folder that it owns") from None
