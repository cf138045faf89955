"""Sets of labels as numbered classes, so that the search, the certificate and the router compare them with ``==``.

The class of a set is named by its JSON list, such as ``["anger", "disgust"]``. With few labels, every set has a class.
With many, only the smaller sets do, and all others share the class `OTHER_SET`. Only the reference model may answer
with that class, so two different sets never count as equal.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from functools import lru_cache
from itertools import combinations
from math import comb

import numpy as np

from coe.types.base import BoolArray, IntArray

MAX_SETS = 512
"""The most sets that every model may answer with. Each is a column of the models' outputs."""
OTHER_SET = "other labels"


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

    # A single label has two sets, which are too few columns to carry its score.
    if max_size < len(labels) or len(labels) == 1:
        names.append(OTHER_SET)
    return tuple(names)


def are_sets(classes: Sequence[str]) -> bool:
    """Return whether these are the classes of a multi-label pool."""
    return classes[0] == set_name(())


@lru_cache(maxsize=8)
def classes_by_label(classes: tuple[str, ...]) -> dict[str, BoolArray]:
    """Return each label's mask of the classes that contain it, or nothing if the classes are not all sets of labels."""
    if not are_sets(classes):
        return {}

    try:
        sets = [() if name == OTHER_SET else json.loads(name) for name in classes]
        labels = list(dict.fromkeys(label for members in sets for label in members))
    except (ValueError, TypeError):  # ordinary classes, of which one is named like the empty set
        return {}

    if max_set_size(len(labels)) < len(labels):
        return {}
    return {label: np.array([label in members for members in sets]) for label in labels}


def classes_with(classes: tuple[str, ...], name: str) -> BoolArray:
    """Return the mask of the classes that count toward the recall of a class or a label."""
    by_label = classes_by_label(classes)
    return by_label[name] if name in by_label else np.arange(len(classes)) == classes.index(name)


def names_with_rows(classes: tuple[str, ...], true_classes: IntArray) -> list[str]:
    """Return what has a recall in some rows: their labels if every set has a class, and otherwise their classes."""
    present = np.unique(true_classes)
    if by_label := classes_by_label(classes):
        return [label for label, contains in by_label.items() if contains[present].any()]
    return [classes[number] for number in present.tolist()]
