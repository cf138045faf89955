"""Items in the layout of a graph's input: channels last as in Keras, one channel, or an added axis of length one."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.types import Pool

LUMA = np.array([0.299, 0.587, 0.114], dtype=np.float32)
"""The weights of red, green and blue in a shade of gray (ITU-R 601), as in Pillow and Keras."""
Layout = Callable[[NDArray[Any]], NDArray[Any]]


def layout_for(declared: Sequence[Any], pool: Pool) -> Layout | None:
    """A function from a batch to an array whose items have the `declared` shape; None where they cannot have it."""
    shape = pool.input_shape
    layouts: list[tuple[tuple[int, ...], Layout]] = [(shape, lambda x: x)]
    if pool.is_pixels:
        size = shape[1:]
        layouts += [
            ((*size, 3), lambda x: x.transpose(0, 2, 3, 1)),
            ((*size, 1), lambda x: _gray(x)[..., None]),
            ((1, *size), lambda x: _gray(x)[:, None]),
            (size, _gray),
        ]
    elif pool.is_text:
        layouts += [((), lambda x: x[:, 0])]
    else:
        layouts += [((*shape, 1), lambda x: x[..., None]), ((1, *shape), lambda x: x[:, None])]
    for own, layout in layouts:
        if len(own) == len(declared) and all(map(agrees, declared, own, strict=True)):
            return layout
    return None


def declared_image_size(declared: Sequence[Any]) -> tuple[int, int] | None:
    """Return the height and width in the shape of an image, or None if they are not fixed."""
    sides = list(declared)
    if len(sides) == 3:
        is_channels_last = sides[0] not in (1, 3) and sides[2] in (1, 3)
        sides = sides[:2] if is_channels_last else sides[1:]
    if len(sides) != 2 or not all(isinstance(side, int) for side in sides):
        return None
    return sides[0], sides[1]


def _gray(x: NDArray[Any]) -> NDArray[Any]:
    """(n, height, width) from (n, 3, height, width); a pixel that is gray already keeps its exact value."""
    is_gray = (x[:, 0] == x[:, 1]) & (x[:, 0] == x[:, 2])
    return np.where(is_gray, x[:, 0], np.einsum("nchw,c->nhw", x, LUMA))


def agrees(declared: Any, expected: int) -> bool:
    """True where an axis of the graph is free (a name or None) or as long as expected."""
    return not isinstance(declared, int) or declared == expected
