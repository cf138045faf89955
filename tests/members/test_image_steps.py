"""Image files reach Hub, ONNX and torch models with the pixels that the Hub's own processors compute."""

import io

import numpy as np
import pytest
import torch
import transformers
from PIL import Image, ImageOps

from coe.errors import InvalidInput
from coe.io.data import images
from coe.members.engines.base import Network
from coe.members.engines.exported import export
from coe.members.hub.image_processor import ImageProcessor
from coe.members.preprocessing import apply_steps
from tests.members.tiny_models import loaded, photos, vit

pytestmark = pytest.mark.slow

IMAGENET = {"mean": [0.485, 0.456, 0.406], "std": [0.229, 0.224, 0.225]}
NETWORK = """import torch

def build():
    torch.manual_seed(0)
    return torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(3 * 28 * 28, 3))
"""


def noise(height, width, **options):
    pixels = np.random.default_rng(0).integers(256, size=(height, width, 3), dtype=np.uint8)
    file = io.BytesIO()
    Image.fromarray(pixels).save(file, "PNG", compress_level=0, **options)
    return file.getvalue()


def as_batch(files):
    return np.array(files, dtype=object)[:, None]


def processed(processor, content):
    image = ImageOps.exif_transpose(Image.open(io.BytesIO(content))).convert("RGB")
    return processor(image, return_tensors="pt")["pixel_values"]


def fast_pixel_values(processor, content):
    crop = apply_steps(processor.steps(is_fast=True), [content])
    return processor.transform.normalization.apply([crop])


@pytest.mark.parametrize(
    "family", ["ViT", "ConvNext", "DeiT", "Bit", "MobileViT", "MobileNetV2", "PoolFormer", "Levit"]
)
def test_fast_preprocessing_equals_the_processor_up_to_rounding(family, tmp_path):
    settings = {"size": 288} if family == "MobileViT" else {}  # its default size is smaller than its crop
    theirs = getattr(transformers, f"{family}ImageProcessorPil")(**settings)
    ours = ImageProcessor(theirs)
    normalization = ours.transform.normalization
    one_level = (normalization.white - normalization.black).max() / 255

    files = [path.read_bytes() for path in photos(tmp_path / "photos")]
    for content in (*files, noise(333, 500), noise(97, 41), noise(5, 5)):
        difference = (fast_pixel_values(ours, content) - processed(theirs, content)).abs() / one_level
        assert difference.quantile(0.99) < 2.1  # elsewhere, the kernels clip a filter's overshoot differently
        assert difference.mean() < 0.3
        assert difference.max() < 8


@pytest.mark.parametrize("orientation", [1, 6])
def test_a_large_photo_is_decoded_at_a_reduced_scale(orientation):
    exif = Image.Exif()
    exif[0x0112] = orientation
    file = io.BytesIO()
    images.decoded(images.made_up(2)).resize((2801, 2101)).save(file, "JPEG", exif=exif)
    theirs = transformers.BitImageProcessorPil()

    assert sorted(images.decode(file.getvalue(), 512).image.size) == [526, 701]
    difference = fast_pixel_values(ImageProcessor(theirs), file.getvalue()) - processed(theirs, file.getvalue())
    assert difference.abs().mean() < 0.02


def test_a_processor_that_pads_is_kept_and_refuses_strips():
    theirs = transformers.BitImageProcessorPil(size={"shortest_edge": 20}, crop_size={"height": 28, "width": 28})
    steps = ImageProcessor(theirs).steps(is_fast=True)

    assert np.array_equal(apply_steps(steps, [noise(50, 70)]), processed(theirs, noise(50, 70)))
    with pytest.raises(images.BadPicture, match="aspect ratio"):
        apply_steps(steps, [noise(1, 1920)])


@pytest.mark.parametrize("size", [(2, 200), (200, 2)])
def test_a_strip_gets_the_processors_pixels_without_the_large_intermediate(size, monkeypatch):
    theirs = transformers.BitImageProcessorPil()
    expected = processed(theirs, noise(*size)).numpy()
    ours = ImageProcessor(theirs)
    resize = Image.Image.resize

    def bounded_resize(image, size, *arguments, **options):
        assert size[0] * size[1] < 1_000_000
        return resize(image, size, *arguments, **options)

    monkeypatch.setattr(Image.Image, "resize", bounded_resize)
    assert np.abs(apply_steps(ours.steps(is_fast=False), [noise(*size)]) - expected).max() < 0.04
    assert np.abs(fast_pixel_values(ours, noise(*size)).numpy() - expected).max() < 0.04


def test_a_hub_model_answers_alike_in_both_modes_and_abstains_on_an_oversized_item(tmp_path):
    vit(tmp_path / "m")
    batch = as_batch([*(images.made_up(number) for number in range(3)), noise(1, 70_000)])

    results = []
    for mode in ("standard", "fast"):
        runner = loaded(tmp_path, {"runner": "transformers", "weights": "m", "preprocessing": mode}, dtype="picture")
        inputs = [apply_steps(runner.inner.preprocessing(), row) for row in batch[:3]]
        results.append(runner.predict(batch))

        assert runner.compare(batch).startswith("matches")
        assert runner.inner.work(batch[:3]).flops > 0
        assert np.array_equal(runner.ask_preprocessed(inputs).probs, results[-1][:3])
        assert not results[-1][3].any()
    assert results[1] == pytest.approx(results[0], abs=0.02)


@pytest.fixture
def network(tmp_path):
    """Write one network as linear_net.py and net.onnx, and return it."""
    (tmp_path / "linear_net.py").write_text(NETWORK)
    module = loaded(tmp_path, {"torch": "linear_net:build", "resize": 28}, dtype="picture").inner.module()
    wrapped = Network(module, lambda module, inputs: module(inputs["x"]))
    export(wrapped, {"x": np.zeros((1, 3, 28, 28), np.float32)}, tmp_path / "net.onnx")
    return module


@pytest.mark.parametrize("mode", ["standard", "fast"])
@pytest.mark.parametrize(
    ("keys", "processor"),
    [
        ({"resize": [28, 28], "mean": 0.5, "std": 0.5}, transformers.ViTImageProcessorPil(size=28)),
        (
            {"resize": 32, "crop": 28, "interpolation": "bicubic", **IMAGENET},
            transformers.ConvNextImageProcessorPil(size=28, image_mean=IMAGENET["mean"], image_std=IMAGENET["std"]),
        ),
        (
            {"resize": 32, "crop": 28, "channels": "bgr"},
            transformers.MobileViTImageProcessorPil(size=32, crop_size=28, resample=2),
        ),
    ],
    ids=["stretch", "crop", "bgr"],
)
def test_onnx_and_torch_models_answer_as_with_the_hubs_processor(keys, processor, mode, network, tmp_path):
    files = [noise(375, 500), noise(90, 60), noise(9, 9), noise(320, 410)]
    with torch.no_grad():
        expected = network(torch.cat([processed(processor, content) for content in files])).softmax(1).numpy()

    for entry in (
        {"runner": "onnx", "weights": "net.onnx", "options": keys},
        {"runner": "torch", "model": "linear_net:build", "image": keys},
    ):
        runner = loaded(tmp_path, entry | {"preprocessing": mode}, dtype="picture")
        assert runner.predict(as_batch(files)) == pytest.approx(expected, abs=2e-3 if mode == "fast" else 1e-5)
        assert runner.inner.work(as_batch(files)).flops == 2 * 3 * 28 * 28 * 3
        assert runner.inner.time_shares()[0] > 0


@pytest.mark.usefixtures("network")
@pytest.mark.parametrize(
    ("entry", "message"),
    [
        ({"torch": "linear_net:build"}, "resize: 256, crop: 224, mean"),
        ({"torch": "linear_net:build", "crop": 28}, "`resize: 32`"),
        ({"onnx": "net.onnx", "resize": 20}, "`resize: 28`"),
        ({"onnx": "net.onnx", "resize": 32, "crop": 30}, r"`crop: \[28, 28\]`"),
        ({"onnx": "net.onnx", "resize": "28x28"}, "must be a number of pixels"),
        ({"onnx": "net.onnx", "resize": 32, "interpolation": "cubic"}, "one of bicubic, bilinear"),
    ],
)
def test_missing_or_inconsistent_keys_are_refused(entry, message, tmp_path):
    with pytest.raises(InvalidInput, match=message):
        loaded(tmp_path, entry, dtype="picture")
