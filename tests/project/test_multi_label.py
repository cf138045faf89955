"""Multi-label projects: scores equal those of the models' libraries, and sets are compared exactly."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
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
from coe.members.base import make_runner
from coe.members.label_scores import SetCodec
from coe.project.proposal import proposal
from tests.text_case import LABELS, save_bert, sentences

pytestmark = pytest.mark.slow

X = np.random.default_rng(0).normal(size=(300, 4)).astype(np.float32)
Y = (X[:, :3] + np.random.default_rng(1).normal(size=(300, 3)) > 0.5).astype(int)
NET = "import torch\ndef build():\n    torch.manual_seed(0)\n    return torch.nn.Linear(4, 3)\n"


def open_project(folder: Path, model: str, keys: str, promise: str = "differs: at most 10%") -> Any:
    lines = [f"models: {{large: {model}}}", "data: rows.csv", "machines: here", "students: false", keys]
    (folder / "coe.yaml").write_text("\n".join([*lines, f"promise: {{{promise}, p99: 1 s, load: 1/s}}"]))
    return coe.open(folder)


def write_numbers(folder: Path) -> None:
    indicators = {f"label_{label}": Y[:, number] for number, label in enumerate(LABELS)}
    pd.DataFrame(X, columns=list("abcd")).assign(**indicators).to_csv(folder / "rows.csv", index=False)


def write_texts(folder: Path, texts: list[str]) -> None:
    pd.DataFrame({"text": texts}).to_csv(folder / "rows.csv", index=False)


def ask(project: Any, x: Any) -> Any:
    runner = make_runner(project.pool.member("large"), project.pool, project.folder)
    runner.load()
    return runner.ask(np.array(x)[:, None] if isinstance(x, list) else x)


def label_scores(project: Any, x: Any) -> Any:
    probs = ask(project, x).probs
    return SetCodec(project.pool.member("large"), project.pool).decode(probs, probs.argmax(axis=1))[0]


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

    project = open_project(tmp_path, entry, "multi_label: {threat: 0.7, toxic: 0.3}", "accuracy: within 5%")
    table = project.predictions()

    assert label_scores(project, X) == pytest.approx(expected[:, [2, 0]], abs=1e-5)
    is_right = ((expected[:, [2, 0]] >= [0.7, 0.3]) == Y[:, [2, 0]]).all(axis=1)
    assert (table.answers[:, 0] == table.labels).tolist() == is_right[table.items.astype(int) - 1].tolist()


def test_a_model_of_one_class_is_rejected(tmp_path: Path) -> None:
    write_numbers(tmp_path)
    skops.io.dump(LogisticRegression().fit(X, X[:, :3].argmax(axis=1)), tmp_path / "m.skops")
    with pytest.raises(InvalidInput, match="must give each label a score of its own"):
        open_project(tmp_path, "m.skops", "multi_label: true").predictions()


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


def test_long_texts_are_reported_rejected_or_scored_in_windows(tmp_path: Path) -> None:
    (long,) = sentences(1, words=70)
    texts = ["good film", long]
    write_texts(tmp_path, [*sentences(30), long])
    save_bert(tmp_path / "m")

    def project(choice: str) -> Any:
        return open_project(tmp_path, "{transformers: m, engine: torch}", f"multi_label: true\nlong_texts: {choice}")

    assert ask(project("truncate"), texts).truncated == [1]
    assert ask(project("reject"), texts).probs.any(axis=1).tolist() == [True, False]

    # The limit of 32 tokens leaves 30 for the text, of which the next window repeats 7.
    parts = [" ".join(long.split()[start : start + 30]) for start in (0, 23, 46)]
    highest = label_scores(project("truncate"), parts).max(axis=0)
    windows = project("windows")
    assert label_scores(windows, texts)[1] == pytest.approx(highest, abs=1e-5)

    runner = make_runner(windows.pool.member("large"), windows.pool, tmp_path)
    assert runner.inner.token_counts(np.array(texts)[:, None]).tolist() == [4, 32 + 32 + 26]  # type: ignore[union-attr]


@pytest.mark.parametrize(
    "cells",
    [
        pytest.param(["toxic, threat", "", "insult"], id="commas"),
        pytest.param(["threat|toxic", "", "insult"], id="bars"),
        pytest.param(["['toxic', 'threat']", "[]", "['insult']"], id="pandas"),
        pytest.param(["['toxic' 'threat']", "[]", "['insult']"], id="numpy"),
        pytest.param(["[0, 2]", "[]", "[1]"], id="numbers"),
    ],
)
def test_lists_of_labels_are_read_and_proposed(tmp_path: Path, cells: list[str]) -> None:
    save_bert(tmp_path / "m")
    labels = [*cells * 10, cells[0].replace("threat", "insult").replace("2", "1"), "toxic" if "t" in cells[0] else "0"]
    pd.DataFrame({"text": sentences(32), "labels": labels}).to_csv(tmp_path / "rows.csv", index=False)
    assert "multi_label: true" in str(proposal(tmp_path))

    data = open_project(tmp_path, "{transformers: m}", "multi_label: true", "accuracy: within 5%").data
    assert [json.loads(data.classes[y]) for y in data.y[:3]] == [["toxic", "threat"], [], ["insult"]]


def test_init_proposes_a_project_for_a_file_of_texts(tmp_path: Path) -> None:
    write_texts(tmp_path, sentences(30))
    (tmp_path / "coe.yaml").write_text(str(proposal(tmp_path)))
    assert coe.open(tmp_path).file.data.file == "rows.csv"  # type: ignore[union-attr]
