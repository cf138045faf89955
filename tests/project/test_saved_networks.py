"""Networks as torch, Lightning and Keras save them, and their data. Each answers as its library does."""

from __future__ import annotations

import argparse
import warnings
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from coe.errors import InvalidInput
from coe.members.base import make_runner
from tests.project.saved_case import assert_answers, offline, project
from tests.support import torchscript

pytest.importorskip("torch", reason="needs torch")
import onnx
import pandas as pd
import torch
import transformers
from onnx import TensorProto, helper, numpy_helper
from PIL import Image

from tests.members import tiny_models

pytestmark = pytest.mark.slow

DRAW = np.random.default_rng(0)
X = DRAW.normal(size=(40, 3)).astype(np.float32)
WEIGHT = np.array([[2, -1, 0.5]], dtype=np.float32)
LOGITS = (X @ WEIGHT.T)[:, 0]
OWN = (LOGITS > 0).astype(int)


@pytest.fixture(autouse=True)
def _in_a_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "shop").mkdir()
    monkeypatch.chdir(tmp_path / "shop")
    pd.DataFrame(X.astype(float), columns=list("abc")).assign(label=OWN).to_csv("rest.csv", index=False)


def network(*ending: Any) -> Any:
    linear = torch.nn.Linear(3, 1, bias=False)
    linear.weight.data = torch.tensor(WEIGHT)
    return torch.nn.Sequential(linear, *ending).eval()


def assert_binary(form: str) -> None:
    """Assert the answers, and the probabilities of a row whose logit lies in 0..1 and that is asked first and alone."""
    opened = project(form)
    assert_answers(opened, OWN, X.tolist())
    runner = make_runner(opened.pool.member("m"), opened.pool, Path())
    runner.load()
    assert runner.predict(np.array([[0.25, 0, 0]]))[0, 1] == pytest.approx(1 / (1 + np.exp(-0.5)))


@pytest.mark.parametrize("ending", [(), (torch.nn.Sigmoid(), torch.nn.Flatten(0))], ids=["logit", "sigmoid"])
@pytest.mark.parametrize("way", ["export", "export of one row", "script", "pickle"])
def test_a_whole_module_with_one_output(way: str, ending: Any) -> None:
    net, rows = network(*ending), torch.tensor(X)
    with warnings.catch_warnings(action="ignore"):  # TorchScript is deprecated
        if way == "export":
            torch.export.save(torch.export.export(net, (rows,), dynamic_shapes=({0: torch.export.Dim("n")},)), "m.pt2")
        elif way == "export of one row":
            torch.export.save(torch.export.export(net, (rows[:1],)), "m.pt2")
        else:
            torchscript.script(net).save("m.pt") if way == "script" else torch.save(net, "m.pt")
    file = "m.pt2" if way.startswith("export") else "m.pt"
    with pytest.raises(InvalidInput, match=f"can run arbitrary code.*: {file}"):
        offline(project(file))
    assert_binary(f"{{{'pickle' if way == 'pickle' else 'torch'}: {file}}}")


def test_an_export_of_a_fixed_batch_is_refused() -> None:
    torch.export.save(torch.export.export(network(), (torch.tensor(X[:4]),)), "m.pt2")
    with pytest.raises(InvalidInput, match="fixed size of 4; export it with dynamic_shapes"):
        offline(project("{torch: m.pt2}"))


class Marks:
    def __reduce__(self) -> tuple[Any, ...]:
        return open, ("ran", "w")


def test_a_lightning_checkpoint_is_read_without_its_loss_and_runs_no_code() -> None:
    Path("one_logit.py").write_text(
        "import torch\ndef net():\n    return torch.nn.Sequential(torch.nn.Linear(3, 1, bias=False))"
    )
    weights = {"loss_fn.pos_weight": torch.ones(1), "model.0.weight": torch.tensor(WEIGHT)}
    settings = {"args": argparse.Namespace(rate=0.1), "hook": Marks()}
    torch.save({"epoch": 3, "state_dict": weights, "hyper_parameters": settings}, "last.ckpt")
    assert_binary('{torch: "one_logit:net", weights: last.ckpt}')
    assert not Path("ran").exists()
    torch.save({"state_dict": weights | {"model.1.weight": torch.ones(1)}}, "more.ckpt")
    with pytest.raises(InvalidInput, match="do not match.*1.weight"):
        offline(project('{torch: "one_logit:net", weights: more.ckpt}'))


def graph(shape: list[Any], weight: Any, last: str = "Identity", bias: float = 0.0) -> None:
    """Write `m.onnx`, whose one output is a linear function of the flattened input."""
    nodes = [
        helper.make_node("Flatten", ["x"], ["flat"]),
        helper.make_node("Gemm", ["flat", "w", "b"], ["logit"], transB=1),
        helper.make_node(last, ["logit"], ["y"]),
    ]
    x, y = (helper.make_tensor_value_info(n, TensorProto.FLOAT, s) for n, s in (("x", shape), ("y", [shape[0], 1])))
    numbers = [numpy_helper.from_array(np.float32(v).reshape(1, -1), n) for n, v in (("w", weight), ("b", [bias]))]
    made = helper.make_graph(nodes, "m", [x], [y], numbers)
    onnx.save(helper.make_model(made, opset_imports=[helper.make_opsetid("", 17)], ir_version=8), "m.onnx")


@pytest.mark.parametrize("shape", [["n", 3], [1, 3], ["n", 3, 1]])
def test_a_graph_with_one_output(shape: list[Any]) -> None:
    graph(shape, WEIGHT)
    assert_binary("m.onnx")
    graph(shape, WEIGHT, "Sigmoid")
    assert_binary("m.onnx")
    with pytest.raises(InvalidInput, match="but returns a probability.*output: probabilities"):
        offline(project("{onnx: m.onnx, output: logits}"))
    assert_binary("{onnx: m.onnx, output: probabilities}")


@pytest.mark.parametrize(("mode", "white"), [("RGB", 1), ("RGB", 255), ("L", 1)])
@pytest.mark.parametrize("data", ["photos.csv", "photos.parquet"])
def test_a_graph_with_channels_last_reads_listed_and_embedded_images(mode: str, white: int, data: str) -> None:
    photos = [Image.fromarray(DRAW.integers(0, 255, (4, 5, 3), dtype=np.uint8)) for _ in range(16)]
    pixels = np.array([np.atleast_3d(photo.convert(mode)) for photo in photos]) / 255 * white
    weight = DRAW.normal(size=pixels[0].size)
    logits = pixels.reshape(16, -1) @ weight
    middle = np.sort(logits)[4 + np.diff(np.sort(logits)[4:12]).argmax() :][:2].mean()  # far from every image's logit
    graph(["n", *pixels.shape[1:]], weight, bias=-middle)
    own = np.where(logits > middle, "dog", "cat").tolist()
    Path("photos").mkdir()
    for number, photo in enumerate(photos):
        photo.save(f"photos/{number}.png")
    table = pd.DataFrame({"image": [f"photos/{n}.png" for n in range(16)], "width": 5, "label": own})
    table.to_csv("photos.csv", index=False)
    table.assign(image=[{"bytes": Path(p).read_bytes(), "path": None} for p in table.image]).to_parquet(
        "photos.parquet"
    )
    opened = project(f"{{onnx: m.onnx, white: {white}}}", data)
    assert offline(opened) == own
    assert opened.pool.is_pixels
    before = opened.stages.students.data_fingerprint
    photos[0].rotate(180).save("photos/0.png")
    assert (project("m.onnx", data).stages.students.data_fingerprint != before) == (data == "photos.csv")


def test_a_transformer_reads_a_pair_of_texts() -> None:
    model, tokenizer = tiny_models.saved(Path("bert"))
    first, second = tiny_models.texts(24)[:12], tiny_models.texts(24)[12:]
    with torch.no_grad():
        logits = torch.cat(
            [
                model(**tokenizer(*pair, truncation=True, max_length=32, return_tensors="pt")).logits
                for pair in zip(first, second, strict=True)
            ]
        )
    rows = pd.DataFrame({"hypothesis": second, "idx": range(12), "premise": first, "label": list("abc") * 4})
    rows.to_csv("pairs.csv", index=False)
    with pytest.raises(InvalidInput, match=r"a text pair, in the model's order: `text: \["):
        offline(project("bert", "pairs.csv"))
    table = project("bert", "{file: pairs.csv, text: [premise, hypothesis]}").predictions()
    np.testing.assert_allclose(table.probs[:, 0], logits.softmax(dim=1), atol=1e-4)


def test_a_model_of_audio_is_refused_as_that() -> None:
    transformers.Wav2Vec2Config(architectures=["Wav2Vec2ForSequenceClassification"]).save_pretrained("words")
    with pytest.raises(InvalidInput, match="classifies audio.*call the model from a function"):
        offline(project("words"))
