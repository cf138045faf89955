"""Measures the size of each row of a project. Token counts need a tokenizer, so they are cached in `.coe/tokens/`."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any, Literal

import numpy as np
from numpy.typing import NDArray

from coe.io.data.dataset import DataSet
from coe.io.data.lengths import item_lengths
from coe.io.storage import files
from coe.members.base import make_runner
from coe.members.profiling.size_curves import has_mixed_sizes
from coe.project.cache import digest
from coe.project.folder import ProjectFolder
from coe.types import FrozenModel, Member, Pool
from coe.types.sizes import ItemSizes

_BATCH_ROWS = 256


class TokenCounts(FrozenModel):
    """The tokens that a model reads of each row of the data; None if it has no known tokenizer."""

    kind: Literal["token_counts"] = "token_counts"
    version: Literal[1] = 1
    counts: tuple[int, ...] | None = None


def item_sizes(
    project: ProjectFolder, pool: Pool, data: DataSet, items: NDArray[np.str_], inputs: Mapping[str, str]
) -> ItemSizes | None:
    """Return the sizes of some rows, or None if all have about the same length.

    Args:
        project: The project.
        pool: Its models.
        data: Its rows.
        items: The IDs of the rows to return, in order.
        inputs: The fingerprints of the data, under ``data``, and of each model, under ``model NAME``.
    """
    lengths = item_lengths(data.x, pool)
    if lengths is None or not has_mixed_sizes(lengths):
        return None

    tokens = {}
    for member in pool.members:
        if not member.traits.loads_hub_model or pool.is_picture:
            continue

        counts = project.cache.get(
            f"tokens/{digest(member.name)[:16]}.json",
            {"data": inputs["data"], "model": inputs[f"model {member.name}"]},
            compute=partial(_count_tokens, member, pool, project.folder, data.x),
            read=lambda path: files.read(path, TokenCounts),
            write=files.write,
        ).counts
        if counts is not None:
            tokens[member.name] = np.array(counts, dtype=np.int64)

    by_id = np.argsort(data.items)
    positions = by_id[np.searchsorted(data.items, items, sorter=by_id)]
    return ItemSizes(lengths, tokens).rows(positions)


def _count_tokens(member: Member, pool: Pool, folder: Path, rows: NDArray[Any]) -> TokenCounts:
    runner = make_runner(member, pool, folder)

    counts: list[int] = []
    for start in range(0, len(rows), _BATCH_ROWS):
        batch_counts = runner.inner.token_counts(runner.inputs(rows[start : start + _BATCH_ROWS]))
        if batch_counts is None:
            return TokenCounts(counts=None)
        counts += batch_counts.tolist()
    return TokenCounts(counts=tuple(counts))
