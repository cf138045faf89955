"""Students of a multi-label model. They regress its logit for each label, and keep its thresholds."""

from __future__ import annotations

import warnings
from abc import abstractmethod
from pathlib import Path
from typing import Any

import numpy as np
from scipy.special import logit

from coe.members.label_scores import SetCodec
from coe.students.ngrams import FILE, ngram_steps
from coe.students.recipe import Recipe, TrainingSet
from coe.types import Member, Pool
from coe.types.pool import LabelOutputs

MIN_SCORE = 1e-3
"""Scores are clipped to this distance from 0 and 1, so that the fit is not spent on labels that are beyond doubt."""


class LabelRecipe(Recipe):
    """A scikit-learn regressor of the reference model's logits."""

    @abstractmethod
    def regressor(self, seed: int) -> Any:
        """Return the unfitted estimator."""

    def train(self, data: TrainingSet, folder: Path) -> None:
        """Fit the regressor to the scores that the reference model's outputs carry."""
        from sklearn.exceptions import ConvergenceWarning

        from coe.members.runners.sklearn_runner import save_estimator

        assert data.probs is not None
        scores, _ = SetCodec(data.reference, data.pool).decode(data.probs, data.answers)
        logits = logit(np.clip(scores, MIN_SCORE, 1 - MIN_SCORE))

        model = self.regressor(data.seed)
        with warnings.catch_warnings(action="ignore", category=ConvergenceWarning):
            model.fit(data.texts if data.pool.is_text else data.x, logits if logits.shape[1] > 1 else logits[:, 0])
        save_estimator(model, folder / FILE)

    def member_fields(self, reference: Member, pool: Pool, folder: str) -> dict[str, Any]:
        """Return the fields of a scikit-learn model that has only the pool's labels."""
        assert reference.label_outputs is not None
        outputs = LabelOutputs(names=pool.labels, thresholds=reference.label_outputs.thresholds, is_regressor=True)
        return {"runner": "sklearn", "weights": f"{folder}/{FILE}", "label_outputs": outputs}


class LabelNgrams(LabelRecipe):
    """Ridge regression on hashed n-grams of words and characters."""

    name = "ngrams"

    def applies(self, reference: Member, pool: Pool) -> bool:  # noqa: ARG002
        """Return whether the items are texts."""
        return pool.is_text

    def regressor(self, seed: int) -> Any:
        """Return the n-gram pipeline."""
        from sklearn.linear_model import Ridge
        from sklearn.pipeline import make_pipeline

        return make_pipeline(*ngram_steps(), Ridge(random_state=seed))


class LabelMlp(LabelRecipe):
    """A small neural network on standardized numbers."""

    name = "mlp"

    def applies(self, reference: Member, pool: Pool) -> bool:  # noqa: ARG002
        """Return whether the items are rows of numbers."""
        return pool.input_dtype == "float32" and len(pool.input_shape) == 1

    def regressor(self, seed: int) -> Any:
        """Return the network behind its preprocessing."""
        from sklearn.impute import SimpleImputer
        from sklearn.neural_network import MLPRegressor
        from sklearn.pipeline import make_pipeline
        from sklearn.preprocessing import StandardScaler

        network = MLPRegressor(hidden_layer_sizes=(64,), learning_rate_init=0.01, random_state=seed)
        return make_pipeline(SimpleImputer(), StandardScaler(), network)
