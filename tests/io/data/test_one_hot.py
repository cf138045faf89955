"""Labels with an indicator for each class."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from coe.errors import InvalidInput
from coe.io.data.formats import read_rows

ROWS = "1.5,{1},{0},{0}\n2.5,{0},{1},{0}\n3.5,{0},{0},{1}\n4.5,{0},{1},{0}\n"


@pytest.mark.parametrize("truths", [("0", "1"), ("False", "True"), ("0.0", "1.0")])
@pytest.mark.parametrize(("stem", "label"), [("label", None), ("Target", None), ("species", "species")])
def test_indicators_are_one_label(tmp_path: Path, truths: tuple[str, str], stem: str, label: str | None) -> None:
    (tmp_path / "d.csv").write_text(f"size,{stem}_low,{stem}_mid,{stem}_top\n{ROWS.format(*truths)}")
    rows = read_rows(tmp_path / "d.csv", label)
    assert rows.classes is not None
    assert [rows.classes[number] for number in rows.y] == ["low", "mid", "top", "mid"]
    assert rows.features == ("size",)


def test_a_row_of_two_classes_is_refused(tmp_path: Path) -> None:
    (tmp_path / "d.csv").write_text("size,label_a,label_b\n1.5,1,0\n2.5,1,1\n")
    with pytest.raises(InvalidInput, match="d.csv:3: label_a: every row needs exactly one label, got label_a, label_b"):
        read_rows(tmp_path / "d.csv")


@pytest.mark.parametrize("label", [None, "cats"])
def test_an_object_with_all_indicators(tmp_path: Path, label: str | None) -> None:
    """As spaCy's text categorizer is trained; tools that save only what holds leave the others out."""
    for cats in ('{"up": 1.0, "down": 0.0}', '{"up": true}'):
        lines = f'{{"text": "good", "cats": {cats}}}\n{{"text": "bad", "cats": {{"up": 0.0, "down": 1.0}}}}\n'
        (tmp_path / "d.jsonl").write_text(lines)
        rows = read_rows(tmp_path / "d.jsonl", label)
        assert rows.classes is not None
        assert [rows.classes[number] for number in rows.y] == ["up", "down"]
        assert rows.x.tolist() == [["good"], ["bad"]]
    (tmp_path / "d.jsonl").write_text(lines.replace('"up": 0.0', '"up": 1.0'))
    with pytest.raises(InvalidInput, match="d.jsonl:2: cats: every row needs exactly one label, got up, down"):
        read_rows(tmp_path / "d.jsonl", label)


def test_an_array_with_a_column_for_each_class(tmp_path: Path) -> None:
    y = np.array([0, 2, 1, 2])
    for given in (np.eye(3)[y], np.eye(3, dtype=bool)[y], y[:, None]):
        np.savez(tmp_path / "d.npz", x=np.random.default_rng(0).random((4, 2)), y=given)
        np.testing.assert_array_equal(read_rows(tmp_path / "d.npz").y, y)


def test_a_label_that_is_no_name_is_refused(tmp_path: Path) -> None:
    """As tools for marking words in texts save them."""
    (tmp_path / "d.jsonl").write_text(
        '{"text": "Ann", "label": [[0, 3, "PER"]]}\n{"text": "Bob", "label": [[0, 3, "PER"]]}\n'
    )
    with pytest.raises(InvalidInput, match="labels must be names or integers"):
        read_rows(tmp_path / "d.jsonl")
