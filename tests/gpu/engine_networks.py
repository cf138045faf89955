"""Small networks for the tests of CUDA graphs and of overflows. All take eight numbers."""

import itertools

import torch
from torch import nn

from tests.gpu.networks import Net

_passes = itertools.count()


class Counted(Net):
    """Counts its calls in a place that changes no output."""

    calls = [0]  # noqa: RUF012

    def forward(self, x):
        self.calls[0] += 1
        return super().forward(x)


class Stateful(nn.Module):
    """Adds to its outputs something that it remembers."""

    def __init__(self, memory):
        super().__init__()
        self.layer = nn.Linear(8, 2)
        self.memory = memory
        self.passes = 0
        self.last = None
        self.register_buffer("total", torch.zeros(2))

    def forward(self, x):
        logits = self.layer(x)
        if self.memory == "attribute":
            self.passes += 1
            return -logits if self.passes > 10_000 else logits
        if self.memory == "buffer":
            self.total += 1e-9
            return logits + self.total

        last = logits[:1] if self.last is None else self.last
        self.last = logits[:1]
        return logits + 1e-9 * last


class Squaring(nn.Module):
    """The sign of the first number, by way of its square, which float16 cannot hold from 256 on."""

    def __init__(self, layer="linear", head="logits"):
        super().__init__()
        self.head = head
        self.sides = nn.Parameter(torch.tensor([-3.0, 3.0]))
        self.layer = nn.GRU(8, 2) if layer == "gru" else nn.Linear(8, 2)
        self.table = nn.Embedding(2, 2)

    def forward(self, x):
        first = x[:, :1]
        other = self.layer(x.clamp(-1, 1)[None])[0].reshape(-1, 2) + self.table((first[:, 0] > 0).long())
        sides = self.sides.expand(x.shape[0], 2)
        logits = (first * first) / (first.abs() + 1) / (first + 1e-2) * sides + 0 * other.to(self.sides.dtype)

        if self.head == "sigmoid":
            return logits[:, 1].sigmoid()
        if self.head == "masked":
            return torch.stack([logits[:, 0], torch.full_like(logits[:, 0], -torch.inf)], dim=1)
        if self.head == "only in float16" and x.dtype != torch.float16:
            raise TypeError("needs float16")
        return logits


class Exact(nn.Module):
    """Tells TF32 from float32: the second class wins only if the products keep more than 10 bits."""

    def __init__(self, layer, when):
        super().__init__()
        self.layer = nn.Conv2d(256, 256, 1, bias=False) if layer == "conv" else nn.Linear(256, 256, bias=False)
        self.layer.weight.data = torch.eye(256).view_as(self.layer.weight)
        self.when = when
        if when in ("old", "new"):
            turn_on_tf32(when)

    def forward(self, x):
        if self.when == "forward":
            turn_on_tf32("old")

        ones = x.new_ones(64, 256, 4, 4) if isinstance(self.layer, nn.Conv2d) else x.new_ones(256, 256)
        kept = (self.layer(ones + 2**-13).mean() - 1) * 2**13
        return torch.stack([0.5 + 0 * x[:, 0], kept + 0 * x[:, 0]], dim=1) * 20


def turn_on_tf32(api):
    if api == "new":
        torch.backends.fp32_precision = "tf32"
        torch.backends.cuda.matmul.fp32_precision = "tf32"
        torch.backends.cudnn.conv.fp32_precision = "tf32"
    else:
        torch.backends.cuda.matmul.allow_tf32 = True
        torch.backends.cudnn.allow_tf32 = True


def _linear(body):
    return Net(nn.Linear(8, 4), body)


def _convolution(body):
    return Net(nn.Conv2d(2, 8, 2), lambda conv, x: body(conv(x.reshape(-1, 2, 2, 2).repeat(1, 1, 2, 2))))


def _only_in_a_capture(layer, x):
    return -layer(x) if torch.cuda.is_available() and torch.cuda.is_current_stream_capturing() else layer(x)


def _waiting_from_four_rows(layer, x):
    return layer(x / 255 if len(x) >= 4 and x.max() > 100 else x)


EAGER = {
    "item": ("on the host", lambda: _linear(lambda layer, x: layer(x / 255 if x.max() > 100 else x))),
    "tolist": ("on the host", lambda: _linear(lambda layer, x: layer(x) * len(x[:, 0].tolist()) / len(x))),
    "mask": ("on the host", lambda: _linear(lambda layer, x: layer(x) + 0 * x[x > 0].sum())),
    "upload": ("between the host", lambda: _linear(lambda layer, x: layer(x * torch.ones(8).to(x.device)))),
    "list index": ("of a list", lambda: _linear(lambda layer, x: layer(x[:, [7, 6, 5, 4, 3, 2, 1, 0]]))),
    "global counter": ("keeps state", lambda: _linear(lambda layer, x: layer(x) + 1e-12 * next(_passes))),
    "attribute": ("keeps state", lambda: Stateful("attribute")),
    "last batch": ("keeps state", lambda: Stateful("last batch")),
    "buffer": ("changes a tensor", lambda: Stateful("buffer")),
    "batch mean": ("other items", lambda: _linear(lambda layer, x: layer(9 * (x - x.mean(dim=0))))),
}
"""Each with some words of its obstacle."""
_OTHERS = {
    "counted": lambda: Counted(nn.Sequential(nn.Linear(8, 64), nn.GELU(), nn.Linear(64, 2))),
    "saturating": lambda: _linear(lambda layer, x: 9 * layer((x / 1e6).tanh())),
    "changed input": lambda: _linear(lambda layer, x: layer(x.mul_(2))),
    "other in a capture": lambda: _linear(_only_in_a_capture),
    "waiting from four rows": lambda: _linear(_waiting_from_four_rows),
    "images": lambda: Net(nn.Conv2d(3, 2, 8)),
    "reshaping": lambda: _convolution(lambda maps: maps.reshape(len(maps), -1)),
    "viewing": lambda: _convolution(lambda maps: maps.view(len(maps), -1)),
}


def build(name):
    torch.manual_seed(0)
    return (_OTHERS[name] if name in _OTHERS else EAGER[name][1])().eval()
