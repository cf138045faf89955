"""Models as chains of blocks: split by themselves, by names or as given, and refused where the chain is another function."""

from __future__ import annotations

import pytest
import torch
from torch import nn

from coe.errors import InvalidInput
from coe.methods.freeze_inference.blocks import check_same_function, run, split
from tests.support.freeze_case import residual_conv

pytestmark = pytest.mark.slow


class TorchvisionLike(nn.Module):
    """The names and the forward of torchvision's residual networks, in small."""

    def __init__(self) -> None:
        super().__init__()
        self.conv1, self.bn1, self.relu = nn.Conv2d(3, 4, 3, padding=1), nn.BatchNorm2d(4), nn.ReLU()
        self.maxpool = nn.MaxPool2d(2)
        for stage in range(1, 5):
            setattr(self, f"layer{stage}", nn.Sequential(nn.Conv2d(4, 4, 1), nn.Conv2d(4, 4, 3, padding=1)))
        self.avgpool = nn.AdaptiveAvgPool2d(1)
        self.fc = nn.Linear(4, 5)

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        x = self.maxpool(self.relu(self.bn1(self.conv1(x))))
        x = self.layer4(self.layer3(self.layer2(self.layer1(x))))
        return self.fc(torch.flatten(self.avgpool(x), 1))


@pytest.mark.parametrize(
    ("model", "shape", "blocks"),
    [
        pytest.param(residual_conv(4, 3), (2, 8, 8), 5, id="digits residual"),
        pytest.param(TorchvisionLike(), (2, 3, 8, 8), 10, id="torchvision-like"),
    ],
)
def test_a_model_is_split_by_itself(model: nn.Module, shape: tuple[int, ...], blocks: int) -> None:
    found = split(model.eval())
    assert len(found) == blocks
    check_same_function(model, found, torch.rand(shape))


def test_a_model_is_split_by_names_or_modules() -> None:
    model = TorchvisionLike().eval()
    names = ["conv1+bn1+relu+maxpool", "layer1", "layer2+layer3", "layer4", "avgpool+flatten+fc"]
    items = torch.rand(3, 3, 8, 8)
    assert torch.equal(run(split(model, names), items), model(items))
    modules = [nn.Sequential(model.conv1, model.bn1, model.relu, model.maxpool), model.layer1]
    assert split(model, modules) == modules


@pytest.mark.parametrize(
    ("blocks", "said"),
    [
        pytest.param(["conv1", "nothing"], "no submodule 'nothing'", id="unknown"),
        pytest.param(["fc"], "at least two", id="one"),
        pytest.param([], "at least two", id="none"),
    ],
)
def test_blocks_that_are_not_there_are_refused(blocks: list[str], said: str) -> None:
    with pytest.raises(InvalidInput, match=said):
        split(TorchvisionLike(), blocks)


def test_a_model_without_an_obvious_order_must_be_told() -> None:
    class Odd(nn.Module):
        pass

    with pytest.raises(InvalidInput, match="must be given"):
        split(Odd())


@pytest.mark.parametrize(
    ("blocks", "said"),
    [
        pytest.param(
            ["conv1+bn1+maxpool", "layer1", "layer2", "layer3", "layer4", "avgpool+flatten+fc"], "compute", id="no relu"
        ),
        pytest.param(["conv1", "fc"], "cannot be run in sequence", id="shapes"),
        pytest.param(["conv1", "layer1"], "compute", id="no logits"),
    ],
)
def test_blocks_that_are_not_the_model_are_refused(blocks: list[str], said: str) -> None:
    torch.manual_seed(0)
    model = TorchvisionLike().eval()
    with pytest.raises(InvalidInput, match=said):
        check_same_function(model, split(model, blocks), torch.rand(3, 3, 8, 8))
