"""What `coe.yaml` says of single classes: promises, shares of the queries, and the price of mistakes.

    each_class: within 5 points                          the most that may be lost of every class
    each_class: {fraud: within 2 points, other: 10%}     or of these
    each_class: auto                                     or of each rare class, as far as its rows allow
    prevalence: {fraud: 0.2%}                            the part of the queries that are fraud
    mistakes: {fraud: {none: 120 USD}}                   the price of answering `none` to a fraud

Names are those of the data, as YAML reads them: a class `no` may be written without quotation marks.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from typing import Annotated, Final, Literal

import numpy as np
import yaml
from pydantic import BeforeValidator

from coe.errors import InvalidInput, Problem, did_you_mean
from coe.project.quantities import share, usd
from coe.types.tables import PredictionTable

AUTO: Final = "auto"
ABOUT_EQUAL = 0.8
"""The rarest class as a part of the most frequent one, from which on a sample counts as balanced."""


def _limit(value: object) -> float:
    """``within 5 points``, ``5 points``, ``5%`` or 0.05."""
    text = re.sub(r"^\s*within\s+", "", value) if isinstance(value, str) else value
    try:
        return share(text)
    except ValueError:
        raise ValueError("must be written like 'within 5 points'") from None


def _limits(value: object) -> object:
    """One limit for all classes, or one for each that is named."""
    if isinstance(value, Mapping):
        return {str(name): _limit(own) for name, own in value.items()}
    return value if value in (None, AUTO) else _limit(value)


ClassLimits = Annotated[float | dict[str, float] | Literal["auto"] | None, BeforeValidator(_limits)]


def _shares(value: object) -> object:
    """Class -> its share of the queries."""
    if not isinstance(value, Mapping):
        raise ValueError("must map classes to their share of queries, such as {fraud: 0.2%}")
    return {str(name): share(part) for name, part in value.items()}


Prevalence = Annotated[dict[str, float], BeforeValidator(_shares)]


def _prices(value: object) -> object:
    """True class -> answer -> dollars."""
    if not isinstance(value, Mapping) or not all(isinstance(answers, Mapping) for answers in value.values()):
        raise ValueError(
            "must map the true class to the predicted class and its cost, such as {fraud: {none: 120 USD}}"
        )
    return {
        str(true): {str(answer): usd(price) for answer, price in answers.items()} for true, answers in value.items()
    }


MistakePrices = Annotated[dict[str, dict[str, float]], BeforeValidator(_prices)]


def named[T](where: str, given: Mapping[str, T], classes: Sequence[str]) -> dict[str, T]:
    """The same with the names that the classes have in the data. `InvalidInput` for one that is none of them."""
    spelled = {**{_in_yaml(name): name for name in classes}, **{name: name for name in classes}}
    for name in given:
        if name not in spelled:
            known = f"the classes are: {', '.join(classes[:8])}{'…' if len(classes) > 8 else ''}"
            remedy = did_you_mean(name, classes) or known
            raise InvalidInput(Problem(where, "is not a class in the data", f"'{name}'", remedy))
    return {spelled[name]: value for name, value in given.items()}


def is_balanced(table: PredictionTable) -> bool:
    """True where all classes are about equally frequent, as in samples that were balanced on purpose."""
    rows = np.bincount(table.labels)
    return len(rows) > 1 and int(rows.min()) >= ABOUT_EQUAL * int(rows.max())


def _in_yaml(name: str) -> str:
    """The key that a file gives for this name without quotation marks: ``false`` for no, ``1`` for 1."""
    try:
        return str(next(iter(json.loads(json.dumps({yaml.safe_load(name): 0})))))
    except yaml.YAMLError, TypeError:
        return name
