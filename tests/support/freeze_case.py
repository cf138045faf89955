"""A small residual net trained on digits, and its items, for the tests of `coe.methods.freeze_inference`; seconds on one core."""

from __future__ import annotations

from functools import cache

import numpy as np
import torch
from sklearn.datasets import load_digits
from torch import nn

from coe.methods.freeze_inference import Frozen, freeze

CLASSES = 10
BLOCKS = 3
CHANNELS = 8


@cache
def items() -> dict[str, torch.Tensor]:
    """Images (n, 8, 8) in 0..1 by role; the net was trained on ``known``, not on the others."""
    digits = load_digits()
    order = np.random.default_rng(3).permutation(len(digits.target))
    x = torch.tensor(digits.images[order] / 16, dtype=torch.float32)
    labels = torch.tensor(digits.target[order])
    return {"known": x[:900], "held_out": x[900:1300], "test": x[1300:], "labels": labels}


@cache
def model() -> nn.Module:
    """About 97% accurate on what it was not trained on."""
    with torch.random.fork_rng():
        torch.manual_seed(5)
        net = residual_conv(CHANNELS, BLOCKS)
        x, y = items()["known"], items()["labels"][:900]
        optimiser = torch.optim.AdamW(net.parameters(), lr=4e-3, weight_decay=0.02)
        schedule = torch.optim.lr_scheduler.OneCycleLR(optimiser, max_lr=8e-3, total_steps=6 * 15)
        for _ in range(6):
            for rows in torch.randperm(900).split(60):
                loss = nn.functional.cross_entropy(net(x[rows]), y[rows])
                optimiser.zero_grad()
                loss.backward()
                optimiser.step()
                schedule.step()
    return net.eval()


@cache
def frozen() -> Frozen:
    """It leaves early on most digits."""
    return freeze(model(), items()["known"], items()["held_out"], max_disagreement=0.05)


def residual_conv(channels: int, blocks: int) -> nn.Module:
    """Residual blocks at full resolution, without any pooling until the end: slow and accurate."""
    return nn.Sequential(
        nn.Unflatten(1, (1, 8)),
        nn.Conv2d(1, channels, 3, padding=1),
        *[_Residual(channels) for _ in range(blocks)],
        nn.AdaptiveAvgPool2d(2),
        nn.Flatten(),
        nn.Dropout(0.2),
        nn.Linear(4 * channels, CLASSES),
    )


class _Residual(nn.Module):
    """x + conv(relu(norm(conv(relu(norm(x)))))), shapes (n, channels, 8, 8) throughout."""

    def __init__(self, channels: int) -> None:
        super().__init__()
        self.body = nn.Sequential(
            nn.BatchNorm2d(channels),
            nn.ReLU(),
            nn.Conv2d(channels, channels, 3, padding=1, bias=False),
            nn.BatchNorm2d(channels),
            nn.ReLU(),
            nn.Conv2d(channels, channels, 3, padding=1, bias=False),
        )

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        return x + self.body(x)
