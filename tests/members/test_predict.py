"""From a data file and a pool to the prediction table."""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from coe import predict
from coe.errors import InvalidInput
from coe.io.data.dataset import DataSet, read_data
from coe.io.storage.files import read_predictions, write_predictions
from coe.members.base import make_runner
from coe.members.code import fingerprint
from coe.serving.http.predict_api import parsed_items
from coe.types import Member, Pool

CODE = """
import numpy as np

def by_feature(batch, column):
    sharp = np.exp(5 * np.stack([-batch[:, column], batch[:, column]], axis=1))
    return sharp / sharp.sum(axis=1, keepdims=True)

def logits(batch):
    return np.stack([batch[:, 0], batch[:, 1]], axis=1) * 7

def of_pictures(batch):
    scaled = batch / 255 if batch.dtype.kind in "iu" else batch
    return np.eye(2)[(scaled[:, 0] > 0.5).astype(int)]

def broken(batch):
    raise KeyError("no such layer")
"""


@pytest.fixture(autouse=True)
def folder(tmp_path: Path) -> Iterator[Path]:
    (tmp_path / "members_of_test.py").write_text(CODE)
    path = list(sys.path)
    yield tmp_path
    sys.path[:] = path
    sys.modules.pop("members_of_test", None)


def member(name: str, function: str, **options: Any) -> Member:
    return Member(name=name, runner="callable", model=f"members_of_test:{function}", options=options)


def pool(*members: Member) -> Pool:
    return Pool(classes=("no", "yes"), input_shape=(2,), members=members)


def arrays(n: int = 150, **changes: Any) -> dict[str, Any]:
    rng = np.random.default_rng(3)
    x = rng.normal(size=(n, 2)).astype(np.float32)
    splits = np.array(["train", "calibration", "certification", "test"])[np.arange(n) % 4]
    items = np.array([f"i{i}" for i in range(n)])
    return {"x": x, "y": (x[:, 0] > 0).astype(np.int64), "items": items, "splits": splits, **changes}


def saved(folder: Path, **changes: Any) -> Path:
    np.savez(folder / "data.npz", **{k: v for k, v in arrays(**changes).items() if v is not None})
    return folder / "data.npz"


def test_predictions_are_the_members_own_words(folder: Path) -> None:
    data = read_data(saved(folder))
    members = (member("right", "by_feature", column=0), member("guess", "by_feature", column=1))
    seen: list[tuple[int, int]] = []
    table = predict(pool(*members), folder, data, progress=lambda done, total: seen.append((done, total)))

    assert table.members == ("right", "guess")
    assert table.classes == ("no", "yes")
    np.testing.assert_array_equal(table.answers[:, 0], data.y)
    np.testing.assert_array_equal(table.answers[:, 1], data.x[:, 1] > 0)
    assert table.probs is not None
    np.testing.assert_allclose(table.probs[:, 0, 1], 1 / (1 + np.exp(-10 * data.x[:, 0])), rtol=1e-4, atol=1e-6)
    assert table.sources == {m.name: fingerprint(m, folder) for m in members}
    assert seen[-1] == (300, 300)
    assert [done for done, _ in seen] == [150, 300]

    write_predictions(folder / "p.npz", table)
    assert read_predictions(folder / "p.npz").fingerprint() == table.fingerprint()


@pytest.mark.parametrize(
    ("function", "message"),
    [
        ("logits", "model 'bad': must not return negative|model 'bad': must return rows that sum to 1"),
        ("broken", "model 'bad': failed on the items 'i0' to 'i149', got KeyError: 'no such layer'"),
    ],
)
def test_a_member_that_fails_is_named(folder: Path, function: str, message: str) -> None:
    data = read_data(saved(folder))
    with pytest.raises(InvalidInput, match=message):
        predict(pool(member("bad", function)), folder, data)


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"x": None}, "is missing the arrays x.*the file needs x and y, and may have items, splits and classes"),
        ({"y": np.zeros(3, dtype=np.int64)}, r"y: must have shape \(150,\)"),
        ({"y": np.full(150, 0.5)}, "must contain class indices"),
        ({"y": np.full(150, -1)}, "must not be negative"),
        ({"items": np.array(["same"] * 150)}, "'same' more than once"),
        ({"splits": np.array(["dev"] * 150)}, "must be one of train, calibration, certification, test, got dev"),
        ({"x": np.full((150, 2), np.nan)}, "must not contain NaN or infinity, got one in item 'i0'"),
        ({"x": np.zeros((0, 2))}, "at least one item"),
        ({"x": np.zeros(150)}, "at least one item"),
    ],
    ids=["no-x", "short-y", "real-y", "negative-y", "repeated-ids", "unknown-split", "nan", "empty", "no-features"],
)
def test_data_that_are_no_data_set_are_refused(folder: Path, changes: dict[str, Any], message: str) -> None:
    with pytest.raises(InvalidInput, match=message):
        read_data(saved(folder, **changes))


def test_all_mistakes_are_told_at_once(folder: Path) -> None:
    with pytest.raises(InvalidInput) as caught:
        read_data(saved(folder, y=np.full(150, -1), splits=np.array(["dev"] * 150)))
    assert len(caught.value.problems) == 2


def test_data_that_do_not_fit_the_pool_are_refused(folder: Path) -> None:
    """Wrong type and shape are told at once; then labels that the pool does not know."""
    texts = read_data(saved(folder, x=np.array([["a", "b", "c"]] * 150)))
    with pytest.raises(InvalidInput) as caught:
        predict(pool(member("m", "by_feature", column=0)), folder, texts)
    assert [p.rule.partition(":")[0] for p in caught.value.problems] == [
        "must contain numbers",
        "items must have the pool's input_shape [2]",
    ]
    with pytest.raises(InvalidInput, match=r"labels must be in 0\.\.1: the pool has 2 classes, got 2"):
        predict(pool(member("m", "by_feature", column=0)), folder, read_data(saved(folder, y=np.arange(150) % 3)))
    with pytest.raises(InvalidInput, match="must be among the pool's classes: no, yes, got 'maybe'"):
        predict(
            pool(member("m", "by_feature", column=0)),
            folder,
            read_data(saved(folder, y=np.array(["yes", "maybe"] * 75))),
        )


def test_labels_are_matched_with_the_pools_classes_by_name(folder: Path) -> None:
    named = read_data(saved(folder, classes=np.array(["yes", "no"]), y=np.arange(150) % 2))
    table = predict(pool(member("m", "by_feature", column=0)), folder, named)
    assert [table.classes[y] for y in table.labels[:2]] == ["yes", "no"]


def test_a_split_of_the_data(folder: Path) -> None:
    data = read_data(saved(folder))
    test = data.split("test")
    assert isinstance(test, DataSet)
    assert set(test.splits.tolist()) == {"test"}
    only_train = read_data(saved(folder, splits=np.array(["train"] * 150)))
    with pytest.raises(InvalidInput, match="the split 'test' has no items; available splits: train"):
        only_train.split("test")


def test_members_are_certified_on_the_inputs_that_they_are_served(folder: Path) -> None:
    """A model that scales whole numbers, as many do with pictures, sees whole numbers here or nowhere."""
    x = np.random.default_rng(0).integers(0, 256, (200, 2), dtype=np.uint8)
    data = read_data(saved(folder, n=200, x=x, y=(x[:, 0] > 127).astype(np.int64)))
    scaling = pool(member("scaling", "of_pictures"))
    offline = predict(scaling, folder, data)
    runner = make_runner(scaling.members[0], scaling, folder)
    runner.load()
    body = json.dumps({"items": [{"id": str(i), "input": row.tolist()} for i, row in enumerate(data.x)]}).encode()
    served = runner.predict(np.stack(list(parsed_items(body, scaling.input_shape, iter(())).values())))
    assert (offline.answers[:, 0] == served.argmax(axis=1)).all()
