"""What every command does to `.coe` first.

It migrates the layouts of earlier releases, settles the draft of a killed round, and expires private rows.
"""

from __future__ import annotations

import logging
import shutil
import time
from pathlib import Path

from coe.errors import CoeError
from coe.io.storage.migrations.exports import RETENTION_KEYS, chooses_retention
from coe.io.storage.migrations.rounds import rounds_in_history
from coe.project.cache import FOLDER, ProjectCache
from coe.project.exports import Export, ExportAge, list_exports, query_times_s, read_age, write_age
from coe.project.file import FILE
from coe.project.git_versions import read_versions
from coe.project.lock import LockState, try_lock
from coe.project.rounds import Rounds, merge_rounds
from coe.project.store_entries import DRAFT, EMBEDDINGS, EXPORTS, HISTORY_FILE, LAST_EXPORT, SERVICES, TRAINING_FILE
from coe.types.sums import HOUR_S

log = logging.getLogger("coe")

_PATTERNS = (DRAFT, EXPORTS, EMBEDDINGS, "ledger/*.inputs-*", f"{SERVICES}/*/ledger/*.inputs-*")

_BACKUP_OF_0_9 = f"{EXPORTS}/saved-results"
"""The students from before a round of 0.9.0, which remained if it was killed."""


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

        try:
            _migrate_layout(cache, settings.limits.input_hours)
        except (OSError, CoeError) as error:  # expiry could now delete what the migration still needs
            log.warning("%s cannot be upgraded, so expired queries may remain in it: %s", cache.folder, error)
            return

    PrivateRows(cache, settings, is_read_only).expire(time.time())


def _needs_tidying(folder: Path) -> bool:
    return any(any((folder / FOLDER).glob(pattern)) for pattern in _PATTERNS)


# --- The layouts of earlier releases ---


def _migrate_layout(cache: ProjectCache, input_hours: float) -> None:
    """Bring `.coe` to today's layout. Each write is atomic, and the next command continues an interrupted call."""
    shutil.rmtree(cache.path(_BACKUP_OF_0_9), ignore_errors=True)

    if (rounds := rounds_in_history(cache.path(HISTORY_FILE))) is not None:
        merge_rounds(cache, Rounds.model_validate(rounds))

    try:
        _mark_exports(cache, input_hours)
    except (OSError, CoeError) as error:  # an export without a mark is kept, so the other stores can still expire
        log.warning("expired exports may remain in %s: %s", cache.path(EXPORTS), error)


def _mark_exports(cache: ProjectCache, input_hours: float) -> None:
    """Mark the exports of releases up to 0.11.0 as kept, unless that release would let them expire.

    This is decided again until they expire, since the first command may run on a short visit to another commit.
    """
    kept = {folder: age for folder, age in _export_ages(cache, input_hours).items() if age.is_kept}
    if not kept:
        return

    is_kept = not _has_retention(cache)
    for folder, age in kept.items():
        marked = ExportAge(age.oldest_s, is_kept)
        if marked != read_age(folder):
            write_age(folder, marked)


def _export_ages(cache: ProjectCache, input_hours: float) -> dict[Path, ExportAge]:
    """Return the age of each export by its folder. 0.9.0 recorded none, and 0.11.0 none for `last.inputs`."""
    from coe.ledger.input_sample import sampled_times_s  # imports the ledger's readers

    ages = {
        export.folder: read_age(export.folder) or _estimate_age(export, input_hours)
        for export in list_exports(cache)
        if export.own_files()
    }

    if (last := cache.path(LAST_EXPORT)).exists():
        age = read_age(last.parent)
        ages[last.parent] = age or ExportAge(min(sampled_times_s(last), default=last.stat().st_mtime), is_kept=True)
    return ages


def _estimate_age(export: Export, input_hours: float) -> ExportAge:
    sampled_since_s = export.written_s - input_hours * HOUR_S
    oldest_s = query_times_s(export.folder / TRAINING_FILE).min(initial=sampled_since_s)
    return ExportAge(float(oldest_s), is_kept=True)


def _has_retention(cache: ProjectCache) -> bool:
    """Return whether 0.11.0 would let the exports expire, under every version of `coe.yaml` that counted."""
    path = cache.folder.parent / FILE
    if cache.path(HISTORY_FILE).exists():
        return True
    if not chooses_retention(path.read_bytes()):
        return False

    versions = read_versions(path, RETENTION_KEYS)
    is_uncommitted_decision = chooses_retention(versions.committed) is False
    others = map(chooses_retention, (versions.on_default_branch, *versions.later.values()))
    return is_uncommitted_decision or False not in others
