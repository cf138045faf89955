"""Refuses a model whose answers depend on a key that neither its entry nor its files state."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import numpy as np

from coe.errors import gathered
from coe.io.data.dataset import DataSet, content_hashes
from coe.members.checks.unstated_keys import key_checks
from coe.members.code import fingerprint
from coe.project.cache import digest
from coe.project.folder import ProjectFolder
from coe.types import Member, Pool

_FINGERPRINTED_ROWS = 1000


def refuse_unstated_keys(project: ProjectFolder, pool: Pool, rows: DataSet) -> None:
    """Raise `InvalidInput` that names each such key. A model that passes is not tried again on the same rows."""

    def run(name: str, member: Member, check: Callable[[], None]) -> None:
        inputs = {"model": fingerprint(member, project.folder), "rows": _fingerprint(rows, pool)}
        project.cache.get_json(f"input-options/{digest(member.name, name)[:16]}.json", inputs, None, check)

    gathered(*(partial(run, *check) for check in key_checks(pool, project.folder, rows)))


def _fingerprint(rows: DataSet, pool: Pool) -> str:
    sample = rows.rows(np.arange(0, len(rows), max(1, len(rows) // _FINGERPRINTED_ROWS)))
    return digest(len(rows), *pool.classes, *content_hashes(sample.x), *sample.y)
