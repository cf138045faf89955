"""`coe score` accounts for every row and file of its table, keeps ids unchanged, and tests its output first."""

import csv
import datetime
import decimal
import json
import shutil
import subprocess
import sys
import uuid
from pathlib import Path

import numpy as np
import pyarrow as arrow
import pytest
from pyarrow import csv as arrow_csv
from pyarrow import parquet

import coe
from coe.cli.main import run
from coe.io.data import arrow_columns, parts
from coe.scoring import result_file
from coe.scoring.jobs import table_sample
from tests.scoring import case
from tests.scoring.case import FLAGS, OPTIONS, write_parts

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("log")]

ROWS = case.table(90)
ANSWERS = case.reference_answers(ROWS).tolist()


def score(table, output="scored.parquet", **options):
    coe.score(table, output, **OPTIONS, **options)
    if output.endswith(".csv"):
        rows = list(csv.DictReader(Path(output).read_text().splitlines()))
        return {name: [row[name] for row in rows] for name in rows[0]}
    return parquet.read_table(output).to_pydict()


def write_json_lines(path, rows):
    Path(path).write_text("".join(json.dumps(row) + "\n" for row in rows))


def test_a_part_that_lacks_an_input_stops_the_job_before_any_model_runs(log):
    write_parts(Path("reviews"), ROWS)
    parquet.write_table(ROWS.drop_columns("c"), "reviews/part-1.parquet")

    with pytest.raises(coe.InvalidInput, match=r"part-1\.parquet: .* lacks 'c'"):
        score("reviews")
    assert not log.exists()


def test_the_estimate_and_the_bill_name_files_that_are_left_out_and_columns_that_are_suddenly_empty():
    write_parts(Path("reviews"), ROWS)
    parquet.write_table(ROWS.slice(60).set_column(3, "c", [[np.nan] * 30]), "reviews/part-2.parquet")
    shutil.copy("reviews/part-0.parquet", "reviews/_backfill.parquet")
    Path("scoring_models.py").write_text(case.MODELS.replace("0.5 * x[:, 2]", "np.nan_to_num(x[:, 2])"))

    bill = coe.score("reviews", "scored/", **OPTIONS)

    for text in (" ".join(str(bill).split()), " ".join(str(bill.estimate).split())):
        assert "not parts of the table: _backfill.parquet." in text
        assert "'c' is empty in 30 consecutive rows from reviews/part-2.parquet: row 1" in text


def test_columns_that_no_model_reads_are_not_converted(monkeypatch):
    parquet.write_table(ROWS.append_column("loaded", arrow.array(range(90), arrow.timestamp("ns", "UTC"))), "t.parquet")
    Path("coe.yaml").write_text("models: {large: {function: 'named:large', columns: [b]}}\n")
    Path("named.py").write_text("def large(rows): return ['high' if row['b'] > 0 else 'low' for row in rows]\n")
    converted = set()
    monkeypatch.setattr(
        parts, "arrow_column", lambda values: converted.add(values.type) or arrow_columns.arrow_column(values)
    )

    assert score("t.parquet")["answer"] == np.where(ROWS["b"].to_numpy() > 0, "high", "low").tolist()
    assert converted == {arrow.float64()}


def test_partition_values_and_file_names_are_copied_as_they_are_written():
    for number, folder in enumerate(["mode=bus/zip=01234/day=1", "mode=train/zip=56789/day=2"]):
        Path("trips", folder).mkdir(parents=True)
        parquet.write_table(ROWS.slice(45 * number, 45), f"trips/{folder}/000000_0")

    assert score("trips", "zip.parquet", ids=["zip"], columns=["a", "b", "c"])["zip"][44:46] == ["01234", "56789"]
    output = score("trips", ids=["mode", "zip", "day", "_file"], columns=["a", "b", "c"])

    assert output["answer"] == ANSWERS
    assert [output[name][0] for name in ("mode", "zip", "day")] == ["bus", "01234", 1]
    assert output["_file"][-1] == "mode=train/zip=56789/day=2/000000_0"


def test_asking_for_the_file_names_does_not_turn_an_id_into_an_input():
    write_parts(Path("reviews"), ROWS)

    output = score("reviews", ids=["_file"])

    assert output["answer"] == ANSWERS
    assert output["_file"][0] == "part-0.parquet"


@pytest.mark.parametrize(
    ("first", "last", "expected"),
    [(7, 2**63 - 1, [7, 2**63 - 1]), (7, "007", ["7", "007"]), (7, 2**70 + 1, ["7", str(2**70 + 1)])],
    ids=["integers", "a text at the end", "beyond 64 bits"],
)
def test_ids_from_json_lines_keep_their_values(first, last, expected, monkeypatch):
    monkeypatch.setattr(parts, "MAX_BLOCK_CHARS", 1)
    monkeypatch.setattr("coe.io.data.data_file.CHUNK_CHARS", 1000)
    rows = [row | {"review_id": first} for row in ROWS.to_pylist()]
    rows[-1]["review_id"] = last
    write_json_lines("t.jsonl", rows)

    assert score("t.jsonl")["review_id"][::89] == expected


def test_large_ids_beside_a_part_with_floats_are_not_rounded():
    Path("reviews").mkdir()
    parquet.write_table(ROWS.set_column(0, "review_id", [[2**60 + 1] * 90]), "reviews/a.parquet")
    parquet.write_table(ROWS.set_column(0, "review_id", [[5.0] * 90]), "reviews/b.parquet")

    assert score("reviews")["review_id"][89:91] == [str(2**60 + 1), "5"]


def test_ids_of_any_type_are_written_to_parquet_and_csv():
    key = uuid.UUID(int=1)
    values = {
        "list_id": ([1, 2], None, "[1, 2]"),
        "struct_id": ({"a": "ö"}, None, '{"a": "ö"}'),
        "uuid_id": (key.bytes, arrow.uuid(), str(key)),
        "binary_id": (b"\xff\x00", None, "ff00"),
        "decimal_id": (decimal.Decimal(10**30), arrow.decimal128(38, 0), str(10**30)),
        "date_id": (datetime.date(2026, 1, 2), None, "2026-01-02"),
        "category_id": ("x", arrow.dictionary(arrow.int8(), arrow.string()), "x"),
    }
    table = ROWS
    for name, (value, arrow_type, _) in values.items():
        table = table.append_column(name, arrow.array([value] * 90, arrow_type))
    parquet.write_table(table, "t.parquet")

    as_parquet = score("t.parquet")
    as_csv = score("t.parquet", "scored.csv")

    assert {name: as_parquet[name] for name in values} == table.select(list(values)).to_pydict()
    assert {name: as_csv[name][0] for name in values} == {name: text for name, (_, _, text) in values.items()}


def test_apostrophes_in_csv_are_reported_and_can_be_switched_off(capsys):
    ids = ["-aB3", "=1", "-5", *map(str, range(87))]
    arrow_csv.write_csv(ROWS.set_column(0, "review_id", [ids]), "t.csv")

    assert run(["score", "t.csv", "-o", "scored.csv", *FLAGS]) == 0
    assert "an apostrophe precedes 2 values of 'review_id'" in " ".join(capsys.readouterr().out.split())

    assert run(["score", "t.csv", "-o", "scored.csv", *FLAGS, "--no-escape-formulas"]) == 2, "it has apostrophes"
    assert run(["score", "t.csv", "-o", "scored.csv", *FLAGS, "--no-escape-formulas", "--overwrite"]) == 0
    assert "apostrophe" not in capsys.readouterr().out
    assert [row["review_id"] for row in csv.DictReader(Path("scored.csv").read_text().splitlines())] == ids


def test_a_function_gets_its_columns_in_the_order_of_earlier_jobs():
    parquet.write_table(ROWS, "monday.parquet")
    parquet.write_table(ROWS.select(["c", "b", "a"]), "tuesday.parquet")
    score("monday.parquet")

    bill = coe.score("tuesday.parquet", "tuesday/", **OPTIONS)

    assert parquet.read_table("tuesday")["answer"].to_pylist() == ANSWERS
    assert "in this order: a, b, c." in str(bill.estimate)
    assert "The output has no ID column" in str(bill.estimate)


def test_a_function_gets_its_columns_in_the_order_of_the_projects_data():
    parquet.write_table(ROWS.select(["c", "review_id", "b", "a"]), "t.parquet")
    labels = [int(answer == "high") for answer in ANSWERS]
    case.write_project(Path(), "data: week.parquet\n")
    parquet.write_table(ROWS.drop_columns("review_id").append_column("label", [labels]), "week.parquet")

    coe.score("t.parquet", "scored/", differs="2% from large")

    assert parquet.read_table("scored")["answer"].to_pylist() == list(map(str, labels))


def test_a_project_whose_data_is_not_a_table_finishes_its_first_job():
    x = ROWS.drop_columns("review_id").to_pandas().to_numpy()
    np.savez("week.npz", x=x, y=[int(answer == "high") for answer in ANSWERS])
    case.write_project(Path(), "data: week.npz\n")
    np.savez("t.npz", x=x)

    assert coe.score("t.npz", "scored/", differs="2% from large").job.is_finished


@pytest.mark.parametrize("label", [[1, 1], -1, np.nan], ids=["set", "unlabeled", "missing"])
def test_the_labels_of_an_npz_file_are_ignored(label):
    case.write_project(Path())
    np.savez("t.npz", x=ROWS.drop_columns("review_id").to_pandas().to_numpy(), y=[label] * len(ROWS))

    assert score("t.npz")["answer"] == ANSWERS


def test_integers_that_become_fractions_outside_the_sample_are_scored(monkeypatch):
    monkeypatch.setattr(table_sample, "MAX_SAMPLE_ROWS", 5)
    Path("t.csv").write_text("city,size\n" + "Rome,1\nOslo,3\n" * 300 + "Rome,2.5\n")
    Path("coe.yaml").write_text("models: {large: 'sizes:large'}\n")
    Path("sizes.py").write_text("def large(rows): return ['high' if row['size'] > 2.25 else 'low' for row in rows]\n")

    assert score("t.csv")["answer"] == ["low", "high"] * 300 + ["high"]


@pytest.mark.parametrize("ending", ["csv", "jsonl"])
def test_malformed_lines_stop_the_job_or_are_skipped_and_listed(ending):
    path = Path(f"t.{ending}")
    if ending == "csv":
        arrow_csv.write_csv(ROWS, path)
    else:
        write_json_lines(path, ROWS.to_pylist())
    lines = path.read_bytes().splitlines(keepends=True)
    path.write_bytes(b"".join([*lines[:10], lines[10][:9] + b"\n", *lines[10:], b"\xff" + lines[-1]]))

    with pytest.raises(coe.InvalidInput, match=rf"t\.{ending}:11: .*--skip-malformed"):
        score(path)

    bill = coe.score(path, "scored/", **OPTIONS, skip_malformed=True)
    listed = Path("scored/_skipped_lines.txt").read_text().splitlines()
    assert [line.partition(": ")[0] for line in listed] == [f"{path}:11", f"{path}:{len(lines) + 2}"]
    assert parquet.read_table("scored")["answer"].to_pylist() == ANSWERS
    assert "Malformed lines that are skipped: 2." in bill.notes[0]


def test_a_file_of_mostly_malformed_lines_is_rejected_even_when_skipping():
    Path("t.csv").write_text("Report of May\n" + "a,b,c\n" * 20 + "total\n")
    with pytest.raises(coe.InvalidInput, match="has 20 malformed lines and only 1 rows"):
        score("t.csv", skip_malformed=True)


def test_an_output_that_cannot_be_written_is_rejected_before_any_model_runs(log):
    parquet.write_table(ROWS, "t.parquet")
    Path("taken").touch()

    with pytest.raises(coe.CoeError, match="taken/scored.csv"):
        score("t.parquet", "taken/scored.csv")
    assert not log.exists()


def test_a_large_result_is_written_in_parts_that_replace_the_previous_ones(monkeypatch):
    monkeypatch.setattr(result_file, "PART_ROWS", 30)
    first = coe.score(write_parts(Path("reviews"), ROWS), "scored/", **OPTIONS, parts=True)

    assert len(list(Path("scored").glob("part-*"))) == 3
    assert parquet.read_table("scored")["answer"].to_pylist() == ANSWERS
    assert coe.score("reviews", "scored/", **OPTIONS, parts=True).job == first.job

    score("reviews/part-0.parquet", "scored/", overwrite=True)
    assert sorted(path.name for path in Path("scored").iterdir()) == ["_SUCCESS", "part-00000.parquet"]


def test_a_folder_gets_one_file_unless_parts_are_requested(monkeypatch):
    monkeypatch.setattr(result_file, "PART_ROWS", 30)
    score(write_parts(Path("reviews"), ROWS), "scored/")
    assert parquet.read_table("scored/part-00000.parquet")["answer"].to_pylist() == ANSWERS

    with pytest.raises(coe.InvalidInput, match="--parts: needs a folder"):
        score("reviews", "scored.parquet", parts=True)


def test_ids_keep_their_type_unless_strings_are_requested():
    write_json_lines("t.jsonl", ROWS.set_column(0, "review_id", [range(90)]).to_pylist())
    command = ["score", "t.jsonl", "-o", "scored.parquet", "--overwrite", *FLAGS]

    def last_id(*flags):
        assert run([*command, *flags]) == 0
        return parquet.read_table("scored.parquet")["review_id"][-1].as_py()

    assert last_id() == 89
    assert last_id("--string-ids") == "89"


@pytest.mark.parametrize("limit", ["100%", "10%"])
def test_a_higher_failure_limit_keeps_the_valid_rows(capsys, limit):
    rows = case.table(200)
    parquet.write_table(rows.set_column(3, "c", [np.where(np.arange(200) < 17, 666.0, rows["c"])]), "t.parquet")
    command = ["score", "t.parquet", "-o", "scored.parquet", *FLAGS]

    assert run(command) == 6
    assert "raise --max-failed" in capsys.readouterr().err

    assert run([*command, "--max-failed", limit]) == 0
    assert len(parquet.read_table("scored.parquet")["answer"].drop_null()) == 183


def test_the_parts_of_another_table_are_never_overwritten():
    Path("other").mkdir()
    for name in ("t.parquet", "other/part-00000.parquet", "other/part-00001.parquet"):
        parquet.write_table(ROWS, name)

    with pytest.raises(coe.InvalidInput, match="holds other files"):
        score("t.parquet", "other/", overwrite=True)


def test_two_jobs_do_not_replace_each_others_output():
    parquet.write_table(ROWS, "first.parquet")
    parquet.write_table(ROWS.slice(1), "second.parquet")
    Path("elsewhere").mkdir()
    case.write_project(Path("elsewhere"))

    def run_other_jobs(_estimate):
        with pytest.raises(coe.Unavailable, match="is the output of a running job"):
            score("second.parquet")
        return bool(score("second.parquet", project="elsewhere"))

    with pytest.raises(coe.InvalidInput, match="was written by another process"):
        score("first.parquet", confirm=run_other_jobs)
    with pytest.raises(coe.InvalidInput, match="add --overwrite"):
        score("first.parquet")
    assert parquet.read_table("scored.parquet").num_rows == 89


SAMPLE_WITH_SMALL_BLOCKS = """
import sys, tracemalloc
import numpy as np
from coe.io.data import data_file, parts
from coe.scoring.source import TableSource

parts.MAX_BLOCK_CHARS, data_file.CHUNK_CHARS = 2**14, 2**12
path, rows = sys.argv[1], np.arange(0, int(sys.argv[2]), 1000)
TableSource(path).sample(rows)  # the first call imports modules

tracemalloc.start()
TableSource(path).sample(rows)
print(tracemalloc.get_traced_memory()[1])
"""


@pytest.mark.parametrize("ending", ["csv", "jsonl"])
def test_the_memory_for_reading_text_does_not_grow_with_the_file(ending):
    line = "1.5,some text\n" if ending == "csv" else '{"a": 1.5, "b": "some text"}\n'

    peaks = []
    for n_rows in (5_000, 25_000):
        Path(f"t.{ending}").write_text(("a,b\n" if ending == "csv" else "") + line * n_rows)
        peaks.append(peak_bytes_of_sampling(f"t.{ending}", n_rows))
    assert peaks[1] < 1.5 * peaks[0]


def peak_bytes_of_sampling(path, n_rows):
    """Measure in a new process, because tracemalloc also counts the threads that other tests have left running."""
    program = [sys.executable, "-c", SAMPLE_WITH_SMALL_BLOCKS, path, str(n_rows)]
    return int(subprocess.run(program, capture_output=True, text=True, check=True).stdout)
