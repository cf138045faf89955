"""The forms in which a user's function may return the labels of a multi-label project."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from numbers import Number
from typing import Any

import numpy as np

from coe.errors import InvalidInput, Problem, did_you_mean, model_location
from coe.io.data.labels import listed, spelled
from coe.members.label_scores import checked_scores
from coe.types import Member, Probabilities


def function_scores(result: Any, member: Member) -> Probabilities:
    """Return `checked_scores` for the result of a user's function.

    Args:
        result: An array, a column of scores for each label's name, or one entry per item. An entry has scores by name,
            the dictionaries of a Hugging Face pipeline, or the names of the labels that apply.
        member: The model.
    """
    assert member.label_outputs is not None
    names = member.label_outputs.names

    if hasattr(result, "keys") and all(isinstance(key, str) for key in result):  # a dictionary or a data frame
        return checked_scores(np.column_stack(_in_order(dict(result), member)), member)
    if isinstance(result, np.ndarray) or not isinstance(result, Sequence):
        return checked_scores(result, member)

    rows = []
    for entry in result:
        if isinstance(entry, Mapping):
            rows.append(_in_order(entry, member))
        elif not isinstance(entry, list | tuple | set) or any(isinstance(value, Number | np.bool_) for value in entry):
            rows.append(entry)
        elif any(isinstance(value, Mapping) for value in entry):
            rows.append(_in_order({value.get("label"): value.get("score") for value in entry}, member))
        else:
            _check_known(entry, member)
            rows.append([name in entry for name in names])
    return checked_scores(rows, member)


def _in_order(by_label: Mapping[Any, Any], member: Member) -> list[Any]:
    assert member.label_outputs is not None
    values = {spelled(label): value for label, value in by_label.items()}

    for label in member.label_outputs.names:
        if label not in values:
            remedy = did_you_mean(label, list(values)) or "return all scores, as a pipeline does with `top_k=None`"
            rule = f"must return a score for '{label}'"
            raise InvalidInput(Problem(model_location(member.name), rule, listed(list(values)), remedy))
    return [values[label] for label in member.label_outputs.names]


def _check_known(labels: Iterable[Any], member: Member) -> None:
    assert member.label_outputs is not None
    names = member.label_outputs.names

    for label in labels:
        if label not in names:
            remedy = did_you_mean(str(label), names) or "list all of its labels under `data.classes`"
            rule = f"must return labels among {listed(names)}"
            raise InvalidInput(Problem(model_location(member.name), rule, repr(label), remedy))
