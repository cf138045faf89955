"""The part of `benchmarks.classifiers.coverage` in which students are cross-validated, with fine thresholds.

Each sample is divided, searched and certified as in a project. The student is a weighted vote of
the nearest training rows, so it knows all of them by heart. A certificate is wrong if any cascade that passed differs
too often on the whole population.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Literal

import numpy as np
from sklearn.neighbors import KNeighborsClassifier

from coe.cascade.certify import certify_all
from coe.cascade.evaluate import route
from coe.cascade.thresholds import threshold_front
from coe.cost.calls import constant
from coe.io.data.dataset import DataSet, content_hashes, drawn_splits
from coe.members.students.row_division import FOLDS, RowDivision
from coe.types import BoolArray, IntArray, Probabilities
from coe.types.tables import PredictionTable

Kind = Literal["distinct rows", "duplicates", "groups"]

EPSILON = 0.05
ROWS = 3000
POPULATION = 40_000
GROUP_ROWS = 4
NEIGHBORS = 15
COSTS = constant({"student": 1.0, "large": 30.0})
CLASSES = ("no", "yes")


def population(kind: Kind, rng: np.random.Generator) -> DataSet:
    """Return all queries with the reference model's answers. Groups are close together, and share its quirks."""
    size = GROUP_ROWS if kind == "groups" else 1
    x = rng.normal(size=(POPULATION // size, 2)).repeat(size, axis=0) + rng.normal(scale=0.02, size=(POPULATION, 2))
    quirks = rng.normal(scale=0.5, size=POPULATION // size).repeat(size)
    answers = (x[:, 0] + np.sin(3 * x[:, 1]) + quirks > 0).astype(np.int64)

    queries = np.arange(POPULATION)
    if kind == "duplicates":  # by Zipf's law
        frequencies = 1 / (queries + 10)
        queries = rng.choice(POPULATION, POPULATION, p=frequencies / frequencies.sum())

    items = np.arange(POPULATION).astype(np.str_)
    return DataSet(x[queries], answers[queries], items, np.full(POPULATION, "test"), CLASSES, sample="traffic")


def draw_sample(world: DataSet, kind: Kind, rng: np.random.Generator) -> DataSet:
    """Return a project's rows, with their splits."""
    size = GROUP_ROWS if kind == "groups" else 1
    starts = size * rng.choice(POPULATION // size, ROWS // size, replace=kind == "duplicates")
    sample = world.rows((starts[:, None] + np.arange(size)).ravel())

    groups = (np.arange(ROWS) // size).astype(np.str_) if kind == "groups" else None
    splits = drawn_splits(content_hashes(sample.x), int(rng.integers(2**31)), groups=groups)
    return replace(sample, items=np.arange(ROWS).astype(np.str_), splits=splits, groups=groups)


def _student_probs(sample: DataSet, is_training: BoolArray, queries: DataSet) -> Probabilities:
    student = KNeighborsClassifier(NEIGHBORS, weights="distance").fit(sample.x[is_training], sample.y[is_training])
    return student.predict_proba(queries.x).astype(np.float32)


def _table(rows: DataSet, student_probs: Probabilities) -> PredictionTable:
    probs = np.stack([student_probs, np.eye(2, dtype=np.float32)[rows.y]], axis=1)
    answers: IntArray = probs.argmax(axis=2)
    fields = (rows.items, rows.y, rows.splits, answers, probs)
    return PredictionTable(COSTS.members, CLASSES, *fields, sample="traffic", groups=rows.groups)


def wrong_certificates(kind: Kind, resamples: int, delta: float, rng: np.random.Generator) -> tuple[int, int, int]:
    """Return the numbers of wrong certificates, of all certificates, and of wrong choices without a test."""
    world = population(kind, rng)
    wrong = certified = naive_wrong = 0

    for _ in range(resamples):
        sample = draw_sample(world, kind, rng)
        division = RowDivision.cross_validated(sample)

        probs = _student_probs(sample, division.is_training, sample)
        for fold in range(FOLDS):
            is_in_fold = division.folds == fold
            probs[is_in_fold] = _student_probs(sample, division.is_training & ~is_in_fold, sample.rows(is_in_fold))

        table = _table(replace(sample, splits=np.where(division.is_training, "calibration", sample.splits)), probs)
        front = threshold_front(table, COSTS, "large", EPSILON, delta, fine_thresholds=True)
        *passed, _ = certify_all(front, table)
        observed = [point.cascade for point in front.path if (point.losses or 0) <= EPSILON * front.items]

        truth = _table(world, _student_probs(sample, division.is_training, world))
        is_false = [(route(cascade, truth).answer != world.y).mean() > EPSILON for cascade in (*passed, observed[-1])]
        wrong += any(is_false[:-1])
        certified += bool(passed)
        naive_wrong += is_false[-1]

    return wrong, certified, naive_wrong
