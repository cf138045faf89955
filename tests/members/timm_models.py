"""Tests of timm's models. `make test-timm` runs them in a process of their own, with timm and torchvision on the path."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest
import torch

if "+cpu" in torch.__version__:
    # PyPI's torchvision cannot load its compiled operators here, yet wants two of them declared. Classifiers call neither.
    for operator in ("nms", "qnms"):
        torch.library.define(f"torchvision::{operator}", "(Tensor dets, Tensor scores, float iou_threshold) -> Tensor")

import timm
import transformers
from PIL import Image

from coe.io.data import images
from coe.members.base import make_runner
from coe.members.devices.fitness import RUNS
from coe.members.hub.image_processor import ImageProcessor
from coe.members.preprocessing import apply_steps
from coe.members.profiling.estimate import gpu_fitness
from coe.types import Member, Pool
from tests.members.hub_case import close, downloaded, own_cache  # noqa: F401
from tests.members.tiny_models import NAMES, answers

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:.*torch.jit")]


def test_a_folder_of_timm_answers_as_with_timms_own_transform(tmp_path: Path) -> None:
    torch.manual_seed(0)
    model = timm.create_model("test_resnet", num_classes=3).eval()
    torch.nn.init.normal_(model.fc.weight, std=3)
    timm.models.save_for_hf(model, tmp_path / "m", {"label_names": list(NAMES)}, safe_serialization=True)
    transform = timm.data.create_transform(**timm.data.resolve_model_data_config(model))
    items = [images.made_up(number) for number in range(4)]
    expected = model(torch.stack([transform(images.decoded(item)) for item in items])).softmax(1).detach().numpy()
    assert answers(tmp_path, {"timm": "m"}, items) == close(expected)


def test_fast_preprocessing_keeps_timms_crop_and_shares_its_resize_with_transformers() -> None:
    theirs = transformers.TimmWrapperImageProcessor({"input_size": (3, 224, 224), "interpolation": "bicubic"})
    ours = ImageProcessor(theirs)
    steps = ours.steps(is_fast=True)
    assert ours.transform is not None

    for width in range(300, 304):
        image = images.decoded(images.made_up(0)).resize((width, 256))
        pixel_values = ours.transform.normalization.apply([apply_steps(steps, [images.as_png(image)])])
        assert torch.allclose(pixel_values, theirs(image)["pixel_values"], atol=1e-5)

    resnet = ImageProcessor(transformers.ConvNextImageProcessor(size=224, resample=3)).steps(is_fast=True)
    assert [first.key == second.key for first, second in zip(steps, resnet, strict=True)] == [True, True, False]


@pytest.mark.network
def test_a_model_of_timm_answers_as_in_a_pipeline(tmp_path: Path) -> None:
    name, classes = "timm/resnet18.a1_in1k", tuple(str(number) for number in range(1000))
    commit = downloaded(name)
    member = Member(name="m", runner="transformers", model=name, options={"revision": commit, "classes": list(classes)})
    model = make_runner(member, Pool(classes=classes, input_shape=(240, 320, 3), members=(member,)), tmp_path)
    model.load()
    waves = 127 + 127 * np.sin(np.arange(240 * 320 * 3).reshape(1, 240, 320, 3) / 977)
    picture = Image.fromarray(waves[0].round().astype(np.uint8))
    (best,) = transformers.pipeline("image-classification", model=name, revision=commit, device="cpu", top_k=1)(picture)
    assert model.predict(waves.round()).max() == pytest.approx(best["score"], abs=1e-5)


@pytest.mark.parametrize(
    "name",
    [
        "resnet18",
        "mobilenetv3_small_050",
        "efficientnet_b0",
        "convnext_atto",
        "vit_tiny_patch16_224",
        "levit_128s",
        "regnetx_002",
        "swin_tiny_patch4_window7_224",
    ],
)
def test_a_timm_network_passes_the_gpu_fitness_test(tmp_path: Path, name: str) -> None:
    member = Member(name="m", model="timm:create_model", options={"model_name": name, "num_classes": 2})
    pool = Pool(classes=("a", "b"), input_shape=(3, 224, 224), members=(member,))

    assert gpu_fitness(member, pool, tmp_path, np.zeros((2, 3, 224, 224), np.float32)) == RUNS
