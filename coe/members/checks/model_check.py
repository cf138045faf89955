"""The one check that models pass before their outputs are used.

A project's stages, a scoring job and `coe.predict` differ only in the `Evidence` that they have. Each gets a
`CheckedModels`, which only `check_models` can build.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import closing
from dataclasses import replace
from functools import cache, partial
from typing import final

import numpy as np

from coe.errors import gathered, model_location
from coe.members.base import make_runner
from coe.members.checks import batch_effects, library_answers, preflight
from coe.members.checks.class_agreement import check_class_order
from coe.members.checks.columns import load_for_rows
from coe.members.checks.evidence import MIN_LABELS, Evidence
from coe.members.checks.file_sample import FileSample, file_sample
from coe.members.checks.label_order import check_label_order
from coe.members.checks.output_changes import count_labels
from coe.members.checks.records import ModelTest
from coe.members.checks.replies import compare_replies
from coe.members.checks.self_check import tolerance
from coe.members.reading import Reading
from coe.types import MISSING_VOTE, Member, Pool
from coe.types.notes import Note
from coe.types.tables import PredictionTable

_KEY = object()


@final
class CheckedModels:
    """Models that have passed `check_models`."""

    __slots__ = ("_notes", "_pool", "_table")

    def __init__(self, evidence: Evidence, notes: Iterable[Note], key: object = None) -> None:
        if key is not _KEY:
            raise TypeError("only `check_models` builds checked models")
        self._pool = evidence.pool
        self._table = evidence.table
        self._notes = tuple(notes)

    @property
    def pool(self) -> Pool:
        """The models."""
        return self._pool

    @property
    def table(self) -> PredictionTable:
        """The outputs on which they were checked."""
        return self._table

    @property
    def notes(self) -> tuple[Note, ...]:
        """The warnings of the tests."""
        return self._notes


def check_models(evidence: Evidence) -> CheckedModels:
    """Run every check that applies to some models. None of them sends a paid request.

    Raises:
        InvalidInput: A model gets other columns than in training, or depends on its batch. The order of its outputs
            is wrong or unknown. Or it differs from its library's `predict` or pipeline, or from its own replies.
    """
    pool = evidence.pool
    runnable = [member for member in pool.members if member.traits.is_local and not member.logged]

    # A pipeline runs each row alone, so the comparison with it also shows batch effects.
    from_hub = [member for member in runnable if member.traits.loads_hub_model]
    others = [member for member in runnable if not member.traits.loads_hub_model]
    notes = _run_test(evidence, "batches", others, partial(_test_batches, evidence))
    if not evidence.is_compared_on_load:
        notes += _run_test(evidence, "library", from_hub, partial(_test_pipeline, evidence))

    # The next test judges options by the accuracy, which needs the right order.
    if pool.labels:
        check_label_order(evidence)
    else:
        check_class_order(evidence)

    if evidence.rows.x.ndim == 2 and not pool.labels:
        with_library = [member for member in pool.members if member.traits.has_library_answers]
        read_sample = cache(partial(_library_sample, evidence, with_library))
        notes += _run_test(evidence, "library", with_library, partial(_test_library, evidence, read_sample))

    prompted = [member for member in runnable if member.is_prompted]
    compare = partial(compare_replies, pool=pool, folder=evidence.folder, x=evidence.rows.x)
    notes += _run_test(evidence, "replies", prompted, compare)

    return CheckedModels(evidence, notes, _KEY)


def _run_test(
    evidence: Evidence, test: ModelTest, members: Iterable[Member], run: Callable[[Member], Iterable[Note]]
) -> list[Note]:
    """Return the warnings of a test, or raise the problems of all models together."""
    steps = (partial(evidence.records.notes, test, member, partial(run, member)) for member in members)
    return [note for notes in gathered(*steps) for note in notes]


def _test_pipeline(evidence: Evidence, member: Member) -> list[Note]:
    rows = evidence.rows.rows(evidence.answered_positions(member))
    if len(rows):
        pool = evidence.pool.model_copy(update={"members": (member,)})
        preflight.compared(pool, evidence.folder, rows, lambda *_: None, preflight.FEW_ROWS)
    return []


def _test_batches(evidence: Evidence, member: Member) -> list[Note]:
    x = evidence.answered_rows(member, batch_effects.ROWS)
    if not len(x):
        return []

    with closing(make_runner(member, evidence.pool, evidence.folder)) as runner:
        load_for_rows(runner, evidence.rows)
        max_change = tolerance(member, on_gpu=False)
        batch_effects.refuse_batch_effects(model_location(member.name), runner.ask, x, max_change, count_labels(member))

        if evidence.records.reading(member) is None:  # this saves loading it again
            evidence.records.save_reading(member, Reading.of(runner.inner))
    return []


def _library_sample(evidence: Evidence, members: Iterable[Member]) -> FileSample:
    """Return rows with true labels if there are enough, or else with the reference model's answers."""
    rows = evidence.rows
    if _has_labels(evidence):
        return file_sample(evidence.file, rows.rows(rows.y >= 0))

    # A scoring job goes on although a model fails on some rows.
    is_usable = np.all([evidence.answers(member.name) != MISSING_VOTE for member in members], axis=0)
    labels = evidence.labels if evidence.reference is None else evidence.answers(evidence.reference)
    rows = replace(rows.rows(evidence.positions[is_usable]), y=labels[is_usable])
    return file_sample(evidence.file, rows)


def _test_library(evidence: Evidence, read_sample: Callable[[], FileSample], member: Member) -> list[Note]:
    sample = read_sample()
    if not len(sample.x):
        return []

    if member.name == evidence.reference and not _has_labels(evidence):  # its own answers say nothing about it
        sample = replace(sample, y=np.full_like(sample.y, -1))
    return library_answers.compare(member, evidence.pool, evidence.folder, sample)


def _has_labels(evidence: Evidence) -> bool:
    return bool((evidence.rows.y >= 0).sum() >= MIN_LABELS)
