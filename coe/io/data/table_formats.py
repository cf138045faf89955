"""The formats of tables, and their recognition by a file's content. The name's ending decides only unclear cases."""

from __future__ import annotations

import csv
import io
import json
import re
import zipfile
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import PurePath
from typing import Any

from coe.errors import InvalidInput, Problem
from coe.io.data.arrow_tables import ARROW_FILE_MAGIC, ArrowPart, ParquetPart, arrow_frame, parquet_frame
from coe.io.data.csv_parser import SEPARATORS
from coe.io.data.csv_tables import csv_frame, excel_frame, open_csv, open_excel
from coe.io.data.data_file import DataFile
from coe.io.data.json_tables import json_document_frame, json_lines_frame, open_json_document, open_json_lines
from coe.io.data.parts import Part
from coe.io.storage import compression

HEAD_BYTES = 2**16
MAX_HEAD_BYTES = 2**24


@dataclass(frozen=True)
class Format:
    """A file format with its two readers."""

    family: str
    """Files of one family can be parts of one table."""
    open: Callable[[DataFile, bool], Part]
    """Gets a file, and whether to skip malformed lines."""
    read_frame: Callable[[DataFile, bool], Any] | None = None
    """Reads a file with pandas, with which `coe.members.checks.library_answers` checks the other reader."""


CSV = Format("CSV", lambda file, skip: open_csv(file, skip_malformed=skip), csv_frame)
EXCEL = Format("Excel", lambda file, _: open_excel(file), excel_frame)
JSON_LINES = Format("JSON", lambda file, skip: open_json_lines(file, skip_malformed=skip), json_lines_frame)
JSON_DOCUMENT = Format("JSON", lambda file, _: open_json_document(file), json_document_frame)
PARQUET = Format("Arrow", lambda file, _: ParquetPart(file), parquet_frame)
ARROW = Format("Arrow", lambda file, _: ArrowPart(file), arrow_frame)
FORMATS = {
    "csv": CSV,
    "tsv": CSV,
    "parquet": PARQUET,
    "jsonl": JSON_LINES,
    "ndjson": JSON_LINES,
    "json": JSON_DOCUMENT,
    "xlsx": EXCEL,
    "arrow": ARROW,
    "feather": ARROW,
}
"""The format that each ending suggests."""

_SIGNATURES = {b"PAR1": PARQUET, b"PARE": PARQUET, ARROW_FILE_MAGIC: ARROW, b"\xff\xff\xff\xff": ARROW}
_UNSUPPORTED = {
    rb"ORC[\x00-\x1f\x80-\xff]": "ORC",
    rb"Obj\x01": "Avro",
    rb"SEQ\x06": "SequenceFile",
    rb"\xd0\xcf\x11\xe0": "Excel 97",
}
_HADOOP_CODECS = ("snappy", "deflate", "lzo", "br")


class UnsupportedFormat(InvalidInput):
    """A file holds rows in a format that cannot be read."""


def ending_of(name: str | PurePath) -> str:
    """Return the ending of a file's name in lower case, without that of its compression. It may be empty."""
    path = PurePath(str(name).lower())
    if path.suffix in compression.ENDINGS:
        path = path.with_suffix("")
    return path.suffix[1:]


def detect_format(file: DataFile) -> Format | None:
    """Return the format of a file, or None if it is no table.

    Raises:
        UnsupportedFormat: The file is a table that cannot be read.
        InvalidInput: The file cannot be opened or decompressed, and its ending suggests no format.
    """
    ending = ending_of(file.path)
    try:
        names = _names_in_archive(file)
        if "xl/workbook.xml" in names:
            return EXCEL
        if len(names) > 1 and not file.path.lower().endswith(".zip"):
            return FORMATS.get(ending)
        if names and ending not in FORMATS:
            ending = ending_of(names[0])
        head = _read_two_lines(file)
    except OSError as error:
        if ending in FORMATS:
            return FORMATS[ending]  # its reader reports the error
        if file.path.lower().endswith(".zip"):
            return None
        raise InvalidInput(Problem(file.path, "cannot be read", str(error))) from None

    encoding = json.detect_encoding(head)
    text = head.decode(encoding, errors="replace")
    is_guessed = encoding.endswith(("-be", "-le"))  # from null bytes, which binary files have too
    if not is_guessed and "\0" not in text and not head.startswith(b"PAR1\x15"):
        return _detect_text_format(text, ending)

    for signature, binary_format in _SIGNATURES.items():
        if head.startswith(signature):
            return binary_format
    _refuse_unsupported(file, head, ending)
    return FORMATS.get(ending)


def starts_with_object_line(file: DataFile) -> bool:
    """Return whether the first line of a file that is not blank is a JSON object."""
    with file.open_text(newline="\n") as text:
        return _is_object(next((line for line in text if not line.isspace()), ""))


def _detect_text_format(text: str, ending: str) -> Format | None:
    lines = [line for line in text.split("\n") if line.strip()]
    suggested = FORMATS.get(ending)
    if not lines:
        return suggested

    first = lines[0].lstrip()
    if _is_object(first):
        return JSON_DOCUMENT if suggested is JSON_DOCUMENT and len(lines) == 1 else JSON_LINES
    if re.match(r"\s*\[\s*\{", text):
        return JSON_DOCUMENT

    has_object_below = len(lines) > 1 and lines[1].startswith("{") and _is_object(lines[1])
    if has_object_below and not first.startswith("[") and (first.startswith("{") or suggested is not CSV):
        return JSON_LINES  # its first line is malformed

    if first.startswith(("{", "[")) and suggested is not None:
        return suggested
    return CSV if _looks_like_csv(text) else suggested


def _looks_like_csv(text: str) -> bool:
    """Return whether a text starts with two rows of the same number of cells, and more than one."""
    text = text.lstrip("\r\n")
    separator = max(SEPARATORS, key=text.partition("\n")[0].count)
    for escape in (None, "\\"):
        with suppress(csv.Error):
            rows = csv.reader(io.StringIO(text, newline=""), delimiter=separator, escapechar=escape)
            if len(next(rows, ())) == len(next(rows, ())) > 1:
                return True
    return False


def _refuse_unsupported(file: DataFile, head: bytes, ending: str) -> None:
    name = next((name for pattern, name in _UNSUPPORTED.items() if re.match(pattern, head)), None)
    if name is None and (ending in _HADOOP_CODECS or file.path.endswith(".lz4")):
        name = f"Hadoop's .{file.path.rpartition('.')[2]} compression"
    if name is not None:
        remedy = "export the table as Parquet, or as CSV with gzip"
        raise UnsupportedFormat(Problem(file.path, "is not in a supported data format", name, remedy))


def _names_in_archive(file: DataFile) -> list[str]:
    """Return the names of the files in a ZIP archive, or none for another file."""
    with file.open() as stream:
        if stream.read(4) != b"PK\3\4":
            return []
        try:
            with zipfile.ZipFile(stream) as archive:
                return compression.file_names(archive)
        except zipfile.BadZipFile as error:
            raise OSError(str(error)) from None


def _read_two_lines(file: DataFile) -> bytes:
    """Return the start of a file's content, with two whole lines if it is text."""
    size = HEAD_BYTES
    head = file.read_head(size)
    while len(head) == size < MAX_HEAD_BYTES and head.strip().count(b"\n") < 2 and not head.startswith(b"PAR1"):
        size *= 16
        head = file.read_head(size)
    return head


def _is_object(line: str) -> bool:
    try:
        return isinstance(json.loads(line), dict)
    except ValueError, RecursionError:
        return False
