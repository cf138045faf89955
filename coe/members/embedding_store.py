"""A store of text embeddings, so that an encoder reads each text once, for all its students and in all later checks.

Encoders use it only within `storing_embeddings`, never while they are served or timed. A file holds the hashes of some
texts and their embeddings, unrounded. It is named after the encoder's files, and after the libraries and the CPU
that ran them, because those change the last digits.
"""

from __future__ import annotations

import hashlib
import time
import uuid
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import lru_cache
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from coe.errors import CoeError
from coe.io.storage import files
from coe.io.storage.permissions import private_folder
from coe.members.devices.local_hardware import cpu_name

VERSION = 1
"""The version of the files, and of the way in which encoders compute an embedding."""
WRITE_INTERVAL_S = 10.0
"""An interrupted run loses at most about this much work."""
STEP_TEXTS = 256
"""The most texts that are embedded between two chances to write."""
LIBRARIES = ("tokenizers", "onnxruntime", "onnxruntime-gpu", "torch", "transformers")

Vectors = NDArray[np.float32]
Embeddings = dict[bytes, Vectors]
"""Embeddings by the hashes of their texts."""
Progress = Callable[[int, int], None]
"""Receives the texts that a long call of `embed` has computed, and their total."""


class EncoderId(NamedTuple):
    """Digests of what an embedding depends on: the encoder itself, and what runs it."""

    model: str
    runtime: str

    @classmethod
    def of(cls, paths: Iterable[Path], *settings: object) -> EncoderId:
        """Return the id of an encoder with these files and settings, in this process."""
        contents = map(_file_digest, sorted(paths))
        return cls(_digest(*contents, *settings), _digest(VERSION, cpu_name(), *map(_installed_version, LIBRARIES)))


class EmbeddingStore:
    """The embeddings in a folder. It only saves time, so a damaged file or a read-only folder is no error."""

    def __init__(self, folder: Path, progress: Progress | None = None) -> None:
        self._folder = folder
        self._progress = progress
        self._known: dict[EncoderId, Embeddings] = {}
        self._unwritten: dict[EncoderId, Embeddings] = {}
        self._next_write_s = time.monotonic() + WRITE_INTERVAL_S

    def embed(self, encoder: EncoderId, texts: Sequence[str], compute: Callable[[list[int]], Vectors]) -> Vectors:
        """Return the embeddings of some texts. `compute` receives the positions of those that are not stored."""
        if encoder not in self._known:
            self._known[encoder] = _read_files(self._folder.glob(f"{encoder.model}-{encoder.runtime}-*.npz"))
        known = self._known[encoder]

        keys = list(map(_text_key, texts))
        missing = list({key: position for position, key in enumerate(keys) if key not in known}.values())
        for start in range(0, len(missing), STEP_TEXTS):
            self._report(start, len(missing))
            positions = missing[start : start + STEP_TEXTS]
            new = dict(zip((keys[position] for position in positions), compute(positions), strict=True))
            known.update(new)
            self._unwritten.setdefault(encoder, {}).update(new)
            if time.monotonic() >= self._next_write_s:
                self.flush()

        self._report(len(missing), len(missing))
        return np.stack([known[key] for key in keys])

    def _report(self, done: int, total: int) -> None:
        if self._progress is not None and total > STEP_TEXTS:
            self._progress(done, total)

    def flush(self) -> None:
        """Write the new embeddings, and delete those that another runtime computed with the same encoders."""
        for encoder, embeddings in self._unwritten.items():
            with suppress(OSError, CoeError):
                prefix = f"{encoder.model}-{encoder.runtime}"
                self._write_file(prefix, embeddings)
                for path in self._folder.glob(f"{encoder.model}-*.npz"):
                    if not path.name.startswith(prefix):
                        path.unlink()

        self._unwritten = {}
        self._next_write_s = time.monotonic() + WRITE_INTERVAL_S

    def delete_all_but(self, texts: Iterable[str]) -> None:
        """Delete the written embeddings of all other texts."""
        paths = list(self._folder.glob("*.npz"))
        wanted = set(map(_text_key, texts)) if paths else set()

        for path in paths:
            embeddings = _read_files([path])
            kept = {key: vector for key, vector in embeddings.items() if key in wanted}
            if kept and len(kept) == len(embeddings):
                continue
            with suppress(OSError, CoeError):
                path.unlink()
                if kept:
                    self._write_file(path.name.rpartition("-")[0], kept)

    def _write_file(self, prefix: str, embeddings: Embeddings) -> None:
        keys = np.array(list(embeddings), dtype=np.bytes_)
        vectors = np.stack(list(embeddings.values()))

        path = private_folder(self._folder) / f"{prefix}-{uuid.uuid4().hex}.npz"
        files.write_atomically(path, lambda file: np.savez(file, version=VERSION, keys=keys, vectors=vectors))


_store: ContextVar[EmbeddingStore | None] = ContextVar("embedding_store", default=None)


def current_store() -> EmbeddingStore | None:
    """Return the store that encoders use now, if there is one."""
    return _store.get()


@contextmanager
def storing_embeddings(folder: Path, progress: Progress | None = None) -> Iterator[EmbeddingStore]:
    """Return a context in which encoders take their embeddings from a folder, and add the missing ones to it."""
    store = EmbeddingStore(folder, progress)
    token = _store.set(store)
    try:
        yield store
    finally:
        _store.reset(token)
        store.flush()


def _read_files(paths: Iterable[Path]) -> Embeddings:
    embeddings: Embeddings = {}
    for path in sorted(paths):
        # NumPy and zipfile raise many kinds of errors for a damaged file.
        with suppress(Exception), path.open("rb") as file, np.load(file) as arrays:
            embeddings |= dict(zip(arrays["keys"].tolist(), arrays["vectors"], strict=True))
    return embeddings


def _text_key(text: str) -> bytes:
    return hashlib.blake2b(text.encode(errors="surrogatepass"), digest_size=16).hexdigest().encode()


def _digest(*parts: object) -> str:
    return hashlib.sha256("\0".join(map(str, parts)).encode()).hexdigest()[:24]


def _file_digest(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


@lru_cache
def _installed_version(package: str) -> str:
    try:
        return version(package)
    except PackageNotFoundError:
        return ""
