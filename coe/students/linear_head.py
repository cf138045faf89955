"""The linear head of a student that the runner `encoder` serves."""

from __future__ import annotations

import warnings
from abc import abstractmethod
from pathlib import Path
from typing import Any

import numpy as np

from coe.students.recipe import Lesson, Recipe
from coe.types import Member, Pool

NEVER = -1e4
"""The logit of a class that the reference never answered."""


def inverse_penalty(classes: int) -> float:
    """scikit-learn's `C` for features of unit length: more classes have fewer rows each, and need larger weights."""
    return float(np.clip(0.4 * classes, 3, 30))


class EncoderRecipe(Recipe):
    """A tokenizer and an encoder that are taken as they are, and a linear head that is trained."""

    is_normalised = True
    """True where features get unit length; False for those of the reference itself, whose head is linear in them."""

    @abstractmethod
    def write_encoder(self, lesson: Lesson, folder: Path) -> None:
        """Write the tokenizer, and the token table or the ONNX graph."""

    def train(self, lesson: Lesson, folder: Path) -> None:
        """Ridge regression on the reference's logits where it has probabilities, else logistic regression on its answers."""
        from sklearn.exceptions import ConvergenceWarning
        from sklearn.linear_model import LogisticRegression, RidgeCV

        from coe.members.runners.encoder_runner import HEAD, Encoder, unit_length

        self.write_encoder(lesson, folder)
        features = Encoder(folder).encode(lesson.x[:, 0].tolist())
        features = unit_length(features) if self.is_normalised else features
        classes = len(lesson.pool.classes)
        if lesson.probs is not None:
            logits = np.log(np.maximum(lesson.probs, 1e-9))
            model = RidgeCV(np.logspace(-4, 2, 7)).fit(features, logits - logits.mean(axis=1, keepdims=True))
            weight, bias = model.coef_, model.intercept_
        else:
            with warnings.catch_warnings(action="ignore", category=ConvergenceWarning):
                model = LogisticRegression(C=inverse_penalty(classes), max_iter=300).fit(features, lesson.answers)
            weight, bias = np.zeros((classes, features.shape[1])), np.full(classes, NEVER)
            bias[model.classes_] = 0.0
            scored = model.classes_[-len(model.coef_) :]  # of two classes only the second has weights
            weight[scored], bias[scored] = model.coef_, model.intercept_
        arrays: dict[str, Any] = {"weight": weight.astype(np.float32), "bias": bias.astype(np.float32)}
        np.savez(folder / HEAD, **arrays, is_normalised=self.is_normalised)

    def member(self, reference: Member, pool: Pool, folder: str) -> dict[str, Any]:  # noqa: ARG002
        return {"runner": "encoder", "weights": folder}
