"""A uniform random sample of a service's recent inputs, stored in hidden files beside the ledger.

Each query gets a random key between 0 and 1. A *reservoir* keeps the queries of one router and one period whose keys
are below its threshold, and lowers that threshold to stay within its size. Below the lowest threshold, all reservoirs
together therefore hold a uniform sample, however the load is divided among routers and periods.

A period lasts half the maximum age, and a reservoir is deleted as a whole. The sample restarts when a drift alert
fires, because earlier queries would dilute a new certificate's test.

A file is a line of JSON, followed by the bytes of the inputs. It is replaced in one step. Version 2 also has the
reference model's answers (`coe.ledger.answered_sample`), whose probabilities follow the inputs.
"""

from __future__ import annotations

import heapq
import logging
import math
import random
import uuid
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import accumulate, pairwise
from pathlib import Path
from threading import Thread
from typing import Any, NamedTuple, get_args

import numpy as np
import orjson

from coe.errors import InvalidInput, Problem, check_version
from coe.io.storage.permissions import private_folder
from coe.ledger.sums_file import replace_file
from coe.types import LedgerLimits, Pool
from coe.types.pool import ArrayDtype
from coe.types.sums import HOUR_S

log = logging.getLogger("coe.router")

FILE_PATTERN = ".inputs-*"
"""The files' names end with the time at which they expire."""
DRAFT_PATTERN = f"*{FILE_PATTERN}"
"""Matches the files and their unfinished drafts."""
EXPIRY_INTERVAL_S = 60.0
"""The time between a router's searches for expired files, if it samples nothing itself."""
MIN_SAVE_INTERVAL_S = 5.0
SAVED_ROWS_PER_S = 200
SAVED_BYTES_PER_S = 2**19
"""Larger samples are saved less often, so that they write at most this much on average."""
CLOSE_TIMEOUT_S = 2.0


class SampledInput(NamedTuple):
    """One query. `priority` is its key, negated so that a heap has the largest key on top."""

    priority: float
    at_s: float
    query_id: str
    content: bytes


class InputFormat(NamedTuple):
    """The type of the inputs, as in `Pool.input_dtype`, and the shape of one."""

    dtype: str
    shape: tuple[int, ...]
    is_pixels: bool

    @property
    def is_numeric(self) -> bool:
        """Whether the inputs are arrays, and not images."""
        return self.dtype in get_args(ArrayDtype) and not self.is_pixels


class StoredAnswer(NamedTuple):
    """The reference model's class index, or a negative number for none, and its probabilities in float32."""

    answer: int
    probs: bytes


@dataclass(frozen=True)
class Answers:
    """The reference model's answers to the inputs of a reservoir.

    Attributes:
        reference: The model's fingerprint; empty if the plan does not serve it.
        classes: The names of the classes.
        by_input: The answer to each input that has one.
        is_uniform: Whether the reservoir samples all queries. Otherwise it samples those that the model has answered.
        is_answering: Whether the router is still asking for the missing answers.
        saved_s: The time at which the file was written.
    """

    reference: str
    classes: tuple[str, ...]
    by_input: Mapping[bytes, StoredAnswer]
    is_uniform: bool = True
    is_answering: bool = False
    saved_s: float = 0.0


@dataclass
class Reservoir:
    """The sampled queries of one router and period.

    Attributes:
        input_format: The format of the inputs.
        max_rows: The size of the whole service's sample.
        start_s: The start of the period.
        expires_s: The time at which the reservoir is deleted.
        restarted_s: The time of the last drift alert, before which no router's queries count.
        rows: The queries, as a heap.
        threshold: The probability with which a query is in the reservoir.
        answers: The reference model's answers, if the router keeps them.
    """

    input_format: InputFormat
    max_rows: int
    start_s: float
    expires_s: float
    restarted_s: float
    rows: list[SampledInput]
    threshold: float = 1.0
    answers: Answers | None = None

    @property
    def is_uniform(self) -> bool:
        """Whether every query of the period had the same chance to be in the reservoir."""
        return self.answers is None or self.answers.is_uniform

    def to_bytes(self) -> bytes:
        """Return the content of the reservoir's file."""
        header = {
            **{key: value for key, value in vars(self).items() if key != "answers"},
            "kind": "input_sample",
            "version": 1,
            "input_format": tuple(self.input_format),
            "rows": [(row.priority, row.at_s, row.query_id, len(row.content)) for row in self.rows],
        }
        parts = [row.content for row in self.rows]

        if self.answers is not None:
            stored = [self.answers.by_input.get(row.content) for row in self.rows]
            by_row = [None if entry is None else entry.answer for entry in stored]
            header |= {"version": 2, "answers": {**vars(self.answers), "by_input": by_row}}
            parts += [entry.probs for entry in stored if entry is not None]
        return b"".join([orjson.dumps(header), b"\n", *parts])

    @classmethod
    def from_bytes(cls, content: bytes, name: str) -> Reservoir:
        """Parse a file, or raise `InvalidInput` if it is damaged or of a newer release."""
        line, _, inputs = content.partition(b"\n")
        try:
            header = orjson.loads(line)
            check_version(name, header["version"], latest=2)

            offsets = [0, *accumulate(size for *_, size in header["rows"])]
            if offsets[-1] > len(inputs) or (offsets[-1] < len(inputs) and "answers" not in header):
                raise ValueError("the inputs have another size than the header states")
            rows = [
                SampledInput(priority, at_s, query_id, inputs[start:end])
                for (priority, at_s, query_id, _), (start, end) in zip(header["rows"], pairwise(offsets), strict=True)
            ]

            dtype, shape, is_pixels = header["input_format"]
            fields = {key: header[key] for key in ("max_rows", "start_s", "expires_s", "restarted_s", "threshold")}
            if "answers" in header:
                fields["answers"] = _parse_answers(header["answers"], rows, inputs[offsets[-1] :])
            return cls(InputFormat(dtype, tuple(shape), is_pixels), rows=rows, **fields)
        except ValueError, KeyError, TypeError:
            raise InvalidInput(Problem(name, "is a damaged sample of inputs", remedy="remove it")) from None


def _parse_answers(header: dict[str, Any], rows: Sequence[SampledInput], probs: bytes) -> Answers:
    """Return a file's answers, or raise `ValueError` if they do not match its rows and classes."""
    classes = tuple(header["classes"])
    size = np.dtype(np.float32).itemsize * len(classes)

    answered = [(row, answer) for row, answer in zip(rows, header["by_input"], strict=True) if answer is not None]
    if len(probs) != size * len(answered) or any(answer >= len(classes) for _, answer in answered):
        raise ValueError("the answers do not match the header")

    by_input = {
        row.content: StoredAnswer(answer, probs[number * size : (number + 1) * size])
        for number, (row, answer) in enumerate(answered)
    }
    return Answers(**{**header, "classes": classes, "by_input": by_input})


def merge_reservoirs(reservoirs: Iterable[Reservoir], now_s: float) -> Reservoir | None:
    """Return one uniform sample of the queries that the reservoirs cover, in time order. None if all have expired."""
    uniform = (reservoir for reservoir in reservoirs if reservoir.is_uniform)
    current = [reservoir for reservoir in uniform if reservoir.expires_s > now_s and reservoir.rows]
    if not current:
        return None

    latest = max(current, key=lambda reservoir: reservoir.start_s)
    since_s = max(reservoir.restarted_s for reservoir in current)
    covering = [
        reservoir
        for reservoir in current
        if reservoir.input_format == latest.input_format and any(row.at_s >= since_s for row in reservoir.rows)
    ]
    if not covering:
        return None

    threshold = min(reservoir.threshold for reservoir in covering)
    rows = (
        row for reservoir in covering for row in reservoir.rows if -row.priority < threshold and row.at_s >= since_s
    )
    chosen = sorted(heapq.nlargest(latest.max_rows, rows), key=lambda row: row.at_s)

    start_s = max(since_s, min(reservoir.start_s for reservoir in covering))
    return Reservoir(latest.input_format, latest.max_rows, start_s, latest.expires_s, since_s, chosen, threshold)


def read_sample_files(folder: Path, now_s: float) -> dict[str, bytes]:
    """Delete a folder's expired reservoirs, and return the content of the others by path."""
    delete_expired(folder, now_s)

    contents = {}
    for path in folder.glob(FILE_PATTERN):
        with suppress(FileNotFoundError):  # Its router has just deleted it.
            contents[str(path)] = path.read_bytes()
    return contents


def delete_expired(folder: Path, now_s: float) -> int:
    """Delete a folder's expired reservoirs and the drafts of killed routers, and return the number of their queries."""
    queries = 0
    try:
        for name in expired_names([path.name for path in folder.glob(DRAFT_PATTERN)], now_s):
            at_s = sampled_times_s(folder / name)
            (folder / name).unlink(missing_ok=True)
            queries += len(at_s)
    except OSError as error:
        log.warning("cannot delete an expired sample of inputs: %s", error)
    return queries


def sampled_times_s(path: Path) -> list[float]:
    """Return the time of each query in a reservoir's file. An unreadable file has none."""
    try:
        with path.open("rb") as file:  # the header is enough, and the inputs may be large
            return [float(at_s) for _, at_s, *_ in orjson.loads(file.readline())["rows"]]
    except OSError, ValueError, LookupError, TypeError:
        return []


def expired_names(names: Iterable[str], now_s: float) -> list[str]:
    """Return those of the reservoirs' file names whose time has passed."""
    endings = {name: name.rpartition("-")[2] for name in names}
    return [name for name, expires_s in endings.items() if expires_s.isdecimal() and int(expires_s) <= now_s]


class SampleExpiry:
    """Deletes the samples that earlier routers left in a ledger's folder, for a router that samples nothing."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._due_s = -math.inf
        self._thread: Thread | None = None

    def maintain(self, now_s: float) -> None:
        """Search the folder if that is due. A thread does it, because the folder may be on a slow volume."""
        if now_s >= self._due_s and (self._thread is None or not self._thread.is_alive()):
            self._due_s = now_s + EXPIRY_INTERVAL_S
            self._thread = Thread(target=delete_expired, args=(self._folder, now_s), name="coe-inputs", daemon=True)
            self._thread.start()


class InputSampler:
    """Samples one router's queries. Files are written in a thread, and a failed write only raises an alert.

    Args:
        folder: The ledger's folder.
        pool: Describes the inputs.
        limits: The sample's size and age.
        now_s: The current time.
        rng: The source of the keys.
    """

    def __init__(self, folder: Path, pool: Pool, limits: LedgerLimits, now_s: float, rng: random.Random) -> None:
        self._folder = folder
        self._format = InputFormat(pool.input_dtype, pool.input_shape, pool.is_pixels)
        self._max_rows = limits.input_rows
        self._max_bytes = limits.input_mib * 2**20 // 2  # Two periods are stored at a time.
        self._period_s = limits.input_hours * HOUR_S / 2
        self._answer_bytes = 0
        self._rng = rng

        self._writer = ThreadPoolExecutor(max_workers=1, thread_name_prefix="coe-inputs")
        self._write: Future[None] | None = None
        self._error = ""
        self._saved_s = now_s
        self._restarted_s = 0.0
        self._previous_path: Path | None = None
        self._queries_to_skip = 0
        self._start_period(now_s)

    def offer(self, items: Mapping[str, np.ndarray], now_s: float) -> None:
        """Consider a request's queries for the sample. Most requests cost only a subtraction."""
        position = self._queries_to_skip
        if position < len(items):
            queries = list(items.items())
            while position < len(queries):
                self._add(*queries[position], now_s)
                position += 1 + self._draw_gap()
        self._queries_to_skip = position - len(items)

    def maintain(self, now_s: float, drift_since_s: float | None) -> None:
        """Start a new period if one is due, and save the changes. Call this about once a second."""
        if drift_since_s is not None and drift_since_s > self._restarted_s:
            self._restart(now_s, drift_since_s)
        elif self._has_period_ended(now_s):
            self._save(now_s)
            self._previous_path = self._path
            self._start_period(now_s)

        rows = len(self._reservoir.rows)
        interval_s = max(MIN_SAVE_INTERVAL_S, rows / SAVED_ROWS_PER_S, self._bytes / SAVED_BYTES_PER_S)
        if now_s - self._saved_s >= interval_s and (self._write is None or self._write.done()):
            self._save(now_s)

    def alerts(self) -> list[str]:
        """Return an alert if the last write failed."""
        return (
            [f"The sample of inputs cannot be saved, so it lacks recent queries: {self._error}"] if self._error else []
        )

    def close(self, now_s: float) -> None:
        """Save the sample for the last time."""
        wait([self._save(now_s)], CLOSE_TIMEOUT_S)

    def _has_period_ended(self, now_s: float) -> bool:
        return now_s >= self._reservoir.expires_s - self._period_s

    def _start_period(self, now_s: float) -> None:
        # All routers have the same periods, so that their reservoirs expire together.
        expires_s = (now_s // self._period_s + 2) * self._period_s
        self._reservoir = Reservoir(self._format, self._max_rows, now_s, expires_s, self._restarted_s, [])
        self._path = self._folder / FILE_PATTERN.replace("*", f"{uuid.uuid4().hex}-{math.ceil(expires_s)}")
        self._bytes = 0
        self._queries_to_skip = 0
        self._has_changed = False

    def _restart(self, now_s: float, drift_since_s: float) -> None:
        self._restarted_s = drift_since_s
        for path in filter(None, (self._previous_path, self._path)):
            self._writer.submit(path.unlink, missing_ok=True)

        self._previous_path = None
        self._start_period(now_s)

    def _add(self, query_id: str, item: np.ndarray, now_s: float) -> None:
        reservoir = self._reservoir
        content = content_of(item)
        if len(content) + self._answer_bytes > self._max_bytes:  # It would displace all others, and then itself.
            return

        key = self._rng.random() * reservoir.threshold
        row = SampledInput(-key, now_s, query_id, content)
        heapq.heappush(reservoir.rows, row)
        self._bytes += len(content) + self._answer_bytes
        self._has_changed = True
        self._on_added(row, item)

        while len(reservoir.rows) > self._max_rows or self._bytes > self._max_bytes:
            evicted = heapq.heappop(reservoir.rows)
            reservoir.threshold = -evicted.priority
            self._bytes -= len(evicted.content) + self._answer_bytes
            self._on_evicted(evicted)

    def _on_added(self, row: SampledInput, item: np.ndarray) -> None:
        """Handle a row that has entered the reservoir."""

    def _on_evicted(self, row: SampledInput) -> None:
        """Handle a row that has left the reservoir."""

    def _draw_gap(self) -> int:
        """Return the number of queries before the next one whose key is below the threshold."""
        threshold = self._reservoir.threshold
        return 0 if threshold >= 1 else int(math.log1p(-self._rng.random()) / math.log1p(-threshold))

    def _save(self, now_s: float) -> Future[None]:
        snapshot = self._snapshot(now_s) if self._has_changed or self._error else None

        self._has_changed = False
        self._saved_s = now_s
        self._write = self._writer.submit(self._write_file, self._path, snapshot, now_s)
        return self._write

    def _snapshot(self, now_s: float) -> Reservoir:  # noqa: ARG002
        """Return a copy of the reservoir for the thread that writes it."""
        return replace(self._reservoir, rows=self._reservoir.rows.copy())

    def _write_file(self, path: Path, snapshot: Reservoir | None, now_s: float) -> None:
        try:
            delete_expired(self._folder, now_s)
            if snapshot is not None:
                private_folder(self._folder)
                replace_file(path, snapshot.to_bytes(), draft_suffix=path.name)
                self._error = ""
        except (OSError, orjson.JSONEncodeError) as error:
            if not self._error:
                log.warning("cannot save the sample of inputs: %s", error)
            self._error = str(error)


def content_of(item: np.ndarray) -> bytes:
    """Return an input as bytes: its numbers, its text in UTF-8, its record or its image file."""
    if item.dtype.kind in "iu":
        return item.tobytes()
    if item.dtype.kind in "fb":
        return item.astype(np.float32, copy=False).tobytes()

    value: Any = item[0]
    return value.encode(errors="replace") if isinstance(value, str) else bytes(value)


def as_array(rows: Sequence[SampledInput], shape: tuple[int, ...], dtype: str = "float32") -> np.ndarray:
    """Return numeric inputs as one array."""
    return np.frombuffer(b"".join(row.content for row in rows), dtype).reshape(len(rows), *shape)
