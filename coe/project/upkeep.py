"""What every command does to `.coe` first: it settles the draft of a killed round, and expires private rows."""

from __future__ import annotations

import time
from pathlib import Path

from coe.project.cache import FOLDER, ProjectCache
from coe.project.layout import DRAFT, EMBEDDINGS, EXPORTS, SERVICES
from coe.project.lock import LockState, try_lock

_PATTERNS = (DRAFT, EXPORTS, EMBEDDINGS, "ledger/*.inputs-*", f"{SERVICES}/*/ledger/*.inputs-*")


def tidy_unless_busy(folder: Path) -> None:
    """Tidy a project without waiting. If a command holds its lock, that one has done it."""
    if _needs_tidying(folder):
        with try_lock(folder / FOLDER) as state:
            if state in (LockState.ACQUIRED, LockState.UNAVAILABLE):
                tidy(folder, is_read_only=state is LockState.UNAVAILABLE)


def tidy(folder: Path, *, is_read_only: bool = False) -> None:
    """Tidy a project whose lock the caller holds. In a read-only one, warn of the queries that have expired."""
    if not _needs_tidying(folder):
        return

    # Only classifiers have these files, and a gateway may lack the libraries that read them.
    from coe.project.draft import settle_draft
    from coe.project.retention import PrivateRows
    from coe.project.retention_policy import read_row_settings

    settings = read_row_settings(folder)
    if settings is None:
        return

    cache = ProjectCache(folder)
    if not is_read_only:
        settle_draft(cache, None if settings.data is None else settings.data.file)
    PrivateRows(cache, settings, is_read_only).expire(time.time())


def _needs_tidying(folder: Path) -> bool:
    return any(any((folder / FOLDER).glob(pattern)) for pattern in _PATTERNS)
