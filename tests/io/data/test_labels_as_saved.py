"""Labels as libraries save them, columns that are no features, and broken quotation marks."""

from __future__ import annotations

import json
from pathlib import Path

import numpy as np
import pyarrow
import pytest
from pyarrow import parquet

from coe.errors import InvalidInput
from coe.io.data.dataset import read_data
from coe.io.data.labels import pool_classes
from coe.types import Member, Pool


def exported(folder: Path, labels: list[int], names: list[str] | None) -> Path:
    """A Parquet file as Hugging Face's `datasets` writes it."""
    label = {"dtype": "int64", "_type": "Value"} if names is None else {"names": names, "_type": "ClassLabel"}
    metadata = {"info": {"features": {"text": {"dtype": "string", "_type": "Value"}, "label": label}}}
    rows = pyarrow.table({"text": [f"text {number}" for number in range(len(labels))], "label": labels})
    parquet.write_table(rows.replace_schema_metadata({"huggingface": json.dumps(metadata)}), folder / "test.parquet")
    return folder / "test.parquet"


def test_a_class_label_keeps_its_indices_and_has_no_class_minus_one(tmp_path: Path) -> None:
    data = read_data(exported(tmp_path, [2, -1, 0, 2, -1], ["low", "medium", "high"]))
    assert data.classes == ("0", "2")
    assert (data.items.tolist(), data.y.tolist()) == (["1", "3", "4"], [1, 0, 1])
    assert "2 rows excluded: their label is -1" in str(data.found)


def test_names_do_not_replace_the_indices_of_a_single_parquet_file(tmp_path: Path) -> None:
    data = read_data(exported(tmp_path, [1, 0], ["negative", "positive"]))
    assert (data.classes, data.y.tolist()) == (("0", "1"), [1, 0])


def test_a_model_s_option_classes_may_still_hold_the_indices() -> None:
    pool = Pool(classes=("neg", "pos"), input_shape=(1,), members=(Member(name="m", runner="table"),))
    assert pool_classes(["GOOD", "BAD"], pool, "m", [1, 0]).tolist() == [1, 0]


@pytest.mark.parametrize(
    ("labels", "message"),
    [([-1, -1], "is -1 in every row, which means unlabeled"), ([0, 2], "row 2: label: must be -1 or")],
)
def test_a_class_label_without_usable_labels_is_refused(tmp_path: Path, labels: list[int], message: str) -> None:
    with pytest.raises(InvalidInput, match=message):
        read_data(exported(tmp_path, labels, ["no", "yes"]))


def test_minus_one_is_a_class_elsewhere(tmp_path: Path) -> None:
    np.savez(tmp_path / "signs.npz", x=np.eye(3), y=[1, -1, 1])
    for data in (read_data(tmp_path / "signs.npz"), read_data(exported(tmp_path, [1, -1, 1], None))):
        assert (data.classes, data.y.tolist()) == (("-1", "1"), [1, 0, 1])
        assert "unlabeled" not in str(data.found)
    beside_zero = read_data(exported(tmp_path, [1, -1, 0], None))
    assert len(beside_zero) == 3
    assert "label -1 counts as a class" in str(beside_zero.found)


def test_every_column_that_is_no_feature_is_named(tmp_path: Path) -> None:
    unread = [f"extra{number}" for number in range(9)]
    rows = "".join(f"{n},r{n},test,{n / 2},{n % 2}{',0' * 9}\n" for n in range(4))
    (tmp_path / "rows.csv").write_text(f",id,split,a,label,{','.join(unread)}\n{rows}")
    said = str(read_data(tmp_path / "rows.csv", read_by=[["a"]]).found)
    assert f"columns that no model reads: {', '.join(unread)}\n" in said
    assert "not features: id (row ids), split (splits), (no name) (row index)" in said
    np.savez(tmp_path / "rows.npz", x=np.eye(2), y=[0, 1], weights=[1, 2])
    assert "weights (not read)" in str(read_data(tmp_path / "rows.npz").found)


def test_texts_in_a_column_called_item_are_not_lost(tmp_path: Path) -> None:
    def read(header: str, row: str) -> tuple[str, ...]:
        lines = [row.format(n=n, label="ab"[n % 2]) for n in range(20)]
        (tmp_path / "shop.csv").write_text("\n".join([header, *lines]))
        return read_data(tmp_path / "shop.csv").features

    assert read("item,label", "red chair {n},{label}") == ("item",)
    assert read("item,text,label", "red chair {n},text {n},{label}") == ("text",)
    with pytest.raises(InvalidInput, match="has text in the column 'item'.*rename the column"):
        read("item,state,label", "red chair {n},new,{label}")


@pytest.mark.parametrize(
    ("text", "line"),
    [
        pytest.param('text,label\nfine,a\n"oops,a\nmore,b\nmore,b\n', 3, id="never closed"),
        pytest.param('text,label\n"two\nlines",a\n\n"oops,a\nmore,b\n"quoted, too",b\n', 5, id="closed by a later row"),
        pytest.param('sep=;\ntext;label\n"oops;a\nmore;b\n', 3, id="below Excel's line"),
        pytest.param('"text,label\nfine,a\n', 1, id="in the header"),
    ],
)
def test_the_line_of_an_unclosed_quotation_mark_is_named(tmp_path: Path, text: str, line: int) -> None:
    (tmp_path / "rows.csv").write_text(text)
    with pytest.raises(InvalidInput, match=f"rows.csv:{line}: is not valid CSV.*quotation mark"):
        read_data(tmp_path / "rows.csv")
