"""The ledgers in a folder: the files of each, its cluster, and its sums up to its last line."""

from __future__ import annotations

import math
import os
import re
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from functools import cached_property
from itertools import islice
from pathlib import Path

from coe.ledger.lines import LostRecords
from coe.ledger.part import ENDINGS, SUMS, is_ledger, ledger_of, number_of, sums_path
from coe.ledger.part_reading import PartReader, deleted_by, first_line, opened
from coe.ledger.summing import Tally
from coe.ledger.sums_file import Outline, Position, SumsFile, read_outline, read_sums
from coe.ledger.unwritten import Unwritten, read_markers
from coe.types.sums import ALL_TIME, Period

FROM_STORE = "from-store"
"""The subfolder with copies of the sums in an object store; any other may name a cluster."""
SUMMED_AT_ONCE = 10_000
_BEFORE_THE_TIME = re.compile(r"(.*?)\d{8}T\d{6}-")
"""A writer's name for its ledger begins with the time."""


@dataclass
class Reading:
    """The files of one ledger that were read, and their gaps."""

    tally: Tally = field(default_factory=Tally)
    reached: Position = field(default_factory=Position)
    """The end of the stored sums that were used."""
    parts: list[PartReader] = field(default_factory=list)
    """The files whose lines were read from there on."""
    lost: list[LostRecords] = field(default_factory=list)
    """Records that the sums know to be lost."""
    missing_records: int = 0
    lacks_sums: bool = False
    """True where a file of sums is absent or damaged, and its lines are gone, too."""
    first_part: int = 0
    last_part: float = math.inf
    """The numbers of the files of lines that hold the records which were read."""

    @property
    def is_cut_short(self) -> bool:
        """Whether the ledger goes on after the files that were read."""
        return self.last_part < math.inf

    def concerns(self, period: Period, started_s: float) -> bool:
        """Return whether a ledger that started at `started_s` may have records or gaps in a period."""
        spans = self.tally.spans.found
        if not spans or self.lacks_sums or self.lost:
            return True

        first_s = min(started_s, *(span.start_s for span in spans))
        return first_s < period[1] and max(span.end_s for span in spans) >= period[0]

    def add(self, stored: SumsFile) -> None:
        """Add the next file of sums."""
        self.tally.merge(stored.hours, stored.spans)
        self.tally.auditing = stored.auditing
        self.reached = stored.reached
        if stored.lost.records:
            self.lost.append(stored.lost)

    @property
    def is_closed(self) -> bool:
        """True where its writer has ended in order."""
        if not self.parts:
            return self.reached.is_closed
        return (end := self.parts[-1].end) is not None and end.why == "closed"


@dataclass
class StoredLedger:
    """The files that one router wrote for one plan, by their numbers."""

    name: str
    cluster: str
    header: PartReader
    lines: dict[int, Path] = field(default_factory=dict)
    sums: dict[int, Path] = field(default_factory=dict)
    _outlines: dict[int, Outline | None] = field(default_factory=dict, init=False, repr=False)

    def parts(self, first: int = 0, last: float = math.inf) -> Iterator[PartReader]:
        """Readers of its files of lines, from one number to another."""
        numbers = sorted(number for number in self.lines if first <= number <= last)
        return (part for number in numbers if (part := opened(self.lines[number])))

    def latest_sums(self) -> SumsFile | None:
        """Its last file of sums; None where there is none, or that is damaged."""
        return read_sums(self.sums[max(self.sums)]) if self.sums else None

    def latest_outline(self) -> Outline | None:
        """Return the outline of its last file of sums; None if there is none, or that is damaged."""
        return self._outline(max(self.sums)) if self.sums else None

    def count_lines(self) -> int:
        """Return the number of records that its files hold, or held before they were deleted."""
        sums = self.latest_sums()
        count = 0 if sums is None else sums.reached.records

        for part in self.parts(0 if sums is None else self._first_unsummed(sums.reached)):
            for _ in part.records(skip=count - part.records_before):
                pass
            count = max(count, part.records_before + part.held)
        return count

    def count_expired_files(self) -> int:
        """Return the number of its files of lines that are gone."""
        sums = self.latest_sums()
        return max([0 if sums is None else sums.reached.part, *self.lines]) - len(self.lines)

    def has_every_line(self) -> bool:
        """False where its sums know more than its lines: these are a sample, deleted, or on another machine."""
        if not self.sums:
            return self.header.one_in == 1
        latest = self.latest_sums()
        return self.header.one_in == 1 and latest is not None and self._has_lines(1, latest.reached)

    def _has_lines(self, first: int, up_to: Position) -> bool:
        last = max(first, up_to.part)
        return all(n in self.lines for n in range(first, last + 1)) and self.lines[last].stat().st_size >= up_to.bytes

    def summed(self, period: Period = ALL_TIME) -> Reading:
        """Add up the stored sums, and the lines behind them. Lines also stand in for sums that are absent or damaged.

        Args:
            period: The time that must be complete. Files of sums that lie outside it are skipped.
        """
        return (None if period == ALL_TIME else self._summed_around(period)) or self._summed_whole()

    def _summed_around(self, period: Period) -> Reading | None:
        """Read the sums from the last file before a period to the first after it; None if one of them is unusable."""
        start_s, end_s = period
        first_number = self._last_number_before(start_s)
        last_number = max(self.sums, default=1)

        reading = Reading()
        is_past_period = self.header.started_s > end_s
        for number in range(first_number, last_number + 1):
            if (outline := self._outline(number)) is None:
                return None

            # Of a file before the period, only the node time matters.
            is_before = outline.last_s < start_s
            content = outline.content if is_before and outline.content.spans else read_sums(self.sums[number])
            if content is None:
                return None

            if is_before:
                reading.first_part = content.reached.part
            else:
                reading.missing_records += max(0, content.records_before - reading.reached.records)
            reading.add(content)

            # Records are written when they end, so one more file may hold calls and node time of the period.
            if is_past_period and number < last_number:
                reading.last_part = content.reached.part
                return reading
            is_past_period = end_s < outline.last_s < math.inf

        self._add_lines(reading)
        return reading

    def end_if_before(self, at_s: float) -> float | None:
        """Return the time of its last record if its sums show that it was closed before an instant, and else None."""
        outline = self.latest_outline() if self.header.started_s < at_s else None
        if outline is None or not (outline.content.reached.is_closed and outline.content.spans):
            return None
        return outline.last_s if outline.last_s < at_s else None

    def _last_number_before(self, at_s: float) -> int:
        """Return the number of the last file of sums that ends before an instant, or 1 if there is none."""

        def reaches(number: int) -> bool:
            outline = self._outline(number)
            return outline is None or outline.last_s >= at_s

        last_number = max(self.sums, default=1)
        if self.header.started_s >= at_s:
            return 1
        if not reaches(last_number):
            return last_number
        return max(1, bisect_left(range(1, last_number + 1), True, key=reaches))

    def _outline(self, number: int) -> Outline | None:
        if number not in self._outlines:
            self._outlines[number] = read_outline(self.sums[number]) if number in self.sums else None
        return self._outlines[number]

    def _summed_whole(self) -> Reading:
        reading = Reading()
        for number in range(1, max(self.sums, default=0) + 1):
            stored = read_sums(self.sums[number]) if number in self.sums else None
            if stored is None:
                if self._has_lines(max(1, reading.reached.part), (self.latest_sums() or SumsFile()).reached):
                    break
                reading.lacks_sums = True
                continue
            reading.missing_records += max(0, stored.records_before - reading.reached.records)
            reading.add(stored)
        self._add_lines(reading)
        return reading

    def _first_unsummed(self, reached: Position) -> int:
        """The number of the first file that may have lines behind a position."""
        path = self.lines.get(reached.part)
        has_more = path is not None and not reached.is_closed and path.stat().st_size != reached.bytes
        return reached.part + (not has_more)

    def _add_lines(self, reading: Reading) -> None:
        for part in self.parts(self._first_unsummed(reading.reached)):
            records = part.records(skip=reading.reached.records - part.records_before)
            while group := list(islice(records, SUMMED_AT_ONCE)):
                reading.tally.add(group, part.one_in, is_sample=True)
            if part.records_before + part.held >= reading.reached.records:  # else it is an older copy than the sums
                reading.parts.append(part)

    def secure(self, number: int) -> bool:
        """Bring the sums up to the end of a file of lines that is to be deleted: a killed writer may have left them behind.

        False where they are damaged, so that the lines are needed. A ledger without sums gets them only if its header has a name.
        """
        if not self.sums and not (self.header.name and 1 in self.lines):
            return True
        if (latest := self.latest_sums() if self.sums else SumsFile()) is None:
            return False
        if number < self._first_unsummed(latest.reached):
            return True
        last = max(self.sums, default=1)
        if latest.is_full:  # go on where a living writer would, which then replaces the file
            last += 1
            latest = SumsFile(latest.reached.records, latest.reached, latest.auditing, facts=latest.facts)
        sizes = {path: path.stat().st_size for n, path in self.lines.items() if n >= latest.reached.part}
        reading = Reading(Tally(latest.auditing), latest.reached)
        reading.tally.merge(latest.hours, latest.spans)
        self._add_lines(reading)
        for part in reading.parts:
            latest.reached = Position(part.number, sizes[part.path], part.records_before + part.held, reading.is_closed)
            latest.lost = sum(part.lost, latest.lost)
        latest.hours, latest.spans = reading.tally.hours, reading.tally.spans.found
        path = self.sums.setdefault(last, sums_path(self.lines[number], last))
        latest.save(path, first_line(self.lines[number]))
        return True


class Listing:
    """The files of ledgers at a path, which the readers of several plans can share."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.folder = path.parent if path.is_file() else path
        self.files = files_at(path)

    @cached_property
    def ledgers(self) -> list[StoredLedger]:
        """The ledgers of all plans. Raises `InvalidInput` for files that do not begin as a ledger does."""
        return ledgers_of(self.files, self.folder)

    @cached_property
    def markers(self) -> list[Unwritten]:
        """The latest marker of each ledger that could not be written."""
        return read_markers(self.folder)

    @cached_property
    def deleted(self) -> set[str]:
        """The names of the files that were deleted on purpose."""
        return {entry.name for ledger in self.ledgers for path in ledger.lines.values() for entry in deleted_by(path)}

    @cached_property
    def unreadable(self) -> list[str]:
        """The names of the ledgers of which only damaged sums are left."""
        used = {path for ledger in self.ledgers for path in ledger.sums.values()}
        unused = (file for file in self.files if file not in used and file.suffix == SUMS)
        names = {ledger_of(file) for file in unused if not is_ledger(file)}
        return sorted(names - {ledger.name for ledger in self.ledgers})


def files_at(path: Path) -> list[Path]:
    """A file itself; or the lines and sums in a folder, and those one level below it."""
    if not path.is_dir():
        return [path] if path.exists() else []

    with os.scandir(path) as entries:
        subfolders = sorted(entry.name for entry in entries if entry.is_dir())
    return [*files_in(path), *(file for name in subfolders for file in _ledger_files_in(path / name))]


def _ledger_files_in(subfolder: Path) -> Iterator[Path]:
    """Yield the files of a subfolder that belong to ledgers. Sums are not opened once their ledger is known."""
    for files in by_ledger(files_in(subfolder)).values():
        is_known = False
        for file in files:
            if (is_known and file.name.endswith(SUMS)) or is_ledger(file):
                is_known = True
                yield file


def by_ledger(files: Iterable[Path]) -> dict[tuple[str, str], list[Path]]:
    """Group files by their folder and the name of their ledger."""
    groups: dict[tuple[str, str], list[Path]] = defaultdict(list)
    for file in files:
        groups[os.path.dirname(file), ledger_of(file)].append(file)
    return groups


def files_in(folder: Path) -> list[Path]:
    """The lines and sums in a folder."""
    try:
        names = os.listdir(folder)
    except FileNotFoundError, NotADirectoryError, PermissionError:
        return []
    return [folder / name for name in sorted(names) if name.endswith(ENDINGS)]


def ledgers_of(files: list[Path], folder: Path, *, skips_others: bool = False) -> list[StoredLedger]:
    """The ledgers that files in or below a folder belong to; one header of each is read. Copies of a file count once.

    Raises `InvalidInput` for files that do not begin as a ledger does, unless `skips_others`.
    """
    found: dict[tuple[str, str], StoredLedger] = {}
    for (_, name), own in sorted(by_ledger(files).items()):
        place = own[0].parent
        readable = (file for file in own if not (skips_others or file.suffix == SUMS) or is_ledger(file))
        if (header := next(filter(None, map(opened, readable)), None)) is None:
            continue
        cluster = header.cluster or _cluster_by_place(
            name, header, "" if place in (folder, folder / FROM_STORE) else place.name
        )
        key = cluster, header.name if header.cluster else name
        ledger = found.setdefault(key, StoredLedger(name, cluster, header))
        for file in own:
            numbered = ledger.sums if file.suffix == SUMS else ledger.lines
            number = header.number if file == header.path and file.suffix != SUMS else number_of(file)
            numbered[number] = max(numbered[number], file, key=_progress) if number in numbered else file
    return list(found.values())


def _progress(copy: Path) -> tuple[int, int]:
    """A sort key for copies of one file: the latest is last."""
    if copy.suffix != SUMS:
        return 0, copy.stat().st_size
    reached = (read_sums(copy) or SumsFile()).reached
    return reached.records, reached.is_closed


def _cluster_by_place(name: str, header: PartReader, subfolder: str) -> str:
    """The cluster of a ledger that does not name it: its subfolder, or a word that somebody put before its name."""
    if header.name and name.endswith(header.name):
        prefix = name.removesuffix(header.name)
    else:
        prefix = found[1] if (found := _BEFORE_THE_TIME.match(name)) else ""
    return subfolder or prefix.strip("-_. ")
