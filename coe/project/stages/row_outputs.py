"""The outputs of slow models, row by row in `.coe/outputs/`, so that no row is computed twice.

They survive an interrupted run, and stay valid when rows are added. Each model has a folder of append-only chunks,
whose names begin with a digest of all that the outputs depend on.
"""

from __future__ import annotations

import hashlib
import shutil
import time
import uuid
import zipfile
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.errors import CoeError
from coe.io.data.dataset import DataSet
from coe.io.storage import files
from coe.io.storage.permissions import private_folder
from coe.members.checks.staleness import asked_again
from coe.members.code import fingerprint
from coe.members.devices.assignment import using_all_cores
from coe.members.predict import OutputStore, run_pool
from coe.project.cache import digest
from coe.project.folder import ProjectFolder
from coe.project.stages.embeddings import embedding_once
from coe.project.stages.model_records import ModelRecords
from coe.project.stages.self_contained import is_self_contained, packages_fingerprint
from coe.types import MISSING_VOTE, IntArray, Member, Pool, Probabilities
from coe.types.tables import PredictionTable
from coe.utils.release import release_id

FOLDER = "outputs"
SLOW_RUN_S = 3.0
"""A model that finishes sooner stores nothing."""
CHUNK_S = 1.0
"""The least time between two chunks."""
_ARRAYS = ("keys", "answers", "probs")
_ROW_FIELDS = ("items", "labels", "splits", "answers", "probs")


class RowOutputs(OutputStore):
    """The stored outputs of one model. A hosted model has none here, because its token counts would be lost."""

    def __init__(self, project: ProjectFolder, pool: Pool, member: Member) -> None:
        self._project = project
        self._pool = pool
        self._member = member

        self._folder = project.cache.path(f"{FOLDER}/{digest(member.name)[:16]}")
        columns = [(column.name, column.type, column.has_gaps, column.gaps) for column in pool.columns]
        form = (pool.classes, pool.input_dtype, pool.input_shape, columns)
        self._version = digest(fingerprint(member, project.folder), form, release_id(), packages_fingerprint())[:16]

        self._pending: list[tuple[NDArray[Any], IntArray, Probabilities]] = []
        self._next_write_s = time.monotonic() + SLOW_RUN_S

    def exists(self) -> bool:
        """Return whether any outputs of this version of the model are stored."""
        return bool(self._chunk_paths())

    def load(self, data: DataSet) -> PredictionTable | None:
        """Return the stored outputs for some of these rows, if the model still gives them."""
        table = self._read(data)
        if table is None or is_self_contained(self._member):
            return table

        if asked_again(self._member, self._pool, self._project.folder, data, table) == "changed":
            self.clear()
            return None
        return table

    def add(self, x: NDArray[Any], answers: IntArray, probs: Probabilities) -> None:
        """Store the outputs for some rows, now or with later ones."""
        if self._member.traits.is_api:
            return

        is_answered = answers != MISSING_VOTE
        self._pending.append((_row_keys(x)[is_answered], answers[is_answered], probs[is_answered]))
        if time.monotonic() >= self._next_write_s:
            self._write_chunk()

    def finish(self) -> None:
        """Store the remaining outputs of a slow model."""
        if self._pending and self.exists():
            self._write_chunk()

    def clear(self) -> None:
        """Delete the outputs of all versions of the model."""
        shutil.rmtree(self._folder, ignore_errors=True)

    def _chunk_paths(self) -> list[Path]:
        return sorted(self._folder.glob(f"{self._version}-*.chunk"))

    def _write_chunk(self) -> None:
        arrays: dict[str, Any] = dict(zip(_ARRAYS, map(np.concatenate, zip(*self._pending, strict=True)), strict=True))
        if not any(self._folder.glob(f"{self._version}-*")):
            self.clear()

        with suppress(OSError, CoeError):  # the outputs only save time
            self._project.cache.make_folder()
            private_folder(self._folder.parent)
            private_folder(self._folder)
            path = self._folder / f"{self._version}-{uuid.uuid4().hex}.chunk"
            files.write_atomically(path, lambda file: np.savez(file, **arrays))

        self._pending = []
        self._next_write_s = time.monotonic() + CHUNK_S

    def _read(self, data: DataSet) -> PredictionTable | None:
        chunks = []
        for path in self._chunk_paths():
            with suppress(OSError, ValueError, KeyError, EOFError, zipfile.BadZipFile), np.load(path) as chunk:
                chunks.append([chunk[name] for name in _ARRAYS])
        if not chunks:
            return None

        keys, answers, probs = map(np.concatenate, zip(*chunks, strict=True))
        by_key = {key: position for position, key in enumerate(keys.tolist())}
        positions = np.array([by_key.get(key, -1) for key in _row_keys(data.x).tolist()])
        is_stored = positions >= 0
        if not is_stored.any():
            return None

        return PredictionTable(
            members=(self._member.name,),
            classes=self._pool.classes,
            items=data.items[is_stored],
            labels=np.maximum(data.y[is_stored], 0),
            splits=data.splits[is_stored],
            answers=answers[positions[is_stored], None],
            probs=probs[positions[is_stored], None],
        )


class _CrossValidatedOutputs(RowOutputs):
    """The stored outputs of a student, and its out-of-fold outputs for the rows that it has learned.

    The latter are never stored by content: a duplicate that certifies needs the outputs of the student that is served.
    """

    def __init__(self, project: ProjectFolder, pool: Pool, member: Member, out_of_fold: PredictionTable) -> None:
        super().__init__(project, pool, member)
        self._out_of_fold = out_of_fold

    def load(self, data: DataSet) -> PredictionTable:
        stored = super().load(data.rows(~np.isin(data.items, self._out_of_fold.items)))
        if stored is None:
            return self._out_of_fold

        joined: dict[str, Any] = {
            name: np.concatenate([getattr(self._out_of_fold, name), getattr(stored, name)]) for name in _ROW_FIELDS
        }
        return replace(stored, **joined)


def run_models(
    project: ProjectFolder,
    pool: Pool,
    data: DataSet,
    progress: Callable[[int, int], None],
    keep: Callable[[PredictionTable], None] | None = None,
    known: PredictionTable | None = None,
    out_of_fold: Callable[[Member], PredictionTable | None] = lambda _: None,
) -> PredictionTable:
    """Return `run_pool` for a project, computed on all cores and only for the rows that are not stored.

    `out_of_fold` returns a student's outputs for the rows that it has learned, which take the place of its own.
    """

    def store_for(member: Member) -> RowOutputs:
        if (table := out_of_fold(member)) is not None:
            return _CrossValidatedOutputs(project, pool, member, table)
        return RowOutputs(project, pool, member)

    records = ModelRecords(project, pool)
    with using_all_cores(), embedding_once(project):
        return run_pool(pool, project.folder, data, progress, keep, known=known, store_for=store_for, records=records)


def _row_keys(x: NDArray[Any]) -> NDArray[np.bytes_]:
    """Hash each row exactly. `content_hashes` would equate texts that a model can tell apart."""
    rows = [row.tobytes() for row in x] if x.dtype.kind in "fiu" else x[:, 0].tolist()
    contents = (row if isinstance(row, bytes) else row.encode(errors="surrogatepass") for row in rows)
    return np.array([hashlib.blake2b(content, digest_size=12).hexdigest() for content in contents], dtype=np.bytes_)
