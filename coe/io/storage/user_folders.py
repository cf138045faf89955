"""The folders for a user's data, caches and settings, following the XDG base directory convention."""

from __future__ import annotations

import contextlib
import os
import tempfile
from pathlib import Path

from coe.errors import Unavailable


def user_folder(variable: str, below_home: str) -> Path:
    """Return the folder that an environment variable names, or else a folder in the user's home.

    A service user in a container may have no home. It gets a private one in the system's temporary folder.

    Raises:
        Unavailable: If another user owns that private home.
    """
    if configured := os.environ.get(variable):
        return Path(configured)

    home = Path(os.path.expanduser("~"))
    if home.is_absolute():
        return home / below_home

    home = Path(tempfile.gettempdir(), f"coe-{os.getuid()}")
    with contextlib.suppress(OSError):  # it exists already, or the file system is read-only
        home.mkdir(mode=0o700)

    if os.path.lexists(home) and home.lstat().st_uid != os.getuid():
        raise Unavailable(f"{home} belongs to another user; set {variable} to a folder that you own")
    return home / below_home


def of_user(name: str) -> Path:
    """Return the path of a data file that all of this user's projects share."""
    return user_folder("XDG_DATA_HOME", ".local/share") / "coe" / name
