"""Exact conversion of numbers to an integer type, for inputs such as IDs that float32 would round."""

from __future__ import annotations

from typing import Any

import numpy as np
from numpy.typing import NDArray


def as_integers(values: NDArray[Any], dtype: str = "int64") -> NDArray[Any] | None:
    """Return the values in an integer type, or None if any of them is not an integer in that type's range.

    A float counts only below the size from which its type skips integers, because it may have been rounded.
    """
    if values.dtype == dtype:
        return values
    if values.dtype.kind not in "iuf" or not values.size:
        return None

    if values.dtype.kind == "f":
        exact_below = 2.0 ** (np.finfo(values.dtype).nmant + 1)
        if not (np.abs(values) < exact_below).all() or (values != np.floor(values)).any():
            return None

    limits = np.iinfo(dtype)
    fits = limits.min <= int(values.min()) and int(values.max()) <= limits.max
    return values.astype(dtype) if fits else None


def integer_rule(dtype: str) -> str:
    """Return the rule for values that `as_integers` rejects."""
    limits = np.iinfo(dtype)
    return f"must contain only integers from {limits.min} to {limits.max} ({dtype})"
