"""TensorRT's built engines on this machine's disk, which save a replica minutes when it starts again.

ONNX Runtime does not notice that cached engines are outdated, and does not write them atomically. So each combination
of graph, libraries and GPU has its own folders, and each folder is used by one session at a time.
"""

from __future__ import annotations

import hashlib
import itertools
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from filelock import FileLock, Timeout

from coe.io.storage.permissions import private_folder
from coe.io.storage.user_folders import cache_path


class EngineCache:
    """A folder of engines that is reserved until this object is released.

    Args:
        graph: The ONNX file.
        settings: Everything else that an engine depends on.

    Raises:
        OSError: The folder cannot be created.
    """

    def __init__(self, graph: Path, settings: Sequence[object]) -> None:
        parent = cache_path("tensorrt") / _fingerprint(graph, settings)
        for number in itertools.count():
            self._folder = private_folder(parent / str(number))
            self._lock = FileLock(self._folder / ".lock", thread_local=False)  # its finalizer releases it
            with suppress(Timeout):
                self._lock.acquire(blocking=False)
                break

    @property
    def provider_options(self) -> dict[str, str]:
        """The options of ONNX Runtime's TensorRT provider that use this folder."""
        return {"trt_engine_cache_enable": "True", "trt_engine_cache_path": str(self._folder)}

    def clear_if_damaged(self, error: Exception) -> None:
        """Delete the engines if an error says that one is unreadable, as after a crash while it was written."""
        if "deserialize" in str(error).lower():
            for path in (*self._folder.glob("*.engine"), *self._folder.glob("*.profile")):
                path.unlink(missing_ok=True)


class CachedSession:
    """A session that keeps its `EngineCache` reserved. It reads and builds engines in `run`."""

    def __init__(self, session: Any, cache: EngineCache) -> None:
        self._session = session
        self._cache = cache

    def __getattr__(self, name: str) -> Any:
        return getattr(self._session, name)

    def run(self, *args: Any, **kwargs: Any) -> Any:
        """Call the session's `run`."""
        try:
            return self._session.run(*args, **kwargs)
        except Exception as error:  # ONNX Runtime's exceptions have no other common base class
            self._cache.clear_if_damaged(error)
            raise


def _fingerprint(graph: Path, settings: Sequence[object]) -> str:
    digest = hashlib.sha256(repr((graph.name, *settings)).encode())
    for path in (graph, graph.with_name(f"{graph.name}.data"), graph.with_name(f"{graph.name}_data")):
        if path.is_file():
            with path.open("rb") as file:
                digest.update(hashlib.file_digest(file, "sha256").digest())
    return digest.hexdigest()[:20]
