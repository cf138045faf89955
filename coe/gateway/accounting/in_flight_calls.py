"""Calls that a killed gateway made and could not record: they are counted in a file that survives it, so that none is lost.

The file has the number of calls that were begun. Those missing from the ledger were in flight, or had just ended: the provider
may have billed them, at an unknown price.
"""

from __future__ import annotations

import fcntl
import json
import logging
import mmap
import os
import struct
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path

from coe.errors import check_version
from coe.gateway import migrations
from coe.io.storage.permissions import private_mode
from coe.ledger.stored import files_in, ledgers_of

log = logging.getLogger("coe.gateway")

PAGE_BYTES = 4096
"""The file begins with a JSON header that has its version and the models' names, padded to whole pages; a count of 8 bytes for
each model follows."""
ENDING = ".calls"


class BegunCalls:
    """The counts of one gateway process. Its lock on the file shows that it is alive."""

    def __init__(self, ledger: Path, models: Sequence[str]) -> None:
        """ledger: the first file of the ledger that has the calls.   models: those with a count of their own; calls of others are
        counted with the last one."""
        self._path = ledger.with_suffix(ENDING)
        self._slots = {name: number for number, name in enumerate(models)}
        self._file = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_EXCL, private_mode(ledger.parent))
        fcntl.flock(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        header = json.dumps({"kind": "calls", "version": 1, "models": list(models)}).encode()
        header = header.ljust(_padded(len(header)))
        os.write(self._file, header + bytes(8 * len(models)))
        self._map = mmap.mmap(self._file, 0)
        self._counts = memoryview(self._map)[len(header) :].cast("q")

    def add(self, model: str) -> None:
        """Count a call that is about to be sent."""
        self._counts[self._slots.get(model, -1)] += 1

    def close(self) -> None:
        """Remove the file: the ledger is complete."""
        self._counts.release()
        self._map.close()
        self._path.unlink(missing_ok=True)
        os.close(self._file)


def left_behind(folder: Path) -> Iterator[tuple[str, str]]:
    """Fingerprint of the route, and the model, of each call that a killed gateway had not recorded. Each is returned once.

    A file that cannot be read is named in the log, and stays.
    """
    for path in sorted(folder.glob(f"*{ENDING}")):
        try:
            found = _unrecorded(path)
        except BlockingIOError:  # its gateway is alive
            continue
        except Exception as error:  # whatever a damaged file holds
            log.error("%s: calls of a killed gateway may be missing from the cost report: %s", path, error)
            continue
        yield from found


def is_alive(folder: Path) -> bool:
    """True while a gateway writes into this folder of ledgers."""
    for path in folder.glob(f"*{ENDING}"):
        with path.open("rb") as file:
            try:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                return True
    return False


def _unrecorded(path: Path) -> list[tuple[str, str]]:
    """The same for one file, which is removed. Raises `BlockingIOError` while its gateway is alive."""
    with path.open("r+b") as file:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        data = file.read()
        header, end = json.JSONDecoder().raw_decode(data.decode("latin-1")) if data else ([], 0)  # the JSON is ASCII
        header = migrations.calls_header(header)
        check_version(str(path), header.get("version"))
        names = header["models"]
        begun = dict(zip(names, struct.unpack_from(f"{len(names)}q", data, _padded(end)), strict=True))
        written: Counter[str] = Counter()
        fingerprint = ""
        for ledger in ledgers_of(
            [file for file in files_in(path.parent) if file.name.startswith(path.stem)], path.parent
        ):
            fingerprint = ledger.header.plan_fingerprint
            for each in (calls for hour in ledger.summed().tally.hours for calls in hour.calls.values()):
                written[each.member if each.member in begun else names[-1]] += each.calls
        path.unlink()
    return [(fingerprint, name) for name, count in begun.items() for _ in range(count - written[name])]


def _padded(size: int) -> int:
    """The bytes of whole pages that hold `size` bytes."""
    return -(-size // PAGE_BYTES) * PAGE_BYTES
