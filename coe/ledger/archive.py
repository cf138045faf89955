"""Copies of ledgers in a folder or an object store: lines as Parquet for a warehouse, sums and plans for `coe report`.

    python -m coe.ledger.archive LEDGER_FOLDER s3://bucket/folder

    answers/day=2026-12-01/LEDGER-000000000000.parquet        likewise calls, nodes, audits, audit_settings
    sums/LEDGER_00001.sums

A file is named after the number of the first record of its batch, and progress is noted after the batch is stored. A copy that is
interrupted and repeated therefore replaces its own files, and no line is there twice.
"""

from __future__ import annotations

import fcntl
import os
import sys
from collections import defaultdict
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from itertools import islice
from pathlib import Path
from typing import Any, get_type_hints

from coe.errors import CoeError, Unavailable
from coe.io.storage.permissions import private_folder
from coe.ledger.archiving import Progress
from coe.ledger.lines import INSTANTS, SAMPLED
from coe.ledger.part import PLAN, SUMS
from coe.ledger.stored import StoredLedger, files_in, ledgers_of
from coe.ledger.sums_file import replace_file
from coe.ledger.unwritten import UNWRITTEN
from coe.types.billing import DAY_S
from coe.types.records import Answer, Audit, Auditing, BatchRun, NodeSpan, Record

TABLES = {Answer: "answers", BatchRun: "calls", NodeSpan: "nodes", Audit: "audits", Auditing: "audit_settings"}
BATCH = 250_000
"""Records that are in memory at once."""
DOWNLOADS = 16


class Store:
    """A folder in one of Arrow's file systems."""

    def __init__(self, place: str) -> None:
        """Raises `Unavailable` without Arrow, and where it cannot open the place."""
        try:
            from pyarrow import ArrowException, fs
        except ImportError:
            raise Unavailable("service.ledger.parquet requires pyarrow: pip install pyarrow") from None
        try:
            self._system, root = fs.FileSystem.from_uri(os.path.expanduser(place))
        except (OSError, ArrowException) as error:
            raise Unavailable(f"service.ledger.parquet: {place} cannot be opened: {error}") from None
        self._root = root.rstrip("/")
        self._sums = fs.FileSelector(f"{self._root}/sums", allow_not_found=True)

    def put(self, name: str, content: bytes) -> None:
        """Store a file; readers see all of it or nothing."""
        path = f"{self._root}/{name}"
        if self._system.type_name == "local":
            private_folder(Path(path).parent)
            replace_file(Path(path), content)
            return
        with self._system.open_output_stream(path) as file:
            file.write(content)

    def get(self, name: str) -> bytes:
        """Return a file's content, which is empty if there is no such file."""
        try:
            with self._system.open_input_stream(f"{self._root}/{name}") as file:
                return bytes(file.read())
        except FileNotFoundError:
            return b""

    def fetch_sums(self, folder: Path) -> None:
        """Copy the sums and plans to a folder, unless it has them as they are."""

        def fetch(found: Any) -> None:
            path = folder / found.base_name
            if not path.exists() or (path.stat().st_mtime_ns, path.stat().st_size) != (found.mtime_ns, found.size):
                with self._system.open_input_stream(found.path) as file:
                    replace_file(path, file.read())
                os.utime(path, ns=(found.mtime_ns, found.mtime_ns))

        private_folder(folder)
        endings = (SUMS, PLAN, UNWRITTEN)
        listed = [found for found in self._system.get_file_info(self._sums) if found.path.endswith(endings)]
        with ThreadPoolExecutor(DOWNLOADS) as pool:
            list(pool.map(fetch, listed))


def archive(folder: Path, place: str) -> None:
    """Copy to `place` what it lacks of the ledgers in a folder, those of killed writers too.

    Raises `OSError` where that fails, and `Unavailable` for damaged ledgers, after the others were copied.
    """
    store, lock = Store(place), os.open(folder, os.O_RDONLY)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX)
        # Markers come first, because the progress cannot be saved on a full disk.
        for path in folder.glob(f"*{UNWRITTEN}"):
            store.put(f"sums/{path.name}", b"")

        progress, damaged = Progress(folder, place), []
        for path in (*folder.glob(f"*{PLAN}"), *sorted(folder.glob(f"*{SUMS}"))):
            if not progress.has(path):
                facts = path.stat()
                store.put(f"sums/{path.name}", path.read_bytes())
                progress.note(path, 0, facts)
        for ledger in ledgers_of(files_in(folder), folder, skips_others=True):
            try:
                _copy_lines(ledger, store, progress)
            except CoeError as error:
                damaged.append(str(error))
    finally:
        os.close(lock)
    if damaged:
        raise Unavailable("; ".join(damaged))


def _copy_lines(ledger: StoredLedger, store: Store, progress: Progress) -> None:
    new = [number for number, path in ledger.lines.items() if not progress.has(path)]
    for part in ledger.parts(min(new)) if new else ():
        facts, done = part.path.stat(), progress.records(part.path)
        records = part.records(skip=done)
        while batch := list(islice(records, BATCH)):
            for folder, content in _as_parquet(batch, ledger):
                store.put(f"{folder}/{ledger.name}-{part.records_before + done:012d}.parquet", content)
            done += len(batch)
            progress.note(part.path, done)
        progress.note(part.path, done, facts)


def _as_parquet(records: Sequence[Record], ledger: StoredLedger) -> Iterator[tuple[str, bytes]]:
    """Folder and content of a file for each kind of record and each day."""
    import pyarrow as pa
    from pyarrow import parquet

    types = {str: pa.string(), int: pa.int64(), float: pa.float64(), bool: pa.bool_()}
    instant = {kind: next(name for name in INSTANTS if hasattr(kind, name)) for kind in TABLES}
    grouped: dict[tuple[Any, float], list[Record]] = defaultdict(list)
    for record in records:
        grouped[type(record), getattr(record, instant[type(record)]) // DAY_S].append(record)
    origin = {"plan": ledger.header.plan_fingerprint, "cluster": ledger.cluster, "ledger": ledger.name}
    for (kind, day), rows in grouped.items():
        fields = enumerate(get_type_hints(kind).items())
        columns = {name: pa.array([row[n] for row in rows], types[hint]) for n, (name, hint) in fields}
        time = pa.array((columns[instant[kind]].to_numpy() * 1e6).astype("int64"), pa.timestamp("us", "UTC"))
        same = {**origin, "weight": ledger.header.one_in if kind in SAMPLED else 1}
        table = pa.table({"time": time, **columns, **{name: pa.repeat(v, len(rows)) for name, v in same.items()}})
        content = pa.BufferOutputStream()
        parquet.write_table(table, content, compression="zstd")
        yield f"{TABLES[kind]}/day={datetime.fromtimestamp(day * DAY_S, UTC):%Y-%m-%d}", content.getvalue().to_pybytes()


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    try:
        archive(Path(sys.argv[1]), sys.argv[2])
    except (OSError, CoeError) as failure:
        sys.exit(str(failure))
