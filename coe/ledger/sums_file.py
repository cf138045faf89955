"""The files with a ledger's hourly sums, `NAME_00001.sums`: the ledger's header, then a line of JSON.

The latest is replaced, in one step, after each write of lines, and says how far into them it reaches. So a kill at any moment
leaves every line either in the sums or behind them, where a reader finds it.
"""

from __future__ import annotations

import math
import os
import re
import uuid
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import cache
from pathlib import Path
from typing import NamedTuple

import orjson
from pydantic import TypeAdapter, ValidationError

from coe.io.storage.permissions import private_mode
from coe.ledger.lines import LostRecords
from coe.ledger.part import sums_path
from coe.ledger.summing import Tally
from coe.types.records import Auditing, NodeSpan
from coe.types.sums import HourSums, RouterFacts, Work, add_counts, add_work, highest

HOURS = 6
"""Hours in a file before the next is begun: few files a month, and little to write again."""
_LAST_TIME = re.compile(rb'"last_s":(\d+(?:\.\d+)?)')


@dataclass(frozen=True)
class Position:
    """A place in a ledger's lines: the number of a file, its bytes so far, and the records of all files up to there."""

    part: int = 0
    bytes: int = 0
    records: int = 0
    is_closed: bool = False


@dataclass
class SumsFile:
    """The sums of the records from the end of the file before it up to `reached`."""

    records_before: int = 0
    reached: Position = field(default_factory=Position)
    auditing: Auditing | None = None
    """The settings of audits at its end."""
    hours: list[HourSums] = field(default_factory=list)
    spans: tuple[NodeSpan, ...] = ()
    lost: LostRecords = field(default_factory=LostRecords)
    facts: RouterFacts = field(default_factory=RouterFacts)
    """Those of the whole ledger so far."""

    @property
    def is_full(self) -> bool:
        """True where further records belong into the next file."""
        return len(self.hours) > HOURS

    def save(self, path: Path, header: str) -> None:
        """Write the file. Raises `OSError`, and then leaves it as it was."""
        options = orjson.OPT_NON_STR_KEYS | orjson.OPT_SERIALIZE_NUMPY | orjson.OPT_APPEND_NEWLINE
        replace_file(path, header.encode() + orjson.dumps(self, default=tuple, option=options))


def read_sums(path: Path) -> SumsFile | None:
    """The content of a file; None where it is damaged."""
    try:
        return _parser()(path.read_bytes().partition(b"\n")[2])
    except ValidationError:
        return None


class Outline(NamedTuple):
    """A file of sums without its hours, and the time of its latest record, which is infinite if there is none."""

    content: SumsFile
    last_s: float


def read_outline(path: Path) -> Outline | None:
    """Read a file without parsing its hours, which take most of the time. Return None if it is damaged."""
    text = path.read_bytes().partition(b"\n")[2]
    before, _, rest = text.partition(b'"hours":')
    hours, spans_key, after = rest.rpartition(b'"spans":')
    try:
        content = _parser()(before + spans_key + after)
    except ValidationError:
        return None

    times_s = [*map(float, _LAST_TIME.findall(hours)), *(span.end_s for span in content.spans)]
    return Outline(content, max(times_s, default=math.inf))


@cache
def _parser() -> Callable[[bytes], SumsFile]:
    return TypeAdapter(SumsFile).validate_json


class SumsWriter:
    """The sums of a ledger that is being written."""

    def __init__(self, beside: Path, header: str) -> None:
        self._beside, self._header = beside, header
        self._number, self._records_before = 1, 0
        self._tally, self.lost = Tally(), LostRecords()
        self.teams: dict[str, int] = {}
        """Queries by team, which the next `save` adds to the latest hour."""
        self.work: dict[str, Work] = {}
        """Their costs, likewise."""
        self.test_traffic: list[HourSums] = []
        """Counts of test queries, which the next `save` adds to their hours."""
        self.burst_per_s: float | None = None
        """The largest burst, which the next `save` adds to the latest hour."""
        self.facts = RouterFacts()

    def following(self) -> Tally:
        """An empty tally for the next records, to `add` once their lines are written."""
        return Tally(self._tally.auditing)

    def add(self, tally: Tally) -> None:
        """Count records whose lines are written."""
        self._tally.merge(tally.hours, tally.spans.found)
        self._tally.auditing = tally.auditing

    def save(self, reached: Position) -> None:
        """Write the sums so far. Raises `OSError`; they are then part of the next write."""
        tally = self._tally
        if not (tally.hours or reached.records):
            return

        tally.merge(replace(hour, auditing=tally.auditing) for hour in self.test_traffic)
        self.test_traffic = []

        if self.burst_per_s is not None and (busy := [hour for hour in tally.hours if hour.requests]):
            latest = max(busy, key=lambda hour: hour.start_s)
            latest.burst_per_s = highest(latest.burst_per_s, self.burst_per_s)
            self.burst_per_s = None

        if self.teams and tally.hours:
            latest = max(tally.hours, key=lambda hour: hour.start_s)
            add_counts(latest.teams, self.teams)
            add_work(latest.work, self.work)
            self.teams = {}
            self.work = {}
        content = SumsFile(
            self._records_before, reached, tally.auditing, tally.hours, tally.spans.found, self.lost, self.facts
        )
        content.save(sums_path(self._beside, self._number), self._header)
        if content.is_full:
            self._number, self._records_before = self._number + 1, reached.records
            self._tally, self.lost = self.following(), LostRecords()


def replace_file(path: Path, content: bytes, draft_suffix: str = ".tmp") -> None:
    """Give a private file new content in one step, without waiting for the disk.

    A process that is killed meanwhile leaves a hidden draft, whose name ends with `draft_suffix`.
    """
    draft = path.with_name(f".{uuid.uuid4().hex}{draft_suffix}")
    try:
        with open(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, private_mode(path.parent)), "wb") as file:
            file.write(content)
        draft.replace(path)
    except OSError:
        draft.unlink(missing_ok=True)
        raise
