"""The accelerators that Ray has given a server: their free memory, and turns for servers that share one."""

from __future__ import annotations

import math
import os
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import quote

from filelock import FileLock, Timeout

VISIBLE_ENV = "CUDA_VISIBLE_DEVICES"


def given_cards(gpus: float) -> str:
    """The cards of a server that needs so many, as ``0,1``: Ray's choice, and without Ray the first ones."""
    count, visible = math.ceil(gpus), os.environ.get(VISIBLE_ENV) or os.environ.get("HIP_VISIBLE_DEVICES")
    return ",".join(visible.split(",")[:count] if visible else map(str, range(count)))


def free_share(cards: str) -> float | None:
    """The free part of the memory of the fullest card; None where `nvidia-smi` does not tell."""
    if not cards:
        return None
    query = ["nvidia-smi", f"--id={cards}", "--query-gpu=memory.free,memory.total", "--format=csv,noheader,nounits"]
    try:
        lines = subprocess.run(query, capture_output=True, text=True, check=True, timeout=30).stdout.splitlines()
        return min(float(free) / float(total) for free, total in (line.split(",") for line in lines))
    except OSError, subprocess.SubprocessError, ValueError:  # cards that share the machine's memory say [N/A]
        return None


@contextmanager
def turn_on(card: str, wait: Callable[[], None]) -> Iterator[None]:
    """A block in which no other server starts on this card: vLLM measures the free memory while it starts.

    wait: is called while another one has the turn.
    """
    path = Path(tempfile.gettempdir()) / f"coe-{os.getuid()}-card-{quote(card, safe='')}.lock"
    lock = FileLock(path, mode=0o600, blocking=False)
    while not lock.is_locked:
        try:
            lock.acquire()
        except Timeout:
            wait()

    try:
        yield
    finally:
        lock.release()
