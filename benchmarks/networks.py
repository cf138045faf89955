"""Train CIFAR-10 networks on a CPU, as chains of blocks for Freeze Inference and cascades.

    python -m benchmarks.networks resnet18 --data DATA --out networks [--epochs 5] [--quick]

An interrupted run resumes after the last complete epoch. `resnet18` starts from ImageNet weights from the Hugging Face
Hub. The other networks follow airbench (https://github.com/KellerJordan/cifar10-airbench): a fixed whitening layer, six
plain convolutions, the Muon optimizer, and a few epochs, the first of them on smaller images.
"""

from __future__ import annotations

import argparse
import io
import math
import time
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

import numpy as np
import torch
from huggingface_hub import hf_hub_download
from PIL import Image
from safetensors.torch import load_file, save_file
from torch import Tensor, nn
from torch.nn import functional

MEAN, STD = (0.4914, 0.4822, 0.4465), (0.2470, 0.2435, 0.2616)
WIDTHS = {"narrow": (16, 32, 64), "wide": (32, 96, 192), "widest": (64, 256, 256)}
"""Channels after each halving of the picture."""
RESNET = "resnet18"
IMAGENET_WEIGHTS = {"repo_id": "timm/resnet18.a1_in1k", "revision": "491b427b45c94c7fb0e78b5474cc919aff584bbf"}
ENLARGED = 64
"""Pixels: a network for ImageNet sees next to nothing in 32."""
BATCH = 500
RESNET_BATCH = 100
HELD_OUT = 5000
"""The last of the training pictures, which no network is trained on: thresholds and policies may learn from them."""


def load(data: Path, *names: str) -> tuple[Tensor, Tensor]:
    """Pictures (n, 3, 32, 32) of these files of images_cifar10, around 0, and their labels."""
    pictures, labels = [], []
    for name in names:
        stored = np.load(data / "images_cifar10" / f"{name}.npz")
        jpeg = stored["jpeg"]
        pictures += [np.asarray(Image.open(io.BytesIO(jpeg[a:b].tobytes()))) for a, b in pairwise(stored["offset"])]
        labels.append(stored["label"])
    x = torch.from_numpy(np.stack(pictures)).permute(0, 3, 1, 2).float() / 255
    x = (x - torch.tensor(MEAN).view(1, 3, 1, 1)) / torch.tensor(STD).view(1, 3, 1, 1)
    return x.contiguous(memory_format=torch.channels_last), torch.from_numpy(np.concatenate(labels)).long()


def shaken(x: Tensor, most: int) -> Tensor:
    """Every picture moved by up to `most` pixels each way, half of them mirrored."""
    padded = functional.pad(x, (most, most, most, most), mode="reflect")
    moves = torch.randint(0, 2 * most + 1, (len(x), 2)).tolist()
    moved = torch.stack([picture[:, a : a + 32, b : b + 32] for picture, (a, b) in zip(padded, moves, strict=True)])
    mirrored = torch.rand(len(x)) < 0.5
    moved[mirrored] = moved[mirrored].flip(3)
    return moved.contiguous(memory_format=torch.channels_last)


def network(name: str) -> nn.Sequential:
    """`RESNET` or one of `WIDTHS`, untrained."""
    if name == RESNET:
        return resnet18().to(memory_format=torch.channels_last)
    first, second, third = WIDTHS[name]
    chain: list[nn.Module] = [nn.Sequential(nn.Conv2d(3, 24, 2), nn.GELU())]
    inputs = 24
    for width in (first, second, third):
        chain += [_block(inputs, width, halve=True), _block(width, width, halve=False)]
        inputs = width
    chain.append(nn.Sequential(nn.AdaptiveMaxPool2d(1), nn.Flatten(), nn.Linear(inputs, 10, bias=False)))
    chain[-1][-1].weight.data.normal_(0, 1 / inputs)
    return nn.Sequential(*chain).to(memory_format=torch.channels_last)


def _block(inputs: int, outputs: int, *, halve: bool) -> nn.Sequential:
    """A convolution that starts as the identity, and a norm whose scale stays 1."""
    conv, norm = nn.Conv2d(inputs, outputs, 3, padding=1, bias=False), nn.BatchNorm2d(outputs)
    nn.init.dirac_(conv.weight.data[:inputs])
    norm.weight.requires_grad = False
    return nn.Sequential(conv, *([nn.MaxPool2d(2)] if halve else []), norm, nn.GELU())


class Residual(nn.Module):  # type: ignore[misc]  # torch comes without types here
    """Two convolutions, added to their input."""

    def __init__(self, inputs: int, outputs: int) -> None:
        super().__init__()
        stride = 1 if inputs == outputs else 2
        self.conv1, self.bn1 = nn.Conv2d(inputs, outputs, 3, stride, 1, bias=False), nn.BatchNorm2d(outputs)
        self.conv2, self.bn2 = nn.Conv2d(outputs, outputs, 3, 1, 1, bias=False), nn.BatchNorm2d(outputs)
        if inputs != outputs:
            self.downsample = nn.Sequential(nn.Conv2d(inputs, outputs, 1, stride, bias=False), nn.BatchNorm2d(outputs))
        else:
            self.downsample = nn.Identity()

    def forward(self, x: Tensor) -> Tensor:
        inner = functional.relu(self.bn1(self.conv1(x)))
        return functional.relu(self.bn2(self.conv2(inner)) + self.downsample(x))


def resnet18() -> nn.Sequential:
    """ResNet-18 (arXiv 1512.03385) for ten classes, untrained: the stem, eight residual blocks and the head."""
    enlarge = nn.Upsample(size=(ENLARGED, ENLARGED), mode="bilinear", align_corners=False)
    stem = nn.Sequential(nn.Conv2d(3, 64, 7, 2, 3, bias=False), nn.BatchNorm2d(64), nn.ReLU(), nn.MaxPool2d(3, 2, 1))
    blocks = [Residual(a, b) for a, b in pairwise((64, 64, 64, 128, 128, 256, 256, 512, 512))]
    head = nn.Sequential(nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(512, 10))
    return nn.Sequential(nn.Sequential(enlarge, *stem), *blocks, head)


def start_from_imagenet(net: nn.Sequential) -> None:
    """Give all layers of `resnet18` but the head their weights for ImageNet."""
    stored = load_file(hf_hub_download(filename="model.safetensors", **IMAGENET_WEIGHTS))
    stem, *blocks, _ = net
    names = [f"layer{stage}.{block}" for stage in (1, 2, 3, 4) for block in (0, 1)]
    for name, part in (("conv1", stem[1]), ("bn1", stem[2]), *zip(names, blocks, strict=True)):
        part.load_state_dict(
            {key.removeprefix(f"{name}."): w for key, w in stored.items() if key.startswith(f"{name}.")}
        )


def whiten(conv: nn.Conv2d, x: Tensor) -> None:
    """Make the filters the principal directions of 2 x 2 patches, each at variance 1, and their negatives."""
    patches = functional.unfold(x, 2).transpose(1, 2).reshape(-1, 12).double()
    values, vectors = torch.linalg.eigh(patches.T @ patches / len(patches))
    filters = (vectors / (values + 5e-4).sqrt()).T.reshape(12, 3, 2, 2).float()
    conv.weight.data.copy_(torch.cat([filters, -filters]))
    conv.weight.requires_grad = False
    nn.init.zeros_(conv.bias)


class Muon(torch.optim.Optimizer):  # type: ignore[misc]  # torch comes without types here
    """Momentum whose steps, as matrices, have singular values near 1; filters keep their length."""

    def __init__(self, filters: list[nn.Parameter], lr: float) -> None:
        super().__init__(filters, {"lr": lr, "momentum": 0.6})

    @torch.no_grad()  # type: ignore[untyped-decorator]
    def step(self) -> None:
        for group in self.param_groups:
            for p in group["params"]:
                mean = self.state[p].setdefault("mean", torch.zeros_like(p)).mul_(group["momentum"]).add_(p.grad)
                step = (p.grad + group["momentum"] * mean).flatten(1)
                tall = len(step) > step.shape[1]
                step = (step.T if tall else step) / (step.norm() + 1e-7)
                for _ in range(3):  # Newton and Schulz
                    square = step @ step.T
                    step = 3.4445 * step + (-4.7750 * square + 2.0315 * square @ square) @ step
                p.mul_(len(p) ** 0.5 / p.norm())
                p.sub_((step.T if tall else step).reshape(p.shape), alpha=group["lr"])


def accuracy(net: nn.Module, x: Tensor, y: Tensor) -> float:
    """Share of right answers."""
    net.eval()
    with torch.inference_mode():
        said = torch.cat([net(part).argmax(dim=1) for part in x.split(500)])
    return float((said == y).float().mean())


def optimisers_of(net: nn.Sequential, name: str, x: Tensor) -> list[torch.optim.Optimizer]:
    """Set what training starts from, and choose how it proceeds."""
    if name == RESNET:
        start_from_imagenet(net)
        return [torch.optim.AdamW(net.parameters(), lr=5e-4, weight_decay=0.05)]
    whiten(net[0][0], x[:5000])
    filters = [p for p in net[1:-1].parameters() if p.ndim == 4]
    shifts = [p for p in net[:-1].parameters() if p.ndim == 1 and p.requires_grad]
    head = net[-1][-1].weight
    rates = {0.053: shifts, 0.67 / 256 / head.shape[1]: [head]}  # of a sum over the batch, not a mean
    groups = [{"params": params, "lr": lr, "weight_decay": 2e-6 * BATCH / lr} for lr, params in rates.items()]
    return [torch.optim.SGD(groups, momentum=0.85, nesterov=True), Muon(filters, 0.24 * math.sqrt(BATCH / 2000))]


def batches(name: str, x: Tensor, y: Tensor, *, early: bool) -> Iterator[tuple[Tensor, Tensor]]:
    """The pictures of one epoch in random order, shaken."""
    size = RESNET_BATCH if name == RESNET else BATCH
    for rows in torch.randperm(len(x))[: len(x) // size * size].split(size):
        batch = shaken(x[rows], 2)
        if early and name != RESNET:
            batch = functional.interpolate(batch, size=24, mode="bilinear", antialias=True)
        yield batch.contiguous(memory_format=torch.channels_last), y[rows]


def train(name: str, x: Tensor, y: Tensor, epochs: int, checkpoint: Path) -> nn.Sequential:
    """Train on x, y; after every epoch all that is needed to go on is in `checkpoint`."""
    torch.manual_seed(0)
    net = network(name)
    optimisers = optimisers_of(net, name, x)
    steps = epochs * (len(x) // (RESNET_BATCH if name == RESNET else BATCH))
    schedules = [torch.optim.lr_scheduler.LambdaLR(o, lambda step: 1 - step / steps) for o in optimisers]
    parts = (net, *optimisers, *schedules)
    first, seconds = 0, 0.0
    if checkpoint.exists():
        first, seconds, states = torch.load(checkpoint)
        for part, state in zip(parts, states, strict=True):
            part.load_state_dict(state)
    for epoch in range(first, epochs):
        torch.manual_seed(epoch)
        started = time.monotonic()
        net.train()
        for batch, labels in batches(name, x, y, early=2 * epoch < epochs):
            loss = functional.cross_entropy(net(batch), labels, label_smoothing=0.2, reduction="sum")
            net.zero_grad()
            loss.backward()
            for part in (*optimisers, *schedules):
                part.step()
        seconds += time.monotonic() - started
        torch.save((epoch + 1, seconds, [part.state_dict() for part in parts]), checkpoint.with_suffix(".new"))
        checkpoint.with_suffix(".new").replace(checkpoint)
        print(f"epoch {epoch + 1} of {epochs}: loss {loss.item() / len(batch):.3f}, {seconds:.0f} s", flush=True)
    return net


def main() -> None:
    """Train, and write NAME.safetensors."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("name", choices=[RESNET, *WIDTHS])
    parser.add_argument("--data", type=Path, required=True, help="holds images_cifar10")
    parser.add_argument("--out", type=Path, default=Path("networks"))
    parser.add_argument("--epochs", type=int, default=5)
    parser.add_argument("--quick", action="store_true", help="smoke test: one epoch on 1,000 images")
    args = parser.parse_args()
    args.out.mkdir(parents=True, exist_ok=True)
    x, y = load(args.data, *(f"train_{i}" for i in range(1 if args.quick else 5)))
    x, y = (x[:1000], y[:1000]) if args.quick else (x[:-HELD_OUT], y[:-HELD_OUT])
    net = train(args.name, x, y, 1 if args.quick else args.epochs, args.out / f"{args.name}.checkpoint")
    print(f"{accuracy(net, *load(args.data, 'test')):.2%} test accuracy")
    save_file({k: v.contiguous() for k, v in net.state_dict().items()}, args.out / f"{args.name}.safetensors")


if __name__ == "__main__":
    main()
