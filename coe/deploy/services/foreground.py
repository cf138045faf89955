"""The service of a `serve run` that has started its own Ray, which no other process can connect to."""

from __future__ import annotations

from contextlib import suppress

import psutil

from coe.io.storage.versioned import read_fields, write_fields
from coe.project.cache import ProjectCache
from coe.types import FrozenModel

FOREGROUND = "foreground.json"


class Foreground(FrozenModel):
    """A service that ends with a process.

    Attributes:
        url: Its base URL.
        pid: The process.
        started_s: The start of that process, since its ID may be reused.
    """

    url: str
    pid: int
    started_s: float

    def __str__(self) -> str:
        return f"`serve run` (process {self.pid}) is serving this project at {self.url}/"

    @property
    def how_to_stop(self) -> str:
        """The way to end it, as part of a sentence."""
        return f"press Ctrl-C there, or run `kill -INT {self.pid}`"


def record_foreground(cache: ProjectCache, url: str) -> None:
    """Record that this process serves the project."""
    process = psutil.Process()
    service = Foreground(url=url, pid=process.pid, started_s=process.create_time())
    write_fields(cache.path(FOREGROUND), service.model_dump())


def find_foreground(cache: ProjectCache) -> Foreground | None:
    """Return the recorded service if its process is still running."""
    with suppress(OSError, ValueError, psutil.Error):
        service = Foreground.model_validate(read_fields(cache.path(FOREGROUND)))
        process = psutil.Process(service.pid)
        if process.status() != psutil.STATUS_ZOMBIE and abs(process.create_time() - service.started_s) < 2:
            return service
    return None
