"""Training on the reference model's probabilities (soft targets: Hinton et al. 2015, arXiv 1503.02531).

A student of hard answers learns only where the answer changes, and cannot tell a probability of 0.05 from one of 0.3.
The classifiers of scikit-learn and LightGBM take only labels, so this module gives them the cross-entropy with soft
targets in other ways. The results are ordinary models of those libraries.
"""

from __future__ import annotations

import math
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from coe.types import IntArray, Probabilities

MAX_COPIES = 5
"""Only this many of a row's most probable classes get a copy, which bounds the training time."""

BATCH_SIZE = 200
LEARNING_RATE = 0.005
"""The initial step size, which falls linearly to zero."""
MEAN_DECAY = 0.9
SQUARE_DECAY = 0.999


def soft_targets(answers: IntArray, probs: Probabilities | None) -> Probabilities | None:
    """Return the probabilities, or None if they are all one-hot or contradict the answers, as with a threshold."""
    if probs is None or probs.max(axis=1).min() == 1 or (probs.argmax(axis=1) != answers).any():
        return None
    return probs


class WeightedCopies(NamedTuple):
    """Labeled copies of rows, whose weighted log loss is the cross-entropy with the soft targets."""

    rows: IntArray
    labels: IntArray
    weights: Probabilities


def weighted_copies(probs: Probabilities) -> WeightedCopies:
    """Return a copy of each row for each of its most probable classes, weighted by that class's probability."""
    labels = np.argsort(-probs, axis=1, kind="stable")[:, :MAX_COPIES]
    weights = np.take_along_axis(probs, labels, axis=1)

    rows, ranks = np.nonzero(weights > 0)
    return WeightedCopies(rows, labels[rows, ranks], weights[rows, ranks])


def train_network(network: Any, features: NDArray[Any], probs: Probabilities, epochs: int, seed: int) -> None:
    """Train the weights of an initialized `MLPClassifier` in place, with Adam.

    Weighted copies would multiply the training time, and add noise by falling into different batches.

    Args:
        network: A classifier with ReLU activations.
        features: The inputs, of shape (rows, features).
        probs: The targets, of shape (rows, classes), in the order of `network.classes_`.
        epochs: The number of passes over the rows.
        seed: The seed of the rows' order.
    """
    parameters = [*network.coefs_, *network.intercepts_]
    means = [np.zeros(parameter.shape) for parameter in parameters]
    squares = [np.zeros(parameter.shape) for parameter in parameters]

    rng = np.random.default_rng(seed)
    batches_per_epoch = math.ceil(len(features) / BATCH_SIZE)
    orders = (rng.permutation(len(features)) for _ in range(epochs))
    batches = (rows for order in orders for rows in np.array_split(order, batches_per_epoch))

    for step, rows in enumerate(batches, start=1):
        remaining = 1 - step / (epochs * batches_per_epoch)
        bias_correction = math.sqrt(1 - SQUARE_DECAY**step) / (1 - MEAN_DECAY**step)
        step_size = LEARNING_RATE * remaining * bias_correction

        gradients = cross_entropy_gradients(network, features[rows], probs[rows])
        for parameter, gradient, mean, square in zip(parameters, gradients, means, squares, strict=True):
            mean[:] = MEAN_DECAY * mean + (1 - MEAN_DECAY) * gradient
            square[:] = SQUARE_DECAY * square + (1 - SQUARE_DECAY) * gradient**2
            parameter[:] -= step_size * mean / (np.sqrt(square) + 1e-8)


def cross_entropy_gradients(network: Any, features: NDArray[Any], probs: Probabilities) -> list[NDArray[Any]]:
    """Return the gradients of the mean cross-entropy for a network's `coefs_`, followed by its `intercepts_`."""
    from scipy.special import expit, softmax

    inputs = [features]
    for weight, bias in zip(network.coefs_[:-1], network.intercepts_[:-1], strict=True):
        inputs.append(np.maximum(inputs[-1] @ weight + bias, 0))
    logits = inputs[-1] @ network.coefs_[-1] + network.intercepts_[-1]

    # Of two classes, only the second has an output.
    residuals = expit(logits) - probs[:, 1:] if logits.shape[1] == 1 else softmax(logits, axis=1) - probs

    errors = [residuals / len(features)]
    for layer in range(len(inputs) - 1, 0, -1):
        is_active = inputs[layer] > 0
        errors.insert(0, is_active * (errors[0] @ network.coefs_[layer].T))

    weight_gradients = [layer_input.T @ error for layer_input, error in zip(inputs, errors, strict=True)]
    bias_gradients = [error.sum(axis=0) for error in errors]
    return [*weight_gradients, *bias_gradients]
