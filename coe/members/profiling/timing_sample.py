"""The rows that models are timed on: a seeded, stratified random sample that does not depend on the order of the rows.

Texts, records and image files cost by their length, and some models by class. So rows are sorted by length, label and a seeded
hash of their content, and taken at even steps (systematic sampling).
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.types import IntArray

SAMPLE_ROWS = 256
SEED = b"timings"


def timing_sample(x: NDArray[Any], labels: IntArray, prevalence: Mapping[int, float] | None = None) -> NDArray[Any]:
    """At most `SAMPLE_ROWS` rows of `x`, the shortest first.

    prevalence: label -> its share of the queries. The other classes share the rest as they do in `labels`.
    """
    weights = np.ones(len(x))
    if prevalence:
        others = ~np.isin(labels, list(prevalence))
        weights[others] = max(0.0, 1 - sum(prevalence.values())) / max(1, int(others.sum()))
        for label, share in prevalence.items():
            weights[labels == label] = share / max(1, (labels == label).sum())
    order = np.lexsort((_hashes(x), labels, lengths(x)))
    ends = np.cumsum(weights[order])
    size = SAMPLE_ROWS if prevalence else min(SAMPLE_ROWS, len(x))
    sample: NDArray[Any] = x[order[np.searchsorted(ends, (np.arange(size) + 0.5) * ends[-1] / size)]]
    return sample


def representative(sample: NDArray[Any], rows: int) -> NDArray[Any]:
    """So many rows of the sample, in a seeded random order, with about its mean length: each stands for an equal part of it."""
    sizes = lengths(sample)
    order = np.argsort(sizes, kind="stable")
    repeats, rest = divmod(rows, len(sample))
    chosen = np.tile(order, repeats).tolist()
    excess = 0.0  # of the chosen rows' lengths over those that they stand for; later choices make up for it
    for part in range(rest):
        among = order[part * len(order) // rest : (part + 1) * len(order) // rest]
        wanted = sizes[among].mean() - excess
        distance = np.abs(sizes[among] - wanted)
        nearest = among[distance == distance.min()]
        chosen.append(nearest[len(nearest) // 2])
        excess = sizes[chosen[-1]] - wanted
    return sample.take(np.random.default_rng(0).permutation(chosen), axis=0)


def lengths(x: NDArray[Any]) -> IntArray:
    """(rows,): characters of a text, bytes of a record or a file, or the count of a row's numbers."""
    flat = x.reshape(len(x), -1)
    if x.dtype.kind in "fiub":
        return np.full(len(x), flat.shape[1], dtype=np.int64)
    return np.array([sum(map(len, row)) for row in flat.tolist()], dtype=np.int64)


def sample_fingerprint(sample: NDArray[Any]) -> str:
    """SHA-256 of the rows' contents."""
    return hashlib.sha256(_hashes(sample).tobytes()).hexdigest()


def _hashes(x: NDArray[Any]) -> NDArray[np.uint64]:
    flat = x.reshape(len(x), -1)
    if x.dtype.kind in "fiub":
        contents = (row.tobytes() for row in flat)
    else:
        contents = (
            b"\0".join(c if isinstance(c, bytes) else c.encode(errors="surrogatepass") for c in row)
            for row in flat.tolist()
        )
    return np.frombuffer(b"".join(hashlib.blake2b(c, digest_size=8, salt=SEED).digest() for c in contents), dtype="<u8")
