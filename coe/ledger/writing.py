"""The writer of one router's ledger: it buffers records in memory, writes them in groups, and rotates the files.

A failing disk never stops the service. Records stay in the buffer up to a limit, and any beyond it are dropped. The
loss is reported in the log, in `LedgerState` (for metrics), and in the ledger itself as soon as it is writable again.
Until then, a marker beside the ledger tells its readers what is missing (`coe.ledger.unwritten`).
"""

from __future__ import annotations

import contextlib
import errno
import logging
import time
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import numpy as np

from coe.errors import InvalidInput, Problem
from coe.io.storage.permissions import close_file, is_shared, private_folder
from coe.ledger.archiving import shared_archiver
from coe.ledger.lines import SAMPLED, Deleted, End, LostRecords, all_encoded, encoded, header_line, remark_line
from coe.ledger.part import PATTERNS, PLAN, LedgerPart, is_ledger, ledger_of, part_path
from coe.ledger.retention import expired
from coe.ledger.summing import Tally
from coe.ledger.sums_file import Position, SumsWriter, replace_file
from coe.ledger.unwritten import MarkerFile, Unwritten, plan_prefix
from coe.types import LedgerLimits, Plan
from coe.types.records import Answer, Record
from coe.types.sums import HOUR_S, HourSums, RouterFacts, Work, add_counts, add_work, highest

RECORDS_PER_WRITE = 2000
"""The size of one write, which bounds the work that is wasted on a full disk."""
WRITE_TIMEOUT_S = 5.0
"""How long flushing and closing wait for a background write that hangs."""
TRANSIENT_ERRORS = frozenset(
    {errno.ENOSPC, errno.EDQUOT, errno.EIO, errno.EROFS, errno.ESTALE, errno.EMFILE, errno.ENFILE}
)
"""Errors that may go away by themselves, and therefore do not keep the service from starting."""

MIB = 2**20
SECONDS_PER_DAY = 86400.0

log = logging.getLogger("coe.ledger")


@dataclass(frozen=True)
class LedgerState:
    """The counters and current errors of one ledger."""

    written: int = 0
    lost: int = 0
    """Records that will never be written."""
    waiting: int = 0
    """Records in the buffer."""
    errors: int = 0
    """Failed writes. Most of their records are written later."""
    bytes: int = 0
    parts: int = 0
    """Files that were started."""
    deleted: int = 0
    """Files that were deleted at the end of their retention period."""
    last_write_s: float | None = None
    """The time of the last successful write by the ledger's clock, or None if there was none."""
    write_error: str = ""
    """Why the last write failed. Empty if it succeeded."""
    archive_error: str = ""
    """Why the last export to Parquet failed. Empty if it succeeded."""


class Ledger:
    """A ledger that is open for writing.

    `append` buffers a record, and `flush` or `flush_in_background` writes the buffer. All methods must be called from
    one thread, which may keep appending during a background write.

    Args:
        path: The first file. Later files are named after it.
        plan_fingerprint: The plan that the records belong to.
        started_s: When this ledger starts, by the clock of the records.
        limits: The settings for buffering, rotation, sampling and retention.
        clock: Measures the age of files.
        cluster: An ID that is the same for exactly those routers that share their nodes.

    Raises:
        InvalidInput: If the path can never be written, for example because its folder belongs to another user.
    """

    def __init__(
        self,
        path: Path,
        plan_fingerprint: str,
        started_s: float,
        limits: LedgerLimits | None = None,
        clock: Callable[[], float] = time.time,
        cluster: str = "",
    ) -> None:
        self._limits = limits or LedgerLimits()
        self._clock = clock
        self._first_path = path.with_name(path.name + ".gz") if self._limits.compress else path
        self._header_line = partial(
            header_line, plan_fingerprint, started_s, name=ledger_of(path), cluster=cluster, one_in=self._limits.one_in
        )
        self._state = LedgerState()
        self._is_closed = False

        # Filled by the calling thread.
        self._buffer: list[Record] = []
        self._queries_by_team: dict[str, int] = {}
        self._test_traffic: dict[float, HourSums] = {}
        self._burst_per_s: float | None = None
        self._work_by_team: dict[str, Work] = {}
        self._overflow = LostRecords()
        """Records that did not fit into the buffer since the last flush."""

        # Used by the writing thread. `_hand_over_buffer` fills them while no write is running.
        self._write_queue: list[Record] = []
        self._unreported_losses = LostRecords()
        """Lost records that the ledger does not mention yet."""
        self._sums = SumsWriter(path, self._header_line(1, 0))
        self._rng = np.random.default_rng()

        # What the disk lacks while writes fail.
        self._plan_fingerprint = plan_fingerprint
        self._marker = MarkerFile(path.parent)
        self._failing_since_s: float | None = None
        self._error_number = errno.EIO
        self._only_in_memory: Counter[type] = Counter()
        """Records that sampling left without a line, and that the saved sums do not cover yet."""

        # The current file.
        self._part: LedgerPart | None = None
        self._part_started_s = clock()
        self._part_records = 0

        self._executor: ThreadPoolExecutor | None = None
        self._background_write: Future[int] | None = None

        try:
            _restrict_existing_ledgers(private_folder(path.parent))
            self._start_part()
        except OSError as error:
            if error.errno not in TRANSIENT_ERRORS:
                remedy = "choose another folder for the ledger"
                raise InvalidInput(Problem(str(path), "cannot be written", error.strerror or "", remedy)) from None
            self._record_error(error)

        destination = self._limits.parquet
        self._archiver = None if destination is None else shared_archiver(path.parent, destination)

    @property
    def state(self) -> LedgerState:
        """The current counters."""
        return replace(
            self._state,
            waiting=len(self._buffer) + len(self._write_queue),
            lost=self._state.lost + self._overflow.records,
            archive_error="" if self._archiver is None else self._archiver.failure,
        )

    def store_plan(self, plan: Plan) -> None:
        """Save the plan next to the ledger, so that a copy of the folder is enough for a cost report."""
        path = self._first_path.with_name(plan.fingerprint() + PLAN)
        try:
            replace_file(path, plan.model_dump_json(by_alias=True).encode())
        except OSError as error:
            self._record_error(error)

    def append(self, record: Record) -> None:
        """Buffer a record until the next flush, or count it as lost if the buffer is full."""
        max_waiting = self._limits.max_waiting
        if len(self._buffer) + len(self._write_queue) < max_waiting:
            self._buffer.append(record)
            return

        reason = self._state.write_error or "writing took too long"
        if not self.state.lost:
            log.error("%s is dropping records, %d are buffered: %s", self._first_path, max_waiting, reason)
        self._overflow.add(record, reason)

    def count_queries(self, team: str, queries: int, usd: float | None = None) -> None:
        """Attribute queries to the holder of a token. This goes only into the sums; no line names a client.

        Args:
            team: The name of the token.
            queries: The number of queries.
            usd: The cost of their calls, or None if it is unknown.
        """
        self._queries_by_team[team] = self._queries_by_team.get(team, 0) + queries
        if usd is None:
            return

        work = self._work_by_team.get(team) or self._work_by_team.setdefault(team, Work())
        work.queries += queries
        work.usd += usd

    def count_test_traffic(self, at_s: float, requests: int, reach: Mapping[int, int]) -> None:
        """Add to an hour's `test_requests` and `test_reach`. This goes only into the sums."""
        start_s = at_s // HOUR_S * HOUR_S
        hour = self._test_traffic.get(start_s) or self._test_traffic.setdefault(start_s, HourSums(start_s))

        hour.cover(at_s, at_s)
        hour.test_requests += requests
        add_counts(hour.test_reach, reach)

    def note_burst(self, burst_per_s: float) -> None:
        """Raise the latest hour's `burst_per_s` to at least this load."""
        self._burst_per_s = highest(self._burst_per_s, burst_per_s)

    def store_facts(self, facts: RouterFacts) -> None:
        """Have the next write save the router's facts with the sums."""
        self._sums.facts = facts

    def flush(self) -> int:
        """Write as many buffered records as the disk accepts, and return the number of lines written."""
        self._wait_for_background_write()
        self._hand_over_buffer()
        return self._write_queued()

    def flush_in_background(self) -> None:
        """Start writing the buffered records on the ledger's thread, unless an earlier write is still running."""
        if self._archiver is not None:
            self._archiver.tick()

        if self._background_write is not None and not self._background_write.done():
            return
        self._wait_for_background_write()  # It has finished, but may have an exception to raise.
        if not (self._buffer or self._write_queue or self._overflow.records or self._only_in_memory):
            return

        self._hand_over_buffer()
        if self._executor is None:
            self._executor = ThreadPoolExecutor(max_workers=1, thread_name_prefix="ledger")
        self._background_write = self._executor.submit(self._write_queued)

    def close(self) -> None:
        """Write the remaining records and the end marker, and close the file."""
        if self._is_closed:
            return
        self._is_closed = True

        try:
            self.flush()
            missing = self.state.waiting + self.state.lost
            if missing:
                log.error("%s was closed with %d records missing", self._first_path, missing)

            last_part = self._part
            self._end_part("closed")
            self._save_sums(last_part, is_closed=True)
            self._update_marker(last_part)
        except (OSError, TimeoutError) as error:
            log.error("%s could not be closed: %s", self._first_path, error)

        if self._executor is not None:
            self._executor.shutdown(wait=False)
        if self._archiver is not None:
            self._archiver.release()

    def _wait_for_background_write(self) -> None:
        if self._background_write is not None:
            self._background_write.result(WRITE_TIMEOUT_S)
            self._background_write = None

    def _hand_over_buffer(self) -> None:
        """Move the records and counts since the last flush to the writing side. No write may be running."""
        self._write_queue.extend(self._buffer)
        self._buffer.clear()

        add_counts(self._sums.teams, self._queries_by_team)
        self._queries_by_team.clear()
        add_work(self._sums.work, self._work_by_team)
        self._work_by_team.clear()
        self._sums.test_traffic += self._test_traffic.values()
        self._test_traffic.clear()
        self._sums.burst_per_s = highest(self._sums.burst_per_s, self._burst_per_s)
        self._burst_per_s = None

        overflow = self._overflow
        self._overflow = LostRecords()
        self._unreported_losses = self._unreported_losses + overflow
        self._state = replace(self._state, lost=self._state.lost + overflow.records)

    # --- Writing. All methods below may run on the ledger's thread, but never on two threads at once. -----------------

    def _write_queued(self) -> int:
        """Write the queued records until none is left or a write fails, and return the number of lines written."""
        written = 0
        try:
            while self._write_queue or self._unreported_losses.records:
                self._rotate_if_needed()
                written += self._write_next_group()
        except OSError as error:
            self._record_error(error)
        else:
            self._save_sums(self._part)

        self._update_marker(self._part)
        return written

    def _update_marker(self, part: LedgerPart | None) -> None:
        """State in the marker how many records are not on the disk, or remove it if all are."""
        missing = Counter(map(type, self._write_queue)) + self._only_in_memory
        records = missing.total() + self._unreported_losses.records
        if not records:
            self._failing_since_s = None
            self._marker.remove()
            return

        if self._failing_since_s is None:
            self._failing_since_s = self._clock()

        unwritten = Unwritten(
            ledger=ledger_of(self._first_path),
            plan=plan_prefix(self._plan_fingerprint),
            line=self._state.written,
            since_s=int(self._failing_since_s),
            records=records,
            answers=missing[Answer] + self._unreported_losses.counts.get("A", 0),
            error=errno.errorcode.get(self._error_number, "EIO"),
        )
        self._marker.update(unwritten, None if part is None else part.path)

    def _write_next_group(self) -> int:
        """Write the oldest records and return the number of lines. If the write fails, they stay in the queue."""
        records = self._write_queue[:RECORDS_PER_WRITE]
        try:
            text, lines, tally = self._encode(records)
        except TypeError, ValueError:
            # A record that cannot be encoded must not hold back the others.
            records = self._drop_invalid(records)
            self._write_queue[:RECORDS_PER_WRITE] = records
            text, lines, tally = self._encode(records)

        self._write_text(text)

        self._sums.add(tally)
        if len(lines) < len(records):
            self._only_in_memory += Counter(map(type, records)) - Counter(map(type, lines))

        del self._write_queue[: len(records)]
        self._part_records += len(lines)
        self._state = replace(self._state, written=self._state.written + len(lines), write_error="")
        return len(lines)

    def _encode(self, records: list[Record]) -> tuple[str, list[Record], Tally]:
        """Return the text to write, the records that have a line in it, and the sums.

        With `one_in`, the text holds only a random sample of the records. The sums always cover all of them.
        """
        one_in = self._limits.one_in
        tally = self._sums.following()
        tally.add(records, one_in)

        if one_in > 1:
            draws = self._rng.integers(one_in, size=len(records)).tolist()
            records = [
                record for record, draw in zip(records, draws, strict=True) if draw == 0 or type(record) not in SAMPLED
            ]
        return all_encoded(records), records, tally

    def _drop_invalid(self, records: list[Record]) -> list[Record]:
        """Return the records that can be encoded and summed. The others, such as those with NaN, count as lost."""
        valid = []
        for record in records:
            try:
                encoded(record)
                Tally().add([record])
            except (TypeError, ValueError) as error:
                log.error("%r cannot be written: %s", record, error)
                self._unreported_losses.add(record, str(error))
                self._state = replace(self._state, lost=self._state.lost + 1)
            else:
                valid.append(record)
        return valid

    def _write_text(self, text: str) -> None:
        """Append lines to the current file, preceded by a remark about any records that were lost before them."""
        assert self._part is not None
        losses = self._unreported_losses
        self._unreported_losses = LostRecords()
        remark = remark_line(losses) if losses.records else ""

        bytes_before = self._part.bytes
        try:
            self._part.write(remark + text)
        except OSError:
            self._unreported_losses = losses + self._unreported_losses
            raise

        if losses.records:
            self._sums.lost += losses
        bytes_written = self._part.bytes - bytes_before
        self._state = replace(self._state, bytes=self._state.bytes + bytes_written, last_write_s=self._clock())

    def _save_sums(self, part: LedgerPart | None, *, is_closed: bool = False) -> None:
        """Save the hourly sums, together with the position in `part` up to which they cover the ledger."""
        if part is None:
            return

        try:
            self._sums.save(Position(self._state.parts, part.bytes, self._state.written, is_closed))
        except OSError as error:
            self._record_error(error)
        else:
            self._only_in_memory.clear()

    def _record_error(self, error: OSError) -> None:
        """Count a failed write. Only the first of consecutive failures is logged."""
        if not self._state.write_error:
            max_waiting = self._limits.max_waiting
            log.error("%s cannot be written (%s); buffering up to %d records", self._first_path, error, max_waiting)

        self._error_number = error.errno or errno.EIO
        self._state = replace(self._state, errors=self._state.errors + 1, write_error=error.strerror or str(error))

    # --- Rotation and retention ---------------------------------------------------------------------------------------

    def _rotate_if_needed(self) -> None:
        """Start the next file if there is no usable one, or if the current one is too large or too old."""
        if self._part is None or self._part.is_torn:
            self._start_part()
        elif self._is_rotation_due(self._part):
            try:
                self._start_part()
            except OSError as error:  # The current file stays in use.
                self._record_error(error)

    def _is_rotation_due(self, part: LedgerPart) -> bool:
        if not self._part_records:
            return False
        if part.bytes >= self._limits.max_part_mib * MIB:
            return True

        age_s = self._clock() - self._part_started_s
        return age_s >= self._limits.max_part_hours * HOUR_S

    def _start_part(self) -> None:
        """Create the next file, and only then end the current one.

        In this order, a reader can detect missing data after a crash at any point. Either the end marker says that
        another file follows, or the next file's header says how many records came before it.
        """
        number = self._state.parts + 1
        header = self._header_line(number, self._state.written)
        started_s = self._clock()
        part = LedgerPart(part_path(self._first_path, number), header, compress=self._limits.compress)

        self._end_part("rotated")

        self._part = part
        self._part_records = 0
        self._part_started_s = started_s
        self._state = replace(self._state, parts=number, bytes=self._state.bytes + part.bytes, last_write_s=started_s)

        self._save_sums(part)
        self._delete_expired_files()

    def _end_part(self, reason: str) -> None:
        """Write the end marker of the current file, if there is one, and close it."""
        part = self._part
        if part is None:
            return
        self._part = None

        if not part.is_torn:
            try:
                part.write(remark_line(End(self._part_records, reason)))
            except OSError as error:  # The next file's header has the same information.
                self._record_error(error)
        part.close()

    def _delete_expired_files(self) -> None:
        """Delete this folder's files that are older than `keep_days`, and record each in the ledger and the log."""
        if self._limits.keep_days is None or self._part is None:
            return

        cutoff_s = self._clock() - self._limits.keep_days * SECONDS_PER_DAY
        try:
            for path, stat in expired(self._part.path, cutoff_s, self._limits.parquet):
                # The remark comes first, so that a crash leaves an extra file and never an unexplained gap.
                self._write_text(remark_line(Deleted(path.name, stat.st_size)))
                path.unlink()

                self._state = replace(self._state, deleted=self._state.deleted + 1)
                log.warning("deleted %s (%d bytes) under keep_days", path, stat.st_size)
        except FileNotFoundError:  # Another writer in this folder is deleting them.
            pass
        except OSError as error:
            self._record_error(error)


def _restrict_existing_ledgers(folder: Path) -> None:
    """Make the ledgers in a folder accessible to their owner only, unless the folder is shared on purpose."""
    if is_shared(folder):
        return

    for pattern in PATTERNS:
        for path in folder.glob(pattern):
            with contextlib.suppress(OSError):  # The file belongs to another user, or has just been deleted.
                is_open_to_others = path.stat().st_mode & 0o077
                if is_open_to_others and is_ledger(path):
                    close_file(path)


def write_ledger(path: str | Path, plan_fingerprint: str, started_s: float, records: Iterable[Record]) -> None:
    """Write a complete ledger into a single file."""
    path = Path(path)
    private_folder(path.parent)

    header = header_line(plan_fingerprint, started_s, 1, 0, name=ledger_of(path))
    part = LedgerPart(path, header, compress=path.name.endswith(".gz"))

    lines = [encoded(record) for record in records]
    part.write("".join(lines) + remark_line(End(len(lines), "closed")))
    part.close()
