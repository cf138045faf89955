"""Passes the keyword arguments of `CascadeClassifier.fit` on to its estimators."""

from __future__ import annotations

import inspect
from annotationlib import Format
from collections.abc import Collection, Mapping
from typing import Any

import numpy as np
from sklearn import get_config

from coe.types import IntArray

WEIGHT = "sample_weight"


class FitParams:
    """The arguments `sample_weight`, which all estimators get, and ``NAME__PARAMETER``, which one gets.

    Raises:
        TypeError: An argument has neither form.
        ValueError: There is not one weight per row.
    """

    def __init__(self, params: Mapping[str, Any], names: Collection[str], row_count: int) -> None:
        self._params = {key: value for key, value in params.items() if value is not None}

        for key, value in self._params.items():
            if key != WEIGHT and not any(key.startswith(f"{name}__") for name in names):
                raise TypeError(
                    f"fit got an unexpected argument '{key}'; name its estimator, as in {[*names][-1]}__{key}"
                )
            if _is_weight(key) and np.shape(value) != (row_count,):
                raise ValueError(f"{key} must have shape ({row_count},), got {np.shape(value)}")

    @property
    def has_weights(self) -> bool:
        return any(map(_is_weight, self._params))

    def for_estimator(self, name: str, estimator: Any, rows: IntArray | slice) -> dict[str, Any]:
        """Return the arguments for training an estimator on some of the rows."""
        params = {_weight_key(name, estimator): self._params[WEIGHT]} if WEIGHT in self._params else {}

        prefix = f"{name}__"
        params |= {key.removeprefix(prefix): value for key, value in self._params.items() if key.startswith(prefix)}
        return {key: np.asarray(value)[rows] if _is_weight(key) else value for key, value in params.items()}


def _is_weight(key: str) -> bool:
    return key.rpartition("__")[2] == WEIGHT


def _weight_key(name: str, estimator: Any) -> str:
    """Return the argument by which an estimator, or the last step of a pipeline, takes weights."""
    if hasattr(estimator, "steps") and not get_config()["enable_metadata_routing"]:
        step, last = estimator.steps[-1]
        return f"{step}__{_weight_key(name, last)}"

    parameters = inspect.signature(estimator.fit, annotation_format=Format.FORWARDREF).parameters
    if WEIGHT not in parameters and all(value.kind != value.VAR_KEYWORD for value in parameters.values()):
        raise TypeError(f"{name} does not support {WEIGHT}; pass it to the other estimators as NAME__{WEIGHT}")
    return WEIGHT
