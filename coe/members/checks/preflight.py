"""A first look at slow models, before they are asked about all rows: every refusal, and their answers to a sample.

Cheap checks of all models come before costly ones of any: options, then configs and classes, then weights and pipelines.
"""

from __future__ import annotations

import functools
import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from coe.errors import gathered
from coe.io.data.dataset import DataSet, content_hashes
from coe.members.base import Checked, make_runner
from coe.members.checks.class_order import refuse_other_order
from coe.members.predict import answered, replies
from coe.members.reading import Reading
from coe.types import Member, Pool
from coe.types.tables import PredictionTable

COMPARED_ROWS = 20
FEW_ROWS = 8
"""The rows for a model that may take seconds for each."""
SAMPLE_ROWS = 200
ROWS_TO_ORDER = 10
"""Rows of every class that the sample needs for a check of the classes' order; with fewer the remedy might be wrong."""


@dataclass(frozen=True)
class FirstLook:
    """The answers of models to a sample of the rows."""

    table: PredictionTable
    row_s: dict[str, float]
    """Member -> seconds for a row, as they passed on this machine."""
    core_s: dict[str, float]
    """Member -> processor seconds for a row."""

    def by_time(self, pool: Pool, progress: Callable[[int, int], None]) -> Callable[[int, int], None]:
        """A `progress` for `predict` in which each answer counts by its time, so that the time left is right from the start."""
        ends = np.cumsum([0.0, *(self.row_s.get(member.name, max(self.row_s.values())) for member in pool.members)])
        return lambda done, total: progress(
            int(np.interp(done, np.linspace(0, total, len(ends)), ends / ends[-1] * 100)), 100
        )


def compared(
    pool: Pool, folder: Path, data: DataSet, progress: Callable[[int, int], None], max_rows: int = COMPARED_ROWS
) -> dict[str, str]:
    """Member -> the result of its comparison with its own pipeline, in words; empty for one that has none, and is only tried.

    Raises `InvalidInput` with the mistakes of all members.
    """
    progress(0, len(pool.members))
    runners = gathered(*(functools.partial(make_runner, member, pool, folder) for member in pool.members))
    gathered(*(runner.inner.further_classes for runner in runners))
    by_length = (
        np.argsort([len(item) for item in data.x[:, 0]], kind="stable")
        if data.x.dtype.kind in "OU"
        else np.arange(len(data))
    )
    rows = data.rows(by_length[np.linspace(0, len(data) - 1, min(max_rows, len(data))).astype(np.int64)])

    def compare(number: int, member: Member, runner: Checked) -> tuple[str, str]:
        with closing(runner):
            runner.load()
            if not (found := runner.compare(rows.x, rows.items.tolist())):
                list(replies(member, runner, rows))
        progress(number + 1, len(pool.members))
        return member.name, found

    return dict(gathered(*(functools.partial(compare, n, m, runners[n]) for n, m in enumerate(pool.members))))


def first_look(pool: Pool, folder: Path, data: DataSet, progress: Callable[[int, int], None]) -> FirstLook:
    """Ask every member about a random sample of the rows for the search: no certificate rests on these."""
    data = data.in_classes(pool.classes)
    searched = (
        data.split("calibration") if "calibration" in data.splits else data
    )  # the search will say what is missing
    rows = searched.rows(np.sort(np.random.default_rng(0).permutation(len(searched))[:SAMPLE_ROWS]))
    is_enough = np.bincount(rows.y, minlength=len(pool.classes))[np.unique(data.y)].min() >= ROWS_TO_ORDER
    probs = np.empty((len(rows), len(pool.members), len(pool.classes)), dtype=np.float32)
    answers = np.empty(probs.shape[:2], dtype=np.int64)
    row_s, core_s = {}, {}
    for column, member in enumerate(pool.members):
        with closing(make_runner(member, pool, folder)) as runner:
            runner.load()
            started, used = time.perf_counter(), time.process_time()
            for part, reply in replies(member, runner, rows):
                probs[part, column], answers[part, column] = reply.probs, answered(reply.probs, reply.answers)
                progress(column * len(rows) + part.stop, len(pool.members) * len(rows))
            row_s[member.name] = (time.perf_counter() - started) / len(rows)
            core_s[member.name] = max(1e-9, time.process_time() - used) / len(rows)
        if is_enough:
            refuse_other_order(member, Reading.of(runner.inner), answers[:, column], rows.y, pool.classes)
    table = PredictionTable(
        members=tuple(row_s),
        classes=pool.classes,
        items=rows.items,
        labels=rows.y,
        splits=rows.splits,
        answers=answers,
        probs=probs,
        content=content_hashes(rows.x),
        sample=rows.sample,
        groups=rows.groups,
    )
    return FirstLook(table, row_s, core_s)
