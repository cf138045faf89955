"""The linear head of a student that the runner `encoder` serves."""

from __future__ import annotations

import warnings
from abc import abstractmethod
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.members.students.logistic import logistic_regression
from coe.members.students.recipe import Recipe, TrainingSet
from coe.types import FloatArray, Member, Pool, Probabilities

UNSEEN_CLASS_LOGIT = -1e4
"""The logit of a class that the reference never answered."""


def inverse_penalty(classes: int) -> float:
    """scikit-learn's `C` for features of unit length: more classes have fewer rows each, and need larger weights."""
    return float(np.clip(0.4 * classes, 3, 30))


def centered_logits(probs: Probabilities) -> FloatArray:
    """Return the logits of probabilities, with a mean of 0 in each row."""
    logits = np.log(np.maximum(probs, 1e-9))
    return np.asarray(logits - logits.mean(axis=1, keepdims=True))


def write_linear_head(features: NDArray[Any], data: TrainingSet, folder: Path, *, is_normalized: bool) -> None:
    """Fit a linear head to an encoder's features, and write it into a student's folder."""
    from coe.members.runners.encoder_layers import unit_length
    from coe.members.runners.encoder_runner import HEAD

    features = unit_length(features) if is_normalized else features
    weight, bias = fit_linear_head(features, data, is_normalized=is_normalized)

    arrays: dict[str, Any] = {"weight": weight.astype(np.float32), "bias": bias.astype(np.float32)}
    np.savez(folder / HEAD, **arrays, is_normalised=is_normalized)


def fit_linear_head(features: NDArray[Any], data: TrainingSet, *, is_normalized: bool) -> tuple[FloatArray, FloatArray]:
    """Fit ridge regression to the reference's logits if it has any, or else logistic regression to its answers.

    Returns:
        The weights, of shape (classes, features), and the bias of each class.
    """
    from sklearn.exceptions import ConvergenceWarning
    from sklearn.linear_model import RidgeCV

    classes = len(data.pool.classes)

    if data.probs is not None:
        model = RidgeCV(np.logspace(-4, 2, 7)).fit(features, _target_logits(data, is_normalized=is_normalized))
        weight = np.atleast_2d(model.coef_)
        bias = model.intercept_
    else:
        with warnings.catch_warnings(action="ignore", category=ConvergenceWarning):
            model = logistic_regression(inverse_penalty(classes), max_iter=300).fit(features, data.answers)

        weight = np.zeros((classes, features.shape[1]))
        bias = np.full(classes, UNSEEN_CLASS_LOGIT)
        bias[model.classes_] = 0.0
        scored = model.classes_[-len(model.coef_) :]  # of two classes only the second has weights
        weight[scored] = model.coef_
        bias[scored] = model.intercept_

    return weight, bias


def _target_logits(data: TrainingSet, *, is_normalized: bool) -> FloatArray:
    assert data.probs is not None
    if not data.pool.labels:
        return centered_logits(data.probs)

    # The logits are linear in the reference's own features, which a limit would spoil.
    return data.label_logits() if is_normalized else data.label_logits(max_logit=np.inf)


class EncoderRecipe(Recipe):
    """A tokenizer and an encoder that are taken as they are, and a head that is trained."""

    normalizes_features = True
    """Whether features get unit length; those of the reference do not, since its head is linear in them."""

    @abstractmethod
    def write_encoder(self, data: TrainingSet, folder: Path) -> None:
        """Write the tokenizer, and the token table or the ONNX graphs."""

    def write_head(self, data: TrainingSet, folder: Path) -> None:
        """Train a head on the encoder in the folder, and write it there. By default it is linear."""
        from coe.members.runners.encoder_runner import Encoder

        write_linear_head(Encoder(folder).encode(data.texts), data, folder, is_normalized=self.normalizes_features)

    def train(self, data: TrainingSet, folder: Path) -> None:
        self.write_encoder(data, folder)
        self.write_head(data, folder)

    def retrain(self, data: TrainingSet, trained: Path, folder: Path) -> None:
        """Train only a new head. The encoder's files stay the same, so its stored embeddings are used."""
        for path in trained.iterdir():
            if path.suffix != ".npz":
                (folder / path.name).symlink_to(path.resolve())
        self.write_head(data, folder)

    def member_fields(self, reference: Member, pool: Pool, folder: str) -> dict[str, Any]:  # noqa: ARG002
        return {"runner": "encoder", "weights": folder}
