"""The answers that the served reference model gave to a round's sample, which replace running it on the rows."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import cached_property

import numpy as np

from coe.io.data.dataset import content_hashes
from coe.members.checks.logged_answers import LogComparison
from coe.members.code import fingerprint
from coe.project.stages.logged_reference import LoggedReference
from coe.project.stages.round_files import StoredRound, row_keys, source_of
from coe.types import ABSTAINED, IntArray
from coe.types.notes import Note
from coe.types.tables import PredictionTable


@dataclass
class ServedAnswers(LoggedReference):
    """A log that the model itself has written, so that it needs no comparison with the model."""

    stored: StoredRound = field(kw_only=True)

    @property
    def is_valid(self) -> bool:
        """Whether this version of the model has answered all of the rows."""
        if self.stored.settings.classes != self.pool.classes or (self._positions < 0).any():
            return False
        return bool((self.stored.held_out.sources == source_of(fingerprint(self._member, self.project.folder))).all())

    def predictions(self) -> PredictionTable:
        """Return the answers as the model's predictions, with placeholders as labels."""
        member = self._member
        held_out = self.stored.held_out.rows(self._positions)
        answers = np.where(held_out.answers < 0, ABSTAINED, held_out.answers)  # Any answer to such a row differs.
        tokens = self.stored.tokens

        return PredictionTable(
            members=(member.name,),
            classes=self.pool.classes,
            items=self.rows.items,
            labels=np.zeros(len(self.rows), dtype=np.int64),
            splits=self.rows.splits,
            answers=answers[:, None],
            probs=held_out.probs[:, None] if self.stored.settings.has_probs else None,
            tokens=None if tokens is None else tokens[self._positions, None],
            sources={member.name: fingerprint(member, self.project.folder)},
            content=content_hashes(self.rows.x),
            sample=self.rows.sample,
        )

    def comparison(self) -> LogComparison:
        """Return a comparison without a difference."""
        return LogComparison(rows=len(self.rows))

    def describe(self) -> str:
        """Return a sentence on what the certificate rests on."""
        return "The certificate rests on a uniform sample of live queries that arrived after all training rows."

    def notes(self) -> Iterator[Note]:
        """Yield nothing, because the service has already read the replies."""
        yield from ()

    def replies(self) -> list[str]:
        """Return a typical reply for each row's answer."""
        answers = self.stored.held_out.answers[self._positions]
        return [self.stored.settings.replies[answer] for answer in np.maximum(answers, -1).tolist()]

    @cached_property
    def _positions(self) -> IntArray:
        """The position of each row among the stored ones, or -1."""
        position_of = {key: position for position, key in enumerate(self.stored.held_out.keys.tolist())}
        keys = row_keys(self.rows.items.tolist(), self.rows.x).tolist()
        return np.array([position_of.get(key, -1) for key in keys], dtype=np.int64)
