"""The files of a retraining round, which lie beside its sample in `.coe/recent`."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any, Literal

import numpy as np
from numpy.typing import NDArray

from coe.cascade.rounds import AnsweredRows
from coe.io.storage import files
from coe.ledger.input_sample import content_of
from coe.project.answered_rows import read_answered_rows
from coe.project.folder import ProjectFolder
from coe.project.store_entries import EXPORTS, HELD_OUT_FILE, SETTINGS_FILE, TRAINING_FILE
from coe.types import FrozenModel, Tokens
from coe.types.pool import Column

_HASH_CHARS = 16


class RoundSettings(FrozenModel):
    """The settings that a retraining round inherits from the project's former data.

    Attributes:
        reference: The name of the model that gave the answers.
        classes: The names of their classes.
        columns: The columns of a table. The sample alone could give them other types, or lack their missing values.
        logged: The model's `Member.logged`, which stays, so that the same model is served.
        has_probs: Whether it gives probabilities.
        replies: A typical logged reply for each class, and one for no class. They size a language model's server.
        failed_rounds: The earlier rounds that share this one's error budget.
        earlier_attempts: The project's tests before the round. None of them has seen its queries.
    """

    kind: Literal["round"] = "round"
    version: Literal[1] = 1
    reference: str
    classes: tuple[str, ...]
    columns: tuple[Column, ...] = ()
    logged: Literal["answers", "scores"] | None = None
    has_probs: bool = True
    replies: tuple[str, ...] = ()
    failed_rounds: tuple[str, ...] = ()
    earlier_attempts: tuple[str, ...] = ()


@dataclass(frozen=True)
class StoredRound:
    """The round whose sample is the project's data."""

    folder: Path
    settings: RoundSettings

    @cached_property
    def training(self) -> AnsweredRows:
        """The rows for the students."""
        return read_answered_rows(self.folder / TRAINING_FILE)[0]

    @property
    def held_out(self) -> AnsweredRows:
        """The rows of the sample. Their keys are those of the rows that the data file yields."""
        return self._held_out[0]

    @property
    def tokens(self) -> Tokens | None:
        """The reference model's tokens for each row of the sample, if it reports any."""
        return self._held_out[1].get("tokens")

    @cached_property
    def _held_out(self) -> tuple[AnsweredRows, dict[str, Any]]:
        return read_answered_rows(self.folder / HELD_OUT_FILE)


def stored_round(project: ProjectFolder) -> StoredRound | None:
    """Return the round that `data` names, or None for any other data."""
    if project.file.data is None:
        return None

    folder = (project.folder / project.file.data.file).parent
    is_export = folder.resolve().parent == project.cache.path(EXPORTS).resolve()
    if not is_export or not (folder / SETTINGS_FILE).exists():
        return None
    return StoredRound(folder, files.read(folder / SETTINGS_FILE, RoundSettings))


def row_keys(ids: Iterable[str], x: NDArray[Any]) -> NDArray[np.str_]:
    """Return a hash of each row's ID and exact input."""
    identities = (f"{name}\0".encode(errors="replace") + content_of(row) for name, row in zip(ids, x, strict=True))
    return np.array([hashlib.sha256(identity).hexdigest()[:_HASH_CHARS] for identity in identities], dtype=np.str_)


def source_of(fingerprint: str) -> str:
    """Return a model's fingerprint as it is stored with each answer."""
    return fingerprint[:_HASH_CHARS]
