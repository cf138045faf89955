"""Students of a fitted scikit-learn estimator, as estimators themselves."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.students.first_trees import FirstTrees, first_trees
from coe.students.mlp import Mlp, trained_mlp
from coe.students.ngrams import Ngrams, trained_ngrams
from coe.students.recipe import Unsuitable
from coe.types.pool import STUDENT


def students_of(estimator: Any, rows: Any, answers: NDArray[Any], seed: int) -> dict[str, Any]:
    """Name -> fitted student. rows: texts, an array or a DataFrame, with the estimator's `answers`."""
    students = {}
    with suppress(Unsuitable):
        students[FirstTrees.name] = first_trees(estimator)
    if np.ndim(rows) == 1:
        students[Ngrams.name] = trained_ngrams(list(rows), answers.tolist())
    elif hasattr(rows, "iloc") or (rows.ndim == 2 and rows.dtype.kind in "fiub"):
        with suppress(Unsuitable):
            students[Mlp.name] = trained_mlp(rows, answers, estimator.predict, seed)
    return {STUDENT + name: student for name, student in students.items()}
