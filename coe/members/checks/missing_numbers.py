"""Finds a number such as -999 that may have stood for missing values when an XGBoost model was trained.

`save_model` drops the parameter `missing`, and a model that was trained on the number itself looks the same.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import numpy as np

from coe.errors import InvalidInput, Problem, Remedy, model_location
from coe.io.data.dataset import DataSet
from coe.io.data.records import as_frame
from coe.io.storage.proposed_keys import ModelKeys
from coe.members.base import Batch, make_runner
from coe.members.features import NUMBERS
from coe.types import FloatArray, IntArray, Member, Pool, Probabilities

MARKERS = (-99, -999, -9_999, -99_999, -999_999)
"""Numbers that are hardly ever a real minimum. They need the option `gaps`, unless labels show them to be numbers."""
POSSIBLE_MARKERS = (-1, -9, 99, 999, 9_999, 99_999, 999_999)
"""Numbers that are often real. They need it only if labels show them to be missing values."""

_MAX_ROWS = 1000
_MIN_LABELS = 20
_SIGNIFICANT_Z = 3.0


def may_have_marker(member: Member) -> bool:
    """Return whether a model may be a `Booster` whose entry does not say which number stood for missing values."""
    is_pickle = member.runner == "sklearn" and bool(member.options.get("pickle"))
    return (member.runner == "xgboost" or is_pickle) and "gaps" not in member.options


def refuse_unstated_marker(member: Member, pool: Pool, folder: Path, rows: DataSet) -> None:
    """Raise `InvalidInput` if a model's answers depend on whether a number is read as a missing value.

    Args:
        member: A model for which `may_have_marker` holds.
        pool: The models.
        folder: The folder of the model's files.
        rows: Rows with their true labels among the pool's classes, and -1 for none.
    """
    markers = list(_markers(rows))
    if not markers or not _lacks_marker(member, pool, folder):
        return

    for marker, positions in markers:
        marked = rows.rows(positions[:_MAX_ROWS])
        with_gaps = member.model_copy(update={"options": {**member.options, "gaps": marker}})
        number_answers, number_probs = _outputs(member, pool, folder, marked.x)
        missing_answers, missing_probs = _outputs(with_gaps, pool, folder, marked.x)

        changed = int((number_answers != missing_answers).sum())
        gain_z = _gain_z(missing_probs, number_probs, marked.y)
        if changed and gain_z > (-_SIGNIFICANT_Z if marker in MARKERS else _SIGNIFICANT_Z):
            raise InvalidInput(_unstated(member, marker, changed, len(marked)))


def _lacks_marker(member: Member, pool: Pool, folder: Path) -> bool:
    with closing(make_runner(member, pool, folder)) as runner:
        runner.load()
        return "gaps" in runner.inner.unsaid_options()


def _markers(rows: DataSet) -> Iterator[tuple[int, IntArray]]:
    """Yield each known marker that is the extreme of a column, with the positions of the rows that have it there."""
    values = _numbers(rows)
    lowest, highest = np.fmin.reduce(values, axis=0), np.fmax.reduce(values, axis=0)

    for marker in (*MARKERS, *POSSIBLE_MARKERS):
        is_extreme = (lowest if marker < 0 else highest) == marker
        if is_extreme.any():
            yield marker, np.flatnonzero((values[:, is_extreme] == marker).any(axis=1))


def _numbers(rows: DataSet) -> FloatArray:
    """Return the numeric features, of shape (rows, features)."""
    if rows.columns:
        numeric = [column for column in rows.columns if column.type in NUMBERS]
        return np.asarray(as_frame(rows.x, numeric).to_numpy(np.float64)) if numeric else np.empty((len(rows), 0))
    return rows.x.reshape(len(rows), -1) if rows.x.dtype.kind in "fi" else np.empty((len(rows), 0))


def _outputs(member: Member, pool: Pool, folder: Path, items: Batch) -> tuple[IntArray, Probabilities]:
    with closing(make_runner(member, pool, folder)) as runner:
        runner.load()
        reply = runner.ask(items)
    return reply.probs.argmax(axis=1) if reply.answers is None else reply.answers, reply.probs


def _gain_z(probs: Probabilities, other_probs: Probabilities, labels: IntArray) -> float:
    """Return by how many standard errors the first Brier score is better. It is 0 with too few labels."""
    is_labeled = labels >= 0
    if is_labeled.sum() < _MIN_LABELS:
        return 0.0

    truth = labels[:, np.newaxis] == np.arange(probs.shape[1])
    gains = ((other_probs - truth) ** 2 - (probs - truth) ** 2).sum(axis=1, dtype=np.float64)[is_labeled]
    return float(gains.mean() * np.sqrt(len(gains)) / max(gains.std(), 1e-12))


def _unstated(member: Member, marker: int, changed: int, compared: int) -> Problem:
    rule = f"must say whether {marker} stood for missing values in training, which XGBoost does not save"
    found = f"{changed:,} other answers in {compared:,} rows with {marker}"
    remedy = Remedy(
        f"if it was trained with missing={marker}, add ",
        ModelKeys(gaps=marker),
        " to its entry; otherwise, add ",
        ModelKeys(gaps=float("nan")),
    )
    return Problem(model_location(member.name), rule, found, remedy)
