"""The rule that a model answers each item with one of its classes, and the refusals of models that do not."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np

from coe.errors import InvalidInput, Problem, Remedy
from coe.io.data.labels import listed
from coe.members.label_scores import ADD_MULTI_LABEL
from coe.members.scores import ADD_THRESHOLD, UnexpectedScore
from coe.types import IntArray


def no_classifier(where: str, *, is_multi_label: bool, found: str, remedy: str = "") -> InvalidInput:
    """The refusal of a multi-label model, or else of a regressor."""
    if is_multi_label:
        rule = "is a multi-label model, but must give one answer per item"
        remedy = Remedy(
            ADD_MULTI_LABEL, "; boosted trees must then be called from a function that returns their scores"
        )
        return InvalidInput(Problem(where, rule, found, remedy))

    remedy = Remedy(ADD_THRESHOLD, "; or ", remedy or "train a classifier")
    return UnexpectedScore(Problem(where, "is a regressor, not a classifier", found, remedy))


def places_in(classes: Sequence[Any], answers: Any, where: str) -> IntArray:
    """The positions of a model's answers among its own classes; `InvalidInput` for an answer that is none of them."""
    place = {name: number for number, name in enumerate(np.asarray(classes).tolist())}
    given = np.asarray(answers).reshape(-1).tolist()
    try:
        return np.array([place[answer] for answer in given], dtype=np.int64)
    except KeyError as error:
        rule = f"its `predict` must return one of its classes {listed(list(map(str, place)))}"
        remedy = "call it from a function, and return a row of zeros to abstain"
        raise InvalidInput(Problem(where, rule, str(error), remedy)) from None
