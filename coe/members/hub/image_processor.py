"""A Hub model's image processor, and its equivalent as a resize, a crop and a normalization.

Processors interpret their settings in many ways, so the settings only suggest candidates. A candidate is used only if
it reproduces the processor's output on noise, where a shift by one pixel or another filter changes every value.

Scaled decoding still changes a few answers, so it can be turned off, and is part of each model's fingerprint.
"""

from __future__ import annotations

import hashlib
import itertools
import math
from collections.abc import Iterator
from functools import cached_property
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from coe.io.data.images import BadPicture, DecodedImage, from_array, to_8_bits
from coe.members.images.geometry import INTERPOLATIONS, Geometry, Size
from coe.members.images.options import usual_resize
from coe.members.images.steps import crop_steps, decode_step
from coe.members.images.torch_images import Normalization
from coe.members.preprocessing import Step

LARGE_PIXELS = 16_000_000
"""A larger image bypasses the image processor if possible, to avoid several copies."""
MAX_ASPECT_RATIO = 64
"""A processor that scales the shorter side needs memory in proportion to the aspect ratio."""
TOLERANCE = 3.5 / 255
"""The share of the pixel range by which the uint8 kernels of Pillow and torchvision may differ."""


class Transform(NamedTuple):
    """The resize, crop and normalization of a Hugging Face image processor."""

    geometry: Geometry
    normalization: Normalization

    def apply(self, image: Any) -> NDArray[Any]:
        """Return the network's input for an RGB image, of shape (1, 3, height, width)."""
        resized = self.geometry.resize_image(image, (image.height, image.width), "pillow")
        return np.asarray(self.normalization.apply([self.geometry.crop_center(resized)]).numpy())


def is_oversized(size: Size) -> bool:
    """Return whether an image is so large or so thin that a processor's copies of it could take gigabytes."""
    return math.prod(size) > LARGE_PIXELS or _is_thin(size)


def _is_thin(size: Size) -> bool:
    return max(size) > MAX_ASPECT_RATIO * min(size)


class ImageProcessor:
    """Wraps an image processor of transformers or timm."""

    def __init__(self, processor: Any) -> None:
        self.inner = processor
        self._settings = processor.to_dict()

    def steps(self, *, is_fast: bool) -> tuple[Step, ...]:
        """Return the steps from a row with a file to its `pixel_values`, or to a uint8 crop for `transform`."""
        if is_fast and self.transform is not None:
            return crop_steps(self.transform.geometry, "torch", clips_16_bits=True)

        def process(decoded: DecodedImage) -> NDArray[Any]:
            return self.pixel_values(to_8_bits(decoded.image, clip=True))

        settings = repr(self._settings.get("data_config") or sorted(self._settings.items()))
        key = f"{type(self.inner).__name__} {hashlib.sha256(settings.encode()).hexdigest()[:16]}"

        # A processor that does not resize would show the network another scale.
        if is_fast and self._settings.get("do_resize", True):
            return decode_step(usual_resize(self._output_size), is_fast=True), Step(key, process)
        return decode_step(is_fast=False), Step(key, process)

    def pixel_values(self, image: Any) -> NDArray[Any]:
        """Return the processor's output for an RGB image, of shape (1, channels, height, width).

        Raises:
            BadPicture: The image is too thin to be processed in bounded memory.
        """
        if is_oversized(image.size) and self.transform is not None:
            return self.transform.apply(image)

        scales_shorter_side = "data_config" in self._settings or self._size.get("shortest_edge")
        if _is_thin(image.size) and scales_shorter_side:
            raise BadPicture(f"{image.width} x {image.height} pixels, an aspect ratio above {MAX_ASPECT_RATIO}")
        return self._process(image)

    @cached_property
    def transform(self) -> Transform | None:
        """The processor's equivalent, or None if it does something else, such as padding."""
        black, white, red = (self._process_color(color)[..., :1, :1].copy() for color in (0, 255, (255, 0, 0)))
        if black.shape != (1, 3, 1, 1):
            return None

        is_bgr = bool(red[0, 0] == black[0, 0])
        normalization = Normalization(black.astype(np.float32), white.astype(np.float32), is_bgr)
        candidates = (Transform(geometry, normalization) for geometry in self._geometries() if geometry.crop_fits)
        return next(filter(self._is_equivalent, candidates), None)

    def _geometries(self) -> Iterator[Geometry]:
        """Yield what the settings may mean."""
        crop = self._output_size
        settings = self._settings.get("data_config") or self._settings  # the former are timm's
        interpolation = settings.get("interpolation") or dict(enumerate(INTERPOLATIONS)).get(settings.get("resample"))
        if interpolation not in INTERPOLATIONS:
            return

        side = self._size.get("shortest_edge")
        stated = (self._size.get("height") or side or crop[0], self._size.get("width") or side or crop[1])
        crop_share = settings.get("crop_pct") or 0.875
        enlarged = (int(stated[0] / crop_share), int(stated[1] / crop_share))

        sizes: tuple[int | Size, ...] = (enlarged[0], stated, stated[0], enlarged)
        for size in sizes:
            yield Geometry(size, crop, interpolation, "down")
            yield Geometry(size, crop, interpolation, "even")

    def _is_equivalent(self, transform: Transform) -> bool:
        tolerance = TOLERANCE * np.abs(transform.normalization.white - transform.normalization.black)
        for image in _noise_images(max(transform.geometry.min_resized)):
            expected = self._process(image)
            actual = transform.apply(image)
            if actual.shape != expected.shape or (np.abs(actual - expected) > tolerance).any():
                return False
        return True

    @property
    def _size(self) -> dict[str, Any]:
        size = self._settings.get("size")
        return size if isinstance(size, dict) else {}

    @cached_property
    def _output_size(self) -> Size:
        height, width = self._process_color(0).shape[-2:]
        return height, width

    def _process_color(self, color: int | tuple[int, int, int]) -> NDArray[Any]:
        return self._process(from_array(np.full((64, 64, 3), color, dtype=np.uint8)))

    def _process(self, image: Any) -> NDArray[Any]:
        return np.ascontiguousarray(self.inner(image, return_tensors="pt")["pixel_values"].numpy())


def _noise_images(side: int) -> Iterator[Any]:
    """Yield a wide image to shrink, a tall one to enlarge, and images with every margin modulo 4."""
    rng = np.random.default_rng(0)
    scaled = [(side * 3 // 2 + 4, side * 4 + 9), (side * 2 + 9, side // 2 + 4)]
    for size in itertools.chain(scaled, ((side, side + extra) for extra in range(4))):
        # With more contrast, a filter's overshoot would be clipped, which depends on the order of its two passes.
        yield from_array(rng.integers(64, 192, size=(*size, 3), dtype=np.uint8))
