"""Students of a fitted scikit-learn estimator, as estimators themselves."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.members.students.first_trees import FirstTrees, first_trees
from coe.members.students.mlp import Mlp, fit_mlp
from coe.members.students.ngrams import Ngrams, fit_ngrams
from coe.members.students.recipe import Targets, UnsuitableModel
from coe.members.students.soft_targets import soft_targets
from coe.types.pool import STUDENT


def fit_students(
    estimator: Any, rows: Any, classes: NDArray[Any], label_rows: Callable[[Any], Targets], seed: int
) -> dict[str, Any]:
    """Return students by name, for texts, an array or a DataFrame. `label_rows` runs the estimator."""
    answers, probs = label_rows(rows)
    targets = Targets(answers, soft_targets(answers, probs))

    students = {}
    with suppress(UnsuitableModel):
        students[FirstTrees.name] = first_trees(estimator)
    if np.ndim(rows) == 1:
        students[Ngrams.name] = fit_ngrams(list(rows), targets, classes)
    elif hasattr(rows, "iloc") or (rows.ndim == 2 and rows.dtype.kind in "fiub"):
        with suppress(UnsuitableModel):
            students[Mlp.name] = fit_mlp(rows, targets, classes, label_rows, seed)
    return {STUDENT + name: student for name, student in students.items()}
