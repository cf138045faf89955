"""One table in every format and layout gives the same rows, and the same DataFrame as pandas reads."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from coe.errors import InvalidInput
from coe.io.data.dataset import read_data
from coe.io.data.table_files import read_frame

pytest.importorskip("openpyxl", reason="needs pip install '.[dev]'")
import pandas as pd
import pyarrow as arrow
from pyarrow import parquet

pytestmark = pytest.mark.slow

TABLE = pd.DataFrame(
    {
        "size": [0.5, 1.25, None, 4.0, 5.5, 6.0],
        "note": ['said "no", twice', "Köln", "a", "b", "c", "d"],
        "year": [2024, 2024, 2024, 2025, 2025, 2025],
        "label": ["x", "y", "x", "y", "y", "x"],
    }
)


def spark(path: Path, ending: str, write: Callable[[Any, Path], None]) -> None:
    """A folder as Spark writes it: partitions, markers, checksums, and a part without rows."""
    for year, rows in TABLE.groupby("year"):
        (folder := path / f"year={year}").mkdir(parents=True)
        write(rows.drop(columns="year"), folder / f"part-00000-c000.{ending}")
        write(rows.drop(columns="year")[:0], folder / f"part-00001-c000.{ending}")
        (folder / f".part-00000-c000.{ending}.crc").write_bytes(b"crc")
    (path / "_SUCCESS").touch()


def plain_csv(rows: Any, path: Path) -> None:
    rows.to_csv(path, index=False)


def escaped_csv(rows: Any, path: Path) -> None:
    path.write_text(rows.to_csv(index=False).replace('""no""', '\\"no\\"'), encoding="utf-8")


WRITERS: dict[str, Callable[[Path], object]] = {
    **{f"t.csv.{ending}": lambda path: plain_csv(TABLE, path) for ending in ("gz", "bz2", "xz", "zip")},
    "t.csv.zst": lambda path: path.write_bytes(
        arrow.compress(TABLE.to_csv(index=False).encode(), "zstd", asbytes=True)
    ),
    "t.zip": lambda path: TABLE.to_csv(path, index=False, compression={"method": "zip", "archive_name": "t.csv"}),
    "escaped.csv": lambda path: escaped_csv(TABLE, path),
    "lines.json": lambda path: TABLE.to_json(path, orient="records", lines=True),
    **{
        f"{orient}.json": lambda path: TABLE.to_json(path, orient=path.stem, indent=1)
        for orient in ("records", "columns", "index", "split")
    },
    "wrapped.json": lambda path: path.write_text(f'{{"version": 1, "data": {TABLE.to_json(orient="records")}}}'),
    "t.xlsx": lambda path: TABLE.to_excel(path, index=False),
    "t.feather": TABLE.to_feather,
    "by-pandas": lambda path: TABLE.to_parquet(path, partition_cols=["year"]),
    "t.parquet": lambda path: spark(path, "snappy.parquet", lambda rows, part: rows.to_parquet(part, index=False)),
    "csv-parts": lambda path: spark(path, "csv", escaped_csv),
}


@pytest.mark.parametrize("name", WRITERS)
def test_every_format_gives_the_rows_of_the_plain_file(name: str, tmp_path: Path) -> None:
    plain_csv(TABLE, tmp_path / "plain.csv")
    WRITERS[name](tmp_path / name)
    expected, found = read_data(tmp_path / "plain.csv"), read_data(tmp_path / name)
    assert (found.x.tolist(), found.y.tolist(), found.classes) == (expected.x.tolist(), expected.y.tolist(), ("x", "y"))
    pd.testing.assert_frame_equal(read_frame(tmp_path / name, False)[list(TABLE)], TABLE, check_dtype=False)


def test_a_mistake_in_a_part_is_shown_with_that_part(tmp_path: Path) -> None:
    plain_csv(TABLE, tmp_path / "part-0.csv")
    plain_csv(TABLE.assign(label=["x", None, *"xxxx"]), tmp_path / "part-1.csv")
    with pytest.raises(InvalidInput, match="part-1.csv:3: label: every row needs a label"):
        read_data(tmp_path)
    plain_csv(TABLE.drop(columns="year"), tmp_path / "part-1.csv")
    with pytest.raises(InvalidInput, match="part-1.csv: must have the same columns as the other parts"):
        read_data(tmp_path)


@pytest.mark.parametrize(
    ("names", "message"),
    [
        (["train-00000-of-00001.parquet", "test-00000-of-00001.parquet"], "from one split"),
        (["train/0.parquet", "rest/0.parquet"], "from one split"),
        (["part-0.parquet", "_delta_log/0.json"], "deleted and outdated rows"),
    ],
)
def test_a_folder_with_rows_that_must_not_count_is_refused(names: list[str], message: str, tmp_path: Path) -> None:
    for name in names:
        (tmp_path / name).parent.mkdir(exist_ok=True)
        TABLE.to_parquet(tmp_path / name)
    with pytest.raises(InvalidInput, match=message):
        read_data(tmp_path)


def test_a_workbook_of_several_sheets_is_refused(tmp_path: Path) -> None:
    with pd.ExcelWriter(tmp_path / "t.xlsx") as book:
        for sheet in ("train", "test"):
            TABLE.to_excel(book, sheet_name=sheet)
    with pytest.raises(InvalidInput, match="one non-empty sheet, got train, test"):
        read_data(tmp_path / "t.xlsx")


def test_a_saved_data_set_of_hugging_face_has_its_class_names_in_their_order(tmp_path: Path) -> None:
    features = {"label": {"names": ["world", "sports", "business"], "_type": "ClassLabel"}}
    table = arrow.table({"text": ["a b", "c d", "e f"], "label": [2, -1, 0]})
    table = table.replace_schema_metadata({"huggingface": json.dumps({"info": {"features": features}})})
    for name in ("data-00000-of-00001.arrow", "cache-1.arrow"):
        with arrow.ipc.new_stream(tmp_path / name, table.schema) as file:
            file.write(table)
    (tmp_path / "state.json").write_text(json.dumps({"_data_files": [{"filename": "data-00000-of-00001.arrow"}]}))
    data = read_data(tmp_path, sample="traffic")
    assert (data.classes, data.y.tolist()) == (("world", "sports", "business"), [2, 0])


def test_vectors_of_spark_ml_are_rows_of_numbers(tmp_path: Path) -> None:
    dense = {"type": 1, "size": None, "indices": None, "values": [1.0, 2.0, 3.0]}
    sparse = {"type": 0, "size": 3, "indices": [2], "values": [7.0]}
    parquet.write_table(arrow.table({"features": [dense, sparse], "label": [0.0, 1.0]}), tmp_path / "t.parquet")
    assert read_data(tmp_path / "t.parquet").x.tolist() == [[1, 2, 3], [0, 0, 7]]


def test_labels_of_savetxt_are_whole_numbers(tmp_path: Path) -> None:
    np.savetxt(tmp_path / "t.csv", [[10, 0.5], [2, 0.25]], delimiter=",", header="label,a", comments="")
    assert read_data(tmp_path / "t.csv").classes == ("2", "10")


@pytest.mark.parametrize(
    ("cells", "message"),
    [
        ([[1.0], [1.0, 2.0]], "lengths from 1 to 2; pad or truncate sequences"),
        ([{"bytes": b"RIFF\0\0\0\0WAVE", "path": None}] * 2, "contains audio files.*from a function"),
        ([{"a": 1}, {"a": 2}], "json_normalize"),
    ],
)
def test_a_column_that_is_not_supported_is_refused_as_what_it_is(cells: Any, message: str, tmp_path: Path) -> None:
    parquet.write_table(arrow.table({"x": cells, "label": [0, 1]}), tmp_path / "t.parquet")
    with pytest.raises(InvalidInput, match=message):
        read_data(tmp_path / "t.parquet")


def test_a_folder_of_audio_files_is_refused_as_that(tmp_path: Path) -> None:
    for name in ("yes", "no"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "1.wav").touch()
    with pytest.raises(InvalidInput, match="contains audio files"):
        read_data(tmp_path)
