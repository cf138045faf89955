"""Folders as query engines and warehouses write them: every row is read, or the file that is left out is named."""

import gzip
import json

import numpy as np
import pandas as pd
import pyarrow as arrow
import pytest
from pyarrow import parquet

from coe.errors import InvalidInput
from coe.io.data.dataset import read_data
from coe.io.data.table_files import parts_by_content, read_frame, read_table
from coe.scoring.jobs.table_sample import ColumnSummary
from coe.scoring.source import TableSource

pytestmark = pytest.mark.slow

ROWS = pd.DataFrame({"amount": [number + 0.5 for number in range(60)], "age": range(60), "label": ["a", "b"] * 30})
ENCODERS = {
    "parquet": lambda rows: rows.to_parquet(index=False),
    "csv": lambda rows: rows.to_csv(index=False).encode(),
    "csv.gz": lambda rows: gzip.compress(rows.to_csv(index=False).encode()),
    "jsonl": lambda rows: rows.to_json(orient="records", lines=True).encode(),
    "jsonl.gz": lambda rows: gzip.compress(rows.to_json(orient="records", lines=True).encode()),
    "jsonl.lz4": lambda rows: arrow.compress(rows.to_json(orient="records", lines=True).encode(), "lz4", asbytes=True),
}


def write_files(folder, contents):
    for name, content in contents.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content)


@pytest.mark.parametrize(
    ("encoding", "names", "others"),
    [
        pytest.param("parquet", ["000000_0", "part-1.parquet"], {"notes.txt": b"a, b\nc, d\n"}, id="Hive and Spark"),
        pytest.param("parquet", ["2026_0_a", "2026_0_b"], {"q-manifest.csv": b"s3://a\ns3://b\n"}, id="Athena UNLOAD"),
        pytest.param("jsonl.gz", ["2026_0_a.gz", "2026_0_b.gz"], {"q.metadata": b"\n\0\1"}, id="Athena JSON"),
        pytest.param("csv.gz", ["000000000000", "000000000001"], {"schema.json": b'[{"a": 1}]'}, id="BigQuery CSV"),
        pytest.param("jsonl", ["x-0.json", "x-1.json"], {"README.md": b"a, b\nc, d\n"}, id="BigQuery JSON"),
        pytest.param("csv", ["0000_part_00", "0001_part_00"], {"manifest": b'{"entries": []}'}, id="Redshift"),
        pytest.param("csv.gz", ["data_0_0_0.csv.gz", "data_0_1_0.csv.gz"], {"_late.csv": b"a\n1\n"}, id="Snowflake"),
        pytest.param("jsonl.lz4", ["a.json.lz4", "b.json.lz4"], {"a.json.bak": b'{"a": 1}\n' * 2}, id="a backup"),
        pytest.param("parquet", ["a.csv", "b.parquet.gz"], {"_temporary/0/c.parquet": b""}, id="wrong endings"),
    ],
)
def test_parts_are_recognized_by_content_and_other_files_are_named(tmp_path, encoding, names, others):
    encode = ENCODERS[encoding]
    write_files(tmp_path, {names[0]: encode(ROWS[:59]), names[1]: encode(ROWS[59:]), "_SUCCESS": b"", **others})

    data = read_data(tmp_path)

    assert data.x.tolist() == ROWS[["amount", "age"]].to_numpy().tolist()
    assert len(read_frame(tmp_path, False)) == len(ROWS)
    (note,) = data.found.notes
    assert note.endswith(f": {next(iter(others)).partition('/')[0]}.")
    assert note in str(data.found)


def test_text_files_are_parts_only_if_they_have_the_tables_header(tmp_path):
    content = ENCODERS["csv"](ROWS)
    write_files(tmp_path, {"cargo-manifest.csv": content, "late.txt": content, "notes.txt": b"a, b\nc, d\n"})

    table = read_table(tmp_path)

    assert len(table) == 2 * len(ROWS)
    assert table.notes[0].endswith(": notes.txt.")


def test_only_parts_without_a_known_ending_change_the_fingerprint_of_data(tmp_path):
    write_files(tmp_path, {"a.parquet": ENCODERS["parquet"](ROWS), "info.json": b"{}"})
    assert parts_by_content(tmp_path) == []

    write_files(tmp_path, {"000000_0": ENCODERS["parquet"](ROWS)})
    assert parts_by_content(tmp_path) == ["000000_0"]


@pytest.mark.parametrize(
    ("name", "content", "message"),
    [
        ("000001_0", b"ORC\x11\0\0", "000001_0: is not in a supported data format, got ORC"),
        ("part-1.avro", b"Obj\x01\x04\0", "got Avro"),
        ("part-1.csv.snappy", b"\0\0\0\x10", "Hadoop's .snappy compression"),
        ("000001_0", ENCODERS["parquet"](ROWS)[:200], "000001_0: cannot be read as Parquet"),
        ("000001_0.gz", ENCODERS["csv.gz"](ROWS)[:50], "000001_0.gz: cannot be read"),
        ("more.csv", ENCODERS["csv"](ROWS), "must contain one table, in one format"),
        ("metadata/00001-a.metadata.json", b"{}", "Iceberg table"),
    ],
    ids=["ORC", "Avro", "Snappy", "cut Parquet", "cut gzip", "CSV beside Parquet", "Iceberg"],
)
def test_a_file_with_rows_that_cannot_be_read_is_rejected(tmp_path, name, content, message):
    write_files(tmp_path, {"part-0.parquet": ENCODERS["parquet"](ROWS), name: content})
    with pytest.raises(InvalidInput, match=message):
        read_data(tmp_path)


@pytest.mark.parametrize("ending", ["parquet", "csv", "jsonl"])
def test_parts_must_agree_only_in_the_columns_that_models_read(tmp_path, ending):
    encode = ENCODERS[ending]
    renamed = ROWS[30:].rename(columns={"amount": "amount_usd"})
    write_files(tmp_path, {f"a.{ending}": encode(ROWS[:30]), f"b.{ending}": encode(renamed)})

    assert len(read_data(tmp_path, read_by=[["age"]])) == len(ROWS)
    with pytest.raises(InvalidInput, match=rf"b\.{ending}: .* lacks 'amount', which .*a\.{ending} has"):
        read_data(tmp_path, read_by=[["amount", "age"]])


def test_a_small_json_part_may_omit_a_key_that_is_often_missing(tmp_path):
    rows = [{"age": age, "label": "ab"[age % 2]} | ({"bonus": 1.5} if age % 3 == 1 else {}) for age in range(62)]
    lines = [json.dumps(row).encode() + b"\n" for row in rows]
    write_files(tmp_path, {"a.json": b"".join(lines[:60]), "b.json": lines[60], "c.json": lines[61]})

    assert len(read_data(tmp_path)) == 62


@pytest.mark.parametrize("ending", ["parquet", "csv", "jsonl"])
def test_a_feature_that_is_suddenly_empty_is_reported(tmp_path, ending):
    emptied = ROWS.assign(amount=ROWS["amount"].where(ROWS["age"] < 35))
    scattered = ROWS.assign(amount=ROWS["amount"].where(ROWS["age"] % 2 == 0))
    write_files(tmp_path, {f"a.{ending}": ENCODERS[ending](emptied), f"b.{ending}": ENCODERS[ending](scattered)})

    (note,) = read_data(tmp_path / f"a.{ending}").found.notes
    assert "'amount' is empty in 25 consecutive rows from" in note
    assert read_data(tmp_path / f"b.{ending}").found.notes == ()


@pytest.mark.parametrize(("ending", "empty"), [("parquet", ""), ("jsonl", ""), ("csv", "\\N")])
def test_empty_strings_and_hives_nulls_count_as_empty(tmp_path, ending, empty):
    write_files(tmp_path, {f"t.{ending}": ENCODERS[ending](ROWS.assign(city=["Rome"] * 35 + [empty] * 25))})

    source = TableSource(tmp_path)
    summary = ColumnSummary("city")
    source.sample(np.arange(1), on_block=lambda block: summary.add(block.raw))

    assert "'city' is empty in 25 consecutive rows" in summary.empty_cells.warning()
    assert read_data(tmp_path).found.notes == (summary.empty_cells.warning(),)


def test_values_that_python_cannot_hold_matter_only_in_features(tmp_path):
    table = arrow.Table.from_pandas(ROWS)
    table = table.append_column("loaded", arrow.array(range(60), arrow.timestamp("ns", "UTC")))
    table = table.append_column("until", arrow.array([2**30] * 60, arrow.int32()).cast(arrow.date32()))
    parquet.write_table(table, tmp_path / "t.parquet")

    assert len(read_data(tmp_path / "t.parquet", read_by=[["amount"]])) == len(ROWS)
    with pytest.raises(InvalidInput, match="loaded: must be a time with at most microsecond precision"):
        read_data(tmp_path / "t.parquet", read_by=[["amount", "loaded"]])
    with pytest.raises(InvalidInput, match="row 1: until: .* an unreadable value"):
        read_data(tmp_path / "t.parquet", read_by=[["amount", "until"]])


def test_a_column_of_empty_lists_is_rejected(tmp_path):
    parquet.write_table(arrow.table({"x": [[], []], "label": ["a", "b"]}), tmp_path / "t.parquet")
    with pytest.raises(InvalidInput, match="x: must contain numbers, got only empty lists"):
        read_data(tmp_path / "t.parquet")


def test_strings_that_impala_stores_as_binary_are_texts(tmp_path):
    parquet.write_table(arrow.table({"city": ["Köln".encode(), None]}), tmp_path / "t.parquet")
    assert read_table(tmp_path / "t.parquet").columns["city"] == ["Köln", None]


def test_a_quoted_list_of_numbers_in_an_unread_column_is_not_a_decimal_comma(tmp_path):
    ROWS.assign(tags="1,2").to_csv(tmp_path / "t.csv", index=False)

    assert len(read_data(tmp_path / "t.csv", read_by=[["amount"]])) == len(ROWS)
    with pytest.raises(InvalidInput, match="because tags uses decimal commas"):
        read_data(tmp_path / "t.csv", read_by=[["amount", "tags"]])
