"""The learning curve of a student with a pretrained encoder. With stored embeddings, only heads are computed."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np

from coe.members.runners.encoder_layers import lead
from coe.members.students.linear_head import EncoderRecipe
from coe.members.students.recipe import TrainingSet
from coe.types import IntArray, Probabilities

PARTS = 4
"""The training rows are divided into this many parts, each of which trains one head."""
MIN_PART_ROWS = 50
ENOUGH_ROWS = 20_000
"""Heads of many rows differ little, so only as many parts are trained as have this many rows together."""
LIMIT_FACTORS = np.linspace(0.5, 1.5, 11)
"""The escalations at one limit depend on a few rows, so they are averaged over these multiples of it."""


@dataclass(frozen=True)
class LearningCurve:
    """The share of the queries that a student must escalate, by its training rows.

    Attributes:
        rows: The student's training rows.
        escalated: The share that it must escalate.
        escalated_by_parts: The mean share of the heads that were trained on `rows / PARTS` rows.
    """

    rows: int
    escalated: float
    escalated_by_parts: float

    def escalation_factor(self, rows: float) -> float:
        """Estimate the escalations with more training rows, relative to the present ones, by a power law."""
        if not 0 < self.escalated < self.escalated_by_parts:
            return 1.0
        exponent = np.log(self.escalated / self.escalated_by_parts) / np.log(PARTS)
        return float((rows / self.rows) ** exponent)


def measure_learning_curve(
    recipe: EncoderRecipe, data: TrainingSet, folder: Path, texts: Sequence[str], answers: IntArray, epsilon: float
) -> LearningCurve | None:
    """Compare a student with heads that are trained on parts of its rows.

    Args:
        recipe: The student's recipe.
        data: Its training set.
        folder: Its folder, which is not changed.
        texts: Held-out texts.
        answers: The reference model's answers to them.
        epsilon: The share of the answers that may differ.

    Returns:
        The curve, or None if a part is too small to train a head.
    """
    from threadpoolctl import threadpool_limits

    from coe.members.runners.encoder_runner import Encoder, Head

    order = np.random.default_rng(data.seed).permutation(len(data.x))
    parts = [data.rows(np.sort(rows)) for rows in np.array_split(order, PARTS)]
    parts = parts[: max(1, ENOUGH_ROWS // len(parts[-1].x))] if len(order) > ENOUGH_ROWS else parts
    if any(len(part.x) < MIN_PART_ROWS or len(np.unique(part.answers)) < 2 for part in parts):
        return None

    embeddings = Encoder(folder).encode(texts)

    def escalated(head_folder: Path) -> float:
        probs = Head(head_folder, data.reference, data.pool).predict(embeddings)
        return escalated_share(probs, answers, epsilon)

    by_parts = []
    for part in parts:
        with TemporaryDirectory() as scratch, threadpool_limits(1):
            recipe.retrain(part, folder, Path(scratch))
            by_parts.append(escalated(Path(scratch)))

    return LearningCurve(len(data.x), escalated(folder), float(np.mean(by_parts)))


def escalated_share(probs: Probabilities, answers: IntArray, epsilon: float) -> float:
    """Return the share of the rows that a threshold on the margin must escalate, so that about `epsilon` differ."""
    most_confident_first = np.argsort(-lead(probs), kind="stable")
    differing = np.cumsum((probs.argmax(axis=1) != answers)[most_confident_first])
    answered = np.searchsorted(differing, LIMIT_FACTORS * epsilon * len(answers), side="right")
    return float(1 - answered.mean() / len(answers))
