"""CSV files as spreadsheets and archives have them: the same table, or the cause by name."""

from __future__ import annotations

from pathlib import Path

import pytest

from coe.errors import InvalidInput
from coe.io.data.csv_tables import read_csv

ROWS = [["1", "2.5", "no"], ["2", "3.5", "yes"], ["3", "4.5", "no"]]


def table(separator: str = ",", rows: list[list[str]] = ROWS, end: str = "") -> str:
    return "".join(separator.join(row) + end + "\n" for row in rows)


@pytest.mark.parametrize(
    "text",
    [
        "a,b,label\n" + table(),
        "a|b|label\n" + table("|"),
        "sep=;\r\na;b;label\n" + table(";"),
        '"sep=\t"\na\tb\tlabel\n' + table("\t"),
        "sep=|\na|b|label\n" + table("|"),
        "a,b,label,,\n" + table(end=",,") + ",,,,\n",
    ],
    ids=["plain", "bars", "Excel's line", "Excel's line quoted", "its own separator", "empty columns and rows"],
)
def test_one_table_in_many_files(tmp_path: Path, text: str) -> None:
    (tmp_path / "d.csv").write_bytes(text.encode())
    header, rows, _ = read_csv(tmp_path / "d.csv")
    assert (header, rows) == (["a", "b", "label"], ROWS)


@pytest.mark.parametrize(
    "header",
    ["0,1,2", "2023,2024,label", ",b,label", "country,2024,label"],
    ids=["numbered", "years", "index", "one year"],
)
def test_names_may_be_numbers_that_count(tmp_path: Path, header: str) -> None:
    (tmp_path / "d.csv").write_text(f"{header}\n{table()}")
    assert read_csv(tmp_path / "d.csv")[0] == header.split(",")


@pytest.mark.parametrize(
    ("text", "said"),
    [
        (
            "7,8.5,yes\n" + table(),
            "d.csv:1: needs a header line, got 7,8.5,yes; .* such as f1,f2,label",
        ),
        ("0,0,1\n0,1,0\n1,1,1\n", "needs a header line, got 0,0,1; .* such as f1,f2,label"),
        ("1,14.2,1.7\n2,13.2,1.8\n1,13.1,2.3\n", "needs a header line, .* such as label,f2,f3"),
        (
            "Report of May,,\na,b,label\n" + table(),
            "d.csv:1: must be the header, but looks like a title, got Report of May",
        ),
        ("Report of May\na,b,label\n" + table(), "d.csv:2: must have 1 cells.*remove the lines above the header"),
        (
            ",,b,label\n" + table(rows=[["7", *r] for r in ROWS]),
            "must name every column, but columns 1, 2 have no name",
        ),
    ],
    ids=["a class below", "indicators", "the label first", "title in a table", "title alone", "no names"],
)
def test_what_cannot_be_read_names_the_cause(tmp_path: Path, text: str, said: str) -> None:
    (tmp_path / "d.csv").write_text(text)
    with pytest.raises(InvalidInput, match=said):
        read_csv(tmp_path / "d.csv")
