"""Multi-label projects: scores equal those of the models' libraries, and sets are compared exactly."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pyarrow.parquet
import pytest
import skops.io
import torch
import transformers
from skl2onnx import to_onnx
from sklearn.ensemble import RandomForestClassifier
from sklearn.linear_model import LogisticRegression
from sklearn.multiclass import OneVsRestClassifier

import coe
from coe.errors import InvalidInput
from coe.io.data.formats import read_rows
from coe.io.data.item_column import ModelInputs
from coe.members.base import make_runner
from coe.members.label_scores import SetCodec
from coe.project.proposal import proposal
from tests.support.text_case import LABELS, save_bert, sentences

pytestmark = pytest.mark.slow

X = np.random.default_rng(0).normal(size=(300, 4)).astype(np.float32)
Y = (X[:, :3] + np.random.default_rng(1).normal(size=(300, 3)) > 0.5).astype(int)
NET = "import torch\ndef build():\n    torch.manual_seed(0)\n    return torch.nn.Linear(4, 3)\n"


def open_project(folder, model, keys, promise="differs: at most 10%", students="false", data="rows.csv"):
    lines = [f"models: {{large: {model}}}", f"data: {data}", "machines: here", f"students: {students}", keys]
    (folder / "coe.yaml").write_text("\n".join([*lines, f"promise: {{{promise}, p99: 1 s, load: 1/s}}"]))
    return coe.open(folder)


def write_numbers(folder: Path) -> None:
    indicators = {f"label_{label}": Y[:, number] for number, label in enumerate(LABELS)}
    pd.DataFrame(X, columns=list("abcd")).assign(**indicators).to_csv(folder / "rows.csv", index=False)


def write_texts(folder: Path, texts: list[str]) -> None:
    pd.DataFrame({"text": texts}).to_csv(folder / "rows.csv", index=False)


def ask(project: Any, x: Any, model: str = "large") -> Any:
    runner = make_runner(project.pool.member(model), project.pool, project.folder)
    runner.load()
    return runner.ask(np.array(x)[:, None] if isinstance(x, list) else x)


def label_scores(project: Any, x: Any, model: str = "large") -> Any:
    probs = ask(project, x, model).probs
    return SetCodec(project.pool.member(model), project.pool).decode(probs, probs.argmax(axis=1))[0]


@pytest.mark.parametrize("kind", ["one-vs-rest", "forest", "onnx", "torch", "function"])
def test_scores_and_sets_are_those_of_the_library(tmp_path: Path, kind: str) -> None:
    write_numbers(tmp_path)
    linear = OneVsRestClassifier(LogisticRegression()).fit(X, Y)
    expected = linear.predict_proba(X)
    entry = "m.skops"
    if kind == "one-vs-rest":
        skops.io.dump(linear, tmp_path / entry)
    elif kind == "forest":
        forest = RandomForestClassifier(10, random_state=0).fit(X, Y)
        skops.io.dump(forest, tmp_path / entry)
        expected = np.column_stack([probs[:, 1] for probs in forest.predict_proba(X)])
    elif kind == "onnx":
        entry = "m.onnx"
        (tmp_path / entry).write_bytes(to_onnx(linear, X[:1], options={"zipmap": False}).SerializeToString())
    elif kind == "torch":
        entry = '{torch: "label_net:build"}'
        (tmp_path / "label_net.py").write_text(NET)
        torch.manual_seed(0)
        expected = torch.nn.Linear(4, 3)(torch.tensor(X)).sigmoid().detach().numpy()
    else:
        entry = '"label_rule:predict"'
        (tmp_path / "label_rule.py").write_text("def predict(x):\n    return x[:, :3] > 0\n")
        expected = (X[:, :3] > 0).astype(float)

    data = {"file": "rows.csv", "classes": list(LABELS)}
    project = open_project(tmp_path, entry, "multi_label: {threat: 0.7, toxic: 0.3}", "accuracy: within 5%", data=data)
    table = project.predictions()

    assert label_scores(project, X) == pytest.approx(expected[:, [2, 0]], abs=1e-5)
    is_right = ((expected[:, [2, 0]] >= [0.7, 0.3]) == Y[:, [2, 0]]).all(axis=1)
    assert (table.answers[:, 0] == table.labels).tolist() == is_right[table.items.astype(int) - 1].tolist()


@pytest.mark.parametrize("kind", ["multiclass", "multiclass outputs", "softmax"])
def test_a_model_of_one_class_is_rejected(tmp_path: Path, kind: str) -> None:
    write_numbers(tmp_path)
    skops.io.dump(RandomForestClassifier(3).fit(X, Y * 2 if "outputs" in kind else Y.sum(axis=1)), tmp_path / "m.skops")
    (tmp_path / "softmax_net.py").write_text(
        "from torch import nn\ndef build():\n    return nn.Sequential(nn.Linear(4, 3), nn.Softmax(dim=1))\n"
    )

    entry = '{torch: "softmax_net:build"}' if kind == "softmax" else "m.skops"
    with pytest.raises(InvalidInput, match="must give each label a score of its own"):
        open_project(tmp_path, entry, "multi_label: true").predictions()


def test_indicator_columns_are_found_by_the_labels_of_the_model(tmp_path: Path) -> None:
    save_bert(tmp_path / "m")
    indicators = {label: Y[:, number] for number, label in reversed(list(enumerate(LABELS)))}
    frame = pd.DataFrame({"id": range(300), "comment_text": sentences(300), "likes": X[:, 0], **indicators})
    frame.to_csv(tmp_path / "rows.csv", index=False)

    data = open_project(tmp_path, "{transformers: m}", "multi_label: true", "accuracy: within 5%").data
    assert [json.loads(data.classes[y]) for y in data.y] == [np.array(LABELS)[row == 1].tolist() for row in Y]

    frame.loc[7, "threat"] = -1
    frame.to_csv(tmp_path / "rows.csv", index=False)
    with pytest.raises(InvalidInput, match=r"rows\.csv:9: threat: a label indicator must be 0 or 1"):
        open_project(tmp_path, "{transformers: m}", "multi_label: true", "accuracy: within 5%").predictions()


def test_a_hub_head_scores_as_its_pipeline(tmp_path: Path) -> None:
    texts = sentences(30)
    write_texts(tmp_path, texts)
    pipeline = transformers.pipeline("text-classification", save_bert(tmp_path / "m"), top_k=None)
    expected = [{one["label"]: one["score"] for one in row} for row in pipeline(texts)]

    project = open_project(tmp_path, "{transformers: m, engine: torch, multi_label: true}", "")
    assert label_scores(project, texts) == pytest.approx(pd.DataFrame(expected)[list(LABELS)].to_numpy(), abs=1e-5)

    # Among classes, a threshold is compared with the same sigmoid.
    project = open_project(tmp_path, "{transformers: m, engine: torch, top_label: true, threshold: {toxic: 0.5}}", "")
    assert ask(project, texts).probs[:, 0] == pytest.approx([row["toxic"] for row in expected], abs=1e-5)


def test_zero_shot_scores_as_its_pipeline_and_needs_topics(tmp_path: Path) -> None:
    texts = sentences(30)
    write_texts(tmp_path, texts)
    model = save_bert(tmp_path / "m", ("contradiction", "neutral", "entailment"), problem_type=None)
    results = transformers.pipeline("zero-shot-classification", model)(texts, ["film", "card"], multi_label=True)
    expected = [[row["scores"][row["labels"].index(label)] for label in ("film", "card")] for row in results]

    project = open_project(tmp_path, "{zero-shot: m, engine: torch}", "multi_label: [film, card]")
    assert label_scores(project, texts) == pytest.approx(np.array(expected), abs=1e-5)

    with pytest.raises(InvalidInput, match="must list the classes"):
        open_project(tmp_path, "{zero-shot: m, engine: torch}", "").predictions()


@pytest.mark.parametrize("labels", ["[threat]", "{threat: 0.4, toxic: 0.6}"])
def test_students_of_a_hub_head_learn_each_label(tmp_path: Path, labels: str) -> None:
    texts = sentences(1200)
    write_texts(tmp_path, texts)
    save_bert(tmp_path / "m")

    project = open_project(
        tmp_path, "{transformers: m, engine: torch}", f"multi_label: {labels}\nlong_texts: truncate", students="true"
    )
    names = [member.name for member in project.pool.members]
    assert sorted(names) == ["large", "student-int8", "student-ngrams", "student-tokens"]

    expected = label_scores(project, texts)
    for name, min_correlation in {"student-int8": 0.98, "student-ngrams": 0.3, "student-tokens": 0.3}.items():
        for own, references in zip(label_scores(project, texts, name).T, expected.T, strict=True):
            assert np.corrcoef(own, references)[0, 1] > min_correlation, name


def test_the_remedy_for_many_labels_without_a_reference_works(tmp_path: Path) -> None:
    np.savez(tmp_path / "rows.npz", x=X, y=np.tile(Y, 4))
    (tmp_path / "many_labels.py").write_text("import numpy\ndef predict(x):\n    return numpy.tile(x[:, :3] > 0, 4)\n")
    settings = 'models: {a: "many_labels:predict", b: "many_labels:predict"}\ndata: rows.npz\nmulti_label: true\n'

    def pool_with(guarantee: str) -> Any:
        (tmp_path / "coe.yaml").write_text(f"{settings}machines: here\npromise: {{{guarantee}, p99: 1 s, load: 1/s}}")
        return coe.open(tmp_path).pool

    with pytest.raises(InvalidInput, match="must name the reference model") as error:
        pool_with("accuracy: within 2%")
    assert pool_with(str(error.value).split("`")[1]).labels == tuple(map(str, range(12)))


@pytest.mark.parametrize("kind", ["Sequence", "List", "npz"])
def test_files_name_the_labels_of_their_numbers(tmp_path: Path, kind: str) -> None:
    names = ["threat", "toxic", "insult"]
    if kind == "npz":
        np.savez(path := tmp_path / "rows.npz", x=X, y=Y, classes=names)
    else:
        features = {"labels": {"feature": {"names": names, "_type": "ClassLabel"}, "_type": kind}}
        table = pyarrow.table({"text": sentences(300), "labels": [np.flatnonzero(row).tolist() for row in Y]})
        metadata = {"huggingface": json.dumps({"info": {"features": features}})}
        pyarrow.parquet.write_table(table.replace_schema_metadata(metadata), path := tmp_path / "rows.parquet")

    rows = read_rows(path, inputs=ModelInputs(labels=()))
    assert rows.labels == tuple(names)
    assert [json.loads(rows.classes[y]) for y in rows.y] == [sorted(np.array(names)[row == 1]) for row in Y]


@pytest.mark.parametrize(
    "cells",
    [
        pytest.param(["toxic, threat", "", "insult"], id="commas"),
        pytest.param(["threat|toxic", "", "insult"], id="bars"),
        pytest.param(["['toxic', 'threat']", "[]", "['insult']"], id="pandas"),
        pytest.param(["['toxic' 'threat']", "[]", "['insult']"], id="numpy"),
        pytest.param(["Toxic; THREAT", "", "insult"], id="letter case"),
        pytest.param(["[0, 2]", "[]", "[1]"], id="numbers"),
    ],
)
def test_lists_of_labels_are_read_and_proposed(tmp_path: Path, cells: list[str]) -> None:
    save_bert(tmp_path / "m")
    labels = [*cells * 10, cells[0].replace("threat", "insult").replace("2", "1"), "toxic" if "x" in cells[0] else "0"]
    pd.DataFrame({"text": sentences(32), "labels": labels}).to_csv(tmp_path / "rows.csv", index=False)
    assert "multi_label: true" in str(proposal(tmp_path))

    data = open_project(tmp_path, "{transformers: m}", "multi_label: true", "accuracy: within 5%").data
    assert [json.loads(data.classes[y]) for y in data.y[:3]] == [["toxic", "threat"], [], ["insult"]]
