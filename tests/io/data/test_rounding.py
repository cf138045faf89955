"""Numbers that need more digits than models get: they are refused, or counted as the different numbers that they are."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from pathlib import Path

import numpy as np
import pytest
from sklearn.linear_model import LogisticRegression

import coe
from coe.errors import InvalidInput
from coe.io.data.dataset import content_hashes
from coe.io.data.rounding import joined
from coe.members.base import row_numbers
from coe.types import Member, Pool

RNG = np.random.default_rng(3)
SECONDS = 1_700_000_000 + np.arange(300)
DAYS = 20240201 + np.arange(28)


def json_lists(path: Path) -> None:
    path.write_text("".join(json.dumps({"x": [0.5, v], "label": v % 2}) + "\n" for v in SECONDS.tolist()))


FILES: dict[str, tuple[str, Callable[[Path], object]]] = {
    "lists.jsonl": (r"x\[:, 1\]", json_lists),
    "d.npz": (r"x\[:, 0\]", lambda path: np.savez(path, x=SECONDS[:, None], y=SECONDS % 2)),
}


@pytest.mark.parametrize("name", FILES)
def test_a_column_whose_numbers_would_become_one_is_named(name: str, tmp_path: Path) -> None:
    column, write = FILES[name]
    write(tmp_path / name)
    with pytest.raises(
        InvalidInput,
        match=f"{name}: {column}: has distinct numbers that become equal.*got 1700000... and 1700000...; subtract",
    ):
        coe.read_data(tmp_path / name)


def arrays(path: Path, values: np.ndarray) -> Path:
    np.savez(path, x=np.stack([values, np.arange(len(values)) % 3], axis=1), y=np.arange(len(values)) % 2)
    return path


@pytest.mark.parametrize(("values", "remedy"), [(SECONDS, "subtract 1700000000"), (DAYS, "subtract 20240200")])
def test_the_remedy_keeps_the_numbers_apart(values: np.ndarray, remedy: str, tmp_path: Path) -> None:
    with pytest.raises(InvalidInput, match=remedy):
        coe.read_data(arrays(tmp_path / "d.npz", values))
    data = coe.read_data(arrays(tmp_path / "d.npz", values - int(remedy.split()[1])))
    assert len(data) == len(np.unique(data.x[:, 0])) == len(values)


def test_numbers_over_a_wide_range_are_split_into_two_columns(tmp_path: Path) -> None:
    values = np.array([0, 16_777_216, 16_777_217, 16_777_218])
    with pytest.raises(InvalidInput) as caught:
        coe.read_data(arrays(tmp_path / "d.npz", values))
    found = re.search(
        r"split it into two columns, x\[:, 0\] // (\d+) and x\[:, 0\] % (\d+), both in training", str(caught.value)
    )
    assert found is not None
    parts = np.stack([values // int(found[1]), values % int(found[2])], axis=1)
    assert len(np.unique(parts.astype(np.float32), axis=0)) == len(values)


MEASURED = {
    "noise of a sum": np.array([0.3, 0.1 + 0.2, 0.3]),
    "noise among others": np.append(RNG.random(50), [0.3, 0.1 + 0.2]),
    "one of them was float32": np.array([0.1, float(np.float32(0.1))]),
    "fifteen digits": RNG.normal(size=200_000),
    "pascals": 101_325 + 500 * RNG.normal(size=200_000),
    "cents": np.round(RNG.random(50_000) * 1e6, 2),
    "bytes": RNG.integers(0, 10**9, 20_000),
    "hours": 1_700_000_000 + 3600 * np.arange(1000),
    "degrees": np.round(151.2 + 0.01 * RNG.random(5000), 7),
    "always the same": np.full(9, 1.7e9),
}


@pytest.mark.parametrize("values", MEASURED.values(), ids=MEASURED)
def test_measured_numbers_pass(values: np.ndarray) -> None:
    assert joined(values[:, None]) == {}


NEED_ALL_DIGITS = {
    "seconds with fractions": 1.7e9 + 500 * RNG.random(1000),
    "milliseconds": 1_700_000_000_000 + RNG.integers(0, 10**9, 3000),
    "nanoseconds": 1_700_000_000_000_000_000 + RNG.integers(0, 10**15, 3000),
    "numbers of customers": np.arange(20_000_000, 20_005_000),
    "times of a spreadsheet in a day": 45_292 + RNG.random(3000),
}


@pytest.mark.parametrize("values", NEED_ALL_DIGITS.values(), ids=NEED_ALL_DIGITS)
def test_numbers_that_need_all_digits_are_found(values: np.ndarray) -> None:
    one, other = joined(values[:, None])[0]
    assert one < other
    assert np.float32(one) == np.float32(other)


def test_data_made_in_python_are_checked_when_models_are_asked(tmp_path: Path) -> None:
    (tmp_path / "late.py").write_text("import numpy as np\ndef late(x): return np.tile([1.0, 0.0], (len(x), 1))\n")
    pool = Pool(classes=("0", "1"), input_shape=(1,), members=(Member(name="m", runner="callable", model="late:late"),))
    ids = SECONDS.astype(str)
    data = coe.DataSet(SECONDS[:, None], SECONDS % 2, ids, np.full(300, "test"), features=("time",))
    with pytest.raises(InvalidInput, match="data: time: has distinct numbers that become equal"):
        coe.predict(pool, tmp_path, data)


def test_rows_that_no_model_of_coe_reads_stay_different() -> None:
    """Estimators and recorded answers had all digits, so nothing is refused, and no row is a copy of another one."""
    rows = np.stack([SECONDS, np.zeros(300)], axis=1)
    assert len(np.unique(content_hashes(rows))) == 300
    assert len(coe.predictions({"m": SECONDS % 2}, SECONDS % 2, rows)) == 300


def test_an_estimator_learns_from_times_and_is_saved_with_them_whole(tmp_path: Path) -> None:
    times = 1_700_000_000.0 + np.arange(4000)
    x, y = np.stack([RNG.normal(size=4000), times], axis=1), np.arange(4000) % 2
    x[:, 0] += 5 * y
    pairs = [("one", LogisticRegression()), ("two", LogisticRegression(fit_intercept=False))]
    model = coe.CascadeClassifier(pairs, max_loss=0.05, costs={"one": 1, "two": 2}, random_state=0)
    with pytest.warns(UserWarning, match="cheapest estimator"):
        model.fit(x, y)
    model.save(tmp_path)
    saved = coe.open(tmp_path).data
    stored = {json.loads(row)["x1"] for row in saved.x[:, 0]}
    assert len(stored) == len(saved) > 1000
    assert stored <= set(times.tolist())


def test_a_row_number_that_may_be_another_ones_is_refused() -> None:
    assert row_numbers(np.array([[2**24 - 1]], dtype=np.float32), 2**25, "m").tolist() == [2**24 - 1]
    with pytest.raises(InvalidInput, match=r"integers in 0\.\.16777215, got 16777216"):
        row_numbers(np.array([[2**24 + 1]], dtype=np.float32), 2**25, "m")
