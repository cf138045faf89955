"""The content of ledgers, and the gaps in it: torn ends, absent files, records that could not be written, and times without any
record.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import accumulate, chain, pairwise
from operator import itemgetter
from pathlib import Path
from typing import NamedTuple

from coe.errors import InvalidInput, Problem, Unavailable
from coe.ledger.handover import covered_by, successor_spans, without_handover
from coe.ledger.lines import LostRecords
from coe.ledger.node_time import node_time_once
from coe.ledger.part import SUMS, is_ledger, ledger_of, part_path
from coe.ledger.part_reading import PartReader, plan_in
from coe.ledger.stored import Listing, Reading, StoredLedger, by_ledger, files_at, ledgers_of
from coe.ledger.summing import Tally
from coe.ledger.sums_file import Position
from coe.ledger.unwritten import Unwritten, is_disk_full, plan_prefix, read_markers
from coe.types.billing import DAY_S
from coe.types.notes import RoutineNote
from coe.types.records import Answer, NodeSpan, Record
from coe.types.sums import (
    ALL_TIME,
    CallSums,
    LedgerSums,
    Period,
    RouterFacts,
    cut,
    overlap_s,
    seconds_in,
    subtract,
    union,
)

HOLE_S = 1.0
"""Spans of node time follow each other without a gap; a longer one than this is reported."""
HOLES_NAMED = 5
NO_SUMS = (
    "an hourly aggregate file is missing or damaged and its records are not available, so the report omits their calls."
)
DISK_FULL = "The ledger's disk is full. Any records that could not be written are missing, and their number is unknown."
SMALL_BYTES = 16 * 2**20
"""Lines that a report reads in about a second."""
FLUSH_S = 1.0
"""The longest time whose records a killed writer can lose."""


class UnwrittenNote(str):
    """A note on records that the disk rejected."""


@dataclass(frozen=True)
class LedgerFile:
    """The records of one or several ledgers of the same plan."""

    plan_fingerprint: str
    records: tuple[Record, ...]
    torn_lines: int
    """Last lines cut off by a crash."""
    missing_records: int = 0
    """Other records that are known to be lost: never written, or in a file that is absent."""
    notes: tuple[str, ...] = ()
    """The gaps, in words."""

    @property
    def unaccounted(self) -> int:
        """Records known to be lost."""
        return self.torn_lines + self.missing_records


class LedgerReader:
    """The ledger at a path, or all ledgers (`*.jsonl`, `*.jsonl.gz`) of that folder: those of the plan that is named; otherwise
    all must be of one plan. Iterating streams the records, once: the files of each ledger in the order in which they were
    written, then the node time in as few spans as possible. The gaps are known after that.

    Node time that several ledgers of a cluster report counts once: each router writes that of the whole service. Clusters add up.
    """

    def __init__(self, path: str | Path | Listing, plan_fingerprint: str | None = None) -> None:
        """Raises `InvalidInput` where no ledger is of the plan, and for files that do not begin as a ledger does."""
        listing = path if isinstance(path, Listing) else Listing(Path(path))
        path = listing.path
        self._listing = listing
        self._is_alone = path.is_file()
        self._folder = listing.folder
        if not listing.files:
            refuse_if_unwritten(path)
            remedy = "check that the service was started with this folder"
            raise InvalidInput(Problem(str(path), "contains no ledger (*.jsonl)", remedy=remedy))
        if not (every := listing.ledgers):
            raise InvalidInput(Problem(str(listing.files[0]), "is empty and has no header"))
        plans = sorted({ledger.header.plan_fingerprint for ledger in every})
        if plan_fingerprint in plans:
            plans = [plan_fingerprint]
        if len(plans) > 1:
            found = ", ".join(p[:12] for p in plans)
            raise InvalidInput(
                Problem(str(path), "contains ledgers of different plans", found, "report on each one separately")
            )
        self.plan_fingerprint = plans[0]
        self._every = every
        self._ledgers = [ledger for ledger in every if ledger.header.plan_fingerprint == plans[0]]
        self._others = [ledger for ledger in every if ledger.header.plan_fingerprint != plans[0]]
        self._period = ALL_TIME
        self._summed: list[tuple[StoredLedger, Reading]] = []
        self.torn_lines = self.missing_records = 0
        self.pauses: tuple[Period, ...] = ()
        """Times between ledgers in which the plan was not served."""
        self.clusters: dict[str, tuple[Period, ...]] = {}
        """Cluster -> the times in which it served the plan."""
        self.unnamed_routers = 0.0
        """The mean number of routers at once whose ledgers name no cluster."""
        self.notes: tuple[str, ...] = ()

    def limit_sums_to(self, period: Period) -> None:
        """Make `sums` skip the files that cannot concern a period. Sums and notes are then complete only within it."""
        self._period = period

    @property
    def paused_s(self) -> float:
        """Seconds in which the plan was not served."""
        return seconds_in(self.pauses)

    @property
    def started_s(self) -> float:
        """The start of the latest ledger."""
        return max(ledger.header.started_s for ledger in self._ledgers)

    @property
    def last_record_s(self) -> float:
        """The time of the latest record in the sums, or else `started_s`."""
        outlines = filter(None, (ledger.latest_outline() for ledger in self._ledgers))
        return max([self.started_s, *(outline.last_s for outline in outlines if outline.last_s < math.inf)])

    @property
    def facts(self) -> RouterFacts:
        """The start-up of the plan's first router, all simulated deployments, and the latest state of the shift alert."""
        first = min(self._ledgers, key=lambda ledger: ledger.header.started_s).latest_outline()
        outlines = filter(None, (ledger.latest_outline() for ledger in self._relevant_ledgers()))
        facts = [outline.content.facts for outline in outlines]

        simulated = {deployment for entry in facts for deployment in entry.simulated}
        shift = max(filter(None, (entry.shift for entry in facts)), key=lambda status: status.at_s, default=None)
        slowest_batches = dict(sorted(timed for entry in facts for timed in entry.full_batches))
        device_alerts = tuple(sorted({text for entry in facts for text in entry.device_alerts}))
        tenants = tuple(sorted({name for entry in facts for name in entry.tenants}))

        startup = None if first is None else first.content.facts.startup
        batches = tuple(slowest_batches.items())
        return RouterFacts(startup, tuple(sorted(simulated)), shift, batches, device_alerts, tenants)

    @property
    def has_records(self) -> bool:
        """False where there are only headers."""
        return any(ledger.sums or any(any(part.records()) for part in ledger.parts()) for ledger in self._ledgers)

    @property
    def has_earlier_plans(self) -> bool:
        """Whether a ledger of another plan began before this plan's latest one."""
        started_s = self.started_s
        return any(other.header.started_s <= started_s for other in self._others)

    @property
    def has_other_clusters(self) -> bool:
        """True where another cluster served another plan while this one was served; known once the records are read."""
        served = union(chain(*self.clusters.values()))
        others = ((o.header.started_s, o.latest_sums()) for o in self._others if o.cluster not in self.clusters)
        return any(cut(served, start_s, span.end_s) for start_s, sums in others if sums for span in sums.spans)

    @property
    def is_sampled(self) -> bool:
        """True where the lines of the latest ledger are a sample."""
        return max(self._ledgers, key=lambda ledger: ledger.header.started_s).header.one_in > 1

    @property
    def has_samples(self) -> bool:
        """Whether the lines of any ledger are a sample."""
        return any(ledger.header.one_in > 1 for ledger in self._ledgers)

    @property
    def expired_files(self) -> int:
        """The number of files of lines that are gone."""
        return sum(ledger.count_expired_files() for ledger in self._ledgers)

    @property
    def needs_sums(self) -> bool:
        """True where a bill from the lines would be incomplete, or take long."""
        sizes = (path.stat().st_size for ledger in self._ledgers for path in ledger.lines.values())
        is_large = any(total > SMALL_BYTES for total in accumulate(sizes))
        return is_large or not all(ledger.has_every_line() for ledger in self._ledgers)

    @property
    def is_of_several(self) -> bool:
        """True where several routers wrote."""
        return len(self._ledgers) > 1

    @property
    def unaccounted(self) -> int:
        """Records known to be lost."""
        return self.torn_lines + self.missing_records

    def __iter__(self) -> Iterator[Record]:
        """All records. Raises `InvalidInput` for anything malformed but a torn last line."""
        return self._passing(keeps_order=False)

    def as_written(self) -> Iterator[Record]:
        """All records, with each ledger's node time in its original place."""
        return self._passing(keeps_order=True)

    def answers_to(self, query_id: str) -> Iterator[Answer]:
        """The answers to one ID, far faster than from all records."""
        return (answer for ledger in self._ledgers for part in ledger.parts() for answer in part.answers_to(query_id))

    def sums(self) -> LedgerSums:
        """The hourly sums of all records, also of those without a line. The gaps are known after that."""
        total = Tally()
        self._summed = [(ledger, ledger.summed(self._period)) for ledger in self._relevant_ledgers()]
        for _, reading in self._summed:
            total.merge(reading.tally.take_hours())

        spans = self._conclude(self._summed, is_summed=True)
        times = [*((h.first_s, h.last_s) for h in total.hours), *((s.start_s, s.end_s) for s in spans)]
        extent_s = min((t[0] for t in times), default=math.inf), max((t[1] for t in times), default=-math.inf)
        return LedgerSums(tuple(total.hours), tuple(spans), extent_s, self.pauses, self.clusters, self.facts)

    def records_of_sums(self) -> Iterator[Record]:
        """Yield the records in the files of lines that the last call of `sums` has covered."""
        for ledger, reading in self._summed:
            if reading.concerns(self._period, ledger.header.started_s):
                for part in ledger.parts(reading.first_part, reading.last_part):
                    yield from part.records()

    def charges(self) -> Iterator[CallSums | NodeSpan]:
        """Everything that cost money: the calls, summed by the hour, then the node time."""
        sums = self.sums()
        return chain((calls for hour in sums.hours for calls in hour.calls.values()), sums.spans)

    def _relevant_ledgers(self) -> list[StoredLedger]:
        """Leave out the ledgers before and after the period, except those that bound a gap or may bill one."""
        start_s, end_s = self._period
        latest_s = end_s + DAY_S
        skipped: list[StoredLedger] = []

        # Of each cluster's closed ledgers before the period, the last one shows that no earlier gap is still open.
        ends_s = [(ledger.end_if_before(start_s), ledger) for ledger in self._ledgers]
        earlier = sorted(((at_s, ledger) for at_s, ledger in ends_s if at_s is not None), key=itemgetter(0))
        last_by_cluster = {ledger.cluster: ledger for _, ledger in earlier}
        skipped += [ledger for _, ledger in earlier if ledger is not last_by_cluster[ledger.cluster]]

        # The first router after the period may continue a cluster whose router was killed.
        clusters = {ledger.cluster for ledger in self._every if ledger.header.started_s <= latest_s}
        later = [ledger for ledger in self._ledgers if ledger.header.started_s > latest_s]
        for number, ledger in enumerate(sorted(later, key=lambda ledger: ledger.header.started_s)):
            if number and ledger.cluster not in clusters:
                skipped.append(ledger)
            clusters.discard(ledger.cluster)

        skipped_ids = set(map(id, skipped))
        return [ledger for ledger in self._ledgers if id(ledger) not in skipped_ids]

    def _passing(self, *, keeps_order: bool) -> Iterator[Record]:
        readings = [Reading(parts=list(ledger.parts())) for ledger in self._ledgers]
        for reading in readings:
            for record in chain.from_iterable(part.records() for part in reading.parts):
                if isinstance(record, NodeSpan):
                    reading.tally.spans.add(record)
                    if not keeps_order:
                        continue
                yield record
        spans = self._conclude(list(zip(self._ledgers, readings, strict=True)), is_summed=False)
        yield from () if keeps_order else spans

    def _conclude(self, readings: Sequence[tuple[StoredLedger, Reading]], *, is_summed: bool) -> list[NodeSpan]:
        """Fill in the gaps that were found, and the times of service; returns the node time."""
        by_cluster: dict[str, list[tuple[StoredLedger, Reading]]] = {}
        for ledger, reading in readings:
            by_cluster.setdefault(ledger.cluster, []).append((ledger, reading))
        spans: list[NodeSpan] = []
        runs = {name: _runs(own) for name, own in by_cluster.items()}
        handovers: list[Period] = []
        for name, own in by_cluster.items():
            cluster_spans, handed_over = _node_time(own, self._others, self._period)
            spans += cluster_spans
            handovers += handed_over
            served = _served(runs[name], [o for o in self._others if o.cluster == name])
            self.clusters[name] = subtract(served, handed_over)

        unnamed = [(run.start_s, run.end_s) for run in runs.get("", ())]
        self.unnamed_routers = seconds_in(unnamed) / (seconds_in(union(unnamed)) or 1.0)
        served = union(chain(_served(list(chain(*runs.values())), self._others), *self.clusters.values()))
        between_runs = [(before[1], after[0]) for before, after in pairwise(served)]
        self.pauses = union([*between_runs, *subtract(handovers, chain(*self.clusters.values()))])
        self.notes = (*self._gaps(readings, is_summed=is_summed), *self._cluster_notes(list(chain(*runs.values()))))
        return spans

    def _cluster_notes(self, runs: Sequence[_Run]) -> Iterator[str]:
        for before, after in _unclosed_gaps(runs):
            unbilled = cut(self.pauses, before.end_s, after.start_s)
            if not _may_share_nodes(before, after) and cut(unbilled, *self._period):
                yield (
                    f"The ledger of cluster {before.cluster} ends at {_time(before.end_s)} without being closed, and "
                    f"another cluster starts at {_time(after.start_s)}. Its nodes are not billed in between."
                )

        if overlap_s(chain(*self.clusters.values())) > 0:
            names = [name or "one unnamed" for name in sorted(self.clusters)]
            shown = ", ".join(names[:HOLES_NAMED]) + (", …" if len(names) > HOLES_NAMED else "")
            yield f"{len(names)} clusters served this plan ({shown}); their node costs are summed."

    def _gaps(self, readings: Sequence[tuple[StoredLedger, Reading]], *, is_summed: bool) -> list[str]:
        """Count what is missing, and say it. Deletions are recorded in the file that was begun then, whatever its plan."""
        deleted = self._listing.deleted
        read = [
            _joined(ledger.name, reading, deleted, is_alone=self._is_alone)
            for ledger, reading in readings
            if (reading.concerns(self._period, ledger.header.started_s) if is_summed else reading.parts)
        ]
        notes = [note for own in read for note in own.notes]
        notes += [f"{name}: {NO_SUMS}" for name in self._listing.unreadable]
        present = {ledger.name for ledger in self._every}
        gone = sorted(name for name in deleted if ledger_of(Path(name)) not in present)
        if gone and not self._is_alone:
            notes.append(f"{_some(gone)} deleted under keep_days, and the costs are no longer in any report.")
        if not is_summed and (partial := [x.name for x in self._ledgers if not x.lines or x.header.one_in > 1]):
            notes.append(f"{_some(partial)} complete only in the hourly aggregates, which were not read.")
        if open_ones := sum(own.is_open for own in read):
            which = "The ledger is" if len(read) == 1 else f"{open_ones} of {len(read)} ledgers are"
            reason = f"the router is still running, or it was killed and the records of its last {FLUSH_S:g} s are lost"
            notes.append(RoutineNote(f"{which} not closed: {reason}."))
        self.torn_lines = sum(own.torn_lines for own in read)
        self.missing_records = sum(own.missing_records for own in read)

        markers = self._relevant_markers()
        own_plan = plan_prefix(self.plan_fingerprint)
        self.missing_records += sum(marker.records for marker in markers if marker.plan == own_plan)
        if open_ones and not markers and is_disk_full(self._folder):
            notes.append(UnwrittenNote(DISK_FULL))
        return [*map(_describe_unwritten, markers), *notes]

    def _relevant_markers(self) -> list[Unwritten]:
        """Return the markers of this plan's ledgers, and those of ledgers without a line, which no report has."""
        markers = _current_markers(self._listing.markers, self._every)
        if self._is_alone:
            return [marker for marker in markers if marker.ledger == self._ledgers[0].name]
        return [marker for marker in markers if marker.plan == plan_prefix(self.plan_fingerprint) or not marker.line]


def readers_by_plan(folder: Path) -> list[LedgerReader]:
    """Return a reader for each plan that has a ledger in a folder, which is listed only once."""
    listing = Listing(folder)
    fingerprints = {ledger.header.plan_fingerprint for ledger in listing.ledgers}
    return [LedgerReader(listing, fingerprint) for fingerprint in sorted(fingerprints)]


def unwritten_notes(folder: Path) -> list[str]:
    """Describe the records that the ledgers in a folder could not write, whatever their plan."""
    markers = read_markers(folder)
    if not markers:
        return []

    ledgers = ledgers_of(files_at(folder), folder, skips_others=True)
    return [_describe_unwritten(marker) for marker in _current_markers(markers, ledgers)]


def refuse_if_unwritten(folder: Path) -> None:
    """Raise `Unavailable` if records could not be written, which explains why there is nothing to report."""
    if notes := unwritten_notes(folder):
        raise Unavailable(f"{folder}: {' '.join(notes)}")


def _current_markers(markers: Sequence[Unwritten], ledgers: Sequence[StoredLedger]) -> list[Unwritten]:
    """Return the markers whose ledger has not been written to since."""
    return [
        marker
        for marker in markers
        if all(ledger.count_lines() <= marker.line for ledger in ledgers if ledger.name == marker.ledger)
    ]


def _describe_unwritten(marker: Unwritten) -> str:
    answers = f" ({marker.answers:,} answers)" if marker.answers else ""
    return UnwrittenNote(
        f"{marker.ledger}: {marker.records:,} records{answers} since {_time(marker.since_s)} could not be written: "
        f"{marker.reason}. The reported costs and counts are too low. A running service writes its buffered records "
        "as soon as the disk accepts them, so do not stop it before then."
    )


def _node_time(
    read: Sequence[tuple[StoredLedger, Reading]], others: Sequence[StoredLedger], period: Period
) -> tuple[list[NodeSpan], tuple[Period, ...]]:
    """Return a plan's node time in one cluster, and the periods in which all its routers had a successor."""
    written = [reading.tally.spans.found for _, reading in read]

    billed = []
    in_charge: list[Period] = []
    for (ledger, _), own in zip(read, written, strict=True):
        later = successor_spans(ledger, own, others, period)
        billed.append(without_handover(own, later))
        in_charge += subtract(covered_by(own), covered_by(later))

    spans = node_time_once(billed) if len(billed) > 1 else billed[0]
    not_in_charge = subtract(covered_by(chain(*written)), in_charge)
    handed_over = tuple((start_s, end_s) for start_s, end_s in not_in_charge if start_s < end_s)

    if handed_over:
        # The old router still answers during a handover. An empty span makes the report's window include that pause.
        last = max(chain(*written), key=lambda span: span.end_s)
        spans.append(last._replace(start_s=last.end_s))
    return spans, handed_over


class _Run(NamedTuple):
    """The time from a ledger's start to its last node time."""

    start_s: float
    end_s: float
    is_closed: bool
    cluster: str


def _runs(read: Iterable[tuple[StoredLedger, Reading]]) -> list[_Run]:
    runs = []
    for ledger, reading in read:
        if spans := reading.tally.spans.found:
            start_s = min(ledger.header.started_s, *(span.start_s for span in spans))
            runs.append(_Run(start_s, max(span.end_s for span in spans), reading.is_closed, ledger.cluster))
    return runs


def _served(runs: Sequence[_Run], others: Sequence[StoredLedger]) -> tuple[Period, ...]:
    """Return the times in which nodes were rented for a plan, given the ledgers of other plans.

    After a ledger that was never closed, its cluster may have run on until it served this plan or another again.
    """
    periods = [(run.start_s, run.end_s) for run in runs]
    for before, after in _unclosed_gaps(runs):
        if _may_share_nodes(before, after):
            starts_s = (other.header.started_s for other in others)
            end_s = min((at_s for at_s in starts_s if before.end_s < at_s < after.start_s), default=after.start_s)
            periods.append((before.end_s, end_s))
    return union(periods)


def _unclosed_gaps(runs: Sequence[_Run]) -> Iterator[tuple[_Run, _Run]]:
    """Yield the runs on both sides of each gap that follows a ledger which was never closed."""
    latest = None
    for run in sorted(runs):
        if latest is not None and run.start_s > latest.end_s and not latest.is_closed:
            yield latest, run
        if latest is None or run.end_s > latest.end_s:
            latest = run


def _may_share_nodes(before: _Run, after: _Run) -> bool:
    return before.cluster == after.cluster or not (before.cluster and after.cluster)


def read_ledger(path: str | Path, plan_fingerprint: str | None = None) -> LedgerFile:
    """Everything that a `LedgerReader` reads, in memory: some 500 bytes for each record. Raises the same errors."""
    reader = LedgerReader(path, plan_fingerprint)
    if reader.is_of_several:
        records = tuple(sorted(reader, key=lambda record: not isinstance(record, NodeSpan)))
    else:
        records = tuple(reader.as_written())
    return LedgerFile(reader.plan_fingerprint, records, reader.torn_lines, reader.missing_records, reader.notes)


def plans_in(path: str | Path) -> frozenset[str]:
    """Fingerprints of the plans whose ledgers lie at `path`, a file or a folder, by their first lines."""
    plans = set()
    for files in by_ledger(files_at(Path(path))).values():
        readable = (file for file in files if file.suffix != SUMS or is_ledger(file))
        plans.add(next(filter(None, map(plan_in, readable)), None))
    return frozenset(filter(None, plans))


@dataclass(frozen=True)
class _Joined:
    """The gaps in the files of one ledger."""

    torn_lines: int
    missing_records: int
    notes: tuple[str, ...]
    is_open: bool


def _joined(
    name: str,
    reading: Reading,
    deleted: set[str],
    *,
    is_alone: bool,
) -> _Joined:
    """The gaps in what was read of a ledger.

    deleted: names of files that were deleted on purpose.   is_alone: True where a single file was asked for."""
    parts = reading.parts
    lost = [*reading.lost, *(line for part in parts for line in part.lost)]
    notes = [
        UnwrittenNote(
            f"{name}: {line.records:,} records ({_counts(line)}) from {_time(line.start_s)} to {_time(line.end_s)} "
            f"could not be written: {line.why}."
        )
        for line in lost
    ]
    missing, found = _between(name, parts, reading.reached, deleted, is_alone=is_alone)
    found += [f"{name}: {NO_SUMS}"] if reading.lacks_sums else []
    holes = _holes(reading.tally.spans.found)
    found += [
        f"{name}: no node time is recorded from {_time(start_s)} to {_time(end_s)} ({end_s - start_s:,.0f} s)."
        for start_s, end_s in holes[:HOLES_NAMED]
    ]
    if len(holes) > HOLES_NAMED:
        found.append(f"{name}: node time is missing in {len(holes) - HOLES_NAMED} more intervals.")
    # the lines torn in earlier files were written again, or are missing by the next file's count
    torn = parts[-1].torn_lines if parts else 0
    if torn:
        found.append(f"{name}: the last line is truncated.")
    has_ended = (
        reading.is_closed
        or reading.is_cut_short
        or any(p.version == 1 or (is_alone and p.end is not None) for p in parts)
    )
    return _Joined(
        torn,
        missing + reading.missing_records + sum(line.records for line in lost),
        (*notes, *found),
        is_open=not has_ended,
    )


def _between(
    name: str, parts: Sequence[PartReader], summed: Position, deleted: set[str], *, is_alone: bool
) -> tuple[int, list[str]]:
    """The number of records missing before, between and within `parts`, and notes about them. summed: the end of the sums."""
    missing, notes = 0, []
    number, held = summed.part, summed.records  # of the previous file, and the records up to its end
    for part in parts:
        absent = [part_path(part.path, n).name for n in range(number + 1, part.number)]
        short = part.records_before - held
        gone = [file for file in absent if file in deleted]
        if is_alone and absent:
            notes.append(f"{name}: {short:,} records in the {len(absent)} preceding files were not read.")
        elif absent and len(gone) == len(absent):
            notes.append(f"{name}: {_some(gone)} deleted under keep_days ({short:,} records).")
        elif absent or short > 0:
            missing += max(short, 0)
            which = f"{_some(absent)} missing" if absent else f"the file before {part.path.name} is truncated"
            notes.append(f"{name}: {which}; {max(short, 0):,} records are missing.")
        number, held = part.number, part.records_before + part.held
        if part.end is not None and part.end.records > part.held:
            lacking = part.end.records - part.held
            notes.append(f"{name}: {lacking:,} records were removed from {part.path.name}.")
            missing, held = missing + lacking, held + lacking
    return missing, notes


def _some(names: Sequence[str]) -> str:
    """One name; or the first and the last of several, and their number."""
    return f"{names[0]} is" if len(names) == 1 else f"{len(names)} files ({names[0]} to {names[-1]}) are"


def _counts(lost: LostRecords) -> str:
    words = {"N": "node time records", "B": "calls", "A": "answers"}
    return ", ".join(f"{count:,} {words.get(letter, letter)}" for letter, count in lost.counts.items() if count)


def _time(at_s: float) -> str:
    return datetime.fromtimestamp(at_s, UTC).strftime("%Y-%m-%d %H:%M:%S")


def _holes(spans: Iterable[NodeSpan]) -> list[tuple[float, float]]:
    """Periods between the first and the last span of node time that no span covers."""
    holes: list[tuple[float, float]] = []
    reached_s = None
    for span in sorted(spans, key=lambda s: s.start_s):
        if reached_s is not None and span.start_s - reached_s > HOLE_S:
            holes.append((reached_s, span.start_s))
        reached_s = span.end_s if reached_s is None else max(reached_s, span.end_s)
    return holes
