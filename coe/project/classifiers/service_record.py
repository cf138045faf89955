"""The record of a service, which all clones of its project share: releases, pin, measurements and rounds.

It has no rows. It is kept beside the ledger, on the head node and in the ledger's store, and `.coe` caches it.
A command first merges all copies, and then writes the result back, which also restores the record to a new cluster.
"""

from __future__ import annotations

import io
import json
import logging
import os
import socket
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from coe.deploy.local_cluster import default_address
from coe.deploy.reachability import require_answer
from coe.errors import CoeError, check_version
from coe.project.cache import file_digest
from coe.project.classifiers.shared_results import (
    SharedResults,
    adopt_results,
    collect_results,
    restore_live_plan,
)
from coe.project.folder import Notify, ProjectFolder, locked
from coe.project.history import HISTORY_VERSION, SAMPLES, History, Release, read_history, write_history
from coe.project.layout import LAST_PIN
from coe.project.ledgers import read_from_store, write_to_store
from coe.project.on_cluster import SERVED
from coe.project.release_files import is_stored, store_file, stored_path
from coe.project.rounds import Rounds, merge_rounds, read_rounds
from coe.project.running import running
from coe.storage import files
from coe.storage.versioned import read_fields, write_fields
from coe.types import FrozenModel

if TYPE_CHECKING:
    from coe.deploy.head_folder import HeadFolder

log = logging.getLogger("coe")

DOCUMENT = "record.json"
MAX_SHARED_BYTES = 500 * 2**20
"""The size of one release's files on the head node. Larger ones stay with the clone that deployed them."""


class ServiceRecord(FrozenModel):
    """One copy of the record."""

    version: int = HISTORY_VERSION
    history: History = History(is_local=False)
    rounds: Rounds = Rounds()
    results: SharedResults = SharedResults()


class SharedRecord:
    """Keeps a project's `.coe` and the service's copies in step. A copy that cannot be read is never overwritten.

    Args:
        project: The project.
        head: The record's folder on the head node, if there is a cluster.
        store: The ledger's store, if there is one.
        notify: Receives warnings.

    Attributes:
        has_new_measurements: Whether `pull` has brought measurements that no check in this folder has shown.
    """

    def __init__(
        self,
        project: ProjectFolder,
        head: HeadFolder | None = None,
        store: str | None = None,
        notify: Notify = log.warning,
    ) -> None:
        self.has_new_measurements = False
        self._project = project
        self._head = head
        self._store = store
        self._notify = notify
        self._is_merged = False
        self._on_head: ServiceRecord | None = None
        self._in_store: ServiceRecord | None = None

    def pull(self) -> None:
        """Merge the service's copies into `.coe`."""
        if self._head is not None:
            with self._tolerating("read on the head node"):
                content = io.BytesIO()
                self._head.download(DOCUMENT, content)
                self._on_head = _parse(content.getvalue(), f"{record_folder(self._project)}/{DOCUMENT}")

        if self._store is not None:
            with self._tolerating(f"read in {self._store}"):
                self._in_store = _parse(read_from_store(self._store, self._name_in_store), self._name_in_store)

        with self._tolerating("merged into .coe"):
            for copy in filter(None, (self._on_head, self._in_store)):
                self._merge(copy)

            self._is_merged = self._on_head is not None or self._in_store is not None
            restore_live_plan(self._project, self._find_file)

    def publish(self) -> None:
        """Write the state of `.coe` to the service's copies."""
        if not self._is_merged:
            return

        with self._tolerating("published"):
            self._publish()

    def _publish(self) -> None:
        cache = self._project.cache
        history = read_history(cache, is_local=False)
        results, student_files = collect_results(self._project)
        shared = history.model_copy(update={"obeys_pin": False})  # each clone decides this for itself
        record = ServiceRecord(history=shared, rounds=read_rounds(cache), results=results)
        content = record.model_dump_json().encode()

        if history.is_pinned_here:
            write_fields(cache.path(LAST_PIN), {"pinned_s": history.pinned_s})

        self._share_files(student_files.items())
        if self._head is not None and self._on_head not in (None, record):
            with self._tolerating("written on the head node"):
                self._head.upload(DOCUMENT, io.BytesIO(content))
                self._head.delete(self._head.names() - {DOCUMENT, *history.used_files, *results.used_files})
                self._on_head = record

        if self._store is not None and self._in_store not in (None, record):
            with self._tolerating(f"written to {self._store}"):
                write_to_store(self._store, self._name_in_store, content)
                self._in_store = record

    def share_release(self, release: Release) -> None:
        """Copy the files of a release that is being deployed to the head node, without the self-check's rows."""
        shared = (sha256 for name, sha256 in release.files.items() if name != SAMPLES)
        self._share_files((sha256, stored_path(self._project.cache, sha256)) for sha256 in shared)

    def fetch_release(self, release: Release) -> list[str]:
        """Bring a release's files into `.coe`, and return the names of those that cannot be had."""
        return [name for name, sha256 in release.files.items() if self._find_file(name, sha256) is None]

    def _merge(self, copy: ServiceRecord) -> None:
        cache = self._project.cache
        history = read_history(cache, is_local=False)

        # The services of several regions may share a store, but must not roll back to each other's releases.
        is_ours = copy is self._on_head or not history.releases or history.shares_release_with(copy.history)
        obeys_pin = history.is_pinned_here or self._project.file.service.shared_pin
        merged = history.merged(copy.history)
        merged = merged.model_copy(update={"obeys_pin": obeys_pin or merged.pinned is None})

        if is_ours and merged != history:
            if not history.releases and self._has_held_pin(merged):
                self._notify("warning: .coe/releases was deleted, which ends the service's pin for every clone")
                merged = merged.without_pin()
            write_history(cache, merged)

        merge_rounds(cache, copy.rounds)
        self.has_new_measurements |= adopt_results(cache, copy.results)

    def _has_held_pin(self, history: History) -> bool:
        """Return whether this folder once had a history's pin, which distinguishes it from a fresh clone."""
        path = self._project.cache.path(LAST_PIN)
        return path.exists() and read_fields(path)["pinned_s"] == history.pinned_s

    def _find_file(self, name: str, sha256: str) -> Path | None:
        """Return an intact copy of a file in `.coe`, after taking it from the project or the head node if necessary."""
        cache = self._project.cache
        path = stored_path(cache, sha256)
        if is_stored(cache, sha256):
            return path

        original = self._project.folder / name
        if original.is_file() and file_digest(original) == sha256:
            store_file(cache, original)
        elif (head := self._head) is not None:
            with self._tolerating("read on the head node"):
                files.write_atomically(path, lambda file: head.download(sha256, file))

        if is_stored(cache, sha256):
            return path
        path.unlink(missing_ok=True)
        return None

    def _share_files(self, paths: Iterable[tuple[str, Path]]) -> None:
        if self._head is None or self._on_head is None:
            return

        with self._tolerating("written on the head node"):
            present = self._head.names()
            total_bytes = 0
            for sha256, path in sorted(paths, key=lambda entry: entry[1].stat().st_size):
                total_bytes += path.stat().st_size
                if sha256 not in present and total_bytes <= MAX_SHARED_BYTES:
                    with path.open("rb") as file:
                        self._head.upload(sha256, file)

    @property
    def _name_in_store(self) -> str:
        return f"record/{self._project.name}.json"

    @contextmanager
    def _tolerating(self, action: str) -> Iterator[None]:
        try:
            yield
        except (OSError, ValueError, CoeError) as error:
            self._notify(_warning(action, error))


_open_records: dict[Path, SharedRecord] = {}
"""The records that this process has locked, by their projects' folders."""


def is_record_open(project: ProjectFolder) -> bool:
    """Return whether this call is a part of a command that has merged the record, and will publish it."""
    return project.folder.resolve() in _open_records


def record_folder(project: ProjectFolder) -> str:
    """Return the record's folder on the head node."""
    return f"~/.coe/{project.name}/record"


@contextmanager
def locked_record(
    project: ProjectFolder, purpose: str, notify: Notify, *, has_cluster: bool = True, waits: bool = True
) -> Iterator[SharedRecord]:
    """Lock the project and its service, merge the record into `.coe`, and publish the changes afterward.

    Args:
        project: The project.
        purpose: The command, which waiting ones show.
        notify: Receives warnings, and the name of a command that this one waits for.
        has_cluster: Whether this process is connected to the service's cluster. Otherwise only the store has a copy.
        waits: Whether to wait for the service's lock. Otherwise a locked record is only read.
    """
    with ExitStack() as stack:
        stack.enter_context(locked(project, purpose))
        key = project.folder.resolve()
        if key in _open_records:
            yield _open_records[key]
            return

        head = stack.enter_context(_open_head(project)) if has_cluster else None
        is_writer = head is None or _lock(head, purpose, notify, waits=waits)

        record = SharedRecord(project, head, project.file.service.ledger.parquet, notify)
        record.pull()
        if is_writer:
            stack.callback(record.publish)

        _open_records[key] = record
        stack.callback(_open_records.pop, key)
        yield record


@contextmanager
def shared_record(
    project: ProjectFolder, purpose: str, notify: Notify = log.warning, *, waits: bool = True
) -> Iterator[SharedRecord]:
    """Connect to the service's cluster if it has one that answers, and enter `locked_record`."""
    with ExitStack() as stack:
        has_cluster = False
        if (address := _service_address(project)) is not None:
            with suppress(Exception):  # Ray has many errors of its own. The command reports them with the ledger.
                require_answer(address)
                from coe.deploy.connection import connected  # imports Ray

                stack.enter_context(connected(address))
                has_cluster = True

        yield stack.enter_context(locked_record(project, purpose, notify, has_cluster=has_cluster, waits=waits))


def _service_address(project: ProjectFolder) -> str | None:
    if (state := running(project)) is not None:
        return state.address if state.where == "cluster" else None

    is_on_this_machine = Path(record_folder(project)).expanduser().parent.exists()
    may_be_deployed = is_on_this_machine or project.cache.path(SERVED).exists() or "RAY_ADDRESS" in os.environ
    return default_address() if may_be_deployed else None


@contextmanager
def _open_head(project: ProjectFolder) -> Iterator[HeadFolder]:
    from coe.deploy.head_folder import head_folder  # imports Ray

    with head_folder(record_folder(project)) as head:
        yield head


def _lock(head: HeadFolder, purpose: str, notify: Notify, *, waits: bool) -> bool:
    """Take the service's lock, and return whether this command may publish."""
    holder = f"`{purpose}` (process {os.getpid()} on {socket.gethostname()})"
    try:
        if not waits:
            return head.try_lock(holder)
        head.lock(holder, notify)
    except OSError as error:  # The head's disk may be read-only, and the store can still have its copy.
        notify(_warning("locked on the head node", error))
    return True


def _parse(content: bytes, place: str) -> ServiceRecord:
    if not content:
        return ServiceRecord()

    try:
        fields = json.loads(content)
        check_version(place, fields.get("version"), HISTORY_VERSION)
        return ServiceRecord.model_validate(fields)
    except (ValueError, AttributeError):
        raise ValueError(f"{place} is damaged; delete it, and the next deployment restores it from .coe") from None


def _warning(action: str, error: Exception) -> str:
    return f"warning: the service's record cannot be {action}, so clones may differ in their releases and pin: {error}"
