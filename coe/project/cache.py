"""The `.coe` folder, which caches a project's results together with the fingerprints of their inputs.

The manifest, `made.json`, records each file's own hash and the fingerprints of its inputs. A file that was edited,
truncated or copied from elsewhere does not match its entry, so it is recomputed instead of being trusted. Each entry
has a version, which also covers a small result that has none of its own.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, cast

from pydantic import TypeAdapter, ValidationError

from coe.errors import CoeError, InvalidInput, Problem, check_version
from coe.io.storage import files
from coe.io.storage.permissions import PRIVATE, private_folder
from coe.io.storage.versioned import VERSION
from coe.project.lock import LockState, hold_lock, try_lock
from coe.project.reading import lock_reader
from coe.project.services import Service, read_index
from coe.project.store_entries import ENTRIES, MANIFEST, entry_of, is_per_service
from coe.types.fingerprints import fingerprint_of
from coe.types.notes import Note, dump_notes, load_notes
from coe.utils.release import release_id

FOLDER = PRIVATE
RESULTS = "results"

_STALE = object()


Fingerprints = Mapping[str, str]
"""The fingerprint of each input of a result, by the input's name."""


class ProjectCache:
    """The cached results of one project.

    Reading takes no lock. How a file is written follows from its role in `coe.project.store_entries`: a cache is
    skipped if the project is busy or cannot be written, and anything else waits for the lock.
    """

    service: Service | None = None
    """The service whose records `path` returns. None stands for the first one."""

    def __init__(self, project: Path) -> None:
        self.folder = project / FOLDER
        # One command needs most results several times, so their values stay in memory: name -> (key, value).
        self._loaded: dict[str, tuple[object, Any]] = {}

        if not self.folder.exists():
            return
        if not self.folder.is_dir():
            rule = "is a file, but coe needs this name for its cache folder"
            raise InvalidInput(Problem(str(self.folder), rule, remedy="rename it"))
        private_folder(self.folder)

    def path(self, name: str) -> Path:
        """Return the path of a file in `.coe`. It must be declared in `coe.project.store_entries`."""
        entry_of(name)
        return (self._service_folder if is_per_service(name) else self.folder) / name

    @property
    def lasting(self) -> ProjectCache:
        """The cache that outlasts the command. That is this one, except in a what-if."""
        return self

    @property
    def _service_folder(self) -> Path:
        return self.folder if self.service is None else self.folder / self.service.subfolder

    def for_service(self, service: Service | None) -> ProjectCache:
        """Return the same folder, with the records of another service."""
        cache = ProjectCache(self.folder.parent)
        cache.service = service
        return cache

    def for_each_service(self) -> list[ProjectCache]:
        """Return `for_service` for all services that have records here."""
        further = [service for service in read_index(self.folder).services if service.subfolder]
        return [self.for_service(service) for service in (None, *further)]

    def make_folder(self) -> None:
        """Create the folder, private to its owner and ignored by git, since it may hold a cluster's token."""
        private_folder(self._service_folder)
        gitignore = self.folder / ".gitignore"
        if not gitignore.exists():
            files.write_text(gitignore, "*\n")

    def get[T](
        self,
        name: str,
        inputs: Fingerprints,
        *,
        compute: Callable[[], T],
        read: Callable[[Path], T],
        write: Callable[[Path, T], object],
        survives_upgrade: bool = False,
    ) -> T:
        """Return a cached result, after computing and storing it if it is missing or stale.

        Args:
            name: The file's path within the cache.
            inputs: The fingerprints of everything that the result depends on.
            compute: Computes the result.
            read: Reads the result from its file.
            write: Writes the result to its file.
            survives_upgrade: See `is_fresh`.
        """
        path = self.path(name)
        loaded = self._loaded.get(name)
        if loaded is not None and loaded[0] == (_file_state(path), inputs):
            return cast(T, loaded[1])

        value = self._read_fresh(name, inputs, read, survives_upgrade=survives_upgrade)
        if value is _STALE:
            self.prepare_write(name)
            result = value = compute()
            self.store(name, inputs, lambda path: write(path, result))

        self._loaded[name] = ((_file_state(path), inputs), value)
        return cast(T, value)

    def get_json[T](self, name: str, inputs: Fingerprints, kind: Any, compute: Callable[[], T]) -> T:
        """Return `get` for a value of the type `kind`, which pydantic converts from and to JSON."""
        adapter: TypeAdapter[T] = TypeAdapter(kind)
        return self.get(
            name,
            inputs,
            compute=compute,
            read=lambda path: adapter.validate_json(files.read_text(path)),
            write=lambda path, result: files.write_text(path, adapter.dump_json(result, by_alias=True).decode()),
        )

    def get_notes(self, name: str, inputs: Fingerprints, compute: Callable[[], Iterable[Note]]) -> list[Note]:
        """Return `get_json` for notes."""
        return load_notes(self.get_json(name, inputs, list[dict[str, Any]], lambda: dump_notes(compute())))

    def get_result[T](self, name: str, kind: Any, arguments: object, compute: Callable[[], T]) -> T:
        """Return `get_json` for a pure function, which only saves time.

        `arguments` are the complete values that it reads, so a field that is added to one of them counts too.
        """
        return self.get_json(*result_key(name, arguments), kind, compute)

    def _read_fresh(
        self, name: str, inputs: Fingerprints, read: Callable[[Path], object], *, survives_upgrade: bool
    ) -> object:
        path = self.path(name)
        state = _file_state(path)
        if self.is_fresh(name, inputs, survives_upgrade=survives_upgrade):
            with suppress(CoeError, ValidationError):  # another release may have written the file
                result = read(path)
                if _file_state(path) == state:  # no other process has replaced it
                    return result
        return _STALE

    def forget_loaded(self) -> None:
        """Discard the results in memory."""
        self._loaded.clear()

    def record_states(self) -> list[object]:
        """Return a value that changes with every record that plans are made from."""
        names = (name for entry in ENTRIES if entry.role == "record" and entry.is_drafted for name in entry.paths)
        return [_file_state(self.folder / name) for name in names if name != MANIFEST]  # caches change that too

    def is_fresh(self, name: str, inputs: Fingerprints, *, survives_upgrade: bool = False) -> bool:
        """Return whether a file is intact and was computed from these inputs.

        Args:
            name: The file's path within the cache.
            inputs: The current fingerprints of its inputs.
            survives_upgrade: Accept a file that another release wrote. This suits measurements. Other results are
                stale after any change to the code of `coe`, which may compute something else from the same inputs.
        """
        recorded = self.recorded_inputs(name)
        if not recorded:
            return False
        release = recorded.get("coe", "") if survives_upgrade else release_id()
        return recorded == {**inputs, "coe": release}

    def adopt(self, name: str, inputs: Fingerprints, *, despite: str) -> None:
        """Record a file of another release as this release's result, if at most one of its inputs has changed.

        Args:
            name: The file's path within the cache.
            inputs: The current fingerprints of its inputs.
            despite: The input that the upgrade itself may have changed.
        """
        recorded = self.recorded_inputs(name)
        if not recorded or recorded.get("coe") == release_id():
            return

        if self.is_fresh(name, {**inputs, despite: recorded.get(despite, "")}, survives_upgrade=True):
            self.store(name, inputs, write=lambda _: None)

    def recorded_inputs(self, name: str) -> Fingerprints:
        """Return the fingerprints that a file was computed from. They are empty if it is missing or was modified."""
        entry = self._read_manifest().get(name)
        path = self.path(name)
        if not isinstance(entry, dict) or not path.is_file() or entry.get("sha256") != file_digest(path):
            return {}

        check_version(str(path), entry.get("version"), VERSION)
        return dict(entry.get("inputs") or {})

    def prepare_write(self, name: str) -> None:
        """Lock the project unless a file is a cache. Call this before expensive work, as a reader may start over."""
        if entry_of(name).role != "cache":
            lock_reader(self.folder)

    def store(self, name: str, inputs: Fingerprints, write: Callable[[Path], object]) -> None:
        """Write a file and record its inputs."""
        if entry_of(name).role != "cache":
            lock_reader(self.folder)
            self._write(name, inputs, write)
            return

        with suppress(OSError, CoeError), try_lock(self.folder) as state:
            if state is not LockState.BUSY:
                self._write(name, inputs, write)

    def _write(self, name: str, inputs: Fingerprints, write: Callable[[Path], object]) -> None:
        self.make_folder()
        path = self.path(name)
        private_folder(path.parent)

        with hold_lock(self.folder, "coe"):
            write(path)

            # The manifest comes second, so that an interrupted run leaves no file that looks valid.
            entry = {"version": VERSION, "inputs": {**inputs, "coe": release_id()}, "sha256": file_digest(path)}
            manifest = self._read_manifest() | {name: entry}
            files.write_text(self.path(MANIFEST), json.dumps(manifest, indent=1) + "\n")

    def store_text(self, name: str, inputs: Fingerprints, text: str) -> None:
        """Write a text file and record its inputs."""
        self.store(name, inputs, lambda path: files.write_text(path, text))

    def read_json(self, name: str) -> Any:
        """Return the content of a JSON file, without checking that it is fresh."""
        return json.loads(files.read_text(self.path(name)))

    def _read_manifest(self) -> dict[str, object]:
        try:
            manifest = json.loads(self.path(MANIFEST).read_text(encoding="utf-8"))
        except OSError, ValueError:
            return {}
        return manifest if isinstance(manifest, dict) else {}


def result_key(name: str, arguments: object) -> tuple[str, Fingerprints]:
    """Return the file and the inputs of `ProjectCache.get_result`."""
    return f"{RESULTS}/{name}.json", {"values": fingerprint_of(arguments)}


def _file_state(path: Path) -> tuple[int, int] | None:
    """Return a file's modification time and size, or None if it is missing."""
    try:
        status = path.stat()
    except OSError:
        return None
    return status.st_mtime_ns, status.st_size


def file_digest(path: Path) -> str:
    """Return the SHA-256 of a file's content."""
    with open(path, "rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def digest(*parts: object) -> str:
    """Return the SHA-256 of some values, each converted with `str`."""
    return hashlib.sha256("\0".join(map(str, parts)).encode()).hexdigest()
