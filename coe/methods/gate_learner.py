"""Logistic gates: a weighted sum of a tier's features, fitted in milliseconds by Newton's method. Needs only NumPy.

This is the cross-entropy gate of IDK cascades without a hidden layer. It is fast enough for a search, in which many
tiers need a gate each.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

import numpy as np

from coe.cascade.rules import Rule
from coe.methods.gate_features import matrix
from coe.methods.gates import SCHEME, Gate, form, save, sigmoid
from coe.types import BoolArray, FloatArray
from coe.types.pool import GATES
from coe.types.tables import Outputs

FEATURES = ("log_odds", "margin", "entropy", "top", "each", "vote_share", "disagreement")
FEW_CLASSES = 32
"""The most classes with which the gate also gets the class that each member gave."""
RIDGE = 1.0
"""Penalty of the squared weights, which keeps a gate finite where right and wrong can be separated without error."""
_STEPS = 25


@dataclass(frozen=True)
class LogisticGateLearner:
    """Fits gates for `coe.cascade.thresholds`, which predict whether a tier agrees with the reference model.

    Attributes:
        folder: The project's folder. It must be on the import path, where the files of gates are looked up.
    """

    folder: Path

    def fit(self, outputs: Outputs, agrees: BoolArray) -> Rule:
        """Return a gate without storing it."""
        return logistic_gate(outputs, agrees)

    def fit_and_store(self, outputs: Outputs, agrees: BoolArray) -> str:
        """Store a gate, and return the name of its rule.

        The file is named after its content, so a new search never replaces the gate of a running service.
        """
        staging = self.folder / GATES / ".new.safetensors"
        staging.parent.mkdir(parents=True, exist_ok=True)
        digest = save(staging, logistic_gate(outputs, agrees)).rpartition("#")[2]

        name = f"{GATES}/{digest}.safetensors"
        staging.replace(self.folder / name)
        return f"{SCHEME}:{name}#{digest}"


def logistic_gate(outputs: Outputs, right: BoolArray) -> Gate:
    """The gate whose score estimates the probability that the tier's answer is right; right: (items,).

    Trained on the outputs of all of the tier's voters, carried ones included.
    """
    classes, top_k = form(outputs)
    features = (*FEATURES, "answers") if 0 < classes <= FEW_CLASSES else FEATURES
    x = matrix(outputs, features)
    mean, scale = x.mean(axis=0), x.std(axis=0)
    scale = np.where(scale > 1e-9, scale, 1.0)
    weights = _fitted(_with_ones((x - mean) / scale), right.astype(np.float64))
    return Gate(
        features=features,
        mean=mean,
        scale=scale,
        layers=((weights[None, :-1].copy(), weights[-1:].copy()),),
        members=outputs.answers.shape[1],
        classes=classes,
        top_k=top_k,
        method="logistic",
    )


def _with_ones(x: FloatArray) -> FloatArray:
    return np.concatenate([x, np.ones((len(x), 1))], axis=1)


def _fitted(x: FloatArray, y: FloatArray) -> FloatArray:
    """Minimize the penalized cross-entropy by Newton's method with step halving. The last weight has no penalty."""
    penalty = np.full(x.shape[1], RIDGE)
    penalty[-1] = 1e-6
    weights = np.zeros(x.shape[1])
    value = _loss(x, y, weights, penalty)
    for _ in range(_STEPS):
        p = sigmoid(x @ weights)
        gradient = x.T @ (p - y) + penalty * weights
        curvature = (x * (p * (1 - p))[:, None]).T @ x + np.diag(penalty)
        step = np.linalg.solve(curvature, gradient)
        size = 1.0
        while size > 1e-4 and _loss(x, y, weights - size * step, penalty) > value:
            size /= 2
        weights = weights - size * step
        before, value = value, _loss(x, y, weights, penalty)
        if before - value < 1e-9 * len(y):
            break
    return weights


def _loss(x: FloatArray, y: FloatArray, weights: FloatArray, penalty: FloatArray) -> float:
    odds = x @ weights
    return float((np.logaddexp(0.0, odds) - y * odds).sum() + 0.5 * (penalty * weights**2).sum())
