"""The expiry of the live queries in `.coe`, under the policies of `coe.project.retention_policy`.

A query is deleted when it is older than `history_days`. A file that cannot lose single rows goes with its oldest
query. The data that `coe.yaml` names always stays, as does every file that `coe` did not write. An export that is
marked as kept stays until the next one.

Git switches `coe.yaml` and not `.coe`, so data that another branch names stays too. Keeping every round that was once
named would keep private rows forever.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache, cached_property, partial
from pathlib import Path

import numpy as np

from coe.errors import CoeError
from coe.io.storage.versioned import read_fields
from coe.ledger.input_sample import delete_expired, sampled_times_s
from coe.project.cache import ProjectCache
from coe.project.exports import Export, delete_age, list_exports, query_times_s, read_age, unfinished_files
from coe.project.retention_policy import (
    RetentionPolicy,
    RowSettings,
    Store,
    policies_in_git,
    policy_of,
    policy_of_latest_round,
)
from coe.project.store_entries import EMBEDDED_DATA, EMBEDDINGS, EXPORTS, HISTORY_FILE, HISTORY_FOLDER, LAST_EXPORT
from coe.types.billing import DAY_S

log = logging.getLogger("coe")


@dataclass(frozen=True)
class PrivateRows:
    """The live queries in a project's `.coe`. The caller of each method holds the project's lock.

    Attributes:
        cache: The `.coe` folder.
        settings: Those of the present `coe.yaml`.
        is_read_only: Whether the folder can be neither locked nor changed.
    """

    cache: ProjectCache
    settings: RowSettings
    is_read_only: bool = False

    def expire(self, now_s: float) -> None:
        """Delete all expired queries. A store that fails causes a warning, and does not stop the others."""
        steps: list[Callable[[], None]] = [
            partial(self._expire_last_export, now_s),
            *(partial(self._expire_export, export, now_s) for export in list_exports(self.cache)),
            partial(self._expire_history, now_s),
        ]
        if not self.is_read_only:
            steps += [partial(expire_samples, cache.path("ledger"), now_s) for cache in self.cache.for_each_service()]
            steps += [self._delete_leftovers, self._expire_embeddings]
        steps.append(self._name_unwanted)

        for step in steps:
            try:
                step()
            except (OSError, CoeError) as error:
                _warn_once(f"expired queries may remain in {self.cache.folder}: {error}")

    def delete_unused_exports(self) -> None:
        """Delete the exports and rounds that no version of `data` names, whatever their age."""
        for export in list_exports(self.cache):
            if not any(self._is_named(export.folder, policy) for policy in (self._present, *self._in_git)):
                self._delete_export(export, "a new export replaces them")
        self._expire_embeddings()

    def history_max_age_s(self) -> float:
        """Return the age at which a query leaves the history."""
        return max(policy.max_age_s["history"] for policy in (self._present, *self._in_git))

    # --- The rule ---

    @cached_property
    def _present(self) -> RetentionPolicy:
        return policy_of(self.settings, self.cache)

    @cached_property
    def _in_git(self) -> list[RetentionPolicy]:
        return list(policies_in_git(self._present, self.cache))

    def _exceeded_limit_s(self, path: Path, store: Store, age_s: float) -> float | None:
        """Return the age limit under which a store's oldest query is deleted now, or None if it stays."""

        def limit_s(policy: RetentionPolicy) -> float:
            return math.inf if self._is_named(path, policy) else policy.max_age_s[store]

        if age_s < limit_s(self._present):  # the usual case, which needs no Git
            return None

        policies = (self._present, *self._in_git, policy_of_latest_round(self.settings, self.cache))
        longest = max(filter(None, policies), key=limit_s)
        if age_s < limit_s(longest):
            _warn_once(
                f"keeping {path}, which this coe.yaml would expire, because {longest.source} needs it. "
                "Delete it if you will not return to that version"
            )
            return None

        if self.is_read_only:
            _warn_once(f"{path} is read-only, so it keeps live queries although {_rule(limit_s(longest))}")
            return None
        return limit_s(longest)

    def _is_named(self, path: Path, policy: RetentionPolicy) -> bool:
        """Return whether `data` names a path, something in it, or a folder of exports that holds it."""
        path = path.resolve()
        exports = self.cache.path(EXPORTS).resolve()
        return any(
            named.is_relative_to(path) or (path.is_relative_to(named) and named.is_relative_to(exports))
            for named in map(Path.resolve, policy.data_files)
        )

    # --- The stores ---

    def _expire_history(self, now_s: float) -> None:
        path = self.cache.path(HISTORY_FILE)
        if not path.exists():
            return

        ages_s = now_s - query_times_s(path)
        limit_s = self._exceeded_limit_s(path, "history", ages_s.max(initial=0.0))
        if limit_s is None:
            return

        from coe.project.answered_rows import delete_answered_rows  # imports SciPy

        delete_answered_rows(path, now_s - limit_s)
        announce_deletion(path, int(np.sum(ages_s >= limit_s)), _rule(limit_s))

    def _expire_last_export(self, now_s: float) -> None:
        path = self.cache.path(LAST_EXPORT)
        if not path.exists():
            return

        at_s = sampled_times_s(path)
        limit_s = self._exceeded_limit_s(path, "exports", now_s - min(at_s, default=path.stat().st_mtime))
        if limit_s is None:
            return

        rule = _rule(limit_s)
        age = read_age(path.parent)
        if age is None or age.is_kept:
            _warn_of_kept(path, len(at_s), rule)
            return

        path.unlink()
        delete_age(path.parent)
        announce_deletion(path, len(at_s), rule)

    def _expire_export(self, export: Export, now_s: float) -> None:
        store: Store = "history" if export.is_round else "exports"
        if self._is_named(export.folder, self._present):
            return

        age = export.age
        limit_s = self._exceeded_limit_s(export.folder, store, now_s - age.oldest_s)
        if limit_s is None:
            return

        if age.is_kept and not export.is_round:
            _warn_of_kept(export.folder, export.count_queries(), _rule(limit_s))
        else:
            self._delete_export(export, _rule(limit_s))

    def _name_unwanted(self) -> None:
        """Say how to delete the queries that remain after the key that asked for them was removed."""
        limits = self.settings.limits
        history = self.cache.path(HISTORY_FILE)
        if not limits.history_rows and len(query_times_s(history)):
            _warn_of_unwanted(history.parent, "history_rows")

        if not limits.input_rows:
            for export in list_exports(self.cache):
                if not self._is_named(export.folder, self._present) and export.count_queries():
                    _warn_of_unwanted(export.folder, "input_rows")
            if (last := self.cache.path(LAST_EXPORT)).exists():
                _warn_of_unwanted(last, "input_rows")

    def _delete_export(self, export: Export, rule: str) -> None:
        queries = export.count_queries()
        data_files = {path for policy in (self._present, *self._in_git) for path in policy.data_files}

        export.delete(self.cache.folder.parent, data_files)
        announce_deletion(export.folder, queries, rule)

    def _expire_embeddings(self) -> None:
        """Delete the embeddings if they are those of a deleted export, or may be so because their record is lost."""
        exports = self.cache.path(EXPORTS)
        if not self.cache.path(EMBEDDINGS).exists():
            return

        try:
            source = self.cache.folder.parent / read_fields(self.cache.path(EMBEDDED_DATA))["file"]
            is_expired = source.resolve().is_relative_to(exports.resolve()) and not source.exists()
        except OSError, ValueError, KeyError, TypeError:
            is_expired = exports.exists()

        if is_expired:
            for path in self.cache.path(EMBEDDINGS).glob("*.npz*"):
                path.unlink()

    def _delete_leftovers(self) -> None:
        """Delete what killed commands were writing."""
        for folder in (EXPORTS, HISTORY_FOLDER):
            for path in unfinished_files(self.cache.path(folder)):
                path.unlink()
        for path in self.cache.path(EMBEDDINGS).glob(".*.npz.*"):
            path.unlink()


def expire_samples(folder: Path, now_s: float) -> None:
    """Delete the expired samples that routers have left in a ledger's folder."""
    announce_deletion(folder, delete_expired(folder, now_s), "they are older than `input_hours`")


def announce_deletion(place: Path, queries: int, rule: str) -> None:
    """Tell the user that live queries were deleted, if any were."""
    if queries:
        count = "1 live query" if queries == 1 else f"{queries:,} live queries"
        log.warning("deleted %s from %s, because %s", count, place, rule)


def _warn_of_kept(place: Path, queries: int, rule: str) -> None:
    if queries:
        _warn_once(
            f"keeping the live queries in {place} although {rule}, because they were exported before that rule "
            "applied. Delete them when you no longer need them"
        )


def _warn_of_unwanted(place: Path, key: str) -> None:
    _warn_once(
        f"`service.ledger.{key}` is not set, but {place} keeps its live queries until they expire. "
        "Delete it to remove them now"
    )


def _rule(limit_s: float) -> str:
    return f"the retention of {limit_s / DAY_S:g} days (`history_days`) has ended"


@cache
def _warn_once(text: str) -> None:
    log.warning(text)  # a command opens its project several times
