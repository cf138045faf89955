"""Rows without labels, or with only some, in each format."""

import json

import numpy as np
import pyarrow as pa
import pytest
from pyarrow import parquet

from coe.errors import InvalidInput
from coe.io.data import images
from coe.io.data.dataset import read_data


def test_only_a_plainly_named_column_is_taken_for_labels(tmp_path):
    (tmp_path / "a.csv").write_text("size,class,churn\n1,2,0\n2,1,1\n")
    data = read_data(tmp_path / "a.csv", needs_labels=False)
    assert (data.features, data.y.tolist()) == (("size", "class", "churn"), [-1, -1])
    assert "2 rows of 3 numbers, without labels" in str(data.found)
    assert read_data(tmp_path / "a.csv", label="churn", needs_labels=False).y.tolist() == [0, 1]


def test_a_copy_without_a_label_takes_that_of_another(tmp_path):
    (tmp_path / "a.csv").write_text("text,label\nred,\nred,\nred,warm\nblue,cold\ngrey,\n")
    data = read_data(tmp_path / "a.csv", needs_labels=False)
    assert (data.classes, data.y.tolist(), data.found.disputed) == (("cold", "warm"), [1, 0, -1], 0)


def test_arrays_and_a_folder_of_images_need_no_labels(tmp_path):
    np.savez(tmp_path / "a.npz", x=np.eye(3), items=np.array(["a", "b", "c"]))
    data = read_data(tmp_path / "a.npz", needs_labels=False)
    assert (data.y.tolist(), data.items.tolist()) == ([-1] * 3, ["a", "b", "c"])
    (tmp_path / "photos").mkdir()
    for number in range(3):
        images.decoded(images.made_up(number)).save(tmp_path / f"photos/{number}.png")
    assert read_data(tmp_path / "photos", needs_labels=False).y.tolist() == [-1] * 3


def test_the_test_split_of_a_hugging_face_data_set_is_unlabelled(tmp_path):
    features = {"info": {"features": {"label": {"_type": "ClassLabel", "names": ["bad", "good"]}}}}
    table = pa.table({"text": ["one", "two"], "label": [-1, -1]}, metadata={"huggingface": json.dumps(features)})
    parquet.write_table(table, tmp_path / "test.parquet")
    data = read_data(tmp_path / "test.parquet", needs_labels=False)
    assert (data.y.tolist(), data.classes) == ([-1, -1], ())


def test_where_labels_are_needed_the_refusal_names_the_way_without(tmp_path):
    (tmp_path / "a.csv").write_text("a,b\n1,2\n3,4\n")
    with pytest.raises(InvalidInput, match="no label column; .*`differs: at most 1%`"):
        read_data(tmp_path / "a.csv", read_by=[["a", "b"]])
