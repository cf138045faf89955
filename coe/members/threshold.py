"""A model's key `threshold`: the probability from which one class is its answer. The probabilities stay as they are.

threshold: {fraud: 0.15}      fraud where its probability is at least 0.15, else the most probable other class
threshold: 0.15               the same for the class 1, true or yes of two

For a model with one output, the threshold is on its score: see `coe.members.scores`.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass

import numpy as np

from coe.errors import InvalidInput, Problem, model_location
from coe.io.data.labels import in_yaml, listed, spelled
from coe.members.label_scores import ADD_MULTI_LABEL
from coe.types import BoolArray, IntArray, Member, Pool, Probabilities

POSITIVE = {("0", "1"): "1", ("-1", "1"): "1", ("false", "true"): "true", ("no", "yes"): "yes"}
"""Two classes -> the one that a threshold without a class is for. Of others, such as fraud and ok, nobody can tell."""
_IN_YAML = {"true": ("true", "yes", "on"), "false": ("false", "no", "off")}
"""Words that YAML reads as truth values."""


@dataclass(frozen=True)
class Threshold:
    """A class, by its index, and the probability from which it is the answer."""

    positive: int
    least: float

    def answers(self, probs: Probabilities) -> IntArray:
        """(items,) class indices from probabilities (items, classes)."""
        others = probs.copy()
        others[:, self.positive] = -1
        # in float32, like the probabilities: 7 trees of 10 reach 0.7
        return np.where(probs[:, self.positive] >= np.float32(self.least), self.positive, others.argmax(axis=1))


def read_threshold(where: str, given: object) -> float | dict[str, float] | None:
    """The value of the key as `Member.threshold`; `InvalidInput` for anything but a number, with one class or without."""
    if given is None:
        return None
    if isinstance(given, Mapping) and len(given) > 1:  # one for each label of a multi-label model
        return {spelled(label): _number(where, value, given) for label, value in given.items()}
    name, least = next(iter(given.items())) if isinstance(given, Mapping) and len(given) == 1 else (None, given)
    return _number(where, least, given) if name is None else {spelled(name): _number(where, least, given)}


def _number(where: str, least: object, given: object) -> float:
    if isinstance(least, str):  # 15%, or 1e-3, which is a text to YAML
        with suppress(ValueError):
            least = float(least.removesuffix("%")) / (100 if least.endswith("%") else 1)
    if isinstance(least, bool) or not isinstance(least, int | float) or not math.isfinite(least):
        rule = "must be a probability or a score, for one class"
        raise InvalidInput(Problem(where, rule, str(given)[:80], "write threshold: 0.15, or threshold: {fraud: 0.15}"))
    return float(least)


def with_own_sigmoid(sigmoids: Probabilities, is_positive: BoolArray) -> Probabilities:
    """Convert independent sigmoids to a distribution in which the class of a threshold keeps its own score.

    Args:
        sigmoids: The scores, of shape (items, outputs).
        is_positive: Which outputs belong to that class. If there are several, the class has their highest score.
    """
    probs = np.maximum(sigmoids.astype(np.float64), np.finfo(np.float32).tiny)
    own = probs[:, is_positive].max(axis=1, keepdims=True, initial=0.0)

    for outputs, total in ((is_positive, own), (~is_positive, 1 - own)):
        probs[:, outputs] = total * probs[:, outputs] / probs[:, outputs].sum(axis=1, keepdims=True)
    return probs.astype(np.float32)


def threshold_of(member: Member, pool: Pool) -> Threshold | None:
    """Return a classifier's threshold, if it has one. The runner of a model with a `score` applies that itself."""
    if member.threshold is None or member.score is not None:
        return None
    return Threshold(*class_and_threshold(member, pool))


def class_and_threshold(member: Member, pool: Pool) -> tuple[int, float]:
    """Return the class index and the value of a model's threshold.

    Raises:
        InvalidInput: The class is unknown or ambiguous.
    """
    given = member.threshold
    assert given is not None
    where = model_location(member.name)
    if member.traits.is_chat:
        raise InvalidInput(
            Problem(where, "returns no probabilities, so it cannot have a threshold", remedy="remove the key")
        )
    lower = [name.casefold() for name in pool.classes]
    if isinstance(given, dict):
        if len(given) > 1:
            rule = "its threshold must be for one class, unless the model is multi-label"
            raise InvalidInput(Problem(where, rule, str(given), ADD_MULTI_LABEL))
        ((name, least),) = given.items()
        if name in pool.classes:
            return pool.classes.index(name), least
        meant = [place for place, own in enumerate(lower) if own in _IN_YAML.get(name.casefold(), ())]
    else:
        least = given
        meant = [lower.index(one) for two, one in POSITIVE.items() if sorted(two) == sorted(lower)]
    if len(meant) == 1:
        return meant[0], least
    lines = " or ".join(f"threshold: {{{in_yaml([name])[1:-1]}: {least}}}" for name in pool.classes[:2])
    rule = f"its threshold must name one of the classes {listed(pool.classes)}"
    raise InvalidInput(Problem(where, rule, str(given), f"write {lines}"))
