"""Convolutional networks for 32 x 32 images, and their held-out data.

    COE_DATA=/path/to/data python models.py         # needs images_cifar10/train_0.npz and test.npz there

The networks train on 8,000 CIFAR-10 images. The 5,000 in test.npz become the `data` of `coe.yaml`, one directory per class.
"""

from __future__ import annotations

import io
import os
import sys
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import torch
from PIL import Image
from safetensors.torch import save_file
from torch import nn

HERE = Path(__file__).parent
CLASSES = ("airplane", "automobile", "bird", "cat", "deer", "dog", "frog", "horse", "ship", "truck")
NETS = {"small": (8, 1), "middle": (16, 1), "deep": (16, 2), "large": (24, 2)}
"""Name -> width and depth, as in `coe.yaml`."""
TRAINED_ON = 8_000
EPOCHS = 2
BATCH = 100


def net(width: int, depth: int = 1) -> nn.Module:
    """Photos (n, 3, 32, 32) with values in 0..1 to logits (n, 10): three stages, each twice as wide as the one before.

    depth: convolutions in the second and third stage.
    """
    layers: list[nn.Module] = []
    inputs = 3
    for stage, convolutions in enumerate((1, depth, depth)):
        for _ in range(convolutions):
            outputs = width * 2**stage
            layers += [nn.Conv2d(inputs, outputs, 3, padding=1, bias=False), nn.BatchNorm2d(outputs), nn.ReLU()]
            inputs = outputs
        layers.append(nn.MaxPool2d(2))
    return nn.Sequential(*layers, nn.Flatten(), nn.Linear(inputs * 4 * 4, len(CLASSES)))


def trained(model: nn.Module, x: torch.Tensor, y: torch.Tensor) -> nn.Module:
    """The net after up to a minute on one core, for photos (n, 3, 32, 32) and labels (n,)."""
    model = model.to(memory_format=torch.channels_last).train()  # a third faster on CPUs
    optimiser = torch.optim.AdamW(model.parameters(), weight_decay=0.02)
    schedule = torch.optim.lr_scheduler.OneCycleLR(optimiser, max_lr=6e-3, total_steps=EPOCHS * (len(x) // BATCH))
    for _ in range(EPOCHS):
        for rows in torch.randperm(len(x)).split(BATCH)[: len(x) // BATCH]:
            loss = nn.functional.cross_entropy(model(varied(x[rows])), y[rows], label_smoothing=0.05)
            optimiser.zero_grad()
            loss.backward()
            optimiser.step()
            schedule.step()
    return model.to(memory_format=torch.contiguous_format).eval()


def varied(x: torch.Tensor) -> torch.Tensor:
    """A batch, mirrored or not and moved by up to two pixels each way."""
    x = x.flip(3) if torch.rand(()) < 0.5 else x
    row, column = torch.randint(0, 5, (2,)).tolist()
    moved = nn.functional.pad(x, (2, 2, 2, 2), mode="replicate")[:, :, row : row + 32, column : column + 32]
    return moved.contiguous(memory_format=torch.channels_last)


def jpegs(path: Path) -> Iterator[tuple[int, bytes]]:
    """Class and JPEG file of each photo in an archive."""
    archive = np.load(path)
    joined, offset = archive["jpeg"], archive["offset"]
    for number, label in enumerate(archive["label"].tolist()):
        yield label, joined[offset[number] : offset[number + 1]].tobytes()


def main() -> int:
    """Write the weights and the photos; 77 where the data are not there."""
    folder = Path(os.environ.get("COE_DATA", "")) / "images_cifar10"
    if "COE_DATA" not in os.environ or not folder.is_dir():
        print("this example needs the folder images_cifar10: set COE_DATA to its parent folder", file=sys.stderr)
        return 77
    for number, (label, jpeg) in enumerate(jpegs(folder / "test.npz")):
        path = HERE / "photos" / CLASSES[label] / f"{number:04}.jpg"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(jpeg)
    seen = [photo for path in sorted(folder.glob("train_*.npz"))[:1] for photo in jpegs(path)][:TRAINED_ON]
    pixels = np.stack([np.asarray(Image.open(io.BytesIO(jpeg)).convert("RGB")) for _, jpeg in seen])
    x, y = torch.from_numpy(pixels).permute(0, 3, 1, 2) / 255, torch.tensor([label for label, _ in seen])
    for name, (width, depth) in NETS.items():
        print(f"training {name}", file=sys.stderr)
        torch.manual_seed(0)
        save_file(trained(net(width, depth), x, y).state_dict(), HERE / f"{name}.safetensors")
    return 0


if __name__ == "__main__":
    sys.exit(main())
