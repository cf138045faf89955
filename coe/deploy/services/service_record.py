"""The record of a service, which all clones of its project share: releases, pin, measurements and rounds.

It has no rows. The head node holds the master, and its lock orders the deployments. `.coe` and the ledger's store hold
backups. A backup gives back what a replaced head has lost, but what a backup lacks never leaves the master.
"""

from __future__ import annotations

import io
import json
import logging
import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING

from coe.deploy.services.ledgers import index_in_store, read_from_store, read_store_index, write_to_store
from coe.deploy.services.on_cluster import follow_environment, recall_named_service
from coe.deploy.services.refused_log import store_late_refusal
from coe.deploy.services.shared_results import (
    SharedResults,
    adopt_results,
    collect_results,
    restore_live_plan,
)
from coe.deploy.services.stop_requests import describe_process
from coe.errors import CoeError, check_version, command_application
from coe.io.storage import files
from coe.io.storage.migrations import migrate
from coe.project.cache import file_digest
from coe.project.folder import Notify, ProjectFolder, locked, service_name
from coe.project.history import HISTORY_VERSION, SAMPLES, History, Release, read_history, write_history
from coe.project.release_files import is_stored, store_file, stored_path
from coe.project.rounds import Rounds, merge_rounds, read_rounds
from coe.project.running import running
from coe.project.served_plan import SERVED
from coe.project.services import Service, ServiceIndex, add_to_index, on_nodes, read_index
from coe.serving.cluster.local_cluster import default_address
from coe.serving.cluster.reachability import is_reachable, require_answer
from coe.types import FrozenModel

if TYPE_CHECKING:
    from coe.deploy.head_folder import HeadFolder
    from coe.deploy.services.identity import Identity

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
        identity: The service, if there is a cluster.

    Attributes:
        has_new_measurements: Whether `pull` has brought measurements that no check in this folder has shown.
    """

    def __init__(
        self,
        project: ProjectFolder,
        head: HeadFolder | None = None,
        store: str | None = None,
        notify: Notify = log.warning,
        identity: Identity | None = None,
    ) -> None:
        self.identity = identity
        self.has_new_measurements = False
        self._project = project
        self._head = head
        self._store = store
        self._notify = notify
        self._is_merged = False
        self._on_head: ServiceRecord | None = None
        self._in_store: ServiceRecord | None = None
        self._store_index = ServiceIndex()
        self._store_subfolder = ""

    def pull(self) -> None:
        """Merge the service's copies into `.coe`."""
        if self._head is not None and self.identity is not None:
            with self._tolerating("read on the head node"):
                content = io.BytesIO()
                self._head.download(DOCUMENT, content)
                self._on_head = _parse(content.getvalue(), f"{self.identity.service.record_folder}/{DOCUMENT}")

        if self._store is not None:
            with self._tolerating(f"read in {self._store}"):
                self._locate_in_store()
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
        record = ServiceRecord(history=history, rounds=read_rounds(cache), results=results)
        content = record.model_dump_json().encode()

        self._share_files(student_files.items())
        if self._head is not None and self._on_head not in (None, record):
            with self._tolerating("written on the head node"):
                self._head.upload(DOCUMENT, io.BytesIO(content))
                self._head.delete(self._head.names() - {DOCUMENT, *history.used_files, *results.used_files})
                self._on_head = record

        if self._store is not None and self._in_store is not None:
            with self._tolerating(f"written to {self._store}"):
                self._register_in_store(self._store)
                if self._in_store != record:
                    write_to_store(self._store, self._name_in_store, content)
                    self._in_store = record

    def stop_requester(self) -> str:
        """Return the command of another clone that wants to end this one's update, or an empty string."""
        return "" if self._head is None else self._head.stop_requester()

    def _locate_in_store(self) -> None:
        """Find the service's record among those that share the store."""
        cache = self._project.cache
        index = self._store_index = read_store_index(self._project, service_name(self._project))

        # A fresh clone without a cluster must remember whose record it has read.
        is_fresh = cache.service is None and not cache.path(SERVED).exists() and not read_index(cache.folder).services
        if is_fresh and (recalled := index.recall(self._project.name, None)) is not None:
            cache.service = recalled.model_copy(update={"subfolder": ""})
            add_to_index(cache.folder, cache.service)

        service = cache.service
        if service is None or not service.id:
            return

        entry = index.find(service, is_reachable, () if self.identity is None else self.identity.others)
        free = index.free_subfolder(service, may_be_first=not service.is_additional)
        self._store_subfolder = free if entry is None else entry.subfolder

    def _register_in_store(self, store: str) -> None:
        service = self._project.cache.service
        if service is None or self.identity is None or (self.identity.served is None and not service.deployed_s):
            return

        service = service.without_local_fields()
        if service.model_copy(update={"subfolder": self._store_subfolder}) in self._store_index.services:
            return

        # The store has no lock, and another cluster may have taken the place since `pull`.
        self._locate_in_store()
        entry = service.model_copy(update={"subfolder": self._store_subfolder})
        self._store_index = self._store_index.with_service(entry)
        write_to_store(store, index_in_store(service.project), self._store_index.to_bytes())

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

        # A record that the store's index does not list may be that of any cluster's service.
        is_indexed = any(entry.subfolder == self._store_subfolder for entry in self._store_index.services)
        is_identified = copy is self._on_head or (is_indexed and cache.service is not None and bool(cache.service.id))
        is_ours = is_identified or not history.releases or history.shares_release_with(copy.history)
        if not is_ours and is_indexed:
            self._in_store = None  # another service's, which must not be overwritten

        merged = history.merged(copy.history)
        if is_ours and merged != history:
            write_history(cache, merged)

        merge_rounds(cache, copy.rounds)
        self.has_new_measurements |= adopt_results(cache, copy.results)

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
        return f"{PurePosixPath('record', service_name(self._project), self._store_subfolder)}.json"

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


@contextmanager
def locked_record(
    project: ProjectFolder,
    purpose: str,
    notify: Notify,
    resolve: Callable[[], Identity] | None,
    *,
    waits: bool = True,
    ends_update: bool = False,
) -> Iterator[SharedRecord]:
    """Lock the project and its service, merge the record into `.coe`, and publish the changes afterward.

    Args:
        project: The project.
        purpose: The command, which waiting ones show.
        notify: Receives warnings, and the name of a command that this one waits for.
        resolve: Returns the service on the connected cluster. Without it, only the store has a copy.
        waits: Whether to wait for the service's lock. Otherwise a locked record is only read.
        ends_update: Whether an update that holds that lock ends at its next wait.
    """
    with ExitStack() as stack:
        stack.enter_context(locked(project, purpose))
        key = project.folder.resolve()
        if key in _open_records:
            yield _open_records[key]
            return

        identity = head = None
        is_writer = True
        if resolve is not None:
            lock = partial(_lock, purpose=purpose, notify=notify, waits=waits, ends_update=ends_update)
            identity, head, is_writer = stack.enter_context(_locked_head(resolve, lock, waits=waits))

        record = SharedRecord(project, head, project.file.service.ledger.parquet, notify, identity)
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
        resolve = None
        if (address := _service_address(project)) is not None:
            with suppress(Exception):  # Ray has many errors of its own. The command reports them with the ledger.
                require_answer(address)
                from coe.deploy.services.identity import Intent
                from coe.deploy.services.resolution import resolve_service
                from coe.serving.cluster import served_plans  # imports Ray
                from coe.serving.cluster.connection import connected

                stack.enter_context(connected(address))
                served_plans.served_applications()  # Ray Serve may be unable to list them
                resolve = partial(resolve_service, project, Intent(address=address))

        if resolve is None:
            recall_named_service(project)

        record = stack.enter_context(locked_record(project, purpose, notify, resolve, waits=waits))
        if record.identity is not None:
            with suppress(OSError, CoeError):  # `pull` has warned of a record that cannot be read or written
                store_late_refusal(project, record.identity, is_local=False)
        yield record


@contextmanager
def _locked_head(
    resolve: Callable[[], Identity], lock: Callable[[HeadFolder], bool], *, waits: bool
) -> Iterator[tuple[Identity, HeadFolder, bool]]:
    """Yield a service, its folder on the head node, and the result of `lock`."""
    identity = resolve()
    while True:
        folder = identity.service.record_folder
        with _open_head(identity.service) as head:
            is_writer = lock(head)
            if waits and identity.served is None:  # the previous holder may have started this service, or another
                identity = resolve()

            if identity.service.record_folder == folder:
                yield identity, head, is_writer
                return


def history_on_head(service: Service | None, notify: Notify) -> History:
    """Return a service's releases on the connected cluster, given its entry there. It takes no lock."""
    from coe.deploy import head_node  # imports Ray

    if service is not None:
        path = f"{service.record_folder}/{DOCUMENT}"
        try:
            return _parse(head_node.read_file(path), path).history
        except (OSError, ValueError, CoeError) as error:
            notify(_warning("read on the head node", error))
    return History(is_local=False)


def _service_address(project: ProjectFolder) -> str | None:
    follow_environment(project)
    state = running(project)
    if state is not None and state.where == "cluster":
        return state.address
    if command_application.get() is not None:
        return default_address()
    if state is not None:
        return None

    is_on_this_machine = Path(on_nodes(service_name(project))).expanduser().exists()
    may_be_deployed = is_on_this_machine or project.cache.path(SERVED).exists() or "RAY_ADDRESS" in os.environ
    return default_address() if may_be_deployed else None


@contextmanager
def _open_head(service: Service) -> Iterator[HeadFolder]:
    from coe.deploy.head_folder import head_folder  # imports Ray

    with head_folder(service.record_folder) as head:
        yield head


def _lock(head: HeadFolder, purpose: str, notify: Notify, *, waits: bool, ends_update: bool) -> bool:
    """Take the service's lock, and return whether this command may publish."""
    holder = describe_process(purpose)
    try:
        if not waits:
            return head.try_lock(holder)
        head.lock(holder, notify, ends_update=ends_update)
    except OSError as error:  # The head's disk may be read-only, and the store can still have its copy.
        notify(_warning("locked on the head node", error))
    return True


def _parse(content: bytes, place: str) -> ServiceRecord:
    if not content:
        return ServiceRecord()

    try:
        fields = json.loads(content)
        check_version(place, fields.get("version"), HISTORY_VERSION)
        return ServiceRecord.model_validate(migrate(fields, place, kind="service_record"))
    except ValueError, AttributeError:
        raise ValueError(f"{place} is damaged; delete it, and the next deployment restores it from .coe") from None


def _warning(action: str, error: Exception) -> str:
    return f"warning: the service's record cannot be {action}, so clones may differ in their releases and pin: {error}"
