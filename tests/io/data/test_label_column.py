"""The column of the labels in tables whose headers are well known: found, or proposed in YAML that works when copied."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
import yaml

from coe.errors import InvalidInput
from coe.io.data.formats import read_rows


@pytest.mark.parametrize(
    ("table", "label"),
    [
        ("Survived,Pclass,Sex,Age\n0,3,male,22\n1,1,female,38\n1,3,female,26", "Survived"),
        ("gender,tenure,Contract,Churn\nF,1,month,No\nM,34,year,No\nM,2,month,Yes", "Churn"),
        ("review,sentiment\ngood,positive\nbad,negative\nso so,negative", "sentiment"),
        ("Type,Torque [Nm],Machine failure,TWF\nM,42.8,0,0\nL,46.3,1,1\nL,49.4,0,0", "Machine failure"),
        ("diagnosis,radius_mean,smoothness_mean\nM,17.9,1.2\nB,20.5,1.3\nM,1.2,1.9", "diagnosis"),
        ("sepal.length,sepal.width,variety\n5.1,3.5,Setosa\n4.9,3.1,Setosa\n6.4,3.2,Virginica", "variety"),
    ],
    ids=["Titanic", "customers", "reviews", "machines", "tumours", "flowers"],
)
def test_a_telling_name_is_enough(tmp_path: Path, table: str, label: str) -> None:
    (tmp_path / "d.csv").write_text(table)
    assert read_rows(tmp_path / "d.csv").label == label


@pytest.mark.parametrize(
    ("table", "label"),
    [
        ("Class,Sex,Survived\n1st,Male,No\n2nd,Male,Yes\n1st,Female,No", "Survived"),
        ("gender,age,stroke\nM,67,1\nF,61,1\nM,80,0", "stroke"),
        ("sex,education,income\nM,Masters,<=50K\nF,HS,>50K\nM,HS,<=50K", "income"),
        ("v1,v2\nham,Go until\nspam,Free entry\nham,U dun", "v1"),
        ("ProductId,Score,Summary,Text\nB1,5,Good,I have\nB2,1,Not,Product\nB3,5,Delight,This is", "Score"),
        ("fixed acidity,alcohol,quality\n7.4,9.4,5\n7.8,9.8,6\n7.9,9.1,6", "quality"),
        ("0,1,2\n5.1,3.5,0\n4.9,3.1,1\n4.7,3.2,0", "2"),
        ("Sex: m/f,age,kind\nm,3,x\nf,4,y", "Sex: m/f"),
    ],
    ids=["a cabin's class", "the only text", "last of several", "no names", "stars", "a grade", "numbers", "quotes"],
)
def test_the_likeliest_is_proposed_in_yaml(tmp_path: Path, table: str, label: str) -> None:
    path = tmp_path / "my, data.csv"
    path.write_text(table)
    with pytest.raises(InvalidInput) as caught:
        read_rows(path)
    (line,) = re.findall("`(data: .*)`", str(caught.value))
    assert yaml.safe_load(line) == {"data": {"file": "my, data.csv", "label": label}}
    assert read_rows(path, label).label == label


def test_a_text_that_would_fill_the_memory_is_refused_by_its_row(tmp_path: Path) -> None:
    (tmp_path / "d.csv").write_text("text,label\nshort,a\n" + "x" * 1_000_001 + ",b\n")
    with pytest.raises(
        InvalidInput, match=r"d.csv:3: text: must be text of at most 1,000,000 characters, got 1,000,001"
    ):
        read_rows(tmp_path / "d.csv")


def test_a_category_of_names_holds_the_labels(tmp_path):
    (tmp_path / "d.csv").write_text("category,price,bought\ntoys,3.5,yes\nfood,1.5,no\ntoys,2.5,no")

    assert read_rows(tmp_path / "d.csv").label == "category"


def test_a_category_of_numbers_may_be_a_feature(tmp_path):
    (tmp_path / "d.csv").write_text("category,price,bought\n1,3.5,yes\n2,1.5,no\n3,2.5,no")

    with pytest.raises(InvalidInput, match="label: bought"):
        read_rows(tmp_path / "d.csv")
