"""Validate the estimators and the data that `CascadeClassifier` receives."""

from __future__ import annotations

import re
import warnings
from collections import Counter
from collections.abc import Mapping
from typing import Any

import numpy as np
from numpy.typing import NDArray
from scipy.sparse import issparse
from sklearn.base import is_classifier
from sklearn.utils import check_array, get_tags
from sklearn.utils.validation import assert_all_finite

from coe.errors import InvalidInput
from coe.io.data.groups import group_names
from coe.io.data.labels import listed, one_each, spelled
from coe.members.prefit import is_prefit
from coe.members.runners.sklearn_runner import last_step

Groups = NDArray[np.str_] | None

_VALID_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.\-]*")
_META_ESTIMATOR_PARAMETERS = ("steps", "estimator", "estimators")


def estimators_by_name(estimators: Any) -> dict[str, Any]:
    """Return the estimators by name, in their given order.

    An estimator without a name is named after its class: ``logisticregression``, or ``svc-1`` and ``svc-2``.

    Raises:
        ValueError: If an entry is not a classifier, or if a name is invalid or repeated.
    """
    if hasattr(estimators, "fit"):
        estimators = [estimators]

    pairs = [entry if isinstance(entry, tuple) and len(entry) == 2 else (None, entry) for entry in estimators]
    if not pairs:
        raise ValueError("estimators must contain at least one classifier")
    for name, estimator in pairs:
        _check_entry(name, estimator)

    unnamed_counts = Counter(last_step(estimator).lower() for name, estimator in pairs if name is None)
    numbers: Counter[str] = Counter()
    by_name = {}
    for name, estimator in pairs:
        if name is None:
            class_name = last_step(estimator).lower()
            numbers[class_name] += 1
            name = class_name if unnamed_counts[class_name] == 1 else f"{class_name}-{numbers[class_name]}"

        if name in by_name:
            raise ValueError(f"two estimators are named '{name}'")
        by_name[name] = estimator
    return by_name


def warn_if_prefit(estimators: Mapping[str, Any]) -> None:
    """Warn that the certificate depends on the training rows of estimators that are already fitted."""
    if prefit := [name for name, estimator in estimators.items() if is_prefit(estimator)]:
        warnings.warn(
            f"Already trained (frozen or prefit), wholly or in part: {', '.join(prefit)}. `fit` cannot hold out "
            "rows from such an estimator, so the certificate is valid only if X contains none of its training "
            "rows, and no rows from their groups.",
            stacklevel=3,
        )


def warn_if_retrained(estimators: Mapping[str, Any]) -> None:
    """Warn that `fit` discards the training of estimators that are fitted but not frozen."""
    fitted = [name for name, estimator in estimators.items() if is_fitted(estimator) and not is_prefit(estimator)]
    if fitted:
        warnings.warn(
            f"Already fitted: {', '.join(fitted)}. `fit` trains new copies on half of X, and the certificate is about "
            "those copies. To certify the fitted models as they are, pass prefit=True.",
            stacklevel=3,
        )


def is_fitted(estimator: Any) -> bool:
    """Return whether a classifier has been trained."""
    classes = getattr(estimator, "classes_", None)
    return classes is not None and len(classes) > 0


def first_rejecting_nan(estimators: Any) -> Any:
    """Return the first estimator that rejects missing values, or None. Meta-estimators validate their own input."""
    for estimator in estimators_by_name(estimators).values():
        is_meta = any(hasattr(estimator, parameter) for parameter in _META_ESTIMATOR_PARAMETERS)
        if not is_meta and not get_tags(estimator).input_tags.allow_nan:
            return estimator
    return None


def check_finite(x: Any, estimators: Any) -> None:
    """Raise `ValueError` for infinities, and for missing values if any estimator rejects them.

    Otherwise a missing value would fail only if its row happened to be escalated to that estimator.
    """
    numbers = x.select_dtypes("number") if hasattr(x, "select_dtypes") else x

    strict = first_rejecting_nan(estimators)
    name = None if strict is None else type(strict).__name__
    assert_all_finite(np.asarray(numbers), allow_nan=strict is None, estimator_name=name, input_name="X")


def as_rows(x: Any) -> Any:
    """Return a pandas or polars DataFrame as one of pandas, and any other dense input as an array."""
    if hasattr(x, "to_pandas") and hasattr(x, "columns"):
        return x.to_pandas()
    if hasattr(x, "iloc"):
        return x
    if issparse(x):
        raise TypeError(
            "X is sparse, but dense data is required; convert it, or create the sparse features inside a pipeline"
        )

    is_text = isinstance(x, list | tuple) and len(x) > 0 and isinstance(x[0], str)
    array = np.asarray(x, dtype=object if is_text else None)

    if array.ndim < 2 and array.dtype.kind in "fiub":
        return check_array(array)  # raises scikit-learn's error, which explains how to reshape
    return array


def as_groups(groups: Any, row_count: int) -> Groups:
    """Return the group ID of each row. Raises `ValueError` for a wrong length or a missing value."""
    if groups is None:
        return None

    values = np.asarray(groups)
    if values.dtype.kind == "f" and (values[np.isfinite(values)] % 1).any():
        message = "groups has fractions. If these are weights, pass them by name: fit(X, y, sample_weight=weights)"
        warnings.warn(message, stacklevel=3)

    try:
        return group_names(groups, row_count)
    except InvalidInput as error:
        raise ValueError(str(error)) from None


def normalize_labels(y: NDArray[Any]) -> NDArray[Any]:
    """Merge labels that differ only in spelling, such as "yes" and "yes ", and warn if there are any."""
    spellings, spelling_indices = np.unique(y, return_inverse=True)
    class_indices, classes = one_each(spelling_indices, spellings.tolist())
    if len(classes) == len(spellings):
        return y

    changed = [f"'{label}'" for label in spellings.tolist() if spelled(label) != label]
    warnings.warn(
        "y has labels that differ only in surrounding spaces or Unicode normalization: "
        f"{listed(changed)} are normalized",
        stacklevel=3,
    )
    return np.asarray(np.array(classes)[class_indices])


def _check_entry(name: Any, estimator: Any) -> None:
    if isinstance(estimator, type) or not is_classifier(estimator):
        raise ValueError(f"estimators must be classifiers or (name, classifier) pairs, got {estimator!r:.80}")
    if name is not None and (not isinstance(name, str) or not _VALID_NAME.fullmatch(name)):
        raise ValueError(f"estimator names may contain only letters, digits, '-', '_' and '.', got {name!r}")
