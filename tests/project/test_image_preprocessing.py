"""ONNX image models whose pixel range, channel order or normalization is not that of the defaults."""

import re
from pathlib import Path

import numpy as np
import onnx
import pandas as pd
import pytest
from onnx import TensorProto, helper, numpy_helper
from PIL import Image

import coe
from coe.errors import InvalidInput
from coe.members.images.pixel_conventions import ImageSample
from tests.project.saved_case import offline, project, served

pytestmark = pytest.mark.slow

COLORS = np.array([[200, 40, 40], [40, 40, 200], [20, 20, 20], [90, 90, 90], [160, 160, 160], [235, 235, 235]])
CLASSES = ["a", "b", "c", "d", "e", "f"]
LABELS = np.random.default_rng(1).permutation(150) % len(COLORS)
NAMES = [CLASSES[label] for label in LABELS]
IMAGES = (COLORS[LABELS, None, None] + np.random.default_rng(0).integers(-8, 9, (150, 4, 5, 3))).astype(np.uint8)

TRAINING = {
    "pixels in 0..1": lambda x: x / 255,
    "pixels in 0..255": lambda x: x,
    "pixels in -1..1": lambda x: x / 127.5 - 1,
    "ImageNet normalization": lambda x: (x / 255 - [0.485, 0.456, 0.406]) / [0.229, 0.224, 0.225],
    "Caffe preprocessing": lambda x: x[..., ::-1] - [103.939, 116.779, 123.68],
    "BGR pixels in 0..255": lambda x: x[..., ::-1],
}
"""What Keras and torchvision do to images of the shape (..., 3) in 0..255."""
UNLABELED = "{file: plain.csv, classes: [a, b, c, d, e, f]}\npromise: {differs: 5%, p99: 1 s, load: 1/s}"


@pytest.fixture(autouse=True)
def _images(tmp_path, monkeypatch):
    (tmp_path / "shop" / "photos").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "shop")
    paths = [f"photos/{number}.png" for number in range(len(IMAGES))]
    for image, path in zip(IMAGES, paths, strict=True):
        Image.fromarray(image).save(path)
    pd.DataFrame({"image": paths, "label": NAMES}).to_csv("rest.csv", index=False)
    pd.DataFrame({"image": paths}).to_csv("plain.csv", index=False)


def write_model(convention, *, channels_last=True, dtype=TensorProto.FLOAT, order=slice(None)):
    """Write m.onnx, which answers with the class whose preprocessed color is nearest to an image's mean."""
    centers = TRAINING[convention](COLORS.astype(np.float64))[order]
    nodes = [
        helper.make_node("Cast", ["x"], ["pixels"], to=TensorProto.FLOAT),
        helper.make_node("ReduceMean", ["pixels"], ["color"], axes=[1, 2] if channels_last else [2, 3], keepdims=0),
        helper.make_node("Gemm", ["color", "w", "b"], ["logits"], transB=1),
        helper.make_node("Softmax", ["logits"], ["y"]),
    ]
    weights = {"w": 2 * centers, "b": -(centers**2).sum(axis=1)}
    graph = helper.make_graph(
        nodes,
        "colors",
        [helper.make_tensor_value_info("x", dtype, ["n", 4, 5, 3] if channels_last else ["n", 3, 4, 5])],
        [helper.make_tensor_value_info("y", TensorProto.FLOAT, ["n", len(COLORS)])],
        [numpy_helper.from_array(np.float32(value), name) for name, value in weights.items()],
    )
    onnx.save(helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=8), "m.onnx")


def notes(opened):
    return " ".join(opened.stages.inputs.notes())


def proposed_entry(text):
    return re.search(r"`m: (\{.*?\})`", text)[1]


def scored(**options):
    bill = coe.score("plain.csv", "scored.parquet", local=True, overwrite=True, **options)
    return pd.read_parquet("scored.parquet")["answer"].tolist(), " ".join(bill.notes)


@pytest.mark.parametrize("channels_last", [True, False], ids=["channels last", "channels first"])
@pytest.mark.parametrize("convention", list(TRAINING)[1:])
def test_labels_determine_the_preprocessing(convention, channels_last):
    write_model(convention, channels_last=channels_last)

    opened = project("m.onnx")

    assert offline(opened) == NAMES
    assert served(opened, (IMAGES[:6].transpose(0, 3, 1, 2) / 255).tolist()) == NAMES[:6]
    assert f"so it is run with {convention}" in notes(opened)

    configured = project(proposed_entry(notes(opened)))
    assert configured.pool == opened.pool
    assert not notes(configured)


@pytest.mark.parametrize("channels_last", [True, False])
def test_a_model_that_fits_the_defaults_is_unchanged(channels_last):
    write_model("pixels in 0..1", channels_last=channels_last)

    opened = project("m.onnx")

    assert opened.pool.member("m").options == {}
    assert not notes(opened)


def test_certification_rows_are_not_used():
    write_model("pixels in 0..255")
    opened = project("m.onnx")

    sample = ImageSample.draw(opened.stages.inputs.rows, opened.pool.classes)

    assert set(sample.images.splits) == {"calibration", "test"}


def test_options_that_the_labels_contradict_are_kept_with_a_warning():
    write_model("pixels in 0..255")

    opened = project("{onnx: m.onnx, white: 1}")

    assert opened.pool.member("m").options == {"white": 1}
    assert offline(project(proposed_entry(notes(opened)))) == NAMES


def test_another_class_order_is_not_mistaken_for_other_preprocessing():
    write_model("pixels in 0..255", order=slice(None, None, -1))

    with pytest.raises(InvalidInput, match=r"m: \{onnx: m.onnx, white: 255, classes: \[f, e, d, c, b, a\]\}"):
        offline(project("m.onnx"))


def test_without_labels_channels_last_needs_the_pixel_range():
    write_model("pixels in 0..255")

    with pytest.raises(InvalidInput, match="needs its pixel range") as refusal:
        project("m.onnx", UNLABELED).pool  # noqa: B018

    opened = project(proposed_entry(str(refusal.value)), UNLABELED)
    assert opened.pool.member("m").options == {"white": 255}
    assert not notes(opened)


def test_without_labels_a_model_that_the_project_has_already_run_only_gets_a_warning():
    write_model("pixels in 0..1")
    offline(project("m.onnx"))

    assert "is a guess" in notes(project("m.onnx", UNLABELED))


def test_without_labels_channels_first_keeps_the_defaults_with_a_warning():
    write_model("pixels in 0..1", channels_last=False)

    opened = project("m.onnx", UNLABELED)

    assert opened.pool.member("m").options == {}
    assert "m is run with pixels in 0..1. That is a guess" in notes(opened)
    assert not notes(project(proposed_entry(notes(opened)), UNLABELED))


@pytest.mark.parametrize("data", ["rest.csv", UNLABELED], ids=["labeled", "unlabeled"])
def test_a_uint8_input_gets_pixels_up_to_255(data):
    write_model("pixels in 0..255", dtype=TensorProto.UINT8)

    assert project("m.onnx", data).pool.member("m").options == {"white": 255}


@pytest.mark.parametrize("columns", [(), ("image",)], ids=["format of the data", "named column"])
def test_a_scoring_job_uses_the_preprocessing_that_the_labels_determine(columns):
    write_model("Caffe preprocessing")
    project("m.onnx", "rest.csv\nstudents: []\npromise: {accuracy: within 5% of best, p99: 1 s, load: 1/s}")

    answers, warnings = scored(differs="5%", columns=columns, classes=CLASSES)

    assert answers == NAMES
    assert "so it is run with Caffe preprocessing" in warnings


def test_a_scoring_job_without_labels_needs_the_pixel_range():
    write_model("pixels in 0..255")
    Path("coe.yaml").write_text("models:\n  m: m.onnx\nstudents: []\n")

    with pytest.raises(InvalidInput, match="needs its pixel range") as refusal:
        scored(differs="5%", classes=CLASSES)

    Path("coe.yaml").write_text(f"models:\n  m: {proposed_entry(str(refusal.value))}\nstudents: []\n")
    assert scored(differs="5%", classes=CLASSES)[0] == NAMES


@pytest.mark.parametrize(
    ("option", "message"),
    [
        ("channels: rbg", "channels must be rgb or bgr, got rbg"),
        ("mean: [0.5, 0.5]", "mean must be a number, or a list with one number per channel"),
        ("mean: imagenet", "mean must be a number"),
        ("std: [1, 0, 1]", "std must be positive"),
    ],
)
def test_invalid_options_are_rejected(option, message):
    write_model("pixels in 0..1")

    with pytest.raises(InvalidInput, match=message):
        offline(project(f"{{onnx: m.onnx, {option}}}"))
