"""A runner that replaces a model in a rehearsal: it has no weights, costs nothing, and answers by a fixed rule.

A rehearsal's query states whether it is hard. On easy queries, all stand-ins are certain of class 0. On hard ones they
are uncertain and prefer different classes, so most gates escalate.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np

from coe.members.base import Batch, Runner
from coe.types import Member, Pool, Probabilities

_HARD_TEXT = "hard"
_PREFERRED_WEIGHT = 1.1
"""The weight of an uncertain stand-in's preferred class. The other classes have weight 1."""


class StandInRunner(Runner):
    """A stand-in model. Its option `preferred` is the index of the class that it favors on hard queries."""

    def __init__(self, member: Member, pool: Pool, _base_dir: Path) -> None:
        num_classes = len(pool.classes)
        weights = np.ones(num_classes)
        weights[int(member.options["preferred"]) % num_classes] = _PREFERRED_WEIGHT

        self._uncertain = weights / weights.sum()
        self._certain = np.arange(num_classes) == 0

    def load(self) -> None:
        """Do nothing, since there are no weights."""

    def predict(self, batch: Batch) -> Probabilities:
        """Return class probabilities that depend only on the first value of each item."""
        first_values = np.asarray(batch).reshape(len(batch), -1)[:, 0]
        is_hard = first_values != 0 if first_values.dtype.kind in "iuf" else first_values == _HARD_TEXT
        return np.asarray(np.where(is_hard[:, None], self._uncertain, self._certain), dtype=np.float32)

    def close(self) -> None:
        """Do nothing, since no resources are held."""

    def memory_gib(self) -> float:
        """Return 0."""
        return 0.0


def with_stand_ins(pool: Pool) -> Pool:
    """Return the pool with every model replaced by a stand-in."""
    runner = f"{__name__}:{StandInRunner.__name__}"
    members = tuple(
        Member(name=member.name, runner=runner, options={"preferred": index})
        for index, member in enumerate(pool.members)
    )
    return pool.model_copy(update={"members": members})


def stand_in_input(pool: Pool, *, is_hard: bool) -> Any:
    """Return the `input` of an easy or a hard query, as a JSON value."""
    if pool.is_text:
        return _HARD_TEXT if is_hard else "easy"

    values = np.zeros(pool.input_shape, dtype=np.int64)
    values.flat[0] = is_hard
    return values.tolist()
