"""Brings the files in a gateway's folder to today's form, so that the rest of the gateway knows no version.

Files of 0.3.0 and earlier have no `version`, and are read as version 1. The states of routes are migrated in
`coe.gateway.routes.migrations`, which needs no disk.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from pathlib import Path
from typing import Any

log = logging.getLogger("coe.gateway")


def rename_states(folder: Path, name_of: Callable[[str], str]) -> None:
    """Give each state the file of the route that it names. Up to 0.2.0, several routes could have the same file.

    Args:
        folder: The gateway's folder.
        name_of: Returns the path in that folder for the text of a state, or raises `ValueError`.
    """
    for path in sorted((folder / "routes").glob("*.json")):
        try:
            target = folder / name_of(path.read_text(encoding="utf-8"))
            if not target.exists():
                path.rename(target)
        except (OSError, ValueError) as error:
            log.error("%s cannot be read: %s", path, error)


def unshared_salt(folder: Path) -> bytes | None:
    """Return the salt that 0.2.0 kept outside the store, if the folder has one."""
    path = folder / "salt"
    return path.read_bytes() if path.exists() else None


def calls_header(header: Any) -> Any:
    """Migrate the header of a `.calls` file. In 0.3.0, it was only the list of models."""
    return header if isinstance(header, dict) else {"version": 1, "models": header}


def forget_request(entries: list[Any]) -> list[Any]:
    """Migrate the list in `forget.json`. In 0.3.0, it had only names."""
    return entries if entries and isinstance(entries[0], dict) else [{"version": 1}, *entries]
