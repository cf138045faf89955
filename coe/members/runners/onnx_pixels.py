"""The pixel format of an ONNX graph or a torch module: channel order, pixel range and normalization."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.errors import InvalidInput, Problem
from coe.members.images.options import PIXEL_OPTIONS
from coe.members.runners.onnx_layout import Layout
from coe.types import Pool


class PixelFormat:
    """Converts RGB images in 0..1 as a model's options describe.

    Images get the channel order `channels`, are scaled to 0..`white`, and then become ``(x - mean) / std``.

    Raises:
        InvalidInput: An option is invalid, or is set although the items are not images.
    """

    def __init__(self, options: Mapping[str, Any], pool: Pool, where: str) -> None:
        self._white = options.get("white", 1)
        if self._white not in (1, 255) or (self._white != 1 and not pool.is_pixels):
            rule = "option white must be 1 or 255, and applies only to image data"
            raise InvalidInput(Problem(where, rule, str(self._white)))

        misplaced = [key for key in PIXEL_OPTIONS if key != "white" and key in options and not pool.is_pixels]
        if misplaced:
            raise InvalidInput(Problem(where, f"option {misplaced[0]} applies only to image data", remedy="remove it"))

        channels = str(options.get("channels", "rgb"))
        if channels.lower() not in ("rgb", "bgr"):
            raise InvalidInput(Problem(where, "option channels must be rgb or bgr", channels))
        self.is_bgr = channels.lower() == "bgr"

        self._is_normalized = "mean" in options or "std" in options
        self._mean = _per_channel(options.get("mean", 0), "mean", where)
        self._std = _per_channel(options.get("std", 1), "std", where)
        if (self._std <= 0).any():
            raise InvalidInput(Problem(where, "option std must be positive", str(options["std"])))

    def convert(self, batch: NDArray[Any], layout: Layout) -> NDArray[Any]:
        """Return a batch in the graph's layout. Without any option, only the layout changes."""
        items = layout(batch[:, ::-1] if self.is_bgr else batch)
        if self._white != 1:
            items = np.rint(items * self._white)
        if self._is_normalized:
            items = (items - layout(self._mean)) / layout(self._std)
        return items


def _per_channel(value: Any, key: str, where: str) -> NDArray[np.float32]:
    """Return one number or three as an image of one pixel, with the shape (1, 3, 1, 1)."""
    numbers = list(value) if isinstance(value, list | tuple) else [value]
    are_finite = all(type(number) in (int, float) and math.isfinite(number) for number in numbers)
    if len(numbers) not in (1, 3) or not are_finite:
        rule = f"option {key} must be a number, or a list with one number per channel"
        raise InvalidInput(Problem(where, rule, str(value), f"for example, write `{key}: [0.5, 0.5, 0.5]`"))
    return np.resize(np.array(numbers, dtype=np.float32), (1, 3, 1, 1))
