"""The key `long_texts`, and the warning about rows that exceed a transformer's token limit."""

from __future__ import annotations

import json
from collections.abc import Iterator
from functools import partial

from coe.data.dataset import DataSet
from coe.members.base import make_runner
from coe.members.code import fingerprint
from coe.project.cache import digest
from coe.project.classifiers.stages.hub_models import RUNNER
from coe.project.folder import ProjectFolder
from coe.storage import files
from coe.types import Member, Pool

_BATCH_ROWS = 256
_CONSEQUENCES = {
    "truncate": "are truncated. To change that, set `long_texts: windows` or `long_texts: reject`",
    "reject": "are rejected",
}


def with_long_texts(member: Member, choice: str) -> Member:
    """Return a transformer with the project's choice as its option, unless it has its own or that is the default."""
    if member.runner != RUNNER or choice == "truncate":
        return member
    return member.model_copy(update={"options": {"long_texts": choice} | member.options})


def truncation_notes(project: ProjectFolder, pool: Pool, rows: DataSet, rows_fingerprint: str) -> Iterator[str]:
    """Yield a warning for each transformer that does not read some rows in full."""
    for member in pool.members:
        consequence = _CONSEQUENCES.get(member.options.get("long_texts", "truncate"))
        if member.runner != RUNNER or consequence is None or not (pool.is_text or pool.is_record):
            continue

        count, limit = project.cache.get(
            f"long-texts/{digest(member.name)[:16]}.json",
            {"data": rows_fingerprint, "model": fingerprint(member, project.folder)},
            compute=partial(_count_long_rows, project, member, pool, rows),
            read=lambda path: json.loads(files.read_text(path)),
            write=lambda path, counts: files.write_text(path, json.dumps(counts)),
        )
        if count:
            share = f"{count:,} of {len(rows):,} rows"
            yield f"{share} exceed the {limit:,} tokens that {member.name} reads, and {consequence}."


def _count_long_rows(project: ProjectFolder, member: Member, pool: Pool, rows: DataSet) -> list[int]:
    """Return the number of rows above a model's token limit, and that limit."""
    runner = make_runner(member, pool, project.folder)

    count = limit = 0
    for start in range(0, len(rows), _BATCH_ROWS):
        batch_count, limit = runner.inner.count_long_texts(runner.inputs(rows.x[start : start + _BATCH_ROWS]))
        count += batch_count
    return [count, limit]
