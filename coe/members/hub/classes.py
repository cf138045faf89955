"""The labels of a model of the hub as classes of the data. It may have more than these, and several of one name."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import numpy as np

from coe.errors import InvalidInput, Problem
from coe.io.data.labels import decided, folded, listed, pool_classes, spelled
from coe.types import IntArray, Pool, Probabilities

_UNNAMED = re.compile(r"LABEL_\d+")


@dataclass(frozen=True)
class ClassMap:
    """The class of each output of a model."""

    columns: IntArray
    """(outputs,): indices into `classes` followed by `others`."""
    classes: tuple[str, ...]
    others: tuple[str, ...] = ()
    """Classes that the pool does not have."""
    is_by_name: bool = False
    """True where the model's own names say which output is which class."""
    is_confirmed: bool = False
    """True where the order is not to be doubted, as when the option `classes` repeats the model's own names."""

    @classmethod
    def of(cls, labels: Sequence[str], pool: Pool, where: str, given: object = None) -> ClassMap:
        """The match of a model's labels, or of the option `classes`, with the pool. Raises `InvalidInput` where there is none.

        Further classes are accepted only where all of the pool's are there: otherwise they may be these under other names.
        """
        own = [spelled(label) for label in labels]
        is_unnamed = all(_UNNAMED.fullmatch(name) for name in own)
        if given is None:
            names = [name.removeprefix("LABEL_") if is_unnamed and name not in pool.classes else name for name in own]
        elif isinstance(given, list | tuple) and len(given) == len(own):
            names = [spelled(name) for name in given]
        else:
            rule = f"option classes must list the model's {len(own)} classes in the model's order"
            raise InvalidInput(Problem(where, rule, str(given)[:80], f"they are {listed(own)}"))
        names = _as_in(pool.classes, names)
        others = tuple(dict.fromkeys(name for name in names if name not in pool.classes))
        is_from_one = is_unnamed and given is None and "0" in others  # the data's 1 may be LABEL_0
        if not others or (set(pool.classes) <= set(names) and not is_from_one):
            number = {name: index for index, name in enumerate((*pool.classes, *others))}
            columns, are_own = np.array([number[name] for name in names]), names == _as_in(pool.classes, own)
            return cls(columns, pool.classes, others, are_own, are_own and given is not None)
        numbers = [str(number) for number in range(len(own))]
        if given is None and set(numbers) == set(pool.classes) and not set(names) & set(numbers):
            given = numbers  # a data set's own numbers, which the model was trained on
        elif given is None and is_unnamed and len(own) > len(pool.classes):
            rule = f"has {len(own)} unnamed classes, but the data has {len(pool.classes)}"
            remedy = "list them all in the model's order: `classes: [first, second, ...]`"
            raise InvalidInput(Problem(where, rule, listed(pool.classes), remedy))
        return cls(pool_classes(list(dict.fromkeys(own)) if given is None else own, pool, where, given), pool.classes)

    @property
    def in_order(self) -> tuple[str, ...]:
        """The class of each output."""
        names = (*self.classes, *self.others)
        return tuple(names[column] for column in self.columns)

    @cached_property
    def _is_in_order(self) -> bool:
        """Whether the outputs are the classes, in their order."""
        return np.array_equal(self.columns, np.arange(len(self.classes)))

    def probabilities(self, scores: Probabilities) -> Probabilities:
        """(items, classes) from (items, outputs). Outputs of one class are added, and the highest output stays the answer.

        The model abstains where that is one of `others`.
        """
        if self._is_in_order:
            return scores.astype(np.float32)

        known, best = len(self.classes), self.columns[scores.argmax(axis=1)]
        probs = np.zeros((len(scores), known + len(self.others)), dtype=np.float32)
        np.add.at(probs.T, self.columns, scores.T)
        if (probs.argmax(axis=1) != best).any():
            probs = decided(probs, best)
        if self.others:
            probs = probs[:, :known] * (best < known)[:, None]
            probs[best < known] /= probs[best < known].sum(axis=1, keepdims=True)
        return probs


def config_labels(config: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the labels in a model's config in the order of its outputs, or none if they are placeholders."""
    by_number = config.get("id2label") or {}
    names = tuple(spelled(by_number[number]) for number in sorted(by_number, key=int))
    return () if all(name.startswith("LABEL_") for name in names) else names


def class_words(given: object, classes: Sequence[str]) -> list[str] | None:
    """Return the words for each class from the option `classes`, or None if it names other classes or repeats words."""
    if isinstance(given, list | tuple):
        given = {name: name for name in given}
    if not isinstance(given := given or {}, dict):
        return None

    by_class = {spelled(name): str(text) for name, text in given.items()}
    words = [by_class.get(name, name) for name in classes]
    return words if by_class.keys() <= set(classes) and len(set(words)) == len(words) else None


def _as_in(classes: Sequence[str], names: list[str]) -> list[str]:
    """The names as the data spell them: in another case, with underscores, or without ImageNet's synonyms behind a comma."""

    def loosely(name: str) -> str:
        return folded(name.replace("_", " "))

    known = set(classes)
    for is_short in (False, True):
        unmatched = {loosely(name): name for name in sorted(known - set(names))}
        names = [
            name if name in known else unmatched.get(loosely(name.partition(",")[0] if is_short else name), name)
            for name in names
        ]
    return names
