"""The folders in `.coe/recent`, each with an exported sample of live queries or the rows of a round."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import asdict, dataclass
from datetime import UTC, datetime
from pathlib import Path

import numpy as np

from coe.errors import CoeError
from coe.io.storage.permissions import private_folder
from coe.io.storage.versioned import read_fields, write_fields
from coe.project.cache import ProjectCache
from coe.project.rounds import read_rounds
from coe.project.store_entries import EXPORTS, HELD_OUT_FILE, SETTINGS_FILE, TRAINING_FILE
from coe.types import FloatArray

_AGE_FILE = ".export.json"

_TIME_FORMAT = "%Y%m%dT%H%M%S"
_EXPORT_NAME = re.compile(r"(\d{8}T\d{6})(\+*|-[0-9a-f]{6})")
_UNFINISHED_FILE = re.compile(r"\.[0-9a-f]{32}\.tmp|\.(\.export|round)\.json\.\w{8}")
_IMAGE_FILE = re.compile(r"\d{6,}\.(png|webp|jpg)")
_EXPORT_FILES = ("rows.jsonl", "rows.npz", TRAINING_FILE, HELD_OUT_FILE, SETTINGS_FILE, _AGE_FILE)
"""In the order of their deletion, so that an interrupted one still knows the age."""


@dataclass(frozen=True)
class ExportAge:
    """The record by which an export expires. The one in `.coe/recent` itself is that of `last.inputs`.

    Attributes:
        oldest_s: The time of the oldest query.
        is_kept: Whether it was exported without a retention, so that only the next export deletes it.
    """

    oldest_s: float
    is_kept: bool = False


@dataclass(frozen=True)
class Export:
    """The folder of an export or a round. It may also hold files of the user, such as labels."""

    folder: Path

    @property
    def is_round(self) -> bool:
        """Whether it has the rows of a retraining round."""
        return (self.folder / SETTINGS_FILE).exists()

    @property
    def written_s(self) -> float:
        """The time of the export."""
        return exported_s([self.folder]) or self.folder.stat().st_mtime

    @property
    def age(self) -> ExportAge:
        """Its recorded age. A folder without that record is kept."""
        return read_age(self.folder) or ExportAge(self.written_s, is_kept=True)

    def own_files(self) -> list[Path]:
        """Return the files that `coe` wrote, in the order of their deletion."""
        named = (self.folder / name for name in _EXPORT_FILES)
        return [*_files_like(_IMAGE_FILE, self.folder), *unfinished_files(self.folder), *filter(Path.exists, named)]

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
        from coe.io.data.named_images import named_images  # imports the table readers, which a gateway lacks

        images = _files_like(_IMAGE_FILE, self.folder)
        spared: set[Path] = set()
        for table in data_files if images else ():
            with suppress(CoeError, OSError):  # not a table
                named = named_images(table, project)
                spared |= {path for path in images if path.resolve() in named}

        if spared:  # they expire once the data no longer names them
            spared.add(self.folder / _AGE_FILE)

        for path in self.own_files():
            if path not in spared:
                path.unlink(missing_ok=True)
        with suppress(OSError):
            self.folder.rmdir()


def create_export(cache: ProjectCache, oldest_s: float, now_s: float) -> Path:
    """Create the folder for an export whose oldest query has this time. Its name is unique among clones."""
    cache.make_folder()
    name = f"{datetime.fromtimestamp(now_s, UTC):{_TIME_FORMAT}}-{os.urandom(3).hex()}"

    folder = private_folder(cache.path(f"{EXPORTS}/{name}"))
    write_age(folder, ExportAge(oldest_s))
    return folder


def read_age(folder: Path) -> ExportAge | None:
    """Return the record in an export's folder, or None if it is missing or damaged."""
    with suppress(OSError, ValueError, KeyError, TypeError):
        fields = read_fields(folder / _AGE_FILE, kind="export_age")
        return ExportAge(float(fields["oldest_s"]), bool(fields["is_kept"]))
    return None


def write_age(folder: Path, age: ExportAge) -> None:
    """Replace the record in an export's folder."""
    write_fields(folder / _AGE_FILE, asdict(age))


def delete_age(folder: Path) -> None:
    """Delete the record in an export's folder."""
    (folder / _AGE_FILE).unlink(missing_ok=True)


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
