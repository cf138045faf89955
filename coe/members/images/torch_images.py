"""Normalization of uint8 images on a network's device, so that only a quarter of the bytes is copied to a GPU."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray

from coe.members.images.geometry import Pixels, stack_channels_first


@dataclass(frozen=True)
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

    def apply(self, images: Sequence[Pixels], device: str = "cpu") -> Any:
        """Return a float32 tensor of shape (n, 3, height, width) on the device."""
        batch = stack_channels_first([image[..., ::-1] if self.is_bgr else image for image in images])
        scale = torch.from_numpy((self.white - self.black) / 255).to(device)
        offset = torch.from_numpy(self.black).to(device)
        return torch.from_numpy(batch).to(device).float().mul_(scale).add_(offset)
