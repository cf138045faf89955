"""The time that a replica has of a GPU that it shares.

Ray's fraction of a GPU is no partition: the processes that have work take equal turns on the whole device. So a replica beside
idle neighbours has all of it, whatever its share.
"""

from __future__ import annotations

import fcntl
import os
import tempfile
from pathlib import Path
from urllib.parse import quote

SLOTS = 8
"""The most replicas on one GPU."""


class GpuTurns:
    """A count of the busy replicas on one GPU. Each locks a byte of a common file while it works; a crash releases that."""

    def __init__(self, gpu: str) -> None:
        """gpu: names the device among those of this machine."""
        path = Path(tempfile.gettempdir()) / f"coe-{os.getuid()}-gpu-{quote(gpu, safe='')}.busy"
        self._file = os.open(path, os.O_CREAT | os.O_RDWR | os.O_NOFOLLOW, 0o600)
        self._at_start = 1

    def begin(self) -> None:
        """Count this process as busy."""
        self._at_start = self._busy()
        any(self._locks(slot) for slot in range(SLOTS))

    def end(self) -> float:
        """Count it as idle. Returns its part of the GPU since `begin`, by the numbers of busy replicas then and now."""
        return (1 / self._at_start + 1 / self._busy()) / 2

    def _busy(self) -> int:
        """The number of other processes that hold a byte, plus one. It releases those of this process."""
        others = 0
        for slot in range(SLOTS):
            others += not self._locks(slot)
            fcntl.lockf(self._file, fcntl.LOCK_UN, 1, slot)
        return min(SLOTS, others + 1)

    def _locks(self, slot: int) -> bool:
        try:
            fcntl.lockf(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, slot)
        except OSError:
            return False
        return True
