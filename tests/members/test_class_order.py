"""Models that were trained on numbers of classes, in another order than that of the data's names."""

from __future__ import annotations

import re
from pathlib import Path

import numpy as np
import pytest
import skops.io
import yaml

import coe
from coe.errors import InvalidInput
from coe.io.data.dataset import DataSet
from coe.members.checks.class_order import refuse_other_order
from coe.members.reading import Reading
from coe.members.shorthand import member_from
from coe.members.students.logistic import logistic_regression
from coe.types import Member, Pool

RNG = np.random.default_rng(0)
X = RNG.normal(size=(1500, 4)).astype(np.float32)
SORTED = ("high", "low", "medium")
FUNCTIONS = """
import numpy as np

def by_columns(x):
    return np.eye(3)[np.digitize(x[:, 0], [-0.5, 0.5])]

def by_names(x):
    return np.array(["low", "medium", "high"])[np.digitize(x[:, 0], [-0.5, 0.5])]
"""


def rows(names: tuple[str, ...]) -> DataSet:
    """Rows whose class, by number, follows from the first feature."""
    numbers = np.digitize(X[:, 0], np.linspace(-0.5, 0.5, len(names) - 1))
    order = sorted(names)
    y = np.array([order.index(name) for name in names])[numbers]
    return DataSet(X, y, np.arange(len(X)).astype(np.str_), np.full(len(X), "test"), tuple(order))


def accuracy(member: Member, folder: Path, data: DataSet) -> float:
    assert data.classes is not None
    table = coe.predict(Pool(classes=data.classes, input_shape=(4,), members=(member,)), folder, data)
    return float((table.answers[:, 0] == table.labels).mean())


@pytest.mark.parametrize("names", [("low", "medium", "high"), ("yes", "no")])
def test_the_remedy_for_numbers_in_another_order_works_when_pasted(tmp_path: Path, names: tuple[str, ...]) -> None:
    data = rows(names)
    numbers = np.digitize(X[:, 0], np.linspace(-0.5, 0.5, len(names) - 1))
    skops.io.dump(logistic_regression(100).fit(X, numbers), tmp_path / "risk.skops")
    member = member_from("risk", "risk.skops", tmp_path)
    with pytest.raises(InvalidInput, match="correct answers") as refused:
        accuracy(member, tmp_path, data)
    line = re.search(r"risk: \{.*\}", str(refused.value))
    assert line is not None
    pasted = member_from("risk", yaml.safe_load(line[0])["risk"], tmp_path)
    assert accuracy(pasted, tmp_path, data) > 0.9


def test_functions_are_told_the_order_of_their_columns_and_need_none_for_names(tmp_path: Path) -> None:
    (tmp_path / "orders_of_test.py").write_text(FUNCTIONS)
    data = rows(("low", "medium", "high"))
    with pytest.raises(InvalidInput, match=re.escape("return its columns in the order of the data: [:, [2, 0, 1]]")):
        accuracy(member_from("risk", "orders_of_test:by_columns", tmp_path), tmp_path, data)
    assert accuracy(member_from("risk", "orders_of_test:by_names", tmp_path), tmp_path, data) == 1


def test_an_order_is_doubted_only_where_another_is_plainly_right() -> None:
    member, labels = Member(name="m", runner="sklearn", weights="m.skops"), RNG.integers(0, 3, 3000)
    rare = (RNG.random(3000) < 0.01).astype(np.int64)

    def ask(answers: np.ndarray, labels: np.ndarray = labels, own: tuple[str, ...] = SORTED) -> None:
        refuse_other_order(member, Reading(own), answers, labels, SORTED)

    ask(RNG.integers(0, 3, 3000))  # knows nothing
    ask(np.ones(3000, dtype=np.int64), rare)  # always gives the rare class
    ask(np.where(RNG.random(3000) < 0.45, labels, (labels + 1) % 3))  # weak
    ask((labels + 1) % 3, own=())  # wrong by the classes' own names
    ask((labels[:12] + 1) % 3, labels[:12])  # too few rows to tell
    with pytest.raises(InvalidInput, match="0% correct answers, and 100% with another"):
        ask((labels + 1) % 3)
    swapped = np.where(labels == 2, 2, 1 - labels)
    with pytest.raises(InvalidInput, match=re.escape("classes: [low, high, medium]")):
        ask(np.where(RNG.random(3000) < 0.1, -1, swapped))  # one class in its place, and some votes missing
