"""The models' outputs for the certification rows on each GPU type, stored in `.coe/repeated/`.

A GPU rounds differently from the CPU on which a cascade was certified, so `coe plan --measure` reruns these rows.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.io.data.dataset import DataSet
from coe.io.storage import files
from coe.members.base import BatchReply
from coe.project.cache import digest
from coe.project.folder import ProjectFolder, announce
from coe.types import Profile
from coe.types.tables import PredictionTable


@dataclass(frozen=True)
class GpuReruns:
    """The store of a project's reruns."""

    project: ProjectFolder
    certified: PredictionTable
    """The predictions for the certification rows, with which reruns are compared."""
    data_fingerprint: str
    model_versions: Mapping[str, str]

    def rows_to_rerun(self, data: DataSet) -> NDArray[Any]:
        """Return the features of the certification rows, in the order of their predictions."""
        row_of = {item: row for row, item in enumerate(data.items.tolist())}
        return data.x[[row_of[item] for item in self.certified.items.tolist()]]

    def save(self, profile: Profile, reply: BatchReply) -> None:
        """Store the outputs of the profile's model on its GPU type, and announce how many answers changed."""
        model = profile.member
        gpu = profile.accelerator

        def write(path: Path) -> None:
            answers = np.asarray(reply.answers)
            files.write_atomically(path, lambda file: np.savez(file, probs=reply.probs, answers=answers))

        self.project.cache.store(_file_name(model, gpu), self._inputs(model), write)

        certified_answers = self.certified.answers[:, self.certified.members.index(model)]
        changed = np.sum(certified_answers != reply.answers)
        announce(
            self.project,
            f"{model} on {gpu}: {changed:,} of {len(self.certified):,} answers on the certification rows changed.",
        )

    def load(self, model: str, gpu: str) -> BatchReply | None:
        """Return a model's stored outputs on a GPU type, or None if they are missing or stale."""
        cache = self.project.cache
        name = _file_name(model, gpu)
        if not cache.is_fresh(name, self._inputs(model), survives_upgrade=True):
            return None
        with np.load(cache.path(name)) as stored:
            return BatchReply(stored["probs"], answers=stored["answers"])

    def _inputs(self, model: str) -> dict[str, str]:
        rows = digest(*self.certified.items.tolist())
        return {"model": self.model_versions[model], "data": self.data_fingerprint, "rows": rows}


def _file_name(model: str, gpu: str) -> str:
    return f"repeated/{digest(model, gpu)[:16]}.npz"
