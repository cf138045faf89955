"""Training of heads with a learned deferral score; `coe.members.runners.encoder_gated` serves them.

The heads are ridge regressions in dual form. This gives each training row's leave-one-out prediction for free, so the
gate learns from errors like those on new rows, and no rows need to be set aside for it.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from coe.members.students.linear_head import centered_logits
from coe.members.students.recipe import TrainingSet
from coe.members.students.ridge import KernelRidge, RidgeFit
from coe.types import BoolArray, FloatArray, IntArray

if TYPE_CHECKING:
    from coe.members.runners.encoder_gated import EncodedTexts, Features

MAX_EXAMPLES = 6000
"""The most rows to which a head compares a text. This bounds its size and its serving time; all rows train it."""
JOINT_PENALTY = 1.0
KERNEL_PENALTY = 0.2
ERROR_PENALTY_FACTOR = 10.0
"""Squared errors are noisier than class scores, so their regression has a larger penalty."""


def train_joint_head(data: TrainingSet, folder: Path) -> None:
    """Fit one linear model to the n-grams and the embeddings of the encoder in `folder`, and write it there."""
    from coe.members.runners.encoder_gated import NGRAM_BUCKETS, JointFeatures, ngram_buckets
    from coe.members.runners.encoder_runner import Encoder

    texts = Encoder(folder).encode_with_ids(data.texts)

    buckets = np.concatenate([ngram_buckets(ids)[0] for ids in texts.ids])
    document_counts = np.bincount(buckets, minlength=2 * NGRAM_BUCKETS)
    features = JointFeatures(idf=(np.log((1 + len(data.x)) / (1 + document_counts)) + 1).astype(np.float32))

    ngrams = features.ngram_matrix(texts.ids)
    examples = data.sampled_rows(MAX_EXAMPLES)
    example_ngrams = ngrams[examples].T
    example_embeddings = texts.embeddings[examples].T

    def similarities(rows: IntArray | slice) -> NDArray[Any]:
        return np.asarray((ngrams[rows] @ example_ngrams).toarray() + texts.embeddings[rows] @ example_embeddings + 1)

    targets = np.eye(len(data.pool.classes))[data.answers] if data.probs is None else centered_logits(data.probs)
    fit = _fit_scores_and_error(KernelRidge(similarities, len(targets), examples), targets, JOINT_PENALTY)

    weight = np.vstack([example_ngrams @ fit.dual, example_embeddings @ fit.dual, fit.dual.sum(axis=0)])
    gate = _fit_gate(features, texts, fit.held_out, data)
    _save(folder, weight=weight, idf=features.idf, **gate)


def train_kernel_head(data: TrainingSet, folder: Path, *, is_centered: bool = False) -> None:
    """Fit a kernel regression to the embeddings of the encoder in `folder`, and write it there.

    A language model chooses among the classes by their names, so each name is one more example of its class.

    Args:
        data: The training set.
        folder: The student's folder.
        is_centered: Whether to subtract the mean embedding. That suits an encoder whose embeddings are all similar.
    """
    from coe.members.runners.encoder_gated import KernelFeatures
    from coe.members.runners.encoder_runner import Encoder

    encoder = Encoder(folder)
    texts = encoder.encode_with_ids(data.texts)
    names = encoder.encode_with_ids(_as_phrases(data.pool.classes))

    centering = {}
    if is_centered:
        centering["center"] = texts.embeddings.mean(axis=0)
        texts = texts.centered(centering["center"])
        names = names.centered(centering["center"])
    class_names = names.embeddings

    embeddings = np.vstack([texts.embeddings, class_names])
    examples = np.concatenate([data.sampled_rows(MAX_EXAMPLES), np.arange(len(data.x), len(embeddings))])
    features = KernelFeatures(embeddings[examples], class_names)
    regression = KernelRidge(lambda rows: features.kernel(embeddings[rows]), len(embeddings), examples)

    one_hot = np.eye(len(class_names))
    targets = np.vstack([one_hot[data.answers], one_hot])
    fit = _fit_scores_and_error(regression, targets, KERNEL_PENALTY)

    gate = _fit_gate(features, texts, fit.held_out[: len(data.x)], data)
    _save(folder, weight=fit.dual, examples=features.examples, class_names=class_names, **centering, **gate)


def _fit_scores_and_error(regression: KernelRidge, targets: FloatArray, penalty: float) -> RidgeFit:
    """Fit the class scores, and as a last output their squared error on new rows."""
    scores = regression.fit(targets, penalty)
    squared_errors = ((scores.held_out - targets) ** 2).sum(axis=1, keepdims=True)
    error = regression.fit(squared_errors, ERROR_PENALTY_FACTOR * penalty)
    return RidgeFit(np.hstack([scores.dual, error.dual]), np.hstack([scores.held_out, error.held_out]))


def _fit_gate(features: Features, texts: EncodedTexts, held_out: FloatArray, data: TrainingSet) -> dict[str, Any]:
    """Return the weight and bias of a logistic regression that predicts agreement with the reference model."""
    from sklearn.linear_model import LogisticRegression

    scores = held_out[:, :-1]
    inputs = features.gate_inputs(texts, scores, error=held_out[:, -1])
    agrees: BoolArray = scores.argmax(axis=1) == data.answers
    scale = np.maximum(inputs.std(axis=0), 1e-6)

    if agrees.all() or not agrees.any():
        # There is nothing to learn from, so the gate follows its first input, the lead of the answer.
        return {"gate_weight": np.eye(len(scale))[0] / max(inputs[:, 0].mean(), 1e-6), "gate_bias": 0.0}

    mean = inputs.mean(axis=0)
    model = LogisticRegression(max_iter=300).fit((inputs - mean) / scale, agrees)
    weight = model.coef_[0] / scale
    return {"gate_weight": weight, "gate_bias": model.intercept_[0] - weight @ mean}


def _as_phrases(class_names: Sequence[str]) -> list[str]:
    return [name.replace("_", " ") for name in class_names]


def _save(folder: Path, **arrays: Any) -> None:
    from coe.members.runners.encoder_gated import GATED_HEAD

    stored: dict[str, Any] = {name: np.asarray(array, dtype=np.float32) for name, array in arrays.items()}
    np.savez(folder / GATED_HEAD, **stored)
