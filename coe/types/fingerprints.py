"""The fingerprint of a function's complete arguments, under which its result can be kept."""

from __future__ import annotations

import dataclasses
import hashlib
from collections.abc import Iterator, Mapping, Set

import numpy as np

from coe.types.base import FrozenModel
from coe.types.scenarios import Scaling


def fingerprint_of(value: object) -> str:
    """Return the SHA-256 of nested models, dataclasses, arrays and collections."""
    sha256 = hashlib.sha256()
    for part in _parts(value):
        sha256.update(b"%d:" % len(part))
        sha256.update(part)
    return sha256.hexdigest()


def _parts(value: object) -> Iterator[bytes]:
    """Yield bytes that identify a value. An unknown object adds its `repr`, which by default differs in each run."""
    yield type(value).__name__.encode()

    if isinstance(value, FrozenModel):
        yield value.fingerprint().encode()
        if isinstance(value, Scaling):  # a written default is not left to the planner
            yield from _parts(value.model_fields_set)
    elif dataclasses.is_dataclass(value):
        compared = (field.name for field in dataclasses.fields(value) if field.compare)
        yield from _parts([getattr(value, name) for name in compared])
    elif isinstance(value, np.ndarray):
        yield repr((value.dtype, value.shape)).encode()
        yield from _parts(value.tolist()) if value.dtype.hasobject else [value.tobytes()]
    elif isinstance(value, Mapping):
        yield from _parts(list(value.items()))
    elif isinstance(value, Set):
        yield from _parts(sorted(map(fingerprint_of, value)))
    elif isinstance(value, list | tuple):
        yield b"%d" % len(value)
        for item in value:
            yield from _parts(item)
    else:
        yield repr(value).encode()
