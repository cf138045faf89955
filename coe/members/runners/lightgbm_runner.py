"""A member that is a LightGBM model in its own file: `model.booster_.save_model("churn.txt")`.

Early stopping's best iteration is the last one in the file.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.errors import Unavailable
from coe.io.data.labels import softmax
from coe.members.runners.boosted_trees import BoostedTreesRunner
from coe.types import IntArray

try:
    import lightgbm  # type: ignore[import-untyped,import-not-found,unused-ignore]
except ImportError as error:
    raise Unavailable(f"runner 'lightgbm' needs LightGBM ({error}): pip install lightgbm") from error

PROBABILITIES = ("binary", "cross_entropy", "multiclass", "multiclassova")
"""Objectives whose models give probabilities."""
OWN = "custom"
"""LightGBM's word for an objective that is a function; its models give logits."""


class LightGBMRunner(BoostedTreesRunner):
    """A runner that loads the model in `weights`."""

    library = "LightGBM"
    saving = 'model.booster_.save_model("model.txt")'
    _model: Any = None

    def _read(self) -> tuple[Sequence[str], int]:
        model = lightgbm.Booster(model_file=self._path)
        objective = str(model.params.get("objective", OWN))
        if objective != OWN:  # a custom objective may be of either kind
            remedy = "train an LGBMClassifier"
            self._check_kind(
                is_classifier=objective in PROBABILITIES, objective=f"objective {objective}", remedy=remedy
            )
        self._gives_logits = objective == OWN
        self._model = model
        return model.feature_name(), max(2, model.num_model_per_iteration())

    def _categories(self, texts: Collection[int], given: Collection[int]) -> Mapping[int, Sequence[Any] | None]:
        """The file has the categories of a DataFrame's columns, but not which these are: ordered ones count as numbers there."""
        declared = sorted(self._model.params.get("categorical_feature") or [])
        known = self._model.pandas_categorical or []
        unnamed = set(texts).difference(given)
        for columns in (declared, sorted(texts), sorted(unnamed), sorted({*declared, *texts})):
            if len(columns) == len(known) and unnamed <= set(columns):
                return dict.fromkeys(declared) | dict(zip(columns, known, strict=True))
        if known and (unnamed or not set(declared) <= set(given)):
            rule = f"has {len(known)} categorical columns, which do not match the text columns of the data"
            raise self._invalid(rule, str(known)[:80], "train it on the data's columns unchanged")
        return dict.fromkeys(declared)

    def _probabilities(self, rows: NDArray[Any]) -> NDArray[Any]:
        values = np.asarray(self._model.predict(rows, num_threads=1))
        if not self._gives_logits:
            return values
        return softmax(values if values.ndim == 2 else np.stack([np.zeros(len(values)), values], axis=1))

    def _scores(self, rows: NDArray[Any]) -> NDArray[Any]:
        return np.asarray(self._model.predict(rows, num_threads=1))

    def _predicted(self, frame: Any) -> IntArray:
        values = np.asarray(self._model.predict(frame.to_numpy(np.float64), num_threads=1))
        return np.asarray(
            values.argmax(axis=1) if values.ndim == 2 else values > (0 if self._gives_logits else 0.5), dtype=np.int64
        )

    def close(self) -> None:
        """Release the model."""
        self._model = None
