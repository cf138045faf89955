"""Names of classes: their one spelling, and the match between a model's output and the classes of the pool."""

from __future__ import annotations

import re
import unicodedata
from collections import Counter
from collections.abc import Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem, Remedy
from coe.io.storage.files import to_yaml
from coe.io.storage.proposed_keys import ModelKeys
from coe.types import IntArray, Pool, Probabilities

_WIDTHLESS = dict.fromkeys(map(ord, "\0\u00ad\u200b\u200e\u200f\u2060\ufeff"))
"""Characters that nobody sees: a byte-order mark, or the NUL behind texts of a fixed width. Joiners change the letters beside
them, so they stay."""


def spelled(name: object) -> str:
    """The one spelling of a class, wherever it comes from: 3.0 and b"3" are both "3".

    Spaces around a name and characters without a width are no part of it, and an accent is one with its letter, which it is not
    in files from a Mac.
    """
    if isinstance(name, bytes):
        name = name.decode(errors="replace")
    elif isinstance(name, float | np.floating) and float(name).is_integer():
        return str(int(name))
    return unicodedata.normalize("NFC", str(name)).translate(_WIDTHLESS).strip()


def folded(text: object) -> str:
    """The common spelling of texts that differ only in upper case, spaces or Unicode's forms of one letter."""
    return " ".join(unicodedata.normalize("NFKC", str(text)).casefold().split())


def alike(classes: Sequence[str]) -> tuple[str, ...]:
    """Classes that have the same letters as another one."""
    often = Counter(map(folded, classes))
    return tuple(name for name in sorted(classes, key=folded) if often[folded(name)] > 1)


def one_each(y: IntArray, names: Sequence[object]) -> tuple[IntArray, tuple[str, ...]]:
    """Class indices and names from indices into `names`, of which several may be one class."""
    number: dict[str, int] = {}
    place = [number.setdefault(spelled(name), len(number)) for name in names]
    return np.array(place, dtype=np.int64)[y], tuple(number)


def pool_classes(
    found: Sequence[Any], pool: Pool, where: str, given: object = None, *, can_rename: bool = True
) -> IntArray:
    """For every class of a model, in the model's order, its number in the pool.

    Classes are matched by name, whatever their order. Where the model only knows numbers and the pool has names, number k is the
    pool's class k, as in labelled data. `given` is the member's option ``classes``: the names in the model's order.
    `can_rename` is False for names to which that option does not apply.

    Raises `InvalidInput` for classes that the pool does not have.
    """
    names = [spelled(name) for name in found]
    if given is not None:
        if not isinstance(given, list | tuple) or len(given) != len(names):
            rule = f"option classes must list the model's {len(names)} classes in the model's order"
            raise InvalidInput(Problem(where, rule, str(given)[:80], f"they are {', '.join(names[:8])}"))
        names = [spelled(name) for name in given]
    elif len(set(names)) < len(names):
        often = Counter(names)
        one = [f"'{raw}'" for raw, name in zip(found, names, strict=True) if often[name] > 1]
        rule = "has class names that differ only in surrounding spaces or Unicode normalization"
        raise InvalidInput(Problem(where, rule, listed(one), "train it on cleaned labels: label.strip()"))
    number = {spelled(name): n for n, name in enumerate(pool.classes)}
    if not set(names) <= set(number):
        folded = {name.casefold(): n for name, n in number.items()}
        if len(folded) == len(number) and {name.casefold() for name in names} <= set(folded):
            number = {name: folded[name.casefold()] for name in names}
        elif given is None or all(map(str.isdecimal, names)):
            plain = [name.removeprefix("LABEL_") for name in names]  # transformers' names for unnamed classes
            if set(plain) <= set(number):
                number = {name: number[p] for name, p in zip(names, plain, strict=True)}
            elif all(p.isdecimal() for p in plain) and not any(name.isdecimal() for name in number):
                number = {name: int(p) for name, p in zip(names, plain, strict=True) if int(p) < len(number)}
    missing = [name for name in names if name not in number]
    if missing or len({number[name] for name in names}) != len(names):
        rule = f"must have the same classes as the data: {listed(pool.classes)}"
        remedy = _other_classes_remedy(names, missing, pool.classes, can_rename=can_rename)
        raise InvalidInput(Problem(where, rule, listed(missing or names), remedy))
    return np.array([number[name] for name in names], dtype=np.int64)


def _other_classes_remedy(
    names: Sequence[str], missing: Sequence[str], classes: Sequence[str], *, can_rename: bool
) -> str:
    """Return the remedy for a model with the classes `names`, of which `missing` are not among the data's `classes`."""
    rename: str = "make it return the names of the data"
    if can_rename and len(names) == len(classes):
        rename = Remedy("list them in the model's order: ", ModelKeys(options={"classes": list(classes)}))
    elif can_rename:
        rename = "rename the labels in the data"

    are_positions = all(name.removeprefix("LABEL_").isdecimal() for name in missing)
    if missing and are_positions and not any(map(str.isdecimal, classes)):
        return "list all of its classes in `data.classes`, in the model's order, including those that no row has"

    if 0 < len(missing) < len(names) or (missing and not can_rename):
        extend = (
            f"if the rows only lack these classes, list all in `data.classes`: {in_yaml(sorted({*classes, *missing}))}"
        )
        return Remedy(extend, "; or, if the model uses different names for the same classes, ", rename)

    if missing and len(names) != len(classes):
        return (
            f"use a model trained on these classes: none of this model's {len(names)} classes is in the data; "
            "or name the right column in `data.label`"
        )
    return rename


def known_by_order(found: Sequence[Any], columns: IntArray, pool: Pool, given: object = None) -> tuple[str, ...]:
    """The pool's classes in a model's own order, where nothing else says which is which; empty for a model that has their names.

    found, given: as for `pool_classes`.    columns: what that has returned.
    """
    names = {spelled(name).casefold() for name in found} & {spelled(name).casefold() for name in pool.classes}
    return () if names and given is None else tuple(pool.classes[column] for column in columns)


def spread(values: NDArray[Any], columns: IntArray, classes: int) -> Probabilities:
    """(items, classes) from values whose columns are the pool's classes `columns`; classes that the model does not have get 0."""
    probs = np.zeros((len(values), classes), dtype=np.float32)
    probs[:, columns] = values
    return probs


def certain(answers: IntArray, classes: int) -> Probabilities:
    """(items, classes): probability 1 for the class of each answer."""
    probs: Probabilities = np.eye(classes, dtype=np.float32)[answers]
    return probs


def with_names(answers: NDArray[Any], given: Sequence[object] | None, where: str) -> NDArray[Any]:
    """A model's answers, where number k is the k-th name of the member's option ``classes``.

    Where the names are numbers themselves, such as 1 to 10, answers are names already. Raises `InvalidInput` for a number without
    a name.
    """
    if given is None or answers.dtype.kind not in "iu":
        return answers
    names = [spelled(name) for name in given]
    if any(name.isdecimal() and int(name) >= len(names) for name in names):
        return answers
    bad = (answers < 0) | (answers >= len(names))
    if bad.any():
        rule = f"option classes has {len(names)} names, for the answers 0 to {len(names) - 1}"
        remedy = "train the model on class names, or on integers from 0"
        raise InvalidInput(Problem(where, rule, str(answers[bad][0]), remedy))
    return np.asarray(np.array(names)[answers])


def named(answers: NDArray[Any], pool: Pool, where: str) -> Probabilities:
    """(items, classes): certainties from a model's answers, given as names or numbers of classes."""
    found, place = np.unique(answers.astype(np.str_), return_inverse=True)
    numbers, known = one_each(place.reshape(-1), found.tolist())
    return certain(pool_classes(known, pool, where, can_rename=False)[numbers], len(pool.classes))


def decided(probs: Probabilities, answers: IntArray) -> Probabilities:
    """The same rows with the largest probability at the answer, for the rare item whose answer is another class.

    Classes that are as probable as the answer get a little less, and rows of zeros become equal probabilities first.
    """
    rows, best = np.arange(len(probs)), probs.argmax(axis=1)
    result = np.where(probs.any(axis=1, keepdims=True), probs, np.float32(1 / probs.shape[1]))
    result[rows, best], result[rows, answers] = result[rows, answers], result[rows, best]
    own = result[rows, answers]
    result[(result == own[:, None]).sum(axis=1) > 1] *= 1 - 1e-6
    result[rows, answers] = own
    return result


def softmax(logits: NDArray[Any]) -> Probabilities:
    """(items, classes) from logits; a row with infinities or NaN stays NaN, and is refused later."""
    with np.errstate(invalid="ignore"):
        powers = np.exp(logits - logits.max(axis=1, keepdims=True))
    result: Probabilities = (powers / powers.sum(axis=1, keepdims=True)).astype(np.float32, copy=False)
    return result


MAX_SUM_ERROR = 0.05
"""The distance from 1 at which a row's sum still comes from rounded probabilities, such as those in float16."""


def are_probabilities(values: NDArray[Any], max_error: float = 1e-3) -> bool:
    """True where every row is a distribution: not negative, and with the sum 1."""
    return bool((values >= 0).all() and (np.abs(values.sum(axis=1, dtype=np.float64) - 1) <= max_error).all())


class Scores:
    """A converter to probabilities for models that do not say whether they return these or logits: the first batch decides."""

    def __init__(self) -> None:
        self._are_probabilities: bool | None = None

    def probabilities(self, values: NDArray[Any]) -> Probabilities:
        """(items, classes): the values themselves, or their softmax."""
        if self._are_probabilities is None:
            max_error = MAX_SUM_ERROR if len(values) >= FEWEST_TO_TELL else 1e-3  # a few logits may come near 1
            self._are_probabilities = are_probabilities(values, max_error)
        return values.astype(np.float32, copy=False) if self._are_probabilities else softmax(values)


FEWEST_TO_TELL = 8
"""Logits of this many items never all lie between 0 and 1."""


def both_classes(second: NDArray[Any], where: str, remedy: str) -> Probabilities:
    """(items, 2) from a binary model's one output, (items,) or (items, 1): the probability of the second class.

    Raises `InvalidInput` with this remedy for a value outside 0..1.
    """
    second = second.reshape(-1).astype(np.float32)
    if (outside := (second < 0) | (second > 1)).any():
        rule = "has one output, which must be the probability of the second class"
        raise InvalidInput(Problem(where, rule, f"{second[outside][0]:.3g}", remedy))
    return np.stack([1 - second, second], axis=1)


def is_one_output(shape: Sequence[Any], pool: Pool) -> bool:
    """True for the shape (items,) or (items, 1) where there are two classes."""
    return len(pool.classes) == 2 and len(shape) > 0 and list(shape[1:]) in ([], [1])


class Logits:
    """A converter from logits to probabilities. It refuses probabilities: a second softmax would flatten them.

    The check ends with the first output that is no distribution.
    """

    def __init__(self) -> None:
        self._are_logits = False

    def probabilities(self, values: NDArray[Any], where: str, remedy: str) -> Probabilities:
        """(items, classes). Raises `InvalidInput` with this remedy where every row already is a distribution."""
        if not self._are_logits and len(values):
            found = ", ".join(f"{value:.3g}" for value in values[0, :4])
            if are_probabilities(values):
                raise InvalidInput(Problem(where, "must return logits, but returns probabilities", found, remedy))
            if len(values) >= FEWEST_TO_TELL and (values >= 0).all() and (values <= 1).all() and values.any():
                rule = "must return logits, but returns an independent probability for each class"
                raise InvalidInput(Problem(where, rule, found, "remove the final sigmoid"))
            self._are_logits = True
        return softmax(values)

    def of_one_output(self, values: NDArray[Any], where: str, remedy: str) -> Probabilities:
        """(items, 2) from the logit of the second class. Raises `InvalidInput` with this remedy where all lie in 0..1."""
        logits = values.reshape(-1)
        if not self._are_logits and len(logits) >= FEWEST_TO_TELL and logits.min() >= 0 and 0 < logits.max() <= 1:
            found = ", ".join(f"{value:.3g}" for value in logits[:4])
            raise InvalidInput(Problem(where, "must return a logit, but returns a probability", found, remedy))
        self._are_logits = True
        return softmax(np.stack([np.zeros_like(logits), logits], axis=1))


def in_yaml(names: Sequence[str]) -> str:
    """All names as a list to paste into a YAML file, where `no` without quotes would be false."""
    plain = [int(name) if name == "0" or re.fullmatch(r"[1-9]\d{0,8}", name) else name for name in names]
    return f"[{', '.join(to_yaml([name]).strip()[1:-1] for name in plain)}]"


def listed(names: Sequence[str]) -> str:
    """The first few names."""
    return ", ".join(names[:8]) + (", …" if len(names) > 8 else "")
