"""Refuses a model whose answers depend on a key that neither its entry nor its files state."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import numpy as np

from coe.errors import InvalidInput, gathered
from coe.io.data.dataset import DataSet, content_hashes
from coe.members.checks.missing_numbers import may_have_marker, refuse_unstated_marker
from coe.members.checks.single_output import may_be_regressor, refuse_unconfirmed_logit
from coe.members.code import fingerprint
from coe.project.cache import digest
from coe.project.folder import ProjectFolder
from coe.types import Member, Pool

_FINGERPRINTED_ROWS = 1000

_Check = Callable[[Member, Pool, Path, DataSet], None]
_CHECKS: tuple[tuple[Callable[[Member], bool], _Check], ...] = (
    (may_have_marker, refuse_unstated_marker),
    (may_be_regressor, refuse_unconfirmed_logit),
)


def refuse_unstated_keys(project: ProjectFolder, pool: Pool, rows: DataSet) -> None:
    """Raise `InvalidInput` that names each such key. A model that passes is not tried again on the same rows."""
    if pool.labels:
        return

    def run(check: _Check, member: Member) -> None:
        project.cache.get_json(
            f"input-options/{digest(member.name, check.__name__)[:16]}.json",
            {"model": fingerprint(member, project.folder), "rows": _fingerprint(rows, pool)},
            None,
            lambda: check(member, pool, project.folder, _with_true_labels(rows, pool)),
        )

    members = [member for member in pool.members if not member.logged]
    gathered(*(partial(run, check, member) for applies, check in _CHECKS for member in filter(applies, members)))


def _fingerprint(rows: DataSet, pool: Pool) -> str:
    sample = rows.rows(np.arange(0, len(rows), max(1, len(rows) // _FINGERPRINTED_ROWS)))
    return digest(len(rows), *pool.classes, *content_hashes(sample.x), *sample.y)


def _with_true_labels(rows: DataSet, pool: Pool) -> DataSet:
    """Return the rows with their labels among the pool's classes. Under `differs`, any of them may be -1 for none."""
    labels = np.full(len(rows), -1)
    is_labeled = rows.y >= 0
    if is_labeled.any():
        with suppress(InvalidInput):  # labels of other classes say nothing about the model
            labels[is_labeled] = rows.rows(is_labeled).in_classes(pool.classes).y
    return replace(rows, y=labels)
