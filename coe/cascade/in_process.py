"""Runs a cascade in this process, for `Project.predict` and `CascadeClassifier`.

The routing is that of certification. Each model is called just before its tier decides, on the rows that reach it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import numpy as np

from coe.cascade.decide import decide
from coe.cascade.evaluate import Routing, route, route_through_tiers, tier_outputs
from coe.types import ABSTAINED, Cascade, IntArray, Probabilities, Tier
from coe.types.label_sets import LabelSets
from coe.types.tables import Outputs

Prediction = tuple[Probabilities, IntArray]
"""A model's class probabilities and answers."""


class CascadeRun:
    """One pass of a cascade over some rows. A model abstains on the rows that it was not called for.

    Args:
        cascade: The cascade.
        shape: The numbers of rows and of classes.
        ask: Returns the prediction of the named model for the rows with the given indices.
        label_sets: The sets of labels that the classes stand for, if a row may have several labels.

    Attributes:
        answers: The models' answers, of shape (rows, models).
        probs: Their probabilities, of shape (rows, models, classes).
    """

    def __init__(
        self,
        cascade: Cascade,
        shape: tuple[int, int],
        ask: Callable[[str, IntArray], Prediction],
        label_sets: LabelSets | None = None,
    ) -> None:
        rows, classes = shape
        self.answers = np.full((rows, len(cascade.members)), ABSTAINED, dtype=np.int64)
        self.probs = np.zeros((rows, len(cascade.members), classes), dtype=np.float32)
        self._cascade = cascade
        self._ask = ask
        self._label_sets = label_sets

    def __len__(self) -> int:
        return len(self.answers)

    def run(self) -> Routing:
        """Answer every row. In shadow mode, only the reference model is needed for that."""
        if (reference := self._cascade.shadow_of) is None:
            return route_through_tiers(self._cascade, self, self._call_tier)

        self._call(reference, np.arange(len(self)))
        return route(self._cascade, self)

    def run_last_tier(self) -> IntArray:
        """Return the last tier's answer to every row."""
        last = self._cascade.tiers[-1]
        self._call_tier(last, np.arange(len(self)))
        return decide(last, tier_outputs(self._cascade, len(self._cascade.tiers) - 1, self)).answer

    def outputs(self, members: Sequence[str]) -> Outputs:
        """Return the outputs of these models, in this order."""
        columns = [self._cascade.members.index(name) for name in members]
        return Outputs(self.answers[:, columns], self.probs[:, columns])

    def _call_tier(self, tier: Tier, rows: IntArray) -> None:
        for name in tier.members:
            self._call(name, rows)

    def _call(self, name: str, rows: IntArray) -> None:
        column = self._cascade.members.index(name)
        self.probs[rows, column], self.answers[rows, column] = self._ask(name, rows)
        if self._label_sets is not None:
            self._label_sets.separate(self.answers, self.probs)
