"""The streaming parsers of CSV and JSON Lines, on random files that are cut into chunks at every possible place."""

import csv
import gzip
import io
import json
import random
from itertools import pairwise

import pytest

from coe.errors import InvalidInput
from coe.io.data import csv_parser, data_file
from coe.io.data.csv_parser import Dialect, detect_dialect, parse_csv
from coe.io.data.data_file import DataFile
from coe.io.data.json_tables import parse_json_lines
from coe.io.data.parts import reject_malformed

PIECES = ["a", "b c", "ö", "😀", "1", ",", ";", "\t", '"', "\n", "\r\n", "\\", " ", "\u2028"]
HEADER = ["id", "text", "more"]


def in_memory(content):
    return DataFile("t", lambda: io.BytesIO(content))


def random_rows(rng):
    def cell():
        return "".join(rng.choices(PIECES, k=rng.randrange(5)))

    return [[str(number), cell(), cell()] for number in range(rng.randrange(1, 12))]


def parse(file, dialect, on_malformed=reject_malformed):
    chunks = list(parse_csv(file, dialect, on_malformed))
    return [row for chunk in chunks for row in chunk.rows], [line for chunk in chunks for line in chunk.lines]


def test_rows_and_lines_equal_those_of_the_standard_library(monkeypatch):
    rng = random.Random(0)
    for _ in range(400):
        monkeypatch.setattr(data_file, "CHUNK_CHARS", rng.choice([1, 7, 40, 2**16]))
        separator = rng.choice(",;|")
        rows = [HEADER, *random_rows(rng)]
        text = io.StringIO(newline="")
        csv.writer(text, delimiter=separator).writerows(rows)
        reader = csv.reader(io.StringIO(text.getvalue(), newline=""), delimiter=separator)
        content = text.getvalue().encode(rng.choice(["utf-8", "utf-8-sig", "utf-16", "utf-32"]))
        file = in_memory(rng.choice([bytes, gzip.compress])(content))

        assert parse(file, detect_dialect(file)) == (rows, [reader.line_num for _ in reader])


def test_backslash_escapes_are_read_across_lines(monkeypatch):
    rng = random.Random(1)

    def quote(cell):
        return '"' + cell.replace("\\", "\\\\").replace('"', '\\"') + '"'

    for _ in range(400):
        monkeypatch.setattr(data_file, "CHUNK_CHARS", rng.choice([1, 7, 40, 2**16]))
        rows = [HEADER, *random_rows(rng), ["last", 'said "no" twice', ""]]
        file = in_memory("".join(",".join(map(quote, row)) + "\n" for row in rows).encode())

        assert parse(file, detect_dialect(file))[0] == rows


@pytest.mark.slow
def test_every_line_of_a_damaged_file_is_in_a_row_or_reported_whatever_the_chunks(monkeypatch):
    rng = random.Random(2)
    for _ in range(600):
        body = b"".join(rng.choices([b"a", b"x,y,z\n", b",", b'"', b"\n", b"\r", b"\xff", b"\\", b"\0"], k=40))
        file = in_memory(b"id,text,more\n" + body)
        dialect = Dialect(",", quoting=rng.choice(["standard", "backslash", "none"]))

        results = []
        for chunk_chars in (1, 9, 2**16):
            monkeypatch.setattr(data_file, "CHUNK_CHARS", chunk_chars)
            problems = []
            results.append((*parse(file, dialect, problems.append), problems))
        assert results[0] == results[1] == results[2]

        rows, ends, problems = results[0]
        covered = []
        for row, end in zip(rows, ends, strict=True):
            n_lines = len(io.StringIO(",".join(row) + ".", newline="").readlines())
            covered += range(end - n_lines + 1, end + 1)
        for problem in problems:
            start = int(problem.where.removeprefix("t:"))
            _, _, end = problem.found.partition("ends at line ")
            covered += range(start, int(end or start) + 1)

        lines = dict(enumerate([b"header", *body.splitlines()], start=1))
        assert {len(row) for row in rows} == {3}
        assert all(first < second for first, second in pairwise(sorted(covered)))
        assert all(not lines[number].strip(b',"') for number in lines.keys() - set(covered))


def test_a_stray_quotation_mark_costs_one_line(monkeypatch):
    monkeypatch.setattr(data_file, "CHUNK_CHARS", 16)
    monkeypatch.setattr(csv_parser, "MAX_ROW_CHARS", 64)
    file = in_memory(b'id,text\n0,"never closed\n' + b"1,fine\n" * 100)
    problems = []

    rows, _ = parse(file, detect_dialect(file), problems.append)

    assert rows[1:] == [["1", "fine"]] * 100
    assert [problem.where for problem in problems] == ["t:2"]


def test_a_file_in_another_encoding_is_rejected_with_its_line():
    file = in_memory("id,city\n1,Rome\n2,Köln\n".encode("cp1252"))
    with pytest.raises(InvalidInput, match="t:3: cannot be read as text, got the byte 0xf6; save it as UTF-8"):
        parse(file, detect_dialect(file))


def test_json_lines_equal_those_of_the_standard_library(monkeypatch):
    rng = random.Random(3)
    values = [2**64 + 1, -(2**63) - 1, 2**63, 0.1, 1e308, float("inf"), None, "\ud800", "a\u2028b", [1, {"a": 2}]]
    for _ in range(300):
        monkeypatch.setattr(data_file, "CHUNK_CHARS", rng.choice([1, 50, 2**16]))
        rows = {line: {"id": line, "value": rng.choice(values)} for line in range(1, 9)}
        lines = {line: json.dumps(row) for line, row in rows.items()}
        damaged = rng.randrange(1, 9)
        lines[damaged] = rng.choice([lines[damaged][: rng.randrange(1, 15)], "[1]", "null", lines[damaged] * 2])
        del rows[damaged]
        problems = []

        chunks = list(parse_json_lines(in_memory("\r\n".join(lines.values()).encode()), problems.append))

        parsed = {line: row for chunk in chunks for line, row in zip(chunk.lines, chunk.rows, strict=True)}
        assert repr(parsed) == repr(rows)
        assert [problem.where for problem in problems] == [f"t:{damaged}"]
