"""Counts wrong certificates under default settings, on rows that are no independent sample of what comes next.

A cheap model is confidently wrong on the rows that are marked `hard`, and the reference model is always right. So the
cheap model alone loses the share of hard rows in the traffic, which is above the limit in every kind of sample:

- frequent duplicates: one hard query is 3% of the traffic;
- repeated IDs: 60% of the rows of one patient in twenty are hard, and a sample has 40 patients;
- ordered rows: hard rows appear in the last fifth of the period, at the rate of 5% that then stays.

`CascadeClassifier` is fitted three times: with its defaults, with the setting that its refusal proposes, and with the
one that declares the rows independent.
"""

from __future__ import annotations

import warnings
from collections import Counter
from collections.abc import Iterator
from typing import Any

import numpy as np
import pandas as pd
from sklearn.base import BaseEstimator, ClassifierMixin

from coe import CascadeClassifier

ROWS = 4000
PATIENTS = 40
MAX_LOSS = 0.02
COSTS = {"small": 1e-6, "large": 1e-3}

_SETTINGS = {
    "frequent duplicates": {"proposed": {"sample": "traffic"}, "independent": {"sample": "distinct"}},
    "repeated IDs": {"proposed": {"groups": "patient_id"}, "independent": {"groups": False}},
    "ordered rows": {"proposed": {"time": "date"}, "independent": {"time": False}},
}


class _SignModel(ClassifierMixin, BaseEstimator):
    """Answers with the sign of `x`, which hard rows reverse."""

    def __init__(self, knows_hard_rows: bool) -> None:
        self.knows_hard_rows = knows_hard_rows

    def fit(self, x: pd.DataFrame, y: Any) -> _SignModel:  # noqa: ARG002
        self.classes_ = np.array([0, 1])
        return self

    def predict(self, x: pd.DataFrame) -> Any:
        return ((x["x"] > 0) ^ (x["hard"] & self.knows_hard_rows)).to_numpy().astype(int)


def covered_under_defaults(resamples: int, rng: np.random.Generator) -> Iterator[dict[str, object]]:
    """Yield the shares of refused samples and of wrong certificates, for each kind of rows."""
    for kind, settings in _SETTINGS.items():
        counts = Counter[str]()
        for _ in range(resamples):
            rows = _draw(kind, rng)
            seed = int(rng.integers(2**31))
            try:
                counts["wrong claims"] += _is_certified(rows, seed)
            except ValueError:
                counts["refused"] += 1

            counts["wrong as proposed"] += _is_certified(rows, seed, **settings["proposed"])
            counts["wrong if declared independent"] += _is_certified(rows, seed, **settings["independent"])

        columns = ("refused", "wrong claims", "wrong as proposed", "wrong if declared independent")
        yield {"rows": kind, "resamples": resamples} | {name: counts[name] / resamples for name in columns}


def _draw(kind: str, rng: np.random.Generator) -> pd.DataFrame:
    rows = pd.DataFrame({"x": rng.normal(size=ROWS), "hard": False})
    chance = rng.random(ROWS)

    if kind == "frequent duplicates":
        rows.loc[chance < 0.03, ["x", "hard"]] = (1.0, True)
    elif kind == "repeated IDs":
        rows["patient_id"] = rng.integers(PATIENTS, size=ROWS)
        rows["hard"] = (rng.random(PATIENTS) < 0.05)[rows["patient_id"]] & (chance < 0.6)
    else:
        rows["date"] = pd.date_range("2026-01-01", periods=ROWS, freq="h")
        rows["hard"] = (np.arange(ROWS) >= 0.8 * ROWS) & (chance < 0.05)
    return rows


def _is_certified(rows: pd.DataFrame, seed: int, groups: Any = None, **settings: Any) -> bool:
    """Return whether the cheap model is certified, which is always wrong."""
    models = [("small", _SignModel(knows_hard_rows=False)), ("large", _SignModel(knows_hard_rows=True))]
    labels = models[1][1].predict(rows)
    cascade = CascadeClassifier(
        models, max_loss=MAX_LOSS, costs=COSTS, reference="large", random_state=seed, **settings
    )

    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # that the reference model answers alone
        cascade.fit(rows, labels, groups=rows[groups] if groups else groups)
    return cascade.cascade_.members == ("small",)
