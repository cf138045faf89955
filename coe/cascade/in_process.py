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
from coe.types.records import Answer
from coe.types.tables import Outputs
from coe.types.votes import ESCALATED, cast_vote, tier_text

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
        self._called: set[str] = set()

    def __len__(self) -> int:
        return len(self.answers)

    def run(self) -> Routing:
        """Answer every row. In shadow mode, the reference model does, since the rows have no IDs to choose a side."""
        if (reference := self._cascade.shadow_of) is None:
            return route_through_tiers(self._cascade, self, self._call_tier)

        self._call(reference, np.arange(len(self)))
        return route(self._cascade.model_copy(update={"live_share": 0.0}), self)

    def run_last_tier(self) -> Routing:
        """Answer every row with the last tier."""
        number = len(self._cascade.tiers) - 1
        last = self._cascade.tiers[number]
        self._call_tier(last, np.arange(len(self)))

        decision = decide(last, tier_outputs(self._cascade, number, self))
        asked = np.tile(np.isin(self._cascade.members, last.members), (len(self), 1))
        return Routing(decision.answer, np.full(len(self), number), decision.degraded, asked)

    def records(self, routing: Routing) -> list[Answer]:
        """Return the result of `run` as the service would record it, without IDs and times."""
        cascade = self._cascade
        last = routing.tier.tolist()
        texts: list[list[str]] = [[] for _ in last]
        scores = []

        for number, tier in enumerate(cascade.tiers):
            scores.append(decide(tier, tier_outputs(cascade, number, self)).score.tolist())
            columns = [cascade.members.index(name) for name in tier.members]

            for row in np.flatnonzero(routing.tier >= number).tolist():
                votes = [self._vote(row, column) for column in columns]
                outcome = ESCALATED if last[row] > number else ""
                is_asked = self._called.intersection(tier.members)
                texts[row].append(tier_text(votes, outcome, scores[number][row]) if is_asked else "")

        return [
            Answer("", 0.0, 0.0, tier, label, scores[tier][row], False, votes="|".join(texts[row]))
            for row, (tier, label) in enumerate(zip(last, routing.answer.tolist(), strict=True))
        ]

    def _vote(self, row: int, column: int) -> str:
        answer = self.answers.item(row, column)
        return cast_vote(answer, self.probs.item(row, column, max(answer, 0)))

    def outputs(self, members: Sequence[str]) -> Outputs:
        """Return the outputs of these models, in this order."""
        columns = [self._cascade.members.index(name) for name in members]
        return Outputs(self.answers[:, columns], self.probs[:, columns])

    def _call_tier(self, tier: Tier, rows: IntArray) -> None:
        for name in tier.members:
            self._call(name, rows)

    def _call(self, name: str, rows: IntArray) -> None:
        self._called.add(name)
        column = self._cascade.members.index(name)
        self.probs[rows, column], self.answers[rows, column] = self._ask(name, rows)
        if self._label_sets is not None:
            self._label_sets.separate(self.answers, self.probs)
