"""The argument `threshold` of `Project.create`, which turns the outputs of regressors into two classes."""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping
from dataclasses import replace
from numbers import Real
from typing import Any

import numpy as np

from coe.errors import InvalidInput, Problem
from coe.io.data.labels import listed, spelled
from coe.members.threshold import POSITIVE
from coe.project.objects.examples import Examples

Threshold = float | Mapping[str, float]
"""One threshold for all models, or one for each of some."""


def thresholds_by_model(threshold: Threshold | None, candidates: Collection[str]) -> dict[str, float]:
    """Return each model's threshold. `candidates` are the models that may return a score."""
    if threshold is None:
        return {}

    by_model = dict(threshold) if isinstance(threshold, Mapping) else dict.fromkeys(candidates, threshold)
    if not by_model or not set(by_model) <= set(candidates):
        rule = f"applies only to torch modules, functions and regressors, which are: {', '.join(candidates) or 'none'}"
        raise InvalidInput(Problem("threshold", rule, remedy="give other models a `threshold` in coe.yaml"))

    for value in map(_plain, by_model.values()):
        if isinstance(value, bool) or not isinstance(value, Real) or not math.isfinite(value):
            raise InvalidInput(Problem("threshold", "must be a finite number", repr(value)[:80]))
    return {name: float(value) for name, value in by_model.items()}


def with_class_labels(examples: Examples, thresholds: Collection[float]) -> Examples:
    """Return the examples with classes as their labels: 1 for a target that reaches the threshold, and else 0.

    Raises:
        InvalidInput: The labels are fractions and there is no threshold, or they do not give two classes.
    """
    y = examples.y
    if thresholds and len(examples.classes) not in (0, 2):
        raise InvalidInput(Problem("classes", "must be two names if there is a threshold", listed(examples.classes)))
    if y is None or y.ndim > 1:
        return examples

    if not thresholds:
        _check_no_fractions(y)
        return examples
    if y.dtype.kind not in "fiu" or set(y.tolist()) in ({0, 1}, {-1, 1}):
        _check_order_is_known(examples)
        return examples

    if len(set(thresholds)) > 1:
        remedy = "pass classes as the labels, such as `y >= 4.5`"
        raise InvalidInput(Problem("threshold", "must be the same for all models to divide the labels", remedy=remedy))
    if not np.isfinite(y).all():
        found = f"none in row {np.isfinite(y).argmin()}"
        raise InvalidInput(Problem("data", "must have a label for every row", found, "remove the unlabeled rows"))

    threshold = min(thresholds)
    is_high = y >= threshold
    if is_high.all() or not is_high.any():
        rule = f"must lie among the labels, which are from {y.min():g} to {y.max():g}"
        raise InvalidInput(Problem("threshold", rule, f"{threshold:g}"))
    return replace(examples, y=is_high.astype(np.int64))


def threshold_keys(threshold: float, examples: Examples) -> dict[str, Any]:
    """Return the keys of a model's entry that compare its output, as it is, with a threshold."""
    return {"threshold": {examples.classes[1]: threshold} if examples.classes else threshold, "score": "raw"}


def _plain(value: Any) -> Any:
    """Return a tensor or array of one number as that number."""
    return value.item() if getattr(value, "shape", None) == () else value


def _check_no_fractions(y: Any) -> None:
    if y.dtype.kind == "f" and len(fractions := y[np.isfinite(y) & (y != np.floor(y))]):
        remedy = (
            f"for a regression, pass the output from which you act, such as threshold={np.nanmedian(y):.3g}: "
            "a cascade answers whether that is reached. If the entries have their own, pass `y >= threshold`"
        )
        raise InvalidInput(Problem("data", "must have classes as its labels", f"{fractions[0]:g}", remedy))


def _check_order_is_known(examples: Examples) -> None:
    assert examples.y is not None
    names = sorted(set(map(spelled, examples.y.tolist())))
    if not examples.classes and tuple(sorted(name.casefold() for name in names)) not in POSITIVE:
        rule = "must name the class below the threshold, and then the other one"
        raise InvalidInput(Problem("classes", rule, remedy=f"pass classes={names[:2]} or classes={names[1::-1]}"))
