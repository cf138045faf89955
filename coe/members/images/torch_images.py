"""Normalization of uint8 images on a network's device, so that only a quarter of the bytes is copied to a GPU."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray

from coe.members.images.geometry import Pixels, stack_channels_first


@dataclass(frozen=True, eq=False)
class Normalization:
    """A linear map from pixels to a network's inputs.

    Attributes:
        black: The inputs for the pixel value 0, of shape (1, 3, 1, 1), in the network's channel order.
        white: The same for the value 255.
        is_bgr: Whether the network takes blue first.
    """

    black: NDArray[np.float32]
    white: NDArray[np.float32]
    is_bgr: bool = False
    _on_devices: dict[Any, tuple[Any, Any]] = field(default_factory=dict, init=False, repr=False)

    def apply(self, images: Sequence[Pixels]) -> Any:
        """Return a float32 tensor of shape (n, 3, height, width) on the CPU."""
        return self.of_tensor(Crops(images, self).stacked())

    def of_tensor(self, batch: Any) -> Any:
        """Return the result of `Crops.stacked` in float32, on the device that it is on."""
        device = batch.device
        if device not in self._on_devices:  # a CUDA graph cannot contain this copy
            scale = torch.from_numpy((self.white - self.black) / 255).to(device)
            self._on_devices[device] = (scale, torch.from_numpy(self.black).to(device))

        scale, offset = self._on_devices[device]
        return batch.float().mul_(scale).add_(offset)


@dataclass(frozen=True)
class Crops:
    """RGB images of one size as an input of an engine, which normalizes them on its device."""

    images: Sequence[Pixels]
    normalization: Normalization

    def stacked(self, *, is_pinned: bool = False) -> Any:
        """Return a uint8 tensor of shape (n, 3, height, width), in the network's channel order."""
        images = [image[..., ::-1] if self.normalization.is_bgr else image for image in self.images]
        shape = (len(images), 3, *images[0].shape[:2])
        batch = torch.empty(shape, dtype=torch.uint8, device="cpu", pin_memory=is_pinned)
        stack_channels_first(images, batch.numpy())
        return batch

    def as_array(self) -> NDArray[np.float32]:
        """Return the normalized images."""
        return np.asarray(self.normalization.apply(self.images).numpy())
