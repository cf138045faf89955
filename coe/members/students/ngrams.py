"""Logistic regression on hashed n-grams of words and characters. Nothing is downloaded."""

from __future__ import annotations

import warnings
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.members.students.linear_head import inverse_penalty
from coe.members.students.logistic import logistic_regression
from coe.members.students.recipe import Recipe, Targets, TrainingSet
from coe.members.students.soft_targets import weighted_copies
from coe.types import Member, Pool

WORD_FEATURES = 2**12
CHARACTER_FEATURES = 2**13
FILE = "model.skops"


def ngram_steps() -> list[Any]:
    """Return the unfitted steps from texts to their features."""
    from sklearn.feature_extraction.text import HashingVectorizer, TfidfTransformer
    from sklearn.pipeline import make_union

    counts = {"alternate_sign": False, "norm": None}
    words = HashingVectorizer(ngram_range=(1, 2), n_features=WORD_FEATURES, **counts)
    characters = HashingVectorizer(analyzer="char_wb", ngram_range=(2, 5), n_features=CHARACTER_FEATURES, **counts)
    return [make_union(words, characters), TfidfTransformer(sublinear_tf=True)]


def fit_ngrams(texts: Sequence[str], targets: Targets, classes: NDArray[Any]) -> Any:
    """Fit a pipeline from texts to the reference's probabilities if it has any, or else to its answers."""
    from sklearn.exceptions import ConvergenceWarning
    from sklearn.pipeline import make_pipeline

    pipeline = make_pipeline(*ngram_steps(), logistic_regression(inverse_penalty(len(np.unique(targets.answers)))))
    features = pipeline[:-1].fit_transform(texts)

    labels = targets.answers
    weights = None
    if targets.probs is not None:
        copied, labels, weights = weighted_copies(targets.probs)
        features = features[copied]

    with warnings.catch_warnings(action="ignore", category=ConvergenceWarning):
        pipeline[-1].fit(features, classes[labels], sample_weight=weights)
    return pipeline


class Ngrams(Recipe):
    """A linear model of any text."""

    name = "ngrams"
    learns_true_labels = True

    def applies(self, reference: Member, pool: Pool) -> bool:  # noqa: ARG002
        return pool.is_text

    def train(self, data: TrainingSet, folder: Path) -> None:
        from coe.members.runners.sklearn_runner import save_estimator

        pipeline = fit_ngrams(data.texts, Targets(data.answers, data.probs), np.array(data.pool.classes))
        save_estimator(pipeline, folder / FILE)

    def member_fields(self, reference: Member, pool: Pool, folder: str) -> dict[str, Any]:  # noqa: ARG002
        return {"runner": "sklearn", "weights": f"{folder}/{FILE}"}
