"""Copies of one content are one piece of evidence, whichever way they came in; a sample of traffic keeps them."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from coe import predict
from coe.errors import CannotCertify, InvalidInput
from coe.io.data.dataset import DataSet
from coe.io.storage.files import read_predictions, write_predictions
from coe.members.recorded import PredictionOptions, import_predictions
from coe.types import Cascade, Member, Pool, Tier
from coe.types.tables import SPLITS, CountedOnce, PredictionTable
from tests.support.calibration import certify_path

CODE = """
import numpy as np

def sign(batch):
    return np.eye(2)[(batch[:, 0] > 0).astype(int)]
"""
POOL = Pool(
    classes=("no", "yes"),
    input_shape=(2,),
    members=tuple(Member(name=n, runner="callable", model="signs:sign") for n in ("small", "large")),
)


def data(copies: int, sample: str = "distinct") -> DataSet:
    """60 different items, each as often as `copies` says."""
    x = np.tile(np.random.default_rng(0).normal(size=(60, 2)), (copies, 1))
    items = np.array([f"i{n}" for n in range(len(x))])
    return DataSet(x, (x[:, 0] > 0).astype(np.int64), items, np.full(len(x), "certification"), sample=sample)  # type: ignore[arg-type]


def certified(table: PredictionTable) -> Cascade:
    return certify_path([Cascade(tiers=(Tier(members=("small",)),))], table, "large", 0.03, 0.05)


def test_ten_copies_of_sixty_items_certify_no_more_than_sixty(tmp_path: Path) -> None:
    (tmp_path / "signs.py").write_text(CODE)
    for copies in (1, 10):
        table = predict(POOL, tmp_path, data(copies))
        assert len(table) == 60
        with pytest.raises(CannotCertify):
            certified(table)
    traffic = predict(POOL, tmp_path, data(10, "traffic"))
    assert (len(traffic), traffic.sample) == (600, "traffic")
    assert certified(traffic).certificate is not None
    write_predictions(tmp_path / "p.npz", traffic)
    assert read_predictions(tmp_path / "p.npz").sample == "traffic"


@pytest.mark.parametrize("n_labeled", [0, 40])
def test_unlabeled_rows_are_predicted_and_get_the_label_0(tmp_path: Path, n_labeled: int) -> None:
    (tmp_path / "signs.py").write_text(CODE)
    rows = data(1)
    labels = np.where(np.arange(len(rows)) < n_labeled, rows.y, -1)

    table = predict(POOL, tmp_path, replace(rows, y=labels))

    assert table.answers[:, -1].tolist() == rows.y.tolist()
    assert table.labels.tolist() == labels.clip(min=0).tolist()


def test_a_table_of_distinct_contents_has_no_copies(tmp_path: Path) -> None:
    (tmp_path / "signs.py").write_text(CODE)
    traffic = predict(POOL, tmp_path, data(2, "traffic"))
    with pytest.raises(
        InvalidInput, match="'i60' duplicates 'i0', with 59 more duplicates; regenerate the predictions"
    ):
        replace(traffic, sample="distinct")
    assert traffic.distinct().items.tolist() == [f"i{n}" for n in range(60)]
    assert traffic.distinct().fingerprint() != traffic.fingerprint()


def test_predictions_from_before_copies_were_told_apart_count_them_once(tmp_path: Path) -> None:
    (tmp_path / "signs.py").write_text(CODE)
    path = tmp_path / "p.npz"
    write_predictions(path, predict(POOL, tmp_path, data(10, "traffic")))
    arrays = dict(np.load(path))
    arrays["header"] = np.array(str(arrays["header"]).replace(', "sample": "traffic"', ""))
    np.savez(path, **arrays)
    assert (len(read_predictions(path)), read_predictions(path).sample) == (60, "distinct")


def test_copies_in_an_import_count_once_and_splits_are_drawn_among_contents(tmp_path: Path) -> None:
    lines = [f"{i},a,{'a' if i % 5 else 'b'},hash{i % 100}" for i in range(1000)]
    (tmp_path / "answers.csv").write_text("item,label,answer:m,content\n" + "\n".join(lines))
    found = import_predictions("plain", tmp_path / "answers.csv", PredictionOptions())
    assert "900 of 1000 rows are duplicates: each distinct row counts once" in found.notes
    assert [int((found.table.splits == name).sum()) for name in SPLITS] == [0, 50, 25, 25]
    whole = import_predictions("plain", tmp_path / "answers.csv", PredictionOptions(sample="traffic")).table
    assert (len(whole), whole.sample) == (1000, "traffic")


def test_a_question_that_was_asked_twice_counts_once(tmp_path: Path) -> None:
    (tmp_path / "questions.csv").write_text("item_id,question,gold\nq1,3 + 4?,7\nq2,3 + 5?,8\nq3,3 + 4?,7\n")
    (tmp_path / "answers.csv").write_text("item_id,m\nq1,7\nq2,8\nq3,7\n")
    found = import_predictions("tests.support.readers.texts:read", tmp_path, PredictionOptions())
    assert found.table.items.tolist() == ["q1", "q2"]
    assert "1 of 3 rows are duplicates: each distinct row counts once" in found.notes


ROWS = st.lists(st.tuples(st.integers(0, 5), st.integers(0, 2), st.sampled_from(SPLITS)), min_size=1, max_size=30)


@given(rows=ROWS)
def test_each_content_keeps_its_most_frequent_label_and_its_first_split(rows: list[tuple[int, int, str]]) -> None:
    content, labels, splits = (np.array(column) for column in zip(*rows, strict=True))
    once = CountedOnce.of(content.astype(np.str_), labels, splits)
    contents = [c for c, _, _ in rows]
    assert once.rows.tolist() == [n for n, c in enumerate(contents) if c not in contents[:n]]
    disputed = 0
    for row, label, split in zip(once.rows, once.labels, once.splits, strict=True):
        copies = [(y, s) for c, y, s in rows if c == contents[row]]
        given_labels = [y for y, _ in copies]
        assert label == max(given_labels, key=given_labels.count)  # max keeps the first of equals
        assert split == min((s for _, s in copies), key=SPLITS.index)
        disputed += len(set(given_labels)) > 1
    assert once.disputed == disputed
