"""Models that classify handwritten digits, and their held-out data.

    python models.py            # train the models; write their weights and digits.csv to this directory

scikit-learn's digits set has 1,797 images of 8 x 8 pixels. The models train on 500; the rest is the `data` of `coe.yaml`.
"""

from __future__ import annotations

import csv
from collections.abc import Callable
from pathlib import Path

import numpy as np
import torch
from numpy.typing import NDArray
from torch import nn

HERE = Path(__file__).parent
TRAINED_ON = 500
BATCH = 50
LOGISTIC_ROWS = slice(0, 150)
"""The training rows of the logistic regression."""


def conv() -> nn.Module:
    """A small convolutional network, untrained: pixels (n, 64) to logits (n, 10)."""
    layers = [nn.Unflatten(1, (1, 8, 8)), nn.Conv2d(1, 8, 3, padding=1), nn.ReLU(), nn.Conv2d(8, 16, 3), nn.ReLU()]
    return nn.Sequential(*layers, nn.MaxPool2d(2), nn.Flatten(), nn.Linear(9 * 16, 10))


def recurrent() -> nn.Module:
    """A small recurrent network."""
    return RowByRow(48)


def large() -> nn.Module:
    """The accurate network."""
    return NineViews(
        nn.Sequential(
            nn.Conv2d(1, 48, 3, padding=1),
            Residual(48),
            Residual(48),
            nn.AdaptiveAvgPool2d(2),
            nn.Flatten(),
            nn.Dropout(0.2),
            nn.Linear(4 * 48, 10),
        )
    )


RECIPES = {
    conv: (slice(150, 300), 60),
    recurrent: (slice(300, 500), 40),
    large: (slice(0, 500), 18),
}
"""Network -> its training rows and epochs. The small ones learn from different rows, so that they make different mistakes."""


class RowByRow(nn.Module):
    """Reads the eight rows of a digit as a sequence, in both directions."""

    def __init__(self, width: int) -> None:
        super().__init__()
        self.rows = nn.GRU(8, width, batch_first=True, bidirectional=True)
        self.classes = nn.Linear(8 * 2 * width, 10)

    def forward(self, pixels: torch.Tensor) -> torch.Tensor:
        logits: torch.Tensor = self.classes(self.rows(pixels.reshape(-1, 8, 8))[0].flatten(1))
        return logits


class NineViews(nn.Module):
    """Averages what a network says of a digit and of its shifts by one pixel. In training it gets one of them at a time."""

    def __init__(self, network: nn.Module) -> None:
        super().__init__()
        self.network = network

    def forward(self, pixels: torch.Tensor) -> torch.Tensor:
        wide = nn.functional.pad(pixels.reshape(-1, 1, 8, 8), (1, 1, 1, 1))
        corners = [(row, column) for row in range(3) for column in range(3)]
        if self.training:
            corners = [corners[int(torch.randint(9, ()))] if torch.rand(()) < 0.6 else (1, 1)]
        views = torch.cat([wide[:, :, row : row + 8, column : column + 8] for row, column in corners])
        logits: torch.Tensor = self.network(views).reshape(len(corners), len(pixels), 10).mean(0)
        return logits


class Residual(nn.Module):
    """x + two convolutions of x, at full resolution."""

    def __init__(self, channels: int) -> None:
        super().__init__()
        layers = [nn.BatchNorm2d(channels), nn.ReLU(), nn.Conv2d(channels, channels, 3, padding=1, bias=False)]
        layers += [nn.BatchNorm2d(channels), nn.ReLU(), nn.Conv2d(channels, channels, 3, padding=1, bias=False)]
        self.layers = nn.Sequential(*layers)

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        return x + self.layers(x)


def trained(build: Callable[[], nn.Module], epochs: int, x: torch.Tensor, y: torch.Tensor) -> nn.Module:
    """A network after some seconds of training, for pixels (n, 64) and labels (n,)."""
    torch.manual_seed(0)
    model = build().train()
    steps = epochs * (len(x) // BATCH)
    optimiser = torch.optim.AdamW(model.parameters(), lr=3e-3, weight_decay=0.02)
    schedule = torch.optim.lr_scheduler.OneCycleLR(optimiser, max_lr=6e-3, total_steps=steps)
    for _ in range(epochs):
        for rows in torch.randperm(len(x)).split(BATCH)[: len(x) // BATCH]:
            loss = nn.functional.cross_entropy(model(x[rows]), y[rows], label_smoothing=0.05)
            optimiser.zero_grad()
            loss.backward()
            optimiser.step()
            schedule.step()
    return model.eval()


def write_all(folder: Path = HERE) -> None:
    """Train the models and write their weights and the data, unless these are there and newer than this file."""
    made = [folder / f"{build.__name__}.safetensors" for build in RECIPES]
    made += [folder / "logistic.skops", folder / "digits.csv"]
    if all(path.exists() and path.stat().st_mtime > Path(__file__).stat().st_mtime for path in made):
        return
    import skops.io
    from safetensors.torch import save_file
    from sklearn.datasets import load_digits

    from coe.members.students.logistic import logistic_regression

    digits = load_digits()
    order = np.random.default_rng(20).permutation(len(digits.target))
    x, y = (digits.data[order] / 16).astype(np.float32), digits.target[order]
    torch.set_num_threads(1)  # more would only wait for each other in steps as small as these
    for build, (rows, epochs) in RECIPES.items():
        network = trained(build, epochs, torch.from_numpy(x[rows]), torch.from_numpy(y[rows]))
        save_file(network.state_dict(), folder / f"{build.__name__}.safetensors")

    logistic = logistic_regression(10, max_iter=1000).fit(x[LOGISTIC_ROWS], y[LOGISTIC_ROWS])
    skops.io.dump(logistic, folder / "logistic.skops")
    write_rows(folder / "digits.csv", x[TRAINED_ON:], y[TRAINED_ON:])


def write_rows(path: Path, x: NDArray[np.float32], y: NDArray[np.int64]) -> None:
    """A column for each pixel, and `label`."""
    with open(path, "w", encoding="utf-8", newline="") as file:
        rows = csv.writer(file)
        rows.writerow([*(f"pixel{number}" for number in range(x.shape[1])), "label"])
        rows.writerows([*pixels, label] for pixels, label in zip(x.tolist(), y.tolist(), strict=True))


if __name__ == "__main__":
    write_all()
