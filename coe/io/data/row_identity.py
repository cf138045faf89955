"""Identifies rows by their values, whatever the names and the order of their columns. The result holds only hashes."""

from __future__ import annotations

import hashlib
import zlib
from typing import Any

import numpy as np
import orjson
from numpy.typing import NDArray

from coe.io.data.dataset import DataSet, content_hashes
from coe.io.data.records import as_dicts
from coe.types import IntArray, ItemHashes
from coe.types.seen import Hashes, RowIdentity

MIN_DISTINCT_SHARE = 0.99
"""The share of distinct rows that must stay distinct with their cells sorted. Otherwise, new rows would look old."""


def row_identity(data: DataSet, tested: IntArray) -> RowIdentity:
    """Return the identity of a data set, whose certification rows are at the positions `tested`."""
    cells = _as_numbers(data)
    in_order = _hash_rows(cells)
    in_any_order = _hash_rows(np.sort(cells, axis=1))

    # With few values, as in a table of flags, rows differ only in the positions of their values.
    is_order_needed = len(np.unique(in_any_order)) < MIN_DISTINCT_SHARE * len(np.unique(in_order))
    hashes = in_order if is_order_needed else in_any_order

    columns = _hash_rows(np.sort(cells, axis=0).T)
    return RowIdentity(
        digest=hashlib.sha256(np.sort(in_any_order).tobytes() + np.sort(columns).tobytes()).hexdigest(),
        all_rows=ItemHashes.of(hashes, "content"),
        tested_rows=ItemHashes.of(hashes[tested], "content"),
    )


def _as_numbers(data: DataSet) -> NDArray[Any]:
    """Return a number for each cell, of shape (rows, columns). A text, an image or a tensor is a single cell."""
    if data.columns:
        checksums = [[zlib.crc32(orjson.dumps(cell)) for cell in row.values()] for row in as_dicts(data.x)]
        return np.array(checksums, dtype=np.uint32)

    if data.x.ndim == 2 and data.x.dtype.kind in "fiub":
        return data.x.astype(np.float32) + np.float32(0)  # -0 is 0
    return np.array([[int(text, 16)] for text in content_hashes(data.x).tolist()], dtype=np.uint64)


def _hash_rows(cells: NDArray[Any]) -> Hashes:
    digests = [hashlib.blake2b(row.tobytes(), digest_size=8).digest() for row in cells]
    return np.frombuffer(b"".join(digests), dtype="<u8").astype(np.uint64)
