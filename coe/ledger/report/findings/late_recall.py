"""The live recall and precision of each class, from late labels and the answers of all plans.

Recall needs only the labels of the class itself, so a file of chargebacks is enough. Precision is a range, whose lower
end applies if that file lists every case.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping

from coe.cascade.evaluate import accuracy_interval
from coe.cost import formatting
from coe.ledger.report.types import LiveClass
from coe.types import MISSING_VOTE, Pool
from coe.types.label_sets import OTHER_SET, label_sets
from coe.types.records import Answer, Audit, Record

MAX_CLASSES = 8
"""The classes that the text lists. The JSON report has all of them."""


def class_indices(pool: Pool, names: Mapping[str, str]) -> dict[str, int]:
    """Return the class of each labeled query. A label that the pool cannot express gets an index that no answer has."""
    index_of = {name: index for index, name in enumerate(pool.classes)}

    sets = label_sets(pool.classes)
    if sets is not None and sets.has_checksums:
        known = [name for name in set(names.values()) if set(json.loads(name)) <= set(sets.labels)]
        index_of |= zip(known, sets.classes_of(sets.indicators_of_names(known)).tolist(), strict=True)
    return {query_id: index_of.get(name, len(pool.classes)) for query_id, name in names.items()}


class LiveClassCounts:
    """Joins labels with the answers of one or more plans.

    Args:
        names: The name of the true class or set of some queries, by ID.

    Attributes:
        matched_ids: The labeled queries that have an answer or an audit.
        plans: The plans that have answers.
        unreadable_plans: The plans whose answers the caller has left out.
    """

    def __init__(self, names: Mapping[str, str]) -> None:
        self._names = names
        self._labeled: Counter[str] = Counter()
        self._found: Counter[str] = Counter()
        self._unknown: Counter[str] = Counter()
        self._answers: Counter[str] = Counter()
        self._unlabeled_answers: Counter[str] = Counter()
        self._unknown_answers = 0
        self.matched_ids: set[str] = set()
        self.plans = 0
        self.unreadable_plans = 0

    def add_plan(self, pool: Pool, records: Iterable[Record]) -> None:
        """Count a plan's answers. Classes are matched by name, since plans may number them differently."""
        true_classes = class_indices(pool, self._names)
        pairs: Counter[tuple[str | None, str | None]] = Counter()

        for record in records:
            if type(record) is Audit and record.query_id in self._names:
                self.matched_ids.add(record.query_id)
            if type(record) is not Answer or record.answer == MISSING_VOTE:
                continue

            truth = self._names.get(record.query_id)
            answer = pool.classes[record.answer] if record.answer >= 0 else None
            if truth is not None:
                self.matched_ids.add(record.query_id)
                answer = truth if true_classes[record.query_id] == record.answer else answer
            pairs[answer, truth] += 1

        self.plans += bool(pairs)
        for (answer, truth), count in pairs.items():
            self._add(answer, truth, count, are_sets=bool(pool.labels))

    def _add(self, answer: str | None, truth: str | None, count: int, *, are_sets: bool) -> None:
        true_names = _members(truth, are_sets)
        self._labeled.update(dict.fromkeys(true_names, count))

        if are_sets and answer is not None and answer.startswith(OTHER_SET):
            self._unknown.update(dict.fromkeys(true_names, count))
            self._unknown_answers += count
            return

        for name in _members(answer, are_sets):
            self._answers[name] += count
            self._found[name] += count * (name in true_names)
            self._unlabeled_answers[name] += count * (truth is None)

    def classes(self) -> tuple[LiveClass, ...]:
        """Return the classes that have labels, from the lowest recall to the highest."""
        return tuple(sorted(map(self._figures, sorted(self._labeled)), key=lambda figures: figures.recall))

    def _figures(self, name: str) -> LiveClass:
        labeled = self._labeled[name]
        found = self._found[name]
        most_found = found + self._unknown[name]

        # An answer whose labels the ledger lacks may have this one, rightly or wrongly.
        most_answers = self._answers[name] + self._unknown_answers
        most_correct = found + self._unlabeled_answers[name] + self._unknown_answers

        return LiveClass(
            name=name,
            labeled=labeled,
            found=found,
            unknown=self._unknown[name],
            answers=self._answers[name],
            recall=found / labeled,
            recall_interval=(accuracy_interval(found, labeled)[0], accuracy_interval(most_found, labeled)[1]),
            precision=(found / most_answers, most_correct / most_answers) if most_answers else None,
        )

    def sentences(self) -> Iterator[str]:
        """Yield the recall and the precision of the classes with the lowest recall."""
        classes = self.classes()
        for figures in classes[:MAX_CLASSES]:
            yield f"'{figures.name}': {_recall_text(figures)}; {_precision_text(figures)}."

        notes = []
        if len(classes) > MAX_CLASSES:
            notes.append(f"The other {len(classes) - MAX_CLASSES:,} have no lower recall; --json lists them.")
        if self.plans > 1:
            notes.append(f"Recall and precision cover all {self.plans} plans, and the rest only the latest cascade.")
        if self.unreadable_plans:
            notes.append(
                f"Earlier plans that are left out, because their files cannot be read: {self.unreadable_plans}."
            )
        if classes and self._unlabeled_answers.total():
            notes.append(
                "Recall counts only labeled queries, so it is biased if the answer decides which get a label. "
                "If the file lists every case of a class, its precision is the lower figure."
            )
        if notes:
            yield " ".join(notes)


def _members(name: str | None, are_sets: bool) -> list[str]:
    if name is None:
        return []
    return list(json.loads(name)) if are_sets and name.startswith("[") else [name]


def _recall_text(figures: LiveClass) -> str:
    low, high = map(formatting.percent, figures.recall_interval)
    text = (
        f"{formatting.percent(figures.recall)} ({figures.found:,} of {figures.labeled:,}; 95% interval {low} to {high})"
    )
    if figures.unknown:
        return f"recall at least {text}, as the ledger lacks the labels of {figures.unknown:,} answers"
    return f"recall {text}"


def _precision_text(figures: LiveClass) -> str:
    if figures.precision is None:
        return "never predicted"

    shares = dict.fromkeys(map(formatting.percent, figures.precision))
    return f"precision {' to '.join(shares)} ({figures.found:,} of {figures.answers:,} answers confirmed)"
