"""Integer inputs reach the models that need them exactly, from every kind of file and request."""

import itertools
import json

import numpy as np
import pandas as pd
import pytest
import yaml

import coe
from coe.errors import InvalidInput
from coe.io.data.integers import as_integers
from coe.serving.http.predict_api import parsed_items
from coe.serving.http.v2.tensors import ServedModel, parsed

LARGE_ID = 2**60 + 1
IDS = np.random.default_rng(0).integers(0, 25_000_000, (400, 2))
NETS = """
import torch

class Strict(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.table = torch.nn.Embedding.from_pretrained(9 * torch.eye(2))

    def forward(self, ids):
        return self.table(ids % 2)[:, 0]

class Casting(Strict):
    def forward(self, ids):
        return super().forward(ids.long())

def linear():
    torch.manual_seed(0)
    return torch.nn.Linear(2, 2)
"""
STRICT = {"torch": "id_nets:Strict"}


def write_project(folder, models, x=IDS, file="rows.npz", **data):
    write_rows(folder / file, x)
    (folder / "id_nets.py").write_text(NETS)
    (folder / "id_steps.py").write_text(
        "def parity(ids):\n    return 1.0 * (ids[:, 0] % 2)\ndef shift(ids):\n    return ids + 2"
    )
    keys = {
        "models": models,
        "data": {"file": file, **data},
        "machines": ["aws/c7i.large"],
        "timings": {name: {"core": {1: "1 ms"}} for name in models},
        "promise": {"p99": "1 s", "load": "5/s"},
    }
    (folder / "coe.yaml").write_text(yaml.safe_dump(keys))
    return coe.open(folder)


def write_rows(path, x):
    if path.suffix == ".npz":
        np.savez(path, x=x, y=x[:, 0] % 2)
    elif path.suffix == ".parquet":
        pd.DataFrame({"ids": x.tolist(), "label": x[:, 0] % 2}).to_parquet(path)
    else:
        pd.DataFrame({"a": x[:, 0], "b": x[:, 1], "label": x[:, 0] % 2}).to_csv(path, index=False)


def accuracy(project):
    table = project.predictions()
    return (table.outputs(["net"]).answers[:, 0] == table.labels).mean()


@pytest.mark.slow
@pytest.mark.parametrize("file", ["rows.npz", "rows.csv", "rows.parquet"])
@pytest.mark.parametrize(("net", "x"), [("Strict", IDS % 1000), ("Casting", IDS), ("Casting", IDS + LARGE_ID)])
def test_a_module_that_needs_integers_gets_them(tmp_path, file, net, x):
    project = write_project(tmp_path, {"net": {"torch": f"id_nets:{net}"}}, x, file)
    assert (project.pool.input_dtype, len(project.data), accuracy(project)) == ("int64", len(x), 1)


@pytest.mark.slow
@pytest.mark.parametrize(("net", "x"), [("linear", IDS), ("Casting", IDS % 1000)])
def test_a_project_that_was_right_in_float32_stays_so(tmp_path, net, x):
    project = write_project(tmp_path, {"net": {"torch": f"id_nets:{net}"}}, x)
    assert (project.pool.input_dtype, project.data.x.dtype) == ("float32", np.float32)


@pytest.mark.slow
def test_a_module_that_needs_floats_runs_beside_one_that_needs_integers(tmp_path):
    assert accuracy(write_project(tmp_path, {"net": STRICT, "linear": {"torch": "id_nets:linear"}})) == 1


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["torch", "onnxruntime"])
def test_preprocess_is_part_of_the_model(tmp_path, engine):
    from coe.members.code import source_files

    project = write_project(tmp_path, {"net": STRICT | {"preprocess": "id_steps:shift", "engine": engine}})
    assert accuracy(project) == 1
    assert "id_steps.py" in [path.name for path in source_files(project.pool.member("net"), tmp_path)]


@pytest.mark.slow
def test_a_function_is_refused_with_a_remedy_that_works(tmp_path):
    rounded = write_project(tmp_path, {"net": "id_steps:parity"})
    assert accuracy(rounded) < 0.9
    with pytest.raises(InvalidInput, match="add `dtype: int64` to `data`"):
        rounded.check()

    exact = write_project(tmp_path, {"net": "id_steps:parity"}, dtype="int64")
    assert accuracy(exact) == 1
    assert exact.predict([[LARGE_ID, 0], [LARGE_ID + 1, 0]]).tolist() == ["1", "0"]


@pytest.mark.slow
def test_a_table_is_scored_exactly(tmp_path):
    write_project(tmp_path, {"net": "id_steps:parity"}, file="rows.csv", dtype="int64")
    write_rows(tmp_path / "new.csv", IDS + LARGE_ID)

    coe.score(tmp_path / "new.csv", tmp_path / "answers.csv", project=tmp_path)
    assert pd.read_csv(tmp_path / "answers.csv")["answer"].tolist() == ((IDS[:, 0] + 1) % 2).tolist()


@pytest.mark.parametrize("ending", ["npz", "csv"])
def test_training_rows_are_recognized_by_all_their_digits(tmp_path, ending):
    write_rows(tmp_path / f"train.{ending}", (IDS + LARGE_ID)[:1])
    keys = {"dtype": "int64", "trained_on": f"train.{ending}"}
    project = write_project(tmp_path, {"net": "id_steps:parity"}, IDS + LARGE_ID, f"rows.{ending}", **keys)
    assert project.data.found.trained_on == 1


def test_a_type_must_hold_the_data(tmp_path):
    with pytest.raises(coe.InvalidInput, match="data.dtype: rows.npz must contain only integers from 0 to 255"):
        write_project(tmp_path, {"net": "id_steps:parity"}, dtype="uint8").predictions()


@pytest.mark.parametrize("values", [[0.5], [np.nan], [np.inf], [2.0**53], np.float32([2**24]), [2**63], [None], ["1"]])
def test_inexact_values_are_no_integers(values):
    assert as_integers(np.asarray(values)) is None


@pytest.mark.parametrize("length", [2, 500])
def test_requests_keep_every_digit(length):
    row = [LARGE_ID] * length
    ids = map(str, itertools.count())
    model = ServedModel("shop", "1", (length,), ("a", "b"), dtype="int64")
    tensor = {"name": "input", "shape": [1, length], "datatype": "INT64"}
    head = json.dumps({"inputs": [tensor | {"parameters": {"binary_data_size": 8 * length}}]}).encode()

    requests = [
        parsed_items(json.dumps({"items": [{"input": row}]}).encode(), (length,), ids, dtype="int64"),
        parsed(json.dumps({"inputs": [tensor | {"data": row}]}).encode(), None, model, ids, 1).items,
        parsed(head + np.array(row).tobytes(), str(len(head)), model, ids, 1).items,
    ]
    assert [item.tolist() for items in requests for item in items.values()] == [row] * 3
    assert model.inputs[0]["datatype"] == "INT64"


@pytest.mark.parametrize("value", [1.5, 256, -1, None])
def test_a_request_outside_the_type_is_rejected(value):
    body = json.dumps({"items": [{"input": [1, value]}]}).encode()
    with pytest.raises(coe.InvalidInput, match="only integers from 0 to 255"):
        parsed_items(body, (2,), iter("a"), dtype="uint8")
