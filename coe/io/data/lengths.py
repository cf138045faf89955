"""The length of an item: its size without running a tokenizer or a decoder. Plans and routers measure it alike."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.io.data.images import BadPicture, ImageFile, image_size
from coe.types import IntArray, Pool


def length_function(pool: Pool) -> Callable[[NDArray[Any]], int] | None:
    """Return the function that measures one item of a pool, or None if its items are arrays of one shape."""
    if pool.is_picture:
        return _pixels
    return _characters if pool.is_text or pool.is_record else None


def item_lengths(items: NDArray[Any], pool: Pool) -> IntArray | None:
    """Return the length of each item, or None if the items are arrays of one shape."""
    length_of = length_function(pool)
    if length_of is None:
        return None
    return np.fromiter(map(length_of, items), dtype=np.int64, count=len(items))


def _characters(item: NDArray[Any]) -> int:
    """Return the characters of a text, or the bytes of a record."""
    return len(item[0])


def _pixels(item: NDArray[Any]) -> int:
    """Return the pixels of an image file, or 0 if no model can read it."""
    content = item[0]
    if isinstance(content, ImageFile):
        return content.pixels

    try:
        return math.prod(image_size(content))
    except BadPicture:
        return 0
