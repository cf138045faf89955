"""Sets of labels as numbered classes, so that the search, the certificate and the router compare them with ``==``.

The class of a set is named by its JSON list, such as ``["anger", "disgust"]``. With few labels, every set has a class.
With many, only the smaller sets do, and all others share the class `OTHER_SET`. Only the reference model may answer
with that class, so two different sets never count as equal.

From 32 labels on, that would leave even pairs to the reference model. A set that is not listed then has the class of
its *checksum*, with which any model may answer, so the classes need only grow with the labels. The checksum is
the syndrome of an extended Hamming code: sets that differ in up to three labels never share one, and others do with a
chance of about 1 in 128. `LabelSets.separate` renumbers those, so that an item's equal classes mean equal sets.

A model's output for an item is a *margin* for each label: the distance of its score from its threshold, in log-odds.
`LabelSets` encodes margins as class probabilities. The answer is the class of the labels with a positive margin. Its
probability is the sigmoid of the smallest absolute margin, which is the confidence of the least certain label. The rest
is divided among the first other classes, the *carriers*, in such a way that the margins can be recovered.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable, Sequence
from functools import lru_cache
from itertools import chain, combinations, takewhile
from math import comb

import numpy as np

from coe.types.base import BoolArray, FloatArray, IntArray, Probabilities

MAX_SETS = 512
"""The most sets that every model may answer with. Each is a column of the models' outputs."""
EMPTY_SET = "[]"
OTHER_SET = "other labels"
MIN_CHECKSUMS = 256
MIN_MARGIN = 4e-6
MAX_MARGIN = 16.0
"""The range of absolute margins that float32 can carry."""


def set_name(labels: Iterable[str]) -> str:
    """Return the class name of a set whose labels are in the pool's order."""
    return json.dumps(list(labels), ensure_ascii=False)


def max_set_size(n_labels: int) -> int:
    """Return the size up to which all sets have a class."""
    size = 1
    while size < n_labels and sum(comb(n_labels, smaller) for smaller in range(size + 2)) <= MAX_SETS:
        size += 1
    return size


def set_classes(labels: Sequence[str], observed: Iterable[str] = ()) -> tuple[str, ...]:
    """Return the classes of a multi-label pool, the smallest sets first.

    Args:
        labels: The labels.
        observed: The names of the true sets in the data. Each gets a class, so that accuracy is exact.
    """
    max_size = max_set_size(len(labels))
    names = [set_name(subset) for size in range(max_size + 1) for subset in combinations(labels, size)]
    names += sorted(set(observed) - set(names))

    # A single label has two sets, which are too few columns to carry its margin.
    if max_size < len(labels) or len(labels) == 1:
        names.append(OTHER_SET)
    return tuple(names)


def needs_checksums(n_labels: int) -> bool:
    """Return whether there are too many labels for each pair of them to have a class."""
    return n_labels > 1 and max_set_size(n_labels) == 1


def checksum_classes(labels: Sequence[str], observed: Iterable[str] = ()) -> tuple[str, ...]:
    """Return the `set_classes` of a pool with many labels, with the checksums in place of `OTHER_SET`."""
    n_checksums = max(MIN_CHECKSUMS, 2 << (len(labels) - 1).bit_length())
    listed = set_classes(labels, observed)[:-1]
    return (*listed, *(f"{OTHER_SET} {checksum}" for checksum in range(n_checksums)))


class LabelSets:
    """The classes of a multi-label pool. `label_sets` returns them.

    Attributes:
        labels: The labels.
        contains: Whether each class has each label, of shape (classes, labels). Those from `other` on have none.
        other: The index of `OTHER_SET` or of the first checksum, or else the number of classes.
        has_checksums: Whether the classes are those of `checksum_classes`.
    """

    def __init__(self, classes: Sequence[str], labels: Sequence[str]) -> None:
        self.labels = tuple(labels)
        n_unlisted = sum(name.startswith(OTHER_SET) for name in classes)
        self.other = len(classes) - n_unlisted
        self.has_checksums = n_unlisted > 1
        self._codes = _label_codes(len(labels), n_unlisted) if self.has_checksums else np.zeros(len(labels), np.int64)

        column_of = {label: column for column, label in enumerate(labels)}
        self.contains: BoolArray = np.zeros((len(classes), len(labels)), dtype=np.bool_)
        for index, name in enumerate(classes[: self.other]):
            self.contains[index, [column_of[label] for label in json.loads(name)]] = True

        self._index_of = {row.tobytes(): index for index, row in enumerate(self.contains[: self.other])}

    def classes_of(self, indicators: BoolArray) -> IntArray:
        """Return the class of each set, given as indicators of shape (items, labels)."""
        listed = np.array([self._index_of.get(row.tobytes(), -1) for row in indicators], dtype=np.int64)
        checksums = np.bitwise_xor.reduce(indicators * self._codes, axis=1)
        return np.where(listed >= 0, listed, self.other + checksums)

    def indicators_of_names(self, names: Sequence[str]) -> BoolArray:
        """Return the labels of sets that `set_name` has named, of shape (sets, labels)."""
        column_of = {label: column for column, label in enumerate(self.labels)}
        indicators = np.zeros((len(names), len(self.labels)), dtype=np.bool_)
        for row, name in enumerate(names):
            indicators[row, [column_of[label] for label in json.loads(name)]] = True
        return indicators

    def separate(self, votes: IntArray, probs: Probabilities) -> None:
        """Renumber checksums in place, so that two votes on an item have the same class only if their sets are equal.

        Args:
            votes: The models' answers, of shape (items, models).
            probs: Their probabilities, of shape (items, models, classes).
        """
        is_checksum = votes >= self.other
        if not self.has_checksums or not (is_checksum.sum(axis=1) > 1).any():
            return

        indicators = np.zeros((*votes.shape, len(self.labels)), dtype=np.bool_)
        carriers = probs[:, :, : len(self.labels) + 1][is_checksum]
        indicators[is_checksum] = label_margins(carriers, votes[is_checksum], len(self.labels)) > 0

        is_ambiguous = np.zeros(len(votes), dtype=np.bool_)
        for first, second in combinations(range(votes.shape[1]), 2):
            is_same_set = (indicators[:, first] == indicators[:, second]).all(axis=1)
            is_same_class = votes[:, first] == votes[:, second]
            is_ambiguous |= is_checksum[:, first] & is_checksum[:, second] & (is_same_set != is_same_class)

        for row in np.flatnonzero(is_ambiguous):
            columns = np.flatnonzero(is_checksum[row])
            confidence = probs[row, columns, votes[row, columns]]
            votes[row, columns] = self._distinct_classes(indicators[row, columns])
            probs[row, columns, self.other :] = 0
            probs[row, columns, votes[row, columns]] = confidence

    def true_classes(self, truth: BoolArray, votes: IntArray, probs: Probabilities) -> IntArray:
        """Return a class for each true set that only the correct votes have. The votes must be separated."""
        classes = self.classes_of(truth)
        is_voted = np.zeros(len(truth), dtype=np.bool_)
        for answers in votes.T:
            is_correct = (answers >= 0) & (self.indicators(answers, votes, probs) == truth).all(axis=1)
            classes[is_correct] = answers[is_correct]
            is_voted |= is_correct

        for row in np.flatnonzero(~is_voted & (votes == classes[:, np.newaxis]).any(axis=1)):
            classes[row] = self._next_free(int(classes[row]), votes[row].tolist())
        return classes

    def _distinct_classes(self, indicators: BoolArray) -> IntArray:
        """Return a class for each of one item's sets. It does not depend on their order."""
        distinct, positions = np.unique(indicators, axis=0, return_inverse=True)
        classes: list[int] = []
        for checksum in self.classes_of(distinct).tolist():
            classes.append(self._next_free(checksum, classes))
        return np.array(classes, dtype=np.int64)[positions.ravel()]

    def _next_free(self, start: int, taken: Sequence[int]) -> int:
        candidates = chain(range(start, len(self.contains)), range(self.other, start))
        return next(index for index in candidates if index not in taken)

    def indicators(self, answers: IntArray, votes: IntArray, probs: Probabilities | None) -> BoolArray:
        """Return the labels of each answer, of shape (items, labels). A missing answer has none.

        Args:
            answers: Class indices, of shape (items,).
            votes: The answers of some models to the same items, of shape (items, models).
            probs: Their probabilities, which have the labels of unlisted sets. Without them, those sets have none.
        """
        is_listed = (answers >= 0) & (answers < self.other)
        indicators: BoolArray = self.contains[np.where(is_listed, answers, 0)]  # the first class is the empty set

        is_source = (votes >= self.other) & (votes == answers[:, np.newaxis])
        rows = np.flatnonzero(is_source.any(axis=1))
        if probs is not None and len(rows):
            source_probs = probs[rows, is_source[rows].argmax(axis=1)]
            indicators[rows] = label_margins(source_probs, answers[rows], len(self.labels)) > 0
        return indicators

    def encode(self, margins: FloatArray, indicators: BoolArray) -> Probabilities:
        """Return the class probabilities for margins and for whether each counts as positive; both (items, labels)."""
        distances = np.clip(np.abs(margins), MIN_MARGIN, MAX_MARGIN)
        signed = np.where(indicators, distances, -distances)
        doubt = _sigmoid(-distances.min(axis=1, keepdims=True))

        # One carrier for each label, and one that completes the sum.
        shares = np.column_stack([_sigmoid(signed), _sigmoid(-signed).sum(axis=1)]) / len(self.labels)

        answers = self.classes_of(indicators)
        probs = np.zeros((len(margins), len(self.contains)), dtype=np.float32)
        np.put_along_axis(probs, _carriers(answers, len(self.labels)), doubt * shares, axis=1)
        np.put_along_axis(probs, answers[:, np.newaxis], 1 - doubt, axis=1)
        return probs


def label_margins(probs: Probabilities, answers: IntArray, n_labels: int) -> FloatArray:
    """Return the margins that one model's probabilities carry, of shape (items, labels). All rows have answers."""
    carried = np.take_along_axis(probs, _carriers(answers, n_labels), axis=1).astype(np.float64)
    sigmoids = n_labels * carried[:, :-1] / carried.sum(axis=1, keepdims=True)

    sigmoids = np.clip(sigmoids, *_sigmoid(np.array([-MAX_MARGIN, MAX_MARGIN])))
    return np.asarray(np.log(sigmoids / (1 - sigmoids)))


def label_sets(classes: tuple[str, ...]) -> LabelSets | None:
    """Return the sets that classes stand for, or None if they are ordinary classes."""
    return _parse_classes(classes) if classes[0] == EMPTY_SET else None


def recall_names(classes: tuple[str, ...]) -> tuple[str, ...]:
    """Return what has a recall: the labels of sets, or else the classes."""
    sets = label_sets(classes)
    return classes if sets is None else sets.labels


def audited_names(classes: tuple[str, ...]) -> tuple[str, ...]:
    """Return the name of each index in the ledger's audits: the classes, followed by the labels if there are any."""
    sets = label_sets(classes)
    return classes if sets is None else (*classes, *sets.labels)


@lru_cache(maxsize=8)
def _parse_classes(classes: tuple[str, ...]) -> LabelSets | None:
    try:
        members = (json.loads(name) for name in classes[1:] if not name.startswith(OTHER_SET))
        labels = [label for (label,) in takewhile(lambda labels: len(labels) == 1, members)]
        sets = LabelSets(classes, labels)
    except ValueError, TypeError, KeyError:  # ordinary classes, of which one is named like the empty set
        return None

    make_classes = checksum_classes if sets.has_checksums else set_classes
    return sets if labels and make_classes(labels, classes[: sets.other]) == classes else None


def _label_codes(n_labels: int, n_checksums: int) -> IntArray:
    """Return a different odd number for each label. They are shuffled, because four neighbors would cancel out."""
    odd_numbers = sorted(range(1, n_checksums, 2), key=lambda number: hashlib.sha256(b"%d" % number).digest())
    return np.array(odd_numbers[:n_labels], dtype=np.int64)


def _carriers(answers: IntArray, n_labels: int) -> IntArray:
    """Return the first classes other than each answer, of shape (items, labels + 1)."""
    first = np.arange(n_labels + 1)
    carriers: IntArray = first + (first >= answers[:, np.newaxis])
    return carriers


def _sigmoid(values: FloatArray) -> FloatArray:
    return np.asarray(1 / (1 + np.exp(-values)))
