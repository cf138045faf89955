"""Finds the keys that a model's answers depend on, and that its entry does not state.

A project adds those that can be found out. A pool that the caller has built is used as it is, so it must have them all.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path

import numpy as np

from coe.errors import InvalidInput, Problem, Remedy, gathered, model_location
from coe.io.data.dataset import DataSet, content_hashes
from coe.io.storage.proposed_keys import ModelKeys
from coe.members.checks.evidence import with_labels_in
from coe.members.checks.missing_markers import (
    PROBED_ROWS,
    ambiguous_columns,
    infer_placeholders,
    refuse_unknown_spacing,
)
from coe.members.checks.missing_numbers import may_have_marker, refuse_unstated_marker
from coe.members.checks.single_output import may_be_regressor, refuse_unconfirmed_logit
from coe.members.images.pixel_conventions import ImageSample, infer_pixel_options, is_image_graph
from coe.members.inferred_options import InferredOptions
from coe.members.stated_options import with_stated_options
from coe.types import Member, Pool

Remember = Callable[[list[str], Callable[[], InferredOptions]], InferredOptions]
"""Gets texts that identify some rows, and returns the result of a trial on them, which it may have cached."""

_Check = Callable[[Member, Pool, Path, DataSet], None]
_CHECKS: tuple[tuple[Callable[[Member], bool], _Check], ...] = (
    (may_have_marker, refuse_unstated_marker),
    (may_be_regressor, refuse_unconfirmed_logit),
)


def refuse_incomplete_pool(pool: Pool, folder: Path, rows: DataSet) -> None:
    """Raise `InvalidInput` that names each key that a project would add to these models, or ask for."""
    gathered(*(partial(_refuse_missing_options, member, pool, folder, rows) for member in pool.members))
    gathered(*(check for _, _, check in key_checks(pool, folder, rows)))


def key_checks(pool: Pool, folder: Path, rows: DataSet) -> Iterator[tuple[str, Member, Callable[[], None]]]:
    """Yield the name, the model and the call of each check for a key that only the user can know."""
    if pool.labels:
        return

    def run(check: _Check, member: Member) -> None:
        check(member, pool, folder, _with_true_labels(rows, pool))

    members = [member for member in pool.members if not member.logged]
    for applies, check in _CHECKS:
        for member in filter(applies, members):
            yield check.__name__, member, partial(run, check, member)


def try_input_options(member: Member, pool: Pool, folder: Path, rows: DataSet, remember: Remember) -> InferredOptions:
    """Return the options that trying a model on some rows shows. They have a problem only if no other model helps."""
    refuse_unknown_spacing(member, pool, folder, rows.x[:PROBED_ROWS])

    if is_image_graph(member, pool):
        sample = ImageSample.draw(rows, pool.classes)
        labels = "" if sample.weights is None else f"{sample.images.y.tolist()} {sample.weights.tolist()}"
        infer = partial(infer_pixel_options, member, pool, folder, sample)
        result = remember([*content_hashes(sample.images.x), labels], infer)
    elif ambiguous_columns(member, pool):
        probed = rows.x[np.random.default_rng(0).permutation(len(rows))[:PROBED_ROWS]]
        result = remember([*content_hashes(probed)], partial(infer_placeholders, member, pool, folder, probed))
    else:
        return InferredOptions()

    is_only_model = all(other.weights == member.weights for other in pool.members)  # variants share their weights
    return result if is_only_model else replace(result, problem=None)


def _refuse_missing_options(member: Member, pool: Pool, folder: Path, rows: DataSet) -> None:
    stated = with_stated_options(member, folder, pool.classes)
    inferred = try_input_options(stated, pool, folder, rows, lambda _, infer: infer())
    if inferred.problem is not None:
        raise InvalidInput(inferred.problem)

    needed = {**stated.options, **inferred.options}
    if missing := {key: value for key, value in needed.items() if member.options.get(key) != value}:
        rule = "must get its inputs as in training, which its files or the data show"
        remedy = Remedy("add ", ModelKeys(**missing), " to its options")
        raise InvalidInput(Problem(model_location(member.name), rule, remedy=remedy))


def _with_true_labels(rows: DataSet, pool: Pool) -> DataSet:
    """Return the rows with their labels among the pool's classes. Under `differs`, any of them may be -1 for none."""
    try:
        return replace(rows, y=with_labels_in(rows, pool.classes).y)
    except InvalidInput:  # labels of other classes say nothing about the model
        return replace(rows, y=np.full(len(rows), -1))
