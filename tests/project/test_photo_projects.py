"""Projects with photos of any size: `coe init`, opting in to fast preprocessing, and the notes of `coe check`."""

from pathlib import Path

import numpy as np
import onnx
import pytest
import yaml
from onnx import TensorProto, helper, numpy_helper
from PIL import Image

import coe
from coe.members.base import make_runner
from coe.members.code import fingerprint
from coe.members.runners import function_runner
from coe.project.check import image_notes
from coe.project.proposal import proposal
from coe.serving.cluster.node_groups import extras

pytestmark = pytest.mark.slow

PROMISE = {"accuracy": "within 20% of net", "p99": "5 s", "load": "10/s"}


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def write_photos(folder="photos", classes=("dark", "light"), widths=7):
    for number in range(40):
        path = Path(folder, classes[number % 2], f"{number}.png")
        path.parent.mkdir(parents=True, exist_ok=True)
        Image.new("RGB", (120 + number % widths, 100), 3 * (number + 180 * (number % 2),)).save(path)


def write_graph():
    """Write net.onnx, which tells dark from light images of 28 x 28 pixels."""
    nodes = [
        helper.make_node("ReduceMean", ["x"], ["color"], axes=[2, 3], keepdims=0),
        helper.make_node("Gemm", ["color", "w", "b"], ["y"]),
    ]
    graph = helper.make_graph(
        nodes,
        "net",
        [helper.make_tensor_value_info("x", TensorProto.FLOAT, ["n", 3, 28, 28])],
        [helper.make_tensor_value_info("y", TensorProto.FLOAT, ["n", 2])],
        [numpy_helper.from_array(np.float32([[-4, 4]] * 3), "w"), numpy_helper.from_array(np.float32([6, -6]), "b")],
    )
    onnx.save(helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=8), "net.onnx")


def open_project(net, **keys):
    content = {"models": {"net": net}, "data": "photos", "machines": ["aws/c7i.large"], "promise": PROMISE, **keys}
    Path("coe.yaml").write_text(yaml.safe_dump(content))
    return coe.open(".")


def test_the_preprocessing_changes_the_fingerprint_but_not_the_splits():
    write_photos(widths=1)
    write_graph()
    entry = {"onnx": "net.onnx", "resize": 32}
    standard = open_project(entry, preprocessing="standard")
    before = standard.predictions()
    fast = open_project(entry)

    assert standard.pool.is_picture
    assert '"preprocessing"' not in standard.pool.model_dump_json()
    assert fingerprint(fast.pool.members[0], Path()) != fingerprint(standard.pool.members[0], Path())
    assert np.array_equal(fast.predictions().splits, before.splits)
    assert np.array_equal(fast.predictions().answers[:, 0], before.labels)


def test_a_graph_of_photos_needs_its_packages_and_a_confirmed_size():
    write_photos()
    write_graph()
    check = open_project("net.onnx", timings={"net": {"core": {1: "1 ms"}}}).check()

    assert extras(check.plan) == ["images", "onnx"]
    assert "confirm it with `resize: [28, 28]` in its entry, or add `resize: 32`" in check.details()


def test_a_function_gets_bounded_calls_and_an_oversized_file_is_reported(monkeypatch):
    write_photos()
    Image.new("L", (70_000, 1)).save("photos/dark/strip.png")
    Path("brightness.py").write_text(
        "def predict(images):\n"
        "    assert len(images) <= 4\n"
        "    return ['light' if image.getpixel((0, 0))[0] > 127 else 'dark' for image in images]\n"
    )
    monkeypatch.setattr(function_runner, "MAX_CALL_PIXELS", 55_000)
    project = open_project("brightness:predict", timings={"net": {"core": {1: "1 ms"}}})
    runner = make_runner(project.pool.members[0], project.pool, Path())
    runner.load()

    expected = np.eye(2)[project.data.y] * (project.data.items != "dark/strip.png")[:, None]
    assert np.array_equal(runner.predict(project.data.x), expected)
    assert "1 of the images cannot be decoded and get no answer, such as 'dark/strip.png'" in str(project.check())


def test_check_warns_if_the_largest_image_does_not_fit_beside_the_models(monkeypatch):
    write_photos()
    write_graph()
    timings = {"net": {"core": {1: "1 ms"}}}
    assert "largest images" not in str(open_project("net.onnx", timings=timings).check())

    monkeypatch.setattr(image_notes, "decoding_bytes", lambda *_: 4 * 2**30)
    assert "GiB on each c7i.large" in str(coe.open(".").check())


def test_init_proposes_the_held_out_photos_with_fast_preprocessing():
    write_photos("data/train")
    write_photos("data/val")
    write_graph()

    Path("coe.yaml").write_text(proposal(Path()))
    project = coe.open(".")

    assert (project.file.data.file, project.pool.classes) == ("data/val", ("dark", "light"))
    assert project.pool.member("net").preprocessing == "fast"


def test_init_proposes_bare_weights_with_the_function_of_their_name():
    write_photos("photos")
    Path("nets.py").write_text("def large():\n    pass\n")
    for name in ("large", "tiny"):
        Path(f"{name}.safetensors").write_bytes(b"weights")

    assert yaml.safe_load(proposal(Path()))["models"] == {
        "large": {"torch": "nets:large", "weights": "large.safetensors"},
        "tiny": {"torch": "MODULE:FUNCTION", "weights": "tiny.safetensors"},
    }


@pytest.mark.parametrize(("has_model", "reference"), [(True, "net"), (False, "large")])
def test_init_proposes_a_label_free_guarantee_for_loose_photos(has_model, reference):
    write_photos("my photos", classes=("train", "test"))
    if has_model:
        write_graph()

    Path("coe.yaml").write_text(proposal(Path()))
    file = coe.open(".").file

    assert (file.data.file, file.is_label_free, file.reference) == ("my photos/test", True, reference)
