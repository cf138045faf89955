"""`coe init` beside a file of texts proposes a project that is valid as written."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pandas as pd
import pytest
import yaml

import coe
from coe.members.base import make_runner
from coe.project.proposal import proposal
from tests.support.text_case import save_bert, sentences

pytestmark = pytest.mark.slow

ROWS = 60
MANY = [f"label{letter}" for letter in "abcdefghijkl"]


def repeated(*values: Any) -> list[Any]:
    return [values[row % len(values)] for row in range(ROWS)]


def propose(folder: Path, columns: dict[str, Any]) -> Any:
    pd.DataFrame({"id": range(ROWS), "comment": sentences(ROWS), **columns}).to_csv(folder / "rows.csv", index=False)
    return yaml.safe_load(str(proposal(folder)))


def validated_pool(folder: Path, content: dict[str, Any]) -> Any:
    """Return a project's pool, after all checks of its models that need no weights."""
    (folder / "coe.yaml").write_text(yaml.safe_dump(content, sort_keys=False))
    project = coe.open(folder)
    pool = project.stages.inputs.pool

    assert len(project.stages.inputs.rows) == ROWS
    assert pool.is_text
    make_runner(pool.members[0], pool, folder).inner.further_classes()
    return pool


@pytest.mark.parametrize(
    ("columns", "classes", "labels"),
    [
        pytest.param({}, ("bad", "good"), (), id="unlabeled"),
        pytest.param({"site": repeated("a", "b"), "user": range(ROWS)}, ("bad", "good"), (), id="other-columns"),
        pytest.param({"intent": repeated("refund", "card")}, ("card", "refund"), (), id="classes"),
        pytest.param({"label": repeated(0, 1, 2)}, ("0", "1", "2"), (), id="numbers"),
        pytest.param({"label_a": repeated(0, 1), "label_b": repeated(1, 0)}, ("a", "b"), (), id="one-hot"),
        pytest.param({"labels": repeated("toxic", "toxic,threat", "")}, None, ("toxic", "threat"), id="lists"),
        pytest.param({"labels": repeated("[3]", "[3, 7]", "[]")}, None, ("3", "7"), id="lists-of-numbers"),
        pytest.param({"toxic": repeated(1, 0), "threat": repeated(0, 0, 1)}, None, ("toxic", "threat"), id="columns"),
        pytest.param({"tags": repeated(*MANY, "labela|labelb")}, None, tuple(MANY[:5]), id="many-labels"),
    ],
)
def test_without_a_model_an_example_from_the_hub_is_proposed(
    tmp_path: Path, columns: dict[str, Any], classes: tuple[str, ...] | None, labels: tuple[str, ...]
) -> None:
    content = propose(tmp_path, columns)

    # Tiny local models stand in for those of the Hub.
    entry = content["models"]["large"]
    del entry["revision"]
    kind, outputs = ("zero-shot", ("neutral", "entailment")) if "zero-shot" in entry else ("transformers", classes)
    entry[kind] = save_bert(tmp_path / "m", outputs or (), problem_type=None)

    pool = validated_pool(tmp_path, content)
    assert pool.labels == labels
    assert classes in (None, pool.classes)


@pytest.mark.parametrize(
    ("outputs", "columns", "guarantee"),
    [
        pytest.param(("bad", "good"), {}, "differs", id="unlabeled"),
        pytest.param(("bad", "good"), {"label": repeated("bad", "good")}, "accuracy", id="labeled"),
        pytest.param(MANY, {}, "differs", id="many-labels-unlabeled"),
        pytest.param(MANY, {"labels": repeated(*MANY, "labela,labelb")}, "accuracy", id="many-labels"),
    ],
)
def test_models_in_the_folder_get_a_guarantee_that_the_rows_allow(
    tmp_path: Path, outputs: list[str], columns: dict[str, Any], guarantee: str
) -> None:
    is_multi_label = outputs == MANY
    for name in ("first", "second"):
        save_bert(tmp_path / name, outputs, "multi_label_classification" if is_multi_label else None)

    content = propose(tmp_path, columns)

    assert guarantee in content["promise"]
    assert bool(validated_pool(tmp_path, content).labels) == is_multi_label


def test_a_table_of_customers_is_no_table_of_texts(tmp_path: Path) -> None:
    names = [f"Mr. John Smith{row}" for row in range(ROWS)]
    numbers = {f"measure{column}": [1000.25 + row for row in range(ROWS)] for column in range(5)}
    pd.DataFrame({"name": names, **numbers}).to_csv(tmp_path / "rows.csv", index=False)

    assert proposal(tmp_path) is None


def test_the_reference_the_rare_classes_and_the_dates_are_named(tmp_path: Path) -> None:
    (tmp_path / "coe-students").mkdir()
    for name in ("today", "coe-students/minilm"):
        save_bert(tmp_path / name, ("good", "bad"), problem_type=None)
    content = propose(tmp_path, {"sent": pd.date_range("2026-01-01", periods=ROWS), "label": repeated("good", "bad")})

    assert list(content["models"]) == ["today"]
    assert content["promise"]["accuracy"] == "within 1% of today"
    assert "defaults" not in content
    assert content["data"]["time"] == "sent"
    validated_pool(tmp_path, content)


@pytest.mark.parametrize(
    ("labels", "moderation"),
    [
        (("Toxic", "not_toxic", "self_harm", "sexual_orientation"), {"Toxic": "harassment", "self_harm": "self-harm"}),
        (("threat", "spam", "other"), {"threat": ["harassment/threatening", "violence"], "spam": "other"}),
        (("gratitude", "neutral"), {}),
    ],
)
def test_a_multi_label_model_reads_whole_texts_and_flags_only_harmful_labels(
    tmp_path: Path, labels: tuple[str, ...], moderation: dict[str, Any]
) -> None:
    save_bert(tmp_path / "model", labels)

    content = propose(tmp_path, {})

    assert content["moderation"] == moderation
    assert content["long_texts"] == "windows"
    assert validated_pool(tmp_path, content).labels == labels
