"""The rule that expires the live queries in `.coe`.

A query is deleted when it is older than `history_days`, or when the key that asked for it is removed. A file that
cannot lose single rows goes with its oldest query. The data that `coe.yaml` names always stays, as does every file
that `coe` did not write. A project without a history or `history_days` has chosen no retention, so its exports only
cause a warning.
"""

from __future__ import annotations

import logging
import math
import os
import re
import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import numpy as np
import orjson

from coe.data.named_images import named_images
from coe.errors import CoeError
from coe.ledger.input_sample import delete_expired
from coe.project.cache import ProjectCache
from coe.project.layout import (
    EMBEDDED_DATA,
    EMBEDDINGS,
    EXPORTS,
    HELD_OUT_FILE,
    HISTORY_FILE,
    HISTORY_FOLDER,
    LAST_EXPORT,
    SETTINGS_FILE,
    TRAINING_FILE,
)
from coe.project.rounds import Rounds, merge_rounds
from coe.storage.permissions import private_folder
from coe.storage.versioned import read_fields, write_fields
from coe.types import LedgerLimits
from coe.types.billing import DAY_S
from coe.types.sums import HOUR_S

log = logging.getLogger("coe")

_AGE_FILE = ".export.json"

_TIME_FORMAT = "%Y%m%dT%H%M%S"
_EXPORT_NAME = re.compile(r"(\d{8}T\d{6})(\+*|-[0-9a-f]{6})")
_UNFINISHED_FILE = re.compile(r"\.[0-9a-f]{32}\.tmp|\.(\.export|round)\.json\.\w{8}")
_IMAGE_FILE = re.compile(r"\d{6,}\.(png|webp|jpg)")
_EXPORT_FILES = ("rows.jsonl", "rows.npz", TRAINING_FILE, HELD_OUT_FILE, SETTINGS_FILE, _AGE_FILE)
"""In the order of their deletion, so that an interrupted one still knows the age."""
_BACKUP_OF_0_9 = f"{EXPORTS}/saved-results"


@dataclass(frozen=True)
class PrivateRows:
    """The live queries in a project's `.coe`. The caller of each method holds the project's lock.

    Attributes:
        cache: The `.coe` folder.
        limits: The value of `service.ledger`.
        data_files: The files and folders that `data` names.
    """

    cache: ProjectCache
    limits: LedgerLimits
    data_files: Sequence[Path]

    def expire(self, now_s: float) -> None:
        """Delete all expired queries. A store that fails causes a warning, and does not stop the others."""
        history_s = self.limits.history_days * DAY_S
        export_s = max(history_s, self.limits.input_hours * HOUR_S)  # the routers keep the same queries that long
        history_cutoff_s = now_s - history_s if self.limits.history_rows else math.inf
        export_cutoff_s = now_s - export_s if self.limits.input_rows else math.inf

        steps: list[Callable[[], None]] = [
            partial(delete_expired, self.cache.path("ledger"), now_s),
            self._delete_leftovers,
            partial(self._expire_last_export, export_cutoff_s),
        ]
        for folder in self._unused_exports():
            is_round = (folder / SETTINGS_FILE).exists()
            steps.append(partial(self._expire_export, folder, history_cutoff_s if is_round else export_cutoff_s))

        # The history goes after the exports, because it shows that they have a retention.
        steps += [partial(self._expire_history, history_cutoff_s), self._expire_embeddings]

        for step in steps:
            try:
                step()
            except (OSError, CoeError) as error:
                log.warning("expired queries may remain in %s: %s", self.cache.folder, error)

    def create_export(self, oldest_s: float, now_s: float) -> Path:
        """Create the folder for an export whose oldest query has this time. Its name is unique among clones."""
        self.cache.make_folder()
        name = f"{datetime.fromtimestamp(now_s, UTC):{_TIME_FORMAT}}-{os.urandom(3).hex()}"

        folder = private_folder(self.cache.path(f"{EXPORTS}/{name}"))
        write_fields(folder / _AGE_FILE, {"oldest_s": oldest_s})
        return folder

    def delete_unused_exports(self) -> None:
        """Delete the exports and rounds that `data` does not name, whatever their age."""
        for folder in self._unused_exports():
            self.delete_export(folder)
        self._expire_embeddings()

    def delete_export(self, folder: Path) -> None:
        """Delete the files that `coe` wrote to an export's folder, and the folder if it has no others."""
        images = _files_like(_IMAGE_FILE, folder)
        named = self._named_images() if images else set()
        unused = [path for path in images if path.resolve() not in named]

        for path in (*unused, *_files_like(_UNFINISHED_FILE, folder), *(folder / name for name in _EXPORT_FILES)):
            path.unlink(missing_ok=True)
        with suppress(OSError):
            folder.rmdir()

    def oldest_query_s(self, folder: Path) -> float:
        """Return the time of an export's oldest query. Up to 0.9.0, exports did not record it, so it is estimated."""
        with suppress(OSError, ValueError, KeyError, TypeError):
            return float(read_fields(folder / _AGE_FILE)["oldest_s"])

        written_s = folder.stat().st_mtime
        if name := _EXPORT_NAME.fullmatch(folder.name):
            with suppress(ValueError):
                written_s = datetime.strptime(name[1], _TIME_FORMAT).replace(tzinfo=UTC).timestamp()
        return min(written_s - self.limits.input_hours * HOUR_S, _oldest_answered_s(folder / TRAINING_FILE))

    def _expire_history(self, cutoff_s: float) -> None:
        path = self.cache.path(HISTORY_FILE)
        if not path.exists() or self._is_named(path) or _oldest_answered_s(path) > cutoff_s:
            return

        from coe.project.answered_rows import delete_answered_rows  # imports SciPy

        merge_rounds(self.cache, Rounds())  # up to 0.9.0, the error budget was stored with the rows
        if cutoff_s < math.inf:
            delete_answered_rows(path, cutoff_s)
            return

        path.unlink()
        with suppress(OSError):
            path.parent.rmdir()

    def _expire_last_export(self, cutoff_s: float) -> None:
        path = self.cache.path(LAST_EXPORT)
        if not path.exists():
            return

        try:
            with path.open("rb") as file:  # the header is enough, and the inputs may be large
                oldest_s = min(float(at_s) for _, at_s, *_ in orjson.loads(file.readline())["rows"])
        except (ValueError, LookupError, TypeError):
            oldest_s = path.stat().st_mtime
        if oldest_s <= cutoff_s and self._has_retention():
            path.unlink()

    def _expire_export(self, folder: Path, cutoff_s: float) -> None:
        if self.oldest_query_s(folder) > cutoff_s:
            return

        if self._has_retention() or (folder / SETTINGS_FILE).exists():
            self.delete_export(folder)
        elif any(folder.glob("rows.*")):
            log.warning(
                "%s still has live queries. To let exports expire, write `history_days: 90` under `service.ledger`",
                folder,
            )

    def _has_retention(self) -> bool:
        has_history = bool(self.limits.history_rows) or self.cache.path(HISTORY_FILE).exists()
        return has_history or "history_days" in self.limits.model_fields_set

    def _expire_embeddings(self) -> None:
        """Delete the embeddings if they are those of a deleted export. Up to 0.9.0, their data was not recorded."""
        exports = self.cache.path(EXPORTS)
        if not self.cache.path(EMBEDDINGS).exists():
            return

        try:
            source = self.cache.folder.parent / read_fields(self.cache.path(EMBEDDED_DATA))["file"]
            is_expired = source.resolve().is_relative_to(exports.resolve()) and not source.exists()
        except (OSError, ValueError, KeyError, TypeError):
            is_expired = exports.exists()

        if is_expired:
            for path in self.cache.path(EMBEDDINGS).glob("*.npz*"):
                path.unlink()

    def _delete_leftovers(self) -> None:
        """Delete what killed commands were writing."""
        shutil.rmtree(self.cache.path(_BACKUP_OF_0_9), ignore_errors=True)
        for folder in (EXPORTS, HISTORY_FOLDER):
            for path in _files_like(_UNFINISHED_FILE, self.cache.path(folder)):
                path.unlink()
        for path in self.cache.path(EMBEDDINGS).glob(".*.npz.*"):
            path.unlink()

    def _unused_exports(self) -> Iterator[Path]:
        for folder in _files_like(_EXPORT_NAME, self.cache.path(EXPORTS)):
            if folder.is_dir() and not folder.is_symlink() and not self._is_named(folder):
                yield folder

    def _is_named(self, path: Path) -> bool:
        """Return whether `data` names a path, something in it, or a folder of exports that holds it."""
        path = path.resolve()
        exports = self.cache.path(EXPORTS).resolve()
        return any(
            named.is_relative_to(path) or (path.is_relative_to(named) and named.is_relative_to(exports))
            for named in map(Path.resolve, self.data_files)
        )

    def _named_images(self) -> set[Path]:
        images: set[Path] = set()
        for table in self.data_files:
            with suppress(CoeError, OSError):  # not a table
                images |= named_images(table, self.cache.folder.parent)
        return images


def _files_like(pattern: re.Pattern[str], folder: Path) -> list[Path]:
    return sorted(path for path in folder.glob("*") if pattern.fullmatch(path.name))


def _oldest_answered_s(path: Path) -> float:
    """Return the time of the oldest live query in a file of answered rows, or the file's own if it is damaged."""
    if not path.exists():
        return math.inf

    # NumPy and zipfile raise many kinds of errors for a damaged file.
    with suppress(Exception), path.open("rb") as file, np.load(file) as stored:
        at_s = stored["at_s"]
        return float(at_s[np.isfinite(at_s)].min(initial=math.inf))
    return path.stat().st_mtime
