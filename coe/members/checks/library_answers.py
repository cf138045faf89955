"""Compares the answers that a model would serve with those of its library's own `predict`.

A runner takes part with a method `library_answers(frame)`, which gets the rows as pandas reads them. Only categories
are spelled as the model knows them, since a file does not say how it was read for training. Models of the Hub are
compared with their pipelines in `coe.members.checks.preflight`.
"""

from __future__ import annotations

import warnings
from collections.abc import Mapping
from contextlib import closing
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from coe.errors import InvalidInput, Problem
from coe.members.base import Checked, make_runner
from coe.members.checks.class_order import line_with
from coe.members.checks.file_sample import FileSample
from coe.members.predict import answered
from coe.types import BoolArray, FloatArray, IntArray, Member, Pool
from coe.types.notes import Note, with_code

MAX_ROUNDED = 0.01
"""The share of the answers that rounding to float32 may change: a value at a split of a tree falls on either side."""
MAX_SHOWN = 300
"""The most characters of a row or an error in a message."""


class _Outcome(NamedTuple):
    """A model's answers to the sample. `is_right` and the Brier scores cover only its labeled rows."""

    answers: IntArray
    is_right: BoolArray
    brier_scores: FloatArray


def compare(member: Member, pool: Pool, folder: Path, sample: FileSample) -> list[Note]:
    """Return the warnings about a model.

    Raises:
        InvalidInput: It answers a row otherwise than its library, or seems to be trained on a sparse matrix.
    """
    if member.runner == "onnx" and not _has_label_output(member, pool, folder):
        return []

    with closing(_load(member, {}, pool, folder)) as runner:
        served = _outcome(runner, pool, sample)
        notes = list(with_code("other_library_version", runner.inner.notes()))
        notes += _compare_answers(member, runner, pool, sample, served.answers)
        unstated_options = runner.inner.unsaid_options()

    # The model's file does not tell whether these options apply, so each is tried.
    for key, value in unstated_options.items():
        with closing(_load(member, {key: value}, pool, folder)) as runner:
            with_option = _outcome(runner, pool, sample)

        line = line_with(member, key, str(value))
        if key == "trees":
            notes += _early_stopping_notes(member, line, served, with_option)
        else:
            _check_zeros_are_values(member, key, line, served, with_option)

    return notes


def _has_label_output(member: Member, pool: Pool, folder: Path) -> bool:
    """Return whether an ONNX graph has a label output. Others have no answers of their own."""
    with closing(make_runner(member, pool, folder)) as runner:
        runner.load()
        return runner.inner.has_labels


def _load(member: Member, options: Mapping[str, object], pool: Pool, folder: Path) -> Checked:
    """Load a model with further options, and without the key `threshold`, which its library does not know."""
    threshold = None if member.score is None else member.threshold  # a score has no answer without it
    plain = member.model_copy(update={"options": {**member.options, **options}, "threshold": threshold, "sha256": None})

    runner = make_runner(plain, pool, folder)
    runner.load()
    return runner


def _outcome(runner: Checked, pool: Pool, sample: FileSample) -> _Outcome:
    reply = runner.ask(sample.x)
    answers = answered(reply.probs, reply.answers)

    is_labeled = sample.y >= 0
    one_hot = sample.y[:, None] == np.arange(len(pool.classes))
    brier_scores = ((reply.probs - one_hot)[is_labeled] ** 2).sum(axis=1, dtype=np.float64)
    return _Outcome(answers, (answers == sample.y)[is_labeled], brier_scores)


def _compare_answers(member: Member, runner: Checked, pool: Pool, sample: FileSample, served: IntArray) -> list[Note]:
    """Return a warning if the library cannot be asked, or differs by chance or by rounding. Refuse any other case."""

    def not_compared(reason: str) -> list[Note]:
        text = f"{member.name} was not compared with its library's own predict{reason}."
        return [Note("not_compared_with_library", text)]

    if sample.frame is None:
        return not_compared(f": pandas is not installed, or cannot read {sample.file} with default options")

    try:
        expected = _ask_library(runner, sample.frame)
    except Exception as error:  # the model's own code may raise anything
        cause = " ".join(f"{type(error).__name__}: {error}".split())[:MAX_SHOWN]
        return not_compared(f", which fails on {sample.file} as read by pandas ({cause})")

    differs = expected != served
    if not differs.any():
        return []

    if (_ask_library(runner, sample.frame) != expected).any():
        return not_compared(", whose answers are random")

    if differs.mean() <= MAX_ROUNDED and _matches_in_float32(runner, sample, served):
        text = (
            f"{member.name} differs from its library's own predict on {differs.sum():,} of {len(served):,} rows, "
            "because it receives numbers as float32. The figures describe the answers that are served."
        )
        return [Note("differs_from_library", text)]

    raise InvalidInput(_mismatch(member, pool, sample, served, expected))


def _ask_library(runner: Checked, frame: Any) -> IntArray:
    with warnings.catch_warnings(action="ignore"):
        return runner.inner.library_answers(frame[list(runner.columns) or list(frame)])


def _matches_in_float32(runner: Checked, sample: FileSample, served: IntArray) -> bool:
    """Return whether the library gives the served answers once it gets the same rounded numbers."""
    if sample.x.dtype != np.float32:
        return False

    rounded = sample.frame.astype(dict.fromkeys(sample.frame.select_dtypes("float"), np.float32))
    return bool((_ask_library(runner, rounded) == served).all())


def _mismatch(member: Member, pool: Pool, sample: FileSample, served: IntArray, expected: IntArray) -> Problem:
    """Describe the first row that the library answers otherwise."""

    def class_name(answer: int) -> str:
        return pool.classes[answer] if answer >= 0 else "nothing"

    differs = served != expected
    row = int(differs.argmax())
    cells = ", ".join(f"{name}={column.iloc[row]}" for name, column in sample.frame.items())[:MAX_SHOWN]
    found = (
        f"'{class_name(served[row])}' instead of '{class_name(expected[row])}' for row {sample.positions[row] + 1:,} "
        f"({cells}); {differs.sum():,} of {len(served):,} rows differ"
    )

    entry = f'{{function: "mymodels:predict", weights: {member.weights}}}'
    remedy = f"call it from a function that prepares its input as in training: {entry}"
    if sample.x.dtype == np.float32:
        remedy = f"an all-numeric table is passed to models as float32; {remedy}"

    rule = f"must match its library's own predict on {sample.file} as read by pandas"
    return Problem(f"model '{member.name}'", rule, found, remedy)


def _early_stopping_notes(member: Member, line: str, served: _Outcome, stopped_early: _Outcome) -> list[Note]:
    changed = int((stopped_early.answers != served.answers).sum())
    if not changed:
        return []

    text = (
        f"{member.name} was trained with early stopping and saved as a Booster, so all its trees are used, as "
        f"in Booster.predict. Stopping at the best iteration, as XGBClassifier does, changes {changed:,} of "
        f"{len(served.answers):,} answers. To do so, write `{line}`; to keep all trees, write `trees: all`."
    )
    return [Note("early_stopping_ignored", text)]


def _check_zeros_are_values(member: Member, key: str, line: str, served: _Outcome, zeros_missing: _Outcome) -> None:
    """Refuse a model that is clearly better if zeros count as missing values."""
    gains = served.brier_scores - zeros_missing.brier_scores
    if len(gains) < 2 or (zeros_missing.answers == served.answers).all():
        return

    # A paired test, at two standard errors.
    if gains.mean() > 2 * gains.std() / np.sqrt(len(gains)):
        rule = "seems to have been trained on a sparse matrix, where zero means missing"
        found = (
            f"an accuracy of {served.is_right.mean():.1%}, "
            f"and {zeros_missing.is_right.mean():.1%} with zeros as missing values"
        )
        remedy = f"write `{line}`; if zeros are values, write `{key}: .nan` there"
        raise InvalidInput(Problem(f"model '{member.name}'", rule, found, remedy))
