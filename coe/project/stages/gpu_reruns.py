"""The models' outputs for the certification rows in half precision and on each GPU type, stored in `.coe/repeated/`.

A GPU rounds differently from the machine that plans, so `coe plan --measure` reruns these rows.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from coe.cascade.rounding import Rerun
from coe.io.data.dataset import DataSet
from coe.io.storage import files
from coe.members.base import BatchReply
from coe.project.cache import digest
from coe.project.folder import ProjectFolder, announce
from coe.types.tables import PredictionTable
from coe.types.variants import HalfPrecision


@dataclass(frozen=True)
class GpuReruns:
    """The store of a project's reruns. A precision of None stands for the model's own."""

    project: ProjectFolder
    certified: PredictionTable
    """The predictions for the certification rows, with which reruns are compared."""
    data_fingerprint: str
    model_versions: Mapping[str, str]

    def save(self, model: str, gpu: str, precision: HalfPrecision | None, reply: BatchReply) -> None:
        """Store a model's outputs on a GPU type, and announce how many answers changed."""
        name = _file_name(model, gpu, precision)
        self.project.cache.store(name, self._inputs(model), lambda path: _write(path, reply))

        changed = np.sum(self.certified.outputs([model]).answers[:, 0] != reply.answers)
        setting = f"{model} on {gpu}" + (f" in {precision}" if precision else "")
        announce(
            self.project,
            f"{setting}: {changed:,} of {len(self.certified):,} answers on the certification rows changed.",
        )

    def load(self, model: str, gpu: str, precision: HalfPrecision | None = None) -> Rerun | None:
        """Return a model's stored outputs on a GPU type, or None if they are missing or stale."""
        cache = self.project.cache
        name = _file_name(model, gpu, precision)
        if not cache.path(name).exists() or not cache.is_fresh(name, self._inputs(model), survives_upgrade=True):
            return None
        return _as_rerun(_read(cache.path(name)), model, precision, gpu)

    def local(self, model: str, precision: HalfPrecision, compute: Callable[[], BatchReply]) -> Rerun:
        """Return a model's outputs in a half precision on this machine, which are computed once."""
        reply = self.project.cache.get(
            _file_name(model, "", precision),
            self._inputs(model),
            compute=compute,
            read=_read,
            write=_write,
            survives_upgrade=True,
        )
        return _as_rerun(reply, model, precision, "")

    def _inputs(self, model: str) -> dict[str, str]:
        rows = digest(*self.certified.items.tolist())
        return {"model": self.model_versions[model], "data": self.data_fingerprint, "rows": rows}


def rows_of(sample: PredictionTable, data: DataSet) -> DataSet:
    """Return the rows of some predictions, in their order."""
    row_of = {item: row for row, item in enumerate(data.items.tolist())}
    return data.rows(np.array([row_of[item] for item in sample.items.tolist()]))


def _file_name(model: str, gpu: str, precision: HalfPrecision | None) -> str:
    key = digest(model, gpu) if precision is None else digest(model, gpu, precision)
    return f"repeated/{key[:16]}.npz"


def _write(path: Path, reply: BatchReply) -> None:
    files.write_atomically(path, lambda file: np.savez(file, probs=reply.probs, answers=np.asarray(reply.answers)))


def _read(path: Path) -> BatchReply:
    with np.load(path) as stored:
        return BatchReply(stored["probs"], answers=stored["answers"])


def _as_rerun(reply: BatchReply, model: str, precision: HalfPrecision | None, gpu: str) -> Rerun:
    return Rerun(model, np.asarray(reply.answers), np.nan_to_num(reply.probs), precision, gpu)
