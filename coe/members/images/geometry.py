"""Resizing and center cropping of decoded images, in uint8 and in bounded memory.

Sizes are (height, width), as in torchvision and transformers. Only calls to Pillow have the opposite order.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Any, Literal, NamedTuple

import numpy as np
from numpy.typing import NDArray

Size = tuple[int, int]
Pixels = NDArray[np.uint8]
"""An RGB image of shape (height, width, 3)."""

ResizeMethod = Literal["pillow", "window", "torch"]
"""`pillow` gives exactly the pixels of torchvision's `Resize` on a Pillow image. The faster ones differ by rounding:
`window` has Pillow compute only the part that the crop keeps, and `torch` uses torch's SIMD kernels.
"""

INTERPOLATIONS = ("nearest", "lanczos", "bilinear", "bicubic", "box", "hamming")
"""Pillow's filters, in the order of their numbers."""
MAX_COPIED_PIXELS = 4_000_000
"""The largest intermediate image. A 1920 x 1 strip would have 126 million pixels with a shorter side of 256."""


class Resized(NamedTuple):
    """The center of a resized image.

    Attributes:
        window: The crop, with one more row or column if the margin is odd. It serves both ways of rounding.
        margins: The number of rows and of columns that the crop removes from the whole resized image.
    """

    window: Pixels
    margins: Size


@dataclass(frozen=True)
class Geometry:
    """An antialiased resize, followed by a center crop.

    Attributes:
        resize: The length of the shorter side, or the size to which the image is stretched.
        crop: The size of the result.
        interpolation: One of `INTERPOLATIONS`.
        crop_rounding: How half of an odd margin is rounded: to `even` in torchvision, and `down` in transformers.
    """

    resize: int | Size
    crop: Size
    interpolation: str = "bilinear"
    crop_rounding: Literal["even", "down"] = "even"

    @property
    def min_resized(self) -> Size:
        """The smallest size that an image can have after resizing."""
        return (self.resize, self.resize) if isinstance(self.resize, int) else self.resize

    @property
    def crop_fits(self) -> bool:
        """Whether every resized image covers the crop."""
        return all(cropped <= resized for cropped, resized in zip(self.crop, self.min_resized, strict=True))

    def resized_size(self, original: Size) -> Size:
        """Return the size of an image after resizing."""
        if not isinstance(self.resize, int):
            return self.resize

        height, width = original
        longer_side = self.resize * max(original) // min(original)
        return (self.resize, longer_side) if height < width else (longer_side, self.resize)

    def resize_image(self, image: Any, original: Size, method: ResizeMethod) -> Resized:
        """Resize an RGB image of Pillow, which may have been decoded at a fraction of its `original` size."""
        height, width = self.resized_size(original)
        margins = (height - self.crop[0], width - self.crop[1])
        top = margins[0] // 2
        left = margins[1] // 2
        bottom = height - top
        right = width - left

        resample = INTERPOLATIONS.index(self.interpolation)
        is_small = height * width <= MAX_COPIED_PIXELS
        suits_torch = self.interpolation in ("bilinear", "bicubic") and math.prod(image.size) <= MAX_COPIED_PIXELS

        if is_small and method == "torch" and suits_torch:
            window = _resize_in_torch(image, (height, width), self.interpolation)[top:bottom, left:right].copy()
            window = window[..., :3]
        elif is_small and (method == "pillow" or self.interpolation in ("nearest", "box")):
            # With these two filters, the rounding of a window's position could select other pixels.
            window = np.asarray(image.resize((width, height), resample).crop((left, top, right, bottom)))
        else:
            box = (
                left * image.width / width,
                top * image.height / height,
                right * image.width / width,
                bottom * image.height / height,
            )
            window = np.asarray(image.resize((right - left, bottom - top), resample, box))
        return Resized(window, margins)

    def crop_center(self, resized: Resized) -> Pixels:
        """Return the crop, as a view."""
        rounded = round if self.crop_rounding == "even" else math.floor
        top, left = (rounded(margin / 2) - margin // 2 for margin in resized.margins)
        return resized.window[top : top + self.crop[0], left : left + self.crop[1]]


def stack_channels_first(images: list[Pixels], out: NDArray[np.uint8] | None = None) -> NDArray[np.uint8]:
    """Return images of one size as a contiguous batch of shape (n, 3, height, width), in `out` if that is given."""
    batch = np.empty((len(images), 3, *images[0].shape[:2]), dtype=np.uint8) if out is None else out
    for row, image in enumerate(images):
        batch[row] = image.transpose(2, 0, 1)
    return batch


def _resize_in_torch(image: Any, size: Size, interpolation: str) -> NDArray[np.uint8]:
    """Return the resized image with a fourth, unused channel. Pillow and torch's kernels both work in this layout."""
    import torch  # ONNX models run without it

    buffer = bytearray(image.tobytes("raw", "RGBX"))
    pixels = torch.frombuffer(buffer, dtype=torch.uint8).view(1, image.height, image.width, 4)
    resized = torch.nn.functional.interpolate(pixels.permute(0, 3, 1, 2), size, mode=interpolation, antialias=True)
    return np.asarray(resized[0].permute(1, 2, 0).numpy())
