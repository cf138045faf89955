"""What every command does to `.coe` first: it settles the draft of a killed round, and expires private rows."""

from __future__ import annotations

import time
from pathlib import Path

from pydantic import ValidationError

from coe.errors import CoeError
from coe.project.cache import FOLDER, ProjectCache
from coe.project.file import FILE, Data, read_project
from coe.project.layout import DRAFT, EMBEDDINGS, EXPORTS
from coe.project.lock import LockState, try_lock
from coe.storage import files
from coe.types import LedgerLimits

_PATTERNS = (DRAFT, EXPORTS, EMBEDDINGS, "ledger/*.inputs-*")


def tidy_unless_busy(folder: Path) -> None:
    """Tidy a project without waiting. If a command holds its lock, that one has done it."""
    if _needs_tidying(folder):
        with try_lock(folder / FOLDER) as state:
            if state is LockState.ACQUIRED:
                tidy(folder)


def tidy(folder: Path) -> None:
    """Tidy a project whose lock the caller holds, according to the `coe.yaml` that is on disk now."""
    settings = _read_settings(folder) if _needs_tidying(folder) else None
    if settings is None:
        return

    # Only classifiers have these files, and a gateway may lack the libraries that read them.
    from coe.project.draft import settle_draft
    from coe.project.retention import PrivateRows

    data, limits = settings
    cache = ProjectCache(folder)
    settle_draft(cache, None if data is None else data.file)

    names = () if data is None else (data.file, *data.trained_on)
    PrivateRows(cache, limits, [folder / name for name in names]).expire(time.time())


def _needs_tidying(folder: Path) -> bool:
    return any(any((folder / FOLDER).glob(pattern)) for pattern in _PATTERNS)


def _read_settings(folder: Path) -> tuple[Data | None, LedgerLimits] | None:
    """Return `data` and `service.ledger`. In an invalid file, both must be present, since a key may be misspelled."""
    try:
        file = read_project(folder)
    except CoeError:
        pass
    else:
        return file.data, file.service.ledger

    try:
        keys = files.yaml_mapping(folder / FILE)
        data = {"file": keys["data"]} if isinstance(keys["data"], str) else keys["data"]
        return Data.model_validate(data), LedgerLimits.model_validate(keys["service"]["ledger"])
    except (CoeError, ValidationError, KeyError, TypeError):
        return None
