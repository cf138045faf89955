"""One file of a ledger, read as a stream: its header, its records, its remarks, and whether its end is torn.

A kill or a power loss can tear the end of a file and nothing else, so a reader accepts exactly that, and counts it.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import orjson

from coe.errors import InvalidInput, Problem, WrongKind
from coe.io.storage.migrations.ledgers import migrate_record, plan_named_by
from coe.ledger.lines import READABLE, Deleted, End, LostRecords, answer_start, number_in, understood
from coe.types.records import Answer, Record

END = b'["E"'
"""The beginning of the last line of a closed file."""
REMARKS = b'["D"', b'["L"'
"""The beginnings of lines that may stand before the records: deleted files, lost records."""
BLOCK = 2**15
"""Bytes of a file that are in memory at once."""
HEADER_BLOCK = 2**9
"""The same, if only its first lines are needed."""
GZIP_MAGIC = b"\x1f\x8b\x08"
MAX_TRAILER_ZEROS = 3
"""A gzip member ends with the size of its text, in four bytes."""
TORN = b"?"
"""Stands for bytes that cannot be decompressed, so that they count as a torn line."""


@dataclass
class PartReader:
    """A file with a header. The fields below `one_in` are complete once `records` has ended."""

    path: Path
    plan_fingerprint: str
    number: int
    records_before: int
    version: int
    started_s: float
    """The start of the whole ledger."""
    name: str = ""
    cluster: str = ""
    """Empty where the header does not say them."""
    one_in: int = 1
    """The number of answers or calls that a line stands for."""
    held: int = 0
    """The number of records in the file."""
    torn_lines: int = 0
    end: End | None = None
    lost: list[LostRecords] = field(default_factory=list)
    deleted: list[Deleted] = field(default_factory=list)

    def records(self, skip: int = 0) -> Iterator[Record]:
        """The records in order, after the first `skip`. Raises `InvalidInput` for anything malformed but a torn last line."""
        lines = _numbered(self.path)
        next(lines)  # the header
        for number, line, is_whole in lines:
            if not is_whole:
                self.torn_lines = int(line != b"" and not line.startswith(END))
                return
            if self.held < skip:
                self.held += not line.startswith((*REMARKS, END))
                continue
            entry = understood(_parsed(self.path, number, line))
            if isinstance(entry, str):
                raise InvalidInput(Problem(f"{self.path}:{number}", entry, _shown(line)))
            if self.end is not None:
                raise InvalidInput(
                    Problem(f"{self.path}:{number}", "must not follow the end-of-file record", _shown(line))
                )
            if isinstance(entry, End):
                self.end = entry
            elif isinstance(entry, LostRecords):
                self.lost.append(entry)
            elif isinstance(entry, Deleted):
                self.deleted.append(entry)
            else:
                self.held += 1
                yield migrate_record(entry, self.version)

    def answers_to(self, query_id: str) -> Iterator[Answer]:
        """The answers to one ID. Only their lines are parsed."""
        start = answer_start(query_id)
        for number, line, is_whole in _numbered(self.path):
            if not (is_whole and line.startswith(start)):
                continue

            entry = understood(_parsed(self.path, number, line))
            if isinstance(entry, Answer) and isinstance(answer := migrate_record(entry, self.version), Answer):
                yield answer


def opened(path: Path) -> PartReader | None:
    """A reader of the file at `path`; None where the writer was killed before it had written the header."""
    _, line, is_whole = next(_numbered(path, HEADER_BLOCK))
    if not is_whole:
        return None
    header = _parsed(path, 1, line)
    if not isinstance(header, dict) or header.get("kind") != "ledger":
        raise WrongKind(Problem(f"{path}:1", "must be the header of a ledger", _shown(line)[:60]))
    version = header.get("version")
    if version not in READABLE:
        known = " or ".join(map(str, READABLE))
        raise InvalidInput(Problem(f"{path}:1: version", f"must be {known}", str(version)))
    started_s = header.get("started_s")
    if not isinstance(started_s, float | int):
        raise InvalidInput(Problem(f"{path}:1: started_s", "must be a number", str(started_s)))
    return PartReader(
        path,
        plan_named_by(header, path),
        number_in(header, "part", 1),
        number_in(header, "records_before", 0),
        version,
        started_s,
        name=str(header.get("name", "")),
        cluster=str(header.get("cluster", "")),
        one_in=number_in(header, "one_in", 1) or 1,
    )


def first_line(path: Path) -> str:
    """A file's header as it was written."""
    return next(_numbered(path))[1].decode() + "\n"


def plan_in(path: Path) -> str | None:
    """The plan in a file's first line; None where it has none."""
    try:
        _, line, is_whole = next(_numbered(path))
    except OSError, InvalidInput:
        return None  # the reader of the whole file reports what is wrong with it
    header = _parsed(path, 1, line) if is_whole else None
    return plan_named_by(header, path) if isinstance(header, dict) else None


def deleted_by(path: Path) -> Iterator[Deleted]:
    """The deletions recorded in a file. They were made when it began, so its records need not be read."""
    lines = _numbered(path, HEADER_BLOCK)
    next(lines)  # the header, which a killed writer may not have finished

    for number, line, is_whole in lines:
        if not (is_whole and line.startswith(REMARKS)):
            return
        entry = understood(_parsed(path, number, line))
        if isinstance(entry, Deleted):
            yield entry


def _numbered(path: Path, block_bytes: int = BLOCK) -> Iterator[tuple[int, bytes, bool]]:
    """Number (from 1), text and True for each whole line; last the rest after it, which was cut off, and False."""
    number, rest = 0, b""
    for block in _blocks(path, block_bytes):
        *whole, rest = (rest + block).split(b"\n")
        for line in whole:
            number += 1
            yield number, line, True
    yield number + 1, rest, False


def _blocks(path: Path, block_bytes: int) -> Iterator[bytes]:
    """The bytes of a file, decompressed if need be."""
    with path.open("rb") as file:
        packed = iter(partial(file.read, block_bytes), b"")
        yield from _unpacked(path, packed) if path.suffix == ".gz" else packed


def _unpacked(path: Path, packed: Iterator[bytes]) -> Iterator[bytes]:
    """The bytes of a gzip file up to the point where it is torn. Each write has added one member."""
    member = zlib.decompressobj(wbits=31)
    has_whole_member = is_begun = has_text = False

    for block in _before_zeros(packed):
        if block is None:
            yield TORN
            return

        rest = block
        while rest:
            try:
                piece = member.decompress(rest)
            except zlib.error as error:
                if not has_whole_member or _has_member(rest[1:], packed):
                    raise InvalidInput(Problem(str(path), "is not valid gzip", str(error))) from None
                yield TORN
                return

            is_begun = True
            has_text = has_text or piece != b""
            yield piece

            rest = member.unused_data
            if member.eof:
                member = zlib.decompressobj(wbits=31)
                has_whole_member = True
                is_begun = has_text = False

    if is_begun:  # The text counts up to its last whole line.
        piece = member.flush()
        yield piece if piece or has_text else TORN


def _before_zeros(packed: Iterator[bytes]) -> Iterator[bytes | None]:
    """Yield a file without the zeros at its end, and then None if they are more than a member ends with.

    A power loss can leave zeros in place of the last writes. Within a member, they would decompress to false lines.
    """
    zeros = 0
    for block in packed:
        if content := block.rstrip(b"\0"):
            yield bytes(zeros) + content
            zeros = 0
        zeros += len(block) - len(content)

    if zeros > MAX_TRAILER_ZEROS:
        yield None


def _has_member(start: bytes, packed: Iterator[bytes]) -> bool:
    """Return whether another member begins in the rest of a file."""
    window = start
    for block in packed:
        if GZIP_MAGIC in window:
            return True
        window = window[-len(GZIP_MAGIC) :] + block
    return GZIP_MAGIC in window


def _parsed(path: Path, number: int, line: bytes) -> Any:
    try:
        return orjson.loads(line)
    except orjson.JSONDecodeError as error:
        raise InvalidInput(Problem(f"{path}:{number}", "is not valid JSON", error.msg)) from None


def _shown(line: bytes) -> str:
    return line[:80].decode("utf-8", "backslashreplace")
