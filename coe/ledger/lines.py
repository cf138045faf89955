"""The lines of a ledger's file: first its header, then records and remarks, each a JSON list that starts with a letter.

header: {"kind", "version", "plan", "started_s", "part", "records_before"}, the last two the number of the file in its ledger
    (from 1) and how many records the files before it hold; absent in files of version 1, which were a whole ledger each.
    It may have "name", the ledger's as it was written; "cluster"; and "one_in", where answers and calls are a sample.
N, B, A, S, U: a record (`NodeSpan`, `BatchRun`, `Answer`, `Auditing`, `Audit`) with its fields in their order.
L: records that could not be written: first and last instant, number by letter, reason.
D: a file that was deleted after `keep_days`: its name, its bytes.
E: the end: records in this file, "rotated" or "closed". A file without it is still written to, or its writer was killed.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, get_type_hints

import orjson

from coe.types.records import Answer, Audit, Auditing, BatchRun, NodeSpan, Record

VERSION = 5
READABLE = (1, 2, 3, 4, 5)
LETTERS: dict[str, type[Record]] = {"N": NodeSpan, "B": BatchRun, "A": Answer, "S": Auditing, "U": Audit}
_LETTER_OF = {kind: letter for letter, kind in LETTERS.items()}
_PREFIX_OF = {kind: (letter,) for letter, kind in LETTERS.items()}
SAMPLED = (Answer, BatchRun)
"""The records that grow with the load; of the others every one has its line."""
INSTANTS = ("done_s", "start_s", "at_s")
"""Fields that hold the time of a record; the first that it has counts."""
_FITTING: dict[tuple[Any, ...], type[Record]] = {}
"""Types of a line's values, with its letter -> the record that fits them: a cache with one entry per kind of line."""
_json = json.JSONEncoder(separators=(",", ":"), allow_nan=False).encode
_OPTIONS = orjson.OPT_APPEND_NEWLINE | orjson.OPT_SERIALIZE_NUMPY


@dataclass(frozen=True)
class End:
    """The last line of a file that was closed."""

    records: int
    why: str


@dataclass(frozen=True)
class Deleted:
    """A file that was deleted at the end of its retention."""

    name: str
    bytes: int


@dataclass
class LostRecords:
    """The number of records that were not written, by letter, and the time that they cover."""

    why: str = ""
    start_s: float = 0.0
    end_s: float = 0.0
    counts: dict[str, int] = field(default_factory=dict)

    @property
    def records(self) -> int:
        """The number of records."""
        return sum(self.counts.values())

    def add(self, record: Record, why: str) -> None:
        """Count one more."""
        at_s = next(float(getattr(record, name)) for name in INSTANTS if hasattr(record, name))
        self.start_s, self.end_s = (min(self.start_s, at_s), max(self.end_s, at_s)) if self.records else (at_s, at_s)
        letter = _LETTER_OF[type(record)]
        self.counts[letter] = self.counts.get(letter, 0) + 1
        self.why = why

    def __add__(self, other: LostRecords) -> LostRecords:
        if not self.records or not other.records:
            return self if self.records else other
        counts = {k: self.counts.get(k, 0) + other.counts.get(k, 0) for k in {**self.counts, **other.counts}}
        return LostRecords(other.why, min(self.start_s, other.start_s), max(self.end_s, other.end_s), counts)


Remark = End | Deleted | LostRecords


def header_line(plan_fingerprint: str, started_s: float, part: int, records_before: int, **more: str | int) -> str:
    """The first line of a file. more: its optional keys."""
    header = {
        "kind": "ledger",
        "version": VERSION,
        "plan": plan_fingerprint,
        "started_s": started_s,
        "part": part,
        "records_before": records_before,
        **more,
    }
    return json.dumps(header) + "\n"


def encoded(record: Record) -> str:
    """The line of a record. Raises `ValueError` or `TypeError` for values that JSON does not have, such as NaN."""
    line = orjson.dumps(_values(record), option=_OPTIONS).decode()
    if "null" in line:  # orjson's word for NaN and infinities, if it is not part of a text
        _json(record)
    return line


def all_encoded(records: Sequence[Record]) -> str:
    """The lines of many records, as `encoded` gives them."""
    text = bytearray()
    for record in records:
        text += orjson.dumps(_values(record), None, _OPTIONS)
    return "".join(map(encoded, records)) if b"null" in text else text.decode()


def _values(record: Record) -> tuple[object, ...]:
    """Return the letter and the fields of a record, without the empty texts at the end of an answer."""
    values = _PREFIX_OF[type(record)] + record
    if type(record) is not Answer or record.borderline or record.side:
        return values
    return values[:-2] if record.without or record.cause else values[:-4]


def answer_start(query_id: str) -> bytes:
    """The bytes with which the line of every answer to an ID begins."""
    return orjson.dumps(["A", query_id.encode(errors="replace").decode()])[:-1] + b","


def remark_line(remark: Remark) -> str:
    """The line of a remark."""
    if isinstance(remark, End):
        return _json(("E", remark.records, remark.why)) + "\n"
    if isinstance(remark, Deleted):
        return _json(("D", remark.name, remark.bytes)) + "\n"
    return _json(("L", remark.start_s, remark.end_s, remark.counts, remark.why)) + "\n"


def understood(data: Any) -> Record | Remark | str:
    """The record of a parsed line, or the rule that it breaks."""
    letter: Any = None
    values: list[Any] = []
    if isinstance(data, list) and data:
        known = _FITTING.get((*map(type, data), data[0])) if isinstance(data[0], str) else None
        if known is not None:
            return known(*data[1:])
        letter, *values = data
    if letter == "E" and _fit(values, (int, str)):
        return End(*values)
    if letter == "D" and _fit(values, (str, int)):
        return Deleted(*values)
    if letter == "L" and _fit(values, (float, float, dict, str)):
        start_s, end_s, counts, why = values
        if _fit(list(counts.values()), [int] * len(counts)):
            return LostRecords(why, start_s, end_s, counts)
    kind = LETTERS.get(letter) if isinstance(letter, str) else None
    if kind is None:
        return f"must be a record ({', '.join(LETTERS)})"
    least = len(kind._fields) - len(kind._field_defaults)  # a ledger from before a field existed lacks it
    types = list(get_type_hints(kind).values())[: max(least, len(values))]
    if not _fit(values, types):
        return f"a {kind.__name__} has the fields {', '.join(kind._fields)}"
    _FITTING[*map(type, data), letter] = kind
    return kind(*values)


def _fit(values: list[Any], types: Sequence[type]) -> bool:
    """True where each value has its type; a whole number is also a `float`."""
    return len(values) == len(types) and all(
        isinstance(v, (float, int) if t is float else t) and (t is bool or not isinstance(v, bool))
        for v, t in zip(values, types, strict=True)
    )


def number_in(header: Mapping[str, Any], key: str, otherwise: int) -> int:
    """A whole number of a header, or `otherwise` where there is none."""
    value = header.get(key)
    return value if isinstance(value, int) and not isinstance(value, bool) and value >= 0 else otherwise
