"""JSON with long lists of numbers, which are read straight into arrays: in half the time that Python's own lists take."""

from __future__ import annotations

import math
import struct
from typing import Any

import numpy as np
import orjson
import simdjson

LONG_BYTES = 1200
"""Mean size of a list from which it is read faster in this way."""
MAX_SHORT_ITEMS = 64
"""Lists up to this length keep their integers, since they may be a tensor's shape. NumPy allows 64 dimensions."""
_parser = simdjson.Parser()
"""It keeps its memory for the next body."""


def loads(body: bytes) -> Any:
    """The value of a JSON text, in which long lists that hold only numbers may be float64 arrays of their shape.

    Raises `orjson.JSONDecodeError` for anything else than JSON.
    """
    if len(body) < LONG_BYTES:
        return orjson.loads(body)
    lists = _lists_in(body, len(body) // LONG_BYTES)
    if lists is None:
        return orjson.loads(body)
    reader = _Reader()
    try:
        value = reader.read(_parser.parse(body))
    except ValueError, TypeError, LookupError, RuntimeError:  # not JSON, or JSON that only orjson reads correctly
        return orjson.loads(body)
    return value if reader.lists == lists else orjson.loads(body)


def finite_floats(value: Any) -> np.ndarray | None:
    """A flat list of numbers as float32, quickly; None for all else, and unless all are finite."""
    if type(value) is not list or not value or type(value[0]) is bool:
        return None
    try:
        packed = struct.pack(f"={len(value)}f", *value)
    except struct.error, OverflowError:
        return None
    return np.frombuffer(bytearray(packed), np.float32) if math.isfinite(sum(value)) else None


def _lists_in(body: bytes, most: int) -> int | None:
    """The number of opening brackets; None for more than `most`. `bytes.count` takes a fifth of the time of parsing."""
    position = -1
    for count in range(most + 1):
        position = body.find(b"[", position + 1)
        if position < 0:
            return count
    return None


class _Reader:
    """It counts the lists that it has seen, since simdjson would read [1, [2]] as the numbers 1 and 2."""

    def __init__(self) -> None:
        self.lists = 0

    def read(self, found: Any) -> Any:
        """A value of the document as Python's own, or as an array."""
        if isinstance(found, simdjson.Object):
            keys = set(found)
            if len(keys) < len(found) or any("\0" in key for key in keys):
                raise ValueError("keys by which simdjson would find another value")
            return {key: self.read(found[key]) for key in found}
        if not isinstance(found, simdjson.Array):
            return found
        is_nested = len(found) > 0 and isinstance(found[0], simdjson.Array)
        if is_nested or (len(found) > MAX_SHORT_ITEMS and isinstance(found[0], int | float)):
            return np.frombuffer(found.as_buffer(of_type="d")).reshape(self._shape(found))
        self.lists += 1
        return [self.read(value) for value in found]

    def _shape(self, found: Any) -> tuple[int, ...]:
        """The shape of nested lists; ValueError where lists beside each other have several."""
        self.lists += 1
        if not len(found) or not isinstance(found[0], simdjson.Array):
            return (len(found),)
        first, *others = [self._shape(row) for row in found]
        if any(other != first for other in others):
            raise ValueError("lists of several lengths")
        return (len(found), *first)
