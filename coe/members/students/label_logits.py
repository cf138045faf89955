"""Students of a multi-label model. They regress its logit for each label, and keep its thresholds."""

from __future__ import annotations

import warnings
from abc import abstractmethod
from pathlib import Path
from typing import Any

from coe.members.students.ngrams import FILE, ngram_steps
from coe.members.students.recipe import Recipe, TrainingSet
from coe.types import Member, Pool


class LabelRecipe(Recipe):
    """A scikit-learn regressor of the reference model's logits."""

    learns_classes = False
    learns_labels = True

    @abstractmethod
    def regressor(self, seed: int) -> Any:
        """Return the unfitted estimator."""

    def train(self, data: TrainingSet, folder: Path) -> None:
        """Fit the regressor to the scores that the reference model's outputs carry."""
        from sklearn.exceptions import ConvergenceWarning

        from coe.members.runners.sklearn_runner import save_estimator

        logits = data.label_logits()
        model = self.regressor(data.seed)
        with warnings.catch_warnings(action="ignore", category=ConvergenceWarning):
            model.fit(data.texts if data.pool.is_text else data.x, logits if logits.shape[1] > 1 else logits[:, 0])
        save_estimator(model, folder / FILE)

    def member_fields(self, reference: Member, pool: Pool, folder: str) -> dict[str, Any]:  # noqa: ARG002
        """Return the fields of a scikit-learn model."""
        return {"runner": "sklearn", "weights": f"{folder}/{FILE}"}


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
