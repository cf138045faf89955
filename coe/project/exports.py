"""The folders in `.coe/recent`, each with an exported sample of live queries or the rows of a round."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

import numpy as np

from coe.errors import CoeError
from coe.project.cache import ProjectCache
from coe.project.layout import EXPORTS, HELD_OUT_FILE, SETTINGS_FILE, TRAINING_FILE
from coe.project.rounds import read_rounds
from coe.storage.permissions import private_folder
from coe.storage.versioned import read_fields, write_fields
from coe.types import FloatArray
from coe.types.sums import HOUR_S

_AGE_FILE = ".export.json"

_TIME_FORMAT = "%Y%m%dT%H%M%S"
_EXPORT_NAME = re.compile(r"(\d{8}T\d{6})(\+*|-[0-9a-f]{6})")
_UNFINISHED_FILE = re.compile(r"\.[0-9a-f]{32}\.tmp|\.(\.export|round)\.json\.\w{8}")
_IMAGE_FILE = re.compile(r"\d{6,}\.(png|webp|jpg)")
_EXPORT_FILES = ("rows.jsonl", "rows.npz", TRAINING_FILE, HELD_OUT_FILE, SETTINGS_FILE, _AGE_FILE)
"""In the order of their deletion, so that an interrupted one still knows the age."""


@dataclass(frozen=True)
class Export:
    """The folder of an export or a round. It may also hold files of the user, such as labels."""

    folder: Path

    @property
    def is_round(self) -> bool:
        """Whether it has the rows of a retraining round."""
        return (self.folder / SETTINGS_FILE).exists()

    def oldest_query_s(self, input_hours: float) -> float:
        """Return the time of the oldest query. Up to 0.9.0, exports did not record it, so it is estimated."""
        with suppress(OSError, ValueError, KeyError, TypeError):
            return float(read_fields(self.folder / _AGE_FILE)["oldest_s"])

        written_s = exported_s([self.folder]) or self.folder.stat().st_mtime
        return float(query_times_s(self.folder / TRAINING_FILE).min(initial=written_s - input_hours * HOUR_S))

    def count_queries(self) -> int:
        """Return the number of live queries, including those for training."""
        count = len(query_times_s(self.folder / TRAINING_FILE))
        with suppress(OSError), (self.folder / "rows.jsonl").open("rb") as lines:
            count += sum(1 for _ in lines)
        with suppress(Exception), (self.folder / "rows.npz").open("rb") as file, np.load(file) as stored:
            count += len(stored["items"])
        return count

    def delete(self, project: Path, data_files: Iterable[Path]) -> None:
        """Delete what `coe` wrote, except for images that the data names, and the folder if that empties it."""
        from coe.data.named_images import named_images  # imports the table readers, which a gateway lacks

        images = _files_like(_IMAGE_FILE, self.folder)
        for table in data_files if images else ():
            with suppress(CoeError, OSError):  # not a table
                named = named_images(table, project)
                images = [path for path in images if path.resolve() not in named]

        for path in (*images, *unfinished_files(self.folder), *(self.folder / name for name in _EXPORT_FILES)):
            path.unlink(missing_ok=True)
        with suppress(OSError):
            self.folder.rmdir()


def create_export(cache: ProjectCache, oldest_s: float, now_s: float) -> Path:
    """Create the folder for an export whose oldest query has this time. Its name is unique among clones."""
    cache.make_folder()
    name = f"{datetime.fromtimestamp(now_s, UTC):{_TIME_FORMAT}}-{os.urandom(3).hex()}"

    folder = private_folder(cache.path(f"{EXPORTS}/{name}"))
    write_fields(folder / _AGE_FILE, {"oldest_s": oldest_s})
    return folder


def list_exports(cache: ProjectCache) -> list[Export]:
    """Return a project's exports and rounds, oldest first."""
    folders = _files_like(_EXPORT_NAME, cache.path(EXPORTS))
    return [Export(folder) for folder in folders if folder.is_dir() and not folder.is_symlink()]


def latest_adopted_round(cache: ProjectCache) -> Export | None:
    """Return the last round that replaced the cascade, if this folder has it. A killed round has replaced nothing."""
    for export in reversed(list_exports(cache)):
        at_s = query_times_s(export.folder / HELD_OUT_FILE)
        if len(at_s) and at_s.max() == read_rounds(cache).released_until_s:
            return export
    return None


def exported_s(paths: Iterable[Path]) -> float:
    """Return the time of the latest export that some paths lie in, or 0. Only their names are read."""
    times_s = [0.0]
    for path in paths:
        if name := _EXPORT_NAME.fullmatch(path.name) or _EXPORT_NAME.fullmatch(path.parent.name):
            with suppress(ValueError):
                times_s.append(datetime.strptime(name[1], _TIME_FORMAT).replace(tzinfo=UTC).timestamp())
    return max(times_s)


def query_times_s(path: Path) -> FloatArray:
    """Return the times of the live queries in a file of answered rows, or the file's own if it is damaged."""
    if not path.exists():
        return np.empty(0)

    # NumPy and zipfile raise many kinds of errors for a damaged file.
    with suppress(Exception), path.open("rb") as file, np.load(file) as stored:
        at_s: FloatArray = stored["at_s"]
        return at_s[np.isfinite(at_s)]
    return np.array([path.stat().st_mtime])


def unfinished_files(folder: Path) -> list[Path]:
    """Return the files that killed commands were writing in a folder."""
    return _files_like(_UNFINISHED_FILE, folder)


def _files_like(pattern: re.Pattern[str], folder: Path) -> list[Path]:
    return sorted(path for path in folder.glob("*") if pattern.fullmatch(path.name))
