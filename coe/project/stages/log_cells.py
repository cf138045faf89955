"""Reads the columns that `data.answers` names: a model's replies, or its scores. A row of zeros is unanswered."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property

import numpy as np

from coe.errors import InvalidInput, Problem
from coe.io.data.dataset import DataSet
from coe.io.data.labels import listed, spelled
from coe.io.data.records import is_gap, number
from coe.io.llm.reply_classes import Classes, class_reader
from coe.io.llm.thinking import strip_thinking
from coe.members.base import make_runner
from coe.members.hub.classes import class_words
from coe.project.folder import ProjectFolder, location
from coe.types import BoolArray, Member, Pool, Probabilities

SUM_TOLERANCE = 0.02
"""Logged scores are often rounded."""
MAX_UNANSWERED = 0.5
"""The share of unanswered rows above which the log is more likely misread than the model silent."""
SHOWN_REPLIES = 3


@dataclass
class LogCells:
    """The cells of a model's log.

    Attributes:
        project: The project.
        pool: A pool that holds only the model.
        rows: The rows, with the cells of the log's columns.
    """

    project: ProjectFolder
    pool: Pool
    rows: DataSet

    @cached_property
    def replies(self) -> list[str]:
        """The text in each row's first column of the log; empty for a missing value."""
        assert self.rows.logged is not None
        return [_as_text(cell) for cell in self.rows.logged[:, 0]]

    @property
    def how_to_read(self) -> str:
        """The remedy for replies that are not read as their class."""
        key = f"models.{self._member.name}"
        words = f'give the model\'s words for each class in {key}, as in `classes: {{CLASS: "Verdict: yes"}}`'
        if self._member.traits.is_chat:
            return f"{words}, or a regular expression, as in `pattern: 'Verdict: (\\w+)'`"
        return words if self._member.is_prompted else "write the names of the classes in the log"

    def read_answers(self) -> Probabilities:
        """Return certainty for the class that each reply states.

        Raises:
            InvalidInput: Most replies state no class, or several.
        """
        classes = self.pool.classes
        classes_in = self._reader()
        stated = {reply: classes_in(reply) for reply in set(self.replies)}

        probs = np.zeros((len(self.replies), len(classes)), dtype=np.float32)
        for row, reply in enumerate(self.replies):
            if len(stated[reply]) == 1:
                probs[row, list(stated[reply])] = 1

        is_unanswered: BoolArray = probs.sum(axis=1) == 0
        if is_unanswered.mean() > MAX_UNANSWERED:
            found = self.describe_unread(is_unanswered) or f"{is_unanswered.sum():,} empty cells"
            remedy = f"{self.how_to_read}; for a column of scores, write `answers: {{CLASS: COLUMN}}`"
            raise self._invalid(f"must state one of the classes in most rows: {listed(classes)}", found, remedy)
        return probs

    def read_scores(self, names: Sequence[str]) -> Probabilities:
        """Return the probabilities in a column for every class, or for all but one.

        Raises:
            InvalidInput: The columns do not hold probabilities of the classes, or are mostly empty.
        """
        classes = self.pool.classes
        missing = [index for index, name in enumerate(classes) if name not in names]
        if len(missing) > 1 or not set(names) <= set(classes):
            raise self._invalid(f"must name a column for all classes, or all but one: {listed(classes)}", listed(names))

        cells = self.rows.logged
        assert cells is not None
        is_empty = np.array([any(_as_text(cell).casefold() in ("", "nan") for cell in row) for row in cells])
        if is_empty.mean() > MAX_UNANSWERED:
            remedy = "name the columns that hold them, or write 0 for a class that has no probability"
            raise self._invalid(
                "must have all scores in most rows", f"{is_empty.sum():,} rows with an empty cell", remedy
            )

        probs = np.zeros((len(cells), len(classes)))
        probs[:, list(map(classes.index, names))] = np.array(
            [list(map(number, row)) for row in cells], dtype=np.float64
        )
        probs[:, missing] = np.maximum(0, 1 - probs.sum(axis=1, keepdims=True))

        sums = probs.sum(axis=1)
        is_valid = is_empty | ((probs >= 0).all(axis=1) & (np.abs(sums - 1) <= SUM_TOLERANCE))
        if not is_valid.all():
            row = int(is_valid.argmin())
            found = f"{cells[row].tolist()} in row {self.rows.items[row]}"
            remedy = (
                "leave the cell empty if there is no score" if np.isnan(sums[row]) else "convert logits with softmax"
            )
            raise self._invalid("must contain probabilities that sum to 1", found, remedy)

        probs[is_empty] = 0
        sums[is_empty] = 1
        return np.asarray(probs / sums[:, None], dtype=np.float32)

    def describe_unread(self, is_unanswered: BoolArray) -> str:
        """Return the most frequent replies among some rows with their counts, or nothing if all are empty."""
        counts = Counter(self.replies[row] for row in np.flatnonzero(is_unanswered) if self.replies[row])
        shown = [f"{reply!r:.80} ({count:,})" for reply, count in counts.most_common(SHOWN_REPLIES)]
        others = len(counts) - len(shown)
        return ", ".join(shown) + (f" and {others:,} others" if others else "")

    @property
    def _member(self) -> Member:
        return self.pool.members[0]

    @cached_property
    def _words(self) -> list[str] | None:
        member = self._member
        is_language_model = member.is_prompted or member.traits.is_chat
        return class_words(member.options.get("classes"), self.pool.classes) if is_language_model else None

    def _reader(self) -> Callable[[str], Classes]:
        """Return the rule for the model's replies. A log may also have the names of the classes in their place."""
        classes = self.pool.classes
        as_reply = self._live_reader()
        as_name = {name: frozenset([index]) for index, name in enumerate(classes)}

        # With the words 1 and 2 for the classes 0 and 1, only the whole log tells what a 1 is.
        counts = Counter(self.replies)
        name_rows = sum(counts[name] for name in classes)
        word_rows = sum(counts[spelled(word)] for word in self._words or ())
        if word_rows > name_rows:
            return as_reply

        confused = [name for name in classes if counts[name] and as_reply(name) - as_name[name]]
        if confused and word_rows == name_rows:
            rule = f"may hold the names of classes, or the words that {self._member.name} writes for other classes"
            raise self._invalid(rule, listed(confused), "name the classes differently from the model's words")
        return lambda reply: as_name.get(reply) or as_reply(reply)

    def _live_reader(self) -> Callable[[str], Classes]:
        if not self._member.traits.is_chat:
            return class_reader(self.pool.classes, self._words)

        from coe.members.runners.openai_runner import OpenAIRunner  # httpx is slow to import

        runner = make_runner(self._member, self.pool, self.project.folder).inner
        assert isinstance(runner, OpenAIRunner)
        return lambda reply: runner.classes_in(str(strip_thinking(reply)))

    def _invalid(self, rule: str, found: str = "", remedy: str = "") -> InvalidInput:
        return InvalidInput(Problem(location(self.project, "data.answers"), rule, found, remedy))


def _as_text(cell: object) -> str:
    if isinstance(cell, Mapping):
        return json.dumps(cell, ensure_ascii=False, default=str)
    return "" if is_gap(cell) else spelled(cell)
