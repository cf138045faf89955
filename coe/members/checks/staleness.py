"""A test of whether a model still gives its stored answers: a function may read files that no fingerprint covers."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Literal

import numpy as np

from coe.io.data.dataset import DataSet
from coe.members.base import Checked, make_runner
from coe.members.checks.output_changes import count_labels, output_changes
from coe.members.predict import answered, batch_size, replies
from coe.types import FloatArray, IntArray, Member, Pool, Probabilities
from coe.types.label_sets import label_sets
from coe.types.tables import PredictionTable

FEW_ROWS = 32
"""Rows that are always asked again: half at random, half of those on which the model was least right."""
MORE_ROWS = 256
"""Random rows that are asked twice where the few differ, to tell a changed model from a random one."""
ROUNDING = 1e-3
"""The change of a probability that another batch size or CPU may cause."""
HALF_ROUNDING = 0.02
"""The same for a network in 16 bits."""
LOGIT_ROUNDING = 0.1
"""The same for a language model in 16 bits whose kernels have changed. Its logits have steps of up to 0.25."""

Verdict = Literal["same", "random", "changed"]
_Outputs = tuple[IntArray, Probabilities]


def asked_again(member: Member, pool: Pool, folder: Path, data: DataSet, stored: PredictionTable) -> Verdict:
    """Compare a model with its stored answers. ``random``: its answers differ from `stored`, but no more than from each other.

    data: has the rows of `stored`.
    """
    data = data.rows(_places(data, stored))
    column = stored.members.index(member.name)
    answers = stored.answers[:, column]
    probs = np.eye(len(stored.classes), dtype=np.float32)[answers] if stored.probs is None else stored.probs[:, column]
    shuffled = np.random.default_rng(0).permutation(len(stored))
    least_right = shuffled[np.argsort(probs[shuffled, stored.labels[shuffled]], kind="stable")]
    few, more = np.union1d(shuffled[: FEW_ROWS // 2], least_right[: FEW_ROWS // 2]), shuffled[:MORE_ROWS]
    rounding = ROUNDING if member.computes_in == "float32" else HALF_ROUNDING
    distances = partial(_distances, n_labels=count_labels(member), rounding=rounding)
    with closing(make_runner(member, pool, folder)) as runner:
        runner.load()
        changes = distances(_outputs(member, runner, data.rows(few)), (answers[few], probs[few]))
        if not changes.any():
            return "same"
        # outputs may depend on the other rows of a batch, so one is repeated as it was
        start = few[changes.argmax()] // batch_size(data) * batch_size(data)
        batch = np.arange(start, min(start + batch_size(data), len(data)))
        repeated = _outputs(member, runner, data.rows(batch))
        if not distances(repeated, (answers[batch], probs[batch])).any():
            return "same"
        first, second = (_outputs(member, runner, data.rows(more)) for _ in range(2))
    from_itself = distances(first, second)
    excess = distances(first, (answers[more], probs[more])) - from_itself
    if not from_itself.any() or excess.mean() > 3 * excess.std() / np.sqrt(len(excess)):
        return "changed"
    return "random" if (first[0] != second[0]).any() else "same"


def without_rounding_changes(
    new: PredictionTable, stored: PredictionTable, pool: Pool | None = None
) -> PredictionTable:
    """Return new predictions with the stored outputs, if rounding explains every difference between the two.

    `pool` tells which models are language models in 16 bits, whose rounding is coarser.
    """
    if new.probs is None or stored.probs is None or new.probs.shape != stored.probs.shape:
        return new
    if new.members != stored.members or not np.array_equal(new.items, stored.items):
        return new

    sets = label_sets(new.classes)
    coarse = [m.name for m in (pool.members if pool else ()) if m.is_prompted and m.computes_in != "float32"]
    for column, name in enumerate(new.members):
        rounding = LOGIT_ROUNDING if name in coarse else ROUNDING
        new_outputs = (new.answers[:, column], np.nan_to_num(new.probs[:, column]))
        stored_outputs = (stored.answers[:, column], np.nan_to_num(stored.probs[:, column]))
        if _distances(new_outputs, stored_outputs, 0 if sets is None else len(sets.labels), rounding).any():
            return new
    return replace(new, answers=stored.answers, probs=stored.probs)


def _places(data: DataSet, stored: PredictionTable) -> IntArray:
    order = np.argsort(data.items)
    return order[np.searchsorted(data.items, stored.items, sorter=order)]


def _outputs(member: Member, runner: Checked, data: DataSet) -> _Outputs:
    parts = [reply for _, reply in replies(member, runner, data)]
    answers = np.concatenate([answered(reply.probs, reply.answers) for reply in parts])
    return answers, np.nan_to_num(np.concatenate([reply.probs for reply in parts]))


def _distances(one: _Outputs, other: _Outputs, n_labels: int, rounding: float = ROUNDING) -> FloatArray:
    """(rows,): the largest change of a probability, or 1 for another answer; 0 for what rounding explains, as in a tie."""
    (answers, probs), (other_answers, other_probs) = one, other
    change = output_changes(probs, other_probs, n_labels)
    rows = np.arange(len(answers))
    is_tie = (
        change <= rounding if n_labels else np.abs(probs[rows, answers] - probs[rows, other_answers]) <= 2 * rounding
    )
    is_other = (answers != other_answers) & ~(is_tie & (change > 0))
    return np.where(is_other, 1.0, np.where(change > rounding, change, 0.0))
