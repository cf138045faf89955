"""Calibrated class probabilities, on one scale for all tiers.

Raw probabilities are not comparable between tiers: some models are overconfident and others are not, and a tier answers
only the queries on which it is confident. So each tier is calibrated separately, on the rows that it answers. A slope,
and a shift for each class, are fitted to the logarithm of its voters' mean probabilities (temperature scaling with
biases: Guo et al. 2017, arXiv 1706.04599; Alexandari et al. 2020, arXiv 1901.06852).

With labels, the targets of the fit are the true classes. Without labels, they are the reference model's probabilities,
and its own are returned unchanged, so that a cutoff that was chosen for that model keeps its meaning.

Calibration changes no answer, so it may use the certification split. The scales are fitted at planning time, and
`calibrated_probabilities` runs in the service.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from coe.cascade.evaluate import ModelOutputs, route
from coe.types import Cascade, FloatArray, IntArray, Probabilities, Workload
from coe.types.cascades import ProbabilityScale
from coe.types.tables import Outputs, PredictionTable

_SMOOTHINGS = (1e-4, 1e-8, 1e-16, 1e-32)
"""The values of `ProbabilityScale.smoothing` to try. Labels are too noisy for this choice, and get the first.

A student of hard answers is so confident that its ranking of most rows lies in probabilities below the first value.
"""

_MIN_ROWS_PER_SHIFT = 10
"""With fewer rows per class than this, only the slope is fitted."""

_MAX_NEWTON_STEPS = 50


def scales_for_workload(cascade: Cascade, sample: PredictionTable, workload: Workload) -> tuple[ProbabilityScale, ...]:
    """Fit each tier's scale to the labels, or to the reference model if the plan stands in for that model."""
    if not cascade.serves_clients:  # replies contain only the reference model's vote
        return (ProbabilityScale(reference_voter=0),) * len(cascade.tiers)

    cascade = cascade.without_shadow
    if workload.is_label_free:
        return scales_to_reference(cascade, sample, workload.reference, len(sample.classes), sample.weights)
    return fitted_scales(cascade, sample)


def fitted_scales(cascade: Cascade, sample: PredictionTable) -> tuple[ProbabilityScale, ...]:
    """Fit the scale of each tier, on labeled rows that no member was trained on.

    A tier that answers none of the rows gets the identity.
    """
    one_hot = sample.labels[:, None] == np.arange(len(sample.classes))
    return _fit_tiers(cascade, sample, one_hot.astype(np.float32), sample.weights, _SMOOTHINGS[:1])


def scales_to_reference(
    cascade: Cascade, sample: ModelOutputs, reference: str, classes: int, weights: FloatArray | None = None
) -> tuple[ProbabilityScale, ...]:
    """Fit the scale of each tier to the reference model's probabilities, which themselves stay unchanged.

    Args:
        cascade: The cascade.
        sample: The outputs of its members and of the reference model, for rows that no member was trained on.
        reference: The name of the reference model.
        classes: The number of classes.
        weights: The relative frequency of each row in production. Defaults to equal weights.
    """
    outputs = sample.outputs([reference])
    has_voted = outputs.answers[:, 0] >= 0
    targets = np.where(has_voted[:, None], _dense_probabilities(outputs, classes)[:, 0], 0)
    row_weights = np.where(has_voted, 1.0 if weights is None else weights, 0.0)

    scales = []
    for index, scale in enumerate(_fit_tiers(cascade, sample, targets, row_weights, _SMOOTHINGS)):
        voters = cascade.voters(index)
        reference_voter = voters.index(reference) if reference in voters else None
        scales.append(scale.model_copy(update={"reference_voter": reference_voter}))

    return tuple(scales)


def _fit_tiers(
    cascade: Cascade, sample: ModelOutputs, targets: Probabilities, weights: FloatArray, smoothings: Sequence[float]
) -> tuple[ProbabilityScale, ...]:
    """Fit each tier to the targets, of shape (rows, classes), on the rows that it answers."""
    routing = route(cascade, sample)

    scales = []
    for index in range(len(cascade.tiers)):
        rows = np.flatnonzero((routing.tier == index) & (routing.answer >= 0))
        outputs = sample.outputs(cascade.voters(index)).rows(rows)
        probs = _dense_probabilities(outputs, targets.shape[1])

        fits = []
        for smoothing in smoothings:
            log_probs = np.log(_smoothed_mean(outputs.answers, probs, smoothing))
            loss, scale = _fit_scale(_ScalingLoss(log_probs, targets[rows], weights[rows]))
            fits.append((loss, scale.model_copy(update={"smoothing": smoothing})))

        _, best_scale = min(fits, key=lambda fit: fit[0])
        scales.append(best_scale)

    return tuple(scales)


def calibrated_probabilities(scale: ProbabilityScale, answers: IntArray, probs: Probabilities) -> FloatArray:
    """Combine the votes of a tier into calibrated probabilities, of shape (items, classes).

    Args:
        scale: The tier's fitted scale.
        answers: The votes, of shape (items, voters). Negative values are abstentions or missing votes.
        probs: The voters' probabilities, of shape (items, voters, classes).
    """
    log_probs = np.log(_smoothed_mean(answers, probs, scale.smoothing))
    calibrated = _softmax(scale.slope * log_probs + np.array(scale.shifts or (0.0,)))

    if scale.reference_voter is not None:
        has_voted = answers[:, scale.reference_voter] >= 0
        calibrated[has_voted] = probs[has_voted, scale.reference_voter]
    return calibrated


def _smoothed_mean(answers: IntArray, probs: Probabilities, smoothing: float) -> FloatArray:
    """Average the probabilities of the members that voted. An item without any vote gets the uniform distribution."""
    classes = probs.shape[2]
    has_voted = (answers >= 0)[:, :, None]
    votes = has_voted.sum(axis=1)

    total = np.where(has_voted, probs, 0).sum(axis=1, dtype=np.float64)
    mean = np.where(votes > 0, total / np.maximum(votes, 1), 1 / classes)

    smoothed: FloatArray = (1 - smoothing) * np.maximum(mean, 0) + smoothing / classes
    return smoothed


def _dense_probabilities(outputs: Outputs, classes: int) -> Probabilities:
    """Return a probability for every class, of shape (items, members, classes)."""
    if outputs.probs is None:
        one_hot: Probabilities = (outputs.answers[:, :, None] == np.arange(classes)).astype(np.float32)
        return one_hot
    if outputs.top is None:
        return outputs.probs

    # Only the top classes are recorded. The others share the remaining mass evenly.
    remaining_mass = np.maximum(0, 1 - outputs.probs.sum(axis=2, keepdims=True))
    other_classes = max(classes - outputs.probs.shape[2], 1)
    dense = np.repeat(remaining_mass / other_classes, classes, axis=2).astype(np.float32)
    np.put_along_axis(dense, outputs.top.astype(np.int64), outputs.probs.astype(np.float32), axis=2)
    return dense


def _softmax(logits: FloatArray) -> FloatArray:
    powers = np.exp(logits - logits.max(axis=1, keepdims=True))
    probs: FloatArray = powers / powers.sum(axis=1, keepdims=True)
    return probs


class _ScalingLoss:
    """The weighted log loss of a scale, with an L2 penalty toward the identity that is worth a few rows.

    The parameter vector holds the slope, followed by a shift for each class if there are enough rows.

    Args:
        log_probs: The uncalibrated log probabilities, of shape (rows, classes).
        targets: The probabilities to match, of the same shape.
        weights: The relative frequency of each row in production, of shape (rows,).
    """

    def __init__(self, log_probs: FloatArray, targets: Probabilities, weights: FloatArray) -> None:
        rows, classes = log_probs.shape
        self._log_probs = log_probs
        self._targets = targets
        self._weights = weights
        self._has_shifts = rows >= _MIN_ROWS_PER_SHIFT * classes

        self.identity = np.zeros(1 + classes if self._has_shifts else 1)
        self.identity[0] = 1.0

    def value(self, params: FloatArray) -> float:
        scaled_logs = np.log(np.maximum(self._probabilities(params), 1e-300))
        log_loss = -(self._weights * (self._targets * scaled_logs).sum(axis=1)).sum()
        penalty = ((params - self.identity) ** 2).sum() / 2
        return float(log_loss + penalty)

    def gradient_and_hessian(self, params: FloatArray) -> tuple[FloatArray, FloatArray]:
        probs = self._probabilities(params)
        residuals = probs - self._targets
        weighted_probs = self._weights[:, None] * probs
        centered_logs = self._log_probs - (probs * self._log_probs).sum(axis=1, keepdims=True)

        # The penalty.
        gradient = params - self.identity
        hessian = np.eye(len(params))

        # The slope.
        gradient[0] += (self._weights[:, None] * residuals * self._log_probs).sum()
        hessian[0, 0] += (weighted_probs * centered_logs**2).sum()

        if self._has_shifts:
            gradient[1:] += self._weights @ residuals
            hessian[1:, 1:] += np.diag(weighted_probs.sum(axis=0)) - probs.T @ weighted_probs
            hessian[0, 1:] = hessian[1:, 0] = (weighted_probs * centered_logs).sum(axis=0)

        return gradient, hessian

    def _probabilities(self, params: FloatArray) -> FloatArray:
        shifts = params[1:] if self._has_shifts else 0.0
        return _softmax(params[0] * self._log_probs + shifts)


def _fit_scale(loss: _ScalingLoss) -> tuple[float, ProbabilityScale]:
    """Minimize the loss with Newton's method and a backtracking line search. Return the minimum and its scale."""
    params = loss.identity
    value = loss.value(params)

    for _ in range(_MAX_NEWTON_STEPS):
        gradient, hessian = loss.gradient_and_hessian(params)
        step = np.linalg.solve(hessian, gradient)

        new_value = loss.value(params - step)
        while new_value > value and np.abs(step).max() > 1e-6:
            step = step / 2
            new_value = loss.value(params - step)

        if new_value > value - 1e-9:  # converged
            break
        params = params - step
        value = new_value

    return value, ProbabilityScale(slope=max(float(params[0]), 0.0), shifts=tuple(params[1:].tolist()))
