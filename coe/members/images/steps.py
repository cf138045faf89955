"""The preprocessing of image files, as steps that the models of a tier can share: decode, resize and crop."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any

from coe.io.data.images import MIN_DECODED_SIDE as MIN_DECODED_SIDE
from coe.io.data.images import DecodedImage, decode, is_large, to_8_bits
from coe.members.base import Batch, BatchReply
from coe.members.devices.assignment import placed, spare_threads
from coe.members.images.geometry import Geometry, Resized, ResizeMethod
from coe.members.preprocessing import PreprocessingPool, Step, apply_steps

MAX_RESIZE_RATIO = 0.875
"""A model that would keep more than this share of a side gets a larger decoded image."""


def decode_step(resized_side: int = 0, *, is_fast: bool) -> Step:
    """Return the step from a row with a file to a `DecodedImage`.

    Args:
        resized_side: The side length that the model resizes to, if known.
        is_fast: Whether large images are decoded at a reduced scale.
    """
    if not is_fast:
        return Step("decode", lambda row: decode(row[0]), lambda row: is_large(row[0]))

    min_side = MIN_DECODED_SIDE
    while resized_side > MAX_RESIZE_RATIO * min_side:
        min_side *= 2

    key = f"decode to at least {min_side}"
    return Step(key, lambda row: decode(row[0], min_side), lambda row: is_large(row[0], min_side))


def crop_steps(geometry: Geometry, method: ResizeMethod, *, clips_16_bits: bool = False) -> tuple[Step, ...]:
    """Return the steps from a row with a file to its uint8 crop.

    Args:
        geometry: The resize and the crop.
        method: How to resize. All methods but `pillow` also decode large images at a reduced scale.
        clips_16_bits: Whether 16-bit values are clipped at 255, as in transformers, instead of scaled.
    """

    def resize(decoded: DecodedImage) -> Resized:
        image = to_8_bits(decoded.image, clip=clips_16_bits)
        return geometry.resize_image(image, decoded.original_size, method)

    depth = "clipped" if clips_16_bits else "scaled"
    resize_key = f"resize to {geometry.resize} for {geometry.crop}: {geometry.interpolation}, {method}, {depth}"
    return (
        decode_step(max(geometry.min_resized), is_fast=method != "pillow"),
        Step(resize_key, resize),
        Step(f"crop, rounding {geometry.crop_rounding}", geometry.crop_center),
    )


class ImagePipeline:
    """Applies a model's steps to whole batches, in the threads of the device that the model is placed on."""

    def __init__(self, steps: tuple[Step, ...]) -> None:
        self.steps = steps
        self._preprocessing_s = 0.0
        self._total_s = 0.0

        device = placed()
        threads = spare_threads() if device is None else device.threads
        self._map = PreprocessingPool([steps], threads).map if threads > 1 else map

    def preprocess(self, rows: Iterable[Any]) -> list[Any]:
        """Return the last step's result for each row. A thread holds only one decoded image at a time."""
        return list(self._map(partial(apply_steps, self.steps), rows))

    def classify(self, batch: Batch, classify_preprocessed: Callable[[Sequence[Any]], BatchReply]) -> BatchReply:
        """Preprocess and classify a batch, and record the CPU time of both parts."""
        started_s = time.process_time()
        inputs = self.preprocess(batch)
        preprocessed_s = time.process_time()
        reply = classify_preprocessed(inputs)

        self._preprocessing_s += preprocessed_s - started_s
        self._total_s += time.process_time() - started_s
        return reply

    def time_shares(self) -> tuple[float, float]:
        """Return the shares of preprocessing and of the network in the time of `classify`."""
        host_share = self._preprocessing_s / self._total_s if self._total_s else 0.0
        return host_share, 1 - host_share
