"""Temperature scaling (Guo et al. 2017, arXiv 1706.04599): one temperature for each model, fitted on labeled items."""

from __future__ import annotations

import numpy as np
from scipy.optimize import minimize_scalar

from coe.cascade.probabilities import class_probability, require_probabilities, unlisted_mass, with_temperatures
from coe.types.tables import PredictionTable

_TEMPERATURE_RANGE = (0.2, 5.0)
_MIN_PROBABILITY = 1e-12


def fit_temperatures(sample: PredictionTable) -> dict[str, float]:
    """Return, for each model, the temperature from 0.2 to 5 that minimizes the log loss on the sample.

    A label outside a model's top k gets an even share of the remaining probability.

    Raises:
        InvalidInput: If the models return only labels.
    """
    require_probabilities(sample.outputs(sample.members), "temperature")
    return {member: round(_fit_temperature(member, sample), 4) for member in sample.members}


def _fit_temperature(member: str, sample: PredictionTable) -> float:
    outputs = sample.outputs((member,))
    has_vote = outputs.answers[:, 0] >= 0
    if not has_vote.any():
        return 1.0

    outputs = outputs.rows(has_vote)
    labels = sample.labels[has_vote]
    assert outputs.probs is not None
    num_unlisted = max(len(sample.classes) - outputs.probs.shape[2], 1)

    def log_loss(log_temperature: float) -> float:
        scaled = with_temperatures(outputs, (float(np.exp(log_temperature)),))
        listed = class_probability(scaled, labels)[:, 0]
        probability = np.where(listed > 0, listed, unlisted_mass(scaled)[:, 0] / num_unlisted)
        return float(-np.log(np.maximum(probability, _MIN_PROBABILITY)).mean())

    bounds = tuple(np.log(_TEMPERATURE_RANGE))
    result = minimize_scalar(log_loss, bounds=bounds, method="bounded", options={"xatol": 1e-3})
    return float(np.exp(result.x))
