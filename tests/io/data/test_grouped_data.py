"""Reading rows that come in groups, and noticing groups that nobody has named."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest

from coe.errors import InvalidInput
from coe.io.data.dataset import DataSet, read_data

FEATURES = [["a", "b"]]


def visits(patients: int = 60, first: int = 0) -> pd.DataFrame:
    rng = np.random.default_rng(first)
    ids = np.repeat(np.arange(first, first + patients), 5)
    a, b = rng.random((2, len(ids))).round(5)
    return pd.DataFrame({"patient": ids, "a": a, "b": b, "label": (a > b).astype(int)})


def saved(frame: pd.DataFrame, path: Path) -> Path:
    if path.suffix == ".npz":
        others: dict[str, Any] = {name: frame[name].to_numpy() for name in frame if name not in ("a", "b", "label")}
        np.savez(path, x=frame[["a", "b"]].to_numpy(), y=frame["label"].to_numpy(), **others)
    elif path.suffix == ".jsonl":
        frame.to_json(path, orient="records", lines=True)
    else:
        (frame.to_csv if path.suffix == ".csv" else frame.to_parquet)(path, index=False)
    return path


def split_of_groups(data: DataSet) -> set[tuple[str, str]]:
    assert data.groups is not None
    return set(zip(data.groups.tolist(), data.splits.tolist(), strict=True))


@pytest.mark.parametrize("ending", ["csv", "parquet", "jsonl", "npz"])
def test_a_group_keeps_its_split_in_every_format_and_among_other_rows(tmp_path: Path, ending: str) -> None:
    data = read_data(saved(visits(), tmp_path / f"rows.{ending}"), group="patient")
    assert data.x.shape == (300, 2)
    assert len(split_of_groups(data)) == 60
    assert len(set(data.splits)) == 3
    assert "60 groups in column 'patient'" in str(data.found)
    more = visits(90).astype({"patient": float}).sample(frac=1, random_state=0)
    assert split_of_groups(data) < split_of_groups(read_data(saved(more, tmp_path / "more.csv"), group="patient"))


def test_the_group_is_a_feature_only_for_models_that_were_trained_on_it(tmp_path: Path) -> None:
    path = saved(visits().rename(columns={"patient": "id", "label": "sick"}), tmp_path / "rows.csv")
    assert read_data(path, group="id", read_by=FEATURES).features == ("a", "b")
    data = read_data(path, group="id", read_by=[["id", "a", "b"]])
    assert data.features == ("id", "a", "b")
    assert data.x.shape == (300, 3)
    assert len(split_of_groups(data)) == 60


def test_naming_the_groups_does_not_change_what_models_and_requests_get(tmp_path: Path) -> None:
    path = saved(visits(), tmp_path / "rows.csv")
    before, after = (read_data(path, read_by=FEATURES, group=group) for group in (None, "patient"))
    assert (before.columns, before.x.tolist()) == (after.columns, after.x.tolist())


def test_spellings_of_one_id_are_one_group(tmp_path: Path) -> None:
    path = saved(visits().assign(patient=["P7", "p7 ", "8", "8.0"] * 75), tmp_path / "rows.csv")
    assert {group for group, _ in split_of_groups(read_data(path, group="patient"))} == {"p7", "8"}


def test_equal_rows_are_copies_only_within_a_group(tmp_path: Path) -> None:
    data = read_data(saved(visits().assign(a=1.0, b=2.0), tmp_path / "rows.csv"), group="patient")
    assert len(data) == len(data.distinct()) == len(split_of_groups(data)) == 60


@pytest.mark.parametrize("ending", ["csv", "npz"])
def test_other_rows_of_a_group_in_the_training_are_left_out(tmp_path: Path, ending: str) -> None:
    path, training = saved(visits(), tmp_path / f"rows.{ending}"), tmp_path / f"train.{ending}"
    data = read_data(path, group="patient", trained_on=[saved(visits(30, first=50), training)])
    assert {int(group) for group, _ in split_of_groups(data)} == set(range(50))
    assert "50 rows excluded: a model was trained on them or their group" in str(data.found)
    with pytest.raises(InvalidInput, match=f"train.{ending}: needs the column 'patient'"):
        read_data(path, group="patient", trained_on=[saved(visits().drop(columns="patient"), training)])


@pytest.mark.parametrize(
    ("changes", "options", "message"),
    [
        ({}, {"group": "patients"}, "has no column 'patients' of groups; did you mean 'patient'"),
        ({}, {"group": "label", "label": "label"}, "cannot use the label column as the group column"),
        ({"patient": [1, 2, None] * 100}, {"group": "patient"}, "rows.csv:4: patient: every row needs a group"),
        ({"split": ["test", "certification"] * 150}, {"group": "patient"}, "got '0' in test and in certification"),
    ],
)
def test_groups_that_cannot_be_kept_apart_are_refused(
    tmp_path: Path, changes: dict[str, Any], options: dict[str, Any], message: str
) -> None:
    with pytest.raises(InvalidInput, match=message):
        read_data(saved(visits().assign(**changes), tmp_path / "rows.csv"), **options)


NUMBERS = np.repeat(np.arange(60), 5)


@pytest.mark.parametrize(
    ("column", "cells", "is_reported"),
    [
        ("patient_id", NUMBERS, True),
        ("CustomerNo", NUMBERS, True),
        ("id", NUMBERS, True),
        ("speaker", [f"name {'x' * n}" for n in NUMBERS], True),
        ("ref", [f"P{n:04d}" for n in NUMBERS], True),
        ("visit_id", np.arange(300), False),
        ("patient_age", NUMBERS, False),
        ("index", NUMBERS, False),
        ("day", [f"2024-01-{1 + n % 28:02d}" for n in NUMBERS], False),
        ("label_id", visits()["label"] + 7, False),
    ],
)
def test_an_unused_column_of_ids_that_repeat_is_reported(
    tmp_path: Path, column: str, cells: Any, is_reported: bool
) -> None:
    path = saved(visits().drop(columns="patient").assign(**{column: cells}), tmp_path / "rows.csv")
    found, named = (read_data(path, read_by=FEATURES, group=group).found for group in (None, column))
    assert found is not None
    assert named is not None
    assert [(each.column, each.values) for each in found.repeated_ids] == ([(column, 60)] if is_reported else [])
    assert not named.repeated_ids


@pytest.mark.parametrize("sexes", [[0, 1], ["f", "m"]], ids=["numbers", "records"])
def test_an_unused_number_is_reported_whatever_its_name_if_its_rows_are_alike(tmp_path: Path, sexes: list[Any]) -> None:
    rng = np.random.default_rng(0)
    table = pd.DataFrame({
        "price": rng.permutation(NUMBERS) + 100,
        "zper": NUMBERS + 125_000,
        "sex": rng.choice(sexes, 60)[NUMBERS],
        "site": rng.integers(0, 6, 60)[NUMBERS],
        "spent": rng.random(300),
        "label": rng.integers(0, 2, 300),
    })  # fmt: skip

    found = read_data(saved(table, tmp_path / "rows.csv"), read_by=[("sex", "site", "spent")]).found

    assert found is not None
    assert [(each.column, each.values) for each in found.repeated_ids] == [("zper", 60)]


@pytest.mark.parametrize("ending", ["csv", "npz"])
def test_ids_are_reported_where_models_do_not_know_their_columns(tmp_path: Path, ending: str) -> None:
    found = read_data(saved(visits(), tmp_path / f"rows.{ending}")).found
    assert found is not None
    assert [each.column for each in found.repeated_ids] == ["patient"]


def test_the_ids_of_copies_do_not_count_as_repeated(tmp_path: Path) -> None:
    once = visits().assign(patient=np.arange(300))
    found = read_data(saved(pd.concat([once, once]), tmp_path / "rows.csv"), read_by=FEATURES).found
    assert found is not None
    assert found.copies == 300
    assert not found.repeated_ids
