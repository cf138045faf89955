"""Train three networks on handwritten digits, and write the project `digits-api` beside this file."""

from __future__ import annotations

from pathlib import Path

import torch
from sklearn.datasets import load_digits
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import coe

TRAINING_ROWS = 600
STEPS = 150


def prepare(pixels: torch.Tensor) -> torch.Tensor:
    """Turn images of 8 x 8 integers from 0 to 16 into the networks' input."""
    return pixels.flatten(1) / 16


def train(width: int, pixels: torch.Tensor, labels: torch.Tensor) -> nn.Module:
    """Return a trained network with one hidden layer."""
    network = nn.Sequential(nn.Linear(64, width), nn.ReLU(), nn.Linear(width, 10))
    optimizer = torch.optim.Adam(network.parameters(), lr=0.01)

    for _ in range(STEPS):
        optimizer.zero_grad()
        nn.functional.cross_entropy(network(prepare(pixels)), labels).backward()
        optimizer.step()
    return network


def main() -> None:
    """Train the networks, and certify their cascade on the other rows."""
    torch.manual_seed(0)
    digits = load_digits()
    order = torch.randperm(len(digits.target))
    rows = TensorDataset(torch.tensor(digits.images, dtype=torch.uint8)[order], torch.tensor(digits.target)[order])

    # The small networks learn from different rows, so that they make different mistakes.
    models = {
        "first": train(16, *rows[0:TRAINING_ROWS:2]),
        "second": train(16, *rows[1:TRAINING_ROWS:2]),
        "large": train(512, *rows[:TRAINING_ROWS]),
    }
    project = coe.Project.create(
        Path(__file__).with_name("digits-api"),
        models=models,
        data=DataLoader(TensorDataset(*rows[TRAINING_ROWS:]), batch_size=64),
        preprocess=prepare,
        machines=["aws/g4dn.xlarge", "aws/g6.xlarge"],
        promise={"accuracy": "within 3% of large", "p99": "2 s", "load": "500/s"},
        cascade=[{"ask": ["first", "second"], "answer_if": "all agree"}, "large"],
        placement={"first": "T4", "second": "T4", "large": "L4"},
    )
    print(project.check())


if __name__ == "__main__":
    main()
