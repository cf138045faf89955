"""The scores and the answers of scikit-learn's `SVC` from one pass over its support vectors.

`predict` and `decision_function` each compute the whole kernel matrix. `predict` is not the argmax of
`decision_function`, because they break tied votes differently. Both follow from the one-vs-one decision values.
"""

from __future__ import annotations

import copy
from collections.abc import Sequence
from typing import Any

import numpy as np

from coe.types import FloatArray, IntArray


def is_libsvm_classifier(estimator: Any) -> bool:
    """Return whether an estimator is `SVC` or `NuSVC` itself. A subclass may predict differently."""
    kind = type(estimator)
    return kind.__module__.startswith("sklearn.") and kind.__name__ in ("SVC", "NuSVC")


def margins_and_answers(chain: Sequence[Any], inputs: Any) -> tuple[FloatArray, IntArray]:
    """Return the result of `decision_function`, and that of `predict` as positions in `classes_`.

    Args:
        chain: Nested pipelines and searches, from the outermost to the support vector machine.
        inputs: The inputs of the outermost estimator.
    """
    *wrappers, svm = chain
    for wrapper in wrappers:
        for _, step in getattr(wrapper, "steps", ())[:-1]:
            if step not in (None, "passthrough"):
                inputs = step.transform(inputs)

    one_vs_one = copy.copy(svm)  # shares the support vectors
    one_vs_one.decision_function_shape = "ovo"
    decisions = one_vs_one.decision_function(inputs)
    if decisions.ndim == 1:
        return decisions, (decisions >= 0).astype(np.int64)

    # Each column of `decisions` belongs to a pair of classes, and is positive if the first one wins.
    class_count = len(svm.classes_)
    first, second = np.triu_indices(class_count, k=1)
    sums = _sum_by_class(decisions, -decisions, first, second)
    margins = _sum_by_class(decisions >= 0, decisions < 0, first, second) + sums / (3 * (np.abs(sums) + 1))
    if svm.break_ties:
        return margins, margins.argmax(axis=1)

    # In libsvm, a decision value of zero is a vote for the second class, and the lowest class wins a tie.
    votes = _sum_by_class(decisions > 0, decisions <= 0, first, second)
    return margins, votes.argmax(axis=1)


def _sum_by_class(for_first: Any, for_second: Any, first: IntArray, second: IntArray) -> FloatArray:
    """Add up values of shape (rows, pairs) for the first and the second class of each pair, giving (rows, classes)."""
    sums = np.zeros((len(for_first), second.max() + 1))
    for label in range(sums.shape[1]):
        sums[:, label] = for_first[:, first == label].sum(axis=1) + for_second[:, second == label].sum(axis=1)
    return sums
