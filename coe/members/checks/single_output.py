"""Refuses to guess whether a network's single output is a logit or a regressor's prediction.

A threshold between 0 and 1 applies to the sigmoid of the first, and to the second as it is.
"""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import numpy as np

from coe.errors import InvalidInput, Problem, Remedy, model_location
from coe.io.data.dataset import DataSet
from coe.io.storage.proposed_keys import ModelKeys
from coe.members.base import Batch, make_runner
from coe.members.scores import model_scores
from coe.members.threshold import class_and_threshold
from coe.types import BoolArray, FloatArray, Member, Pool, Probabilities

MIN_LABELS = 100
"""The labeled rows from which they may confirm that the output is a logit."""

_MAX_LABELS = 1000
_BATCH_SIZE = 16
_SLOPES = np.geomspace(0.01, 1000, 100)
_CHANCE_NATS = 3.0
"""The log-likelihood by which the wrong reading rarely fits better."""


def may_be_regressor(member: Member) -> bool:
    """Return whether a model is a network with a threshold, and its entry does not say what its output is."""
    is_network = member.traits.loads_torch_module or member.traits.loads_onnx_graph
    is_stated = member.score is not None or (member.traits.loads_onnx_graph and "output" in member.options)
    return is_network and member.threshold is not None and not is_stated


def refuse_unconfirmed_logit(member: Member, pool: Pool, folder: Path, rows: DataSet) -> None:
    """Raise `InvalidInput` if a model's single output would get a sigmoid that no labels confirm.

    Args:
        member: A model for which `may_be_regressor` holds.
        pool: The models.
        folder: The folder of the model's files.
        rows: Rows with their true labels among the pool's classes, and -1 for none.
    """
    first = rows.x[:_BATCH_SIZE]
    outputs = _raw_outputs(member, pool, folder, first)
    if outputs is None:
        return

    probs = _probabilities(member, pool, folder, first)
    if probs is not None and np.allclose(probs[:, 1], outputs, atol=1e-3):
        return  # it ends in a sigmoid, so both readings agree

    positive, threshold = class_and_threshold(member, pool)
    labeled = rows.rows(np.random.default_rng(0).permutation(np.flatnonzero(rows.y >= 0))[:_MAX_LABELS])
    if probs is not None and len(labeled) >= MIN_LABELS:
        outputs = _raw_outputs(member, pool, folder, labeled.x)
        if outputs is None:
            return

        as_logit = _log_likelihood(outputs, labeled.y == 1)
        as_regressor = _log_likelihood(outputs - threshold, labeled.y == positive)
        if as_logit >= as_regressor - _CHANCE_NATS:
            return

    raise InvalidInput(_unstated(member, pool, positive, threshold))


def _raw_outputs(member: Member, pool: Pool, folder: Path, items: Batch) -> FloatArray | None:
    """Return a model's single output for each item, or None if it has none."""
    as_regressor = member.model_copy(update={"score": "raw"})
    probs = _probabilities(as_regressor, pool, folder, items)
    return None if probs is None else model_scores(as_regressor, pool, probs)


def _probabilities(member: Member, pool: Pool, folder: Path, items: Batch) -> Probabilities | None:
    try:
        with closing(make_runner(member, pool, folder)) as runner:
            runner.load()
            batches = (items[start : start + _BATCH_SIZE] for start in range(0, len(items), _BATCH_SIZE))
            return np.concatenate([runner.ask(batch).probs for batch in batches])
    except Exception:  # a model's real errors are reported with more context when it runs on all rows
        return None


def _log_likelihood(distances: FloatArray, is_high: BoolArray) -> float:
    """Return how well a logistic curve of the best slope, whose middle is at the distance 0, explains the labels."""
    margins = np.where(is_high, distances, -distances)
    return float(-np.logaddexp(0, -np.outer(_SLOPES, margins)).sum(axis=1).min())


def _unstated(member: Member, pool: Pool, positive: int, threshold: float) -> Problem:
    # A logit is that of the second class, while `score` is for the class that the threshold names.
    for_logit = ModelKeys(score="sigmoid")
    if positive != 1:
        for_logit = ModelKeys(threshold={pool.classes[1]: round(1 - threshold, 12)}, score="sigmoid")

    rule = "must say what its threshold is compared with, since no labels confirm that its single output is a logit"
    remedy = Remedy("for a regressor, add ", ModelKeys(score="raw"), " to its entry; for a logit, add ", for_logit)
    return Problem(model_location(member.name), rule, f"threshold: {threshold:g}", remedy)
