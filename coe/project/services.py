"""The services of a project, and the indexes that keep their files apart.

A *service* is one Ray Serve application of a project, on one cluster. Its files are in up to three places: `.coe`, the
head node, and the ledger's store. In each place, the first service has the paths of a project with a single service,
and every other one has a subfolder. `coe.deploy.services.resolution` decides which service a command means.
"""

from __future__ import annotations

import fcntl
import json
import os
import re
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path, PurePosixPath
from typing import Annotated

from pydantic import Field

from coe.errors import InvalidInput, Problem, check_version, command_application
from coe.io.storage.atomic import write_text
from coe.io.storage.migrations import migrate
from coe.io.storage.migrations.services import FORMER_APPLICATION_NAME
from coe.io.storage.versioned import VERSION
from coe.project.store_entries import SERVICE_INDEX, SERVICES
from coe.types import FrozenModel

Subfolder = Annotated[str, Field(pattern=rf"^({SERVICES}/[\w-]+)?$")]

LOCAL_FIELDS = frozenset({"typed_address", "deployed_from"})
"""The fields of an entry that describe one folder's commands, so that only its `.coe` keeps them."""


class Service(FrozenModel):
    """A service's entry in an index.

    Attributes:
        id: A random value that its head node keeps. It is empty for a service that is in no index, such as a gateway.
        project: The project's name at its first deployment.
        application: Its name in Ray Serve.
        cluster: The address of its head node.
        ray_service: The namespace and name of the RayService that has created that cluster, if any.
        is_additional: Whether it was started beside another service of the project.
        created_s: The time at which it got its ID.
        deployed_s: The start of its last deployment.
        subfolder: The folder of its files, relative to this index.
        ledger_subfolder: The one that its routers write to. A service that was found running keeps the first
            ledger until its next deployment.
        typed_address: In `.coe`, the cluster's address as it was last given.
        deployed_from: In `.coe`, the project's folder at its own last deployment.
    """

    id: str = ""
    project: str
    application: str
    cluster: str = ""
    ray_service: str = ""
    is_additional: bool = False
    created_s: float = 0.0
    deployed_s: float = 0.0
    subfolder: Subfolder = ""
    ledger_subfolder: Subfolder = ""
    typed_address: str = ""
    deployed_from: str = ""

    @property
    def has_default_name(self) -> bool:
        """Whether a command without `--name` may have chosen its name."""
        return is_default_name(self.application, self.project)

    @property
    def record_folder(self) -> str:
        """The folder with its record and lock, given the head node's entry."""
        return on_nodes(self.project, self.subfolder, "record")

    def is_at(self, address: str | None) -> bool:
        """Return whether an address is that of its cluster."""
        return bool(address) and address in (self.cluster, self.typed_address)

    def is_named_like(self, application: str) -> bool:
        """Return whether an application has its name. The commands' different default names count as one."""
        return application == self.application or (self.has_default_name and is_default_name(application, self.project))

    def has_address_of(self, other: Service) -> bool:
        """Return whether two services have one head address, or clusters of one RayService."""
        return self.is_at(other.cluster) or bool(self.ray_service and self.ray_service == other.ray_service)

    def with_own_ledger(self) -> Service:
        """Return the head node's entry as it is after a deployment."""
        return self.model_copy(update={"ledger_subfolder": self.subfolder})

    def without_local_fields(self) -> Service:
        """Return the entry for an index that other folders share."""
        return Service(**self.model_dump(exclude=set(LOCAL_FIELDS)))

    def ledger_store(self, place: str) -> str:
        """Return its part of `service.ledger.parquet`. Applications of one name share it across clusters."""
        if not (self.is_additional and self.ledger_subfolder):
            return place

        path, separator, options = place.partition("?")
        return f"{path.rstrip('/')}/{_subfolder_of(self.application)}{separator}{options}"


class ServiceIndex(FrozenModel):
    """The services that have files in one place, oldest first."""

    version: int = VERSION
    services: tuple[Service, ...] = ()

    def find(
        self, service: Service, is_reachable: Callable[[str], bool], others: Collection[str] = ()
    ) -> Service | None:
        """Return a service's entry, or that of the service that it replaces.

        Args:
            service: The service.
            is_reachable: Returns whether the cluster at an address answers.
            others: The other applications on its cluster, which it does not replace.
        """
        if (entry := next((entry for entry in self.services if entry.id == service.id), None)) is not None:
            return entry

        earlier = [
            entry
            for entry in self.services
            if (entry.is_named_like(service.application) or (entry.has_default_name and service.has_default_name))
            and entry.application not in others
            and max(entry.created_s, entry.deployed_s) <= service.created_s
        ]
        replaced = [entry for entry in earlier if service.has_address_of(entry)]
        if not replaced:
            unnamed = (entry for entry in earlier if not (entry.ray_service and service.ray_service))
            replaced = [entry for entry in unnamed if not is_reachable(entry.cluster)]

        replaced = narrow(replaced, lambda entry: entry.project == service.project)
        return replaced[0] if len(replaced) == 1 else None

    def free_subfolder(self, service: Service, *, may_be_first: bool) -> str:
        """Return the subfolder for a new entry. The first one also owns the files that no entry claims."""
        base = _subfolder_of(service.application)
        candidates = [""] if may_be_first else []
        candidates += [base, *(f"{base}-{number}" for number in range(2, len(self.services) + 2))]

        used = {entry.subfolder.lower() for entry in self.services}
        return next(candidate for candidate in candidates if candidate.lower() not in used)

    def with_service(self, service: Service) -> ServiceIndex:
        """Return the index with a service as the owner of its subfolder."""
        by_subfolder = {entry.subfolder: entry for entry in (*self.services, service)}
        return ServiceIndex(services=tuple(by_subfolder.values()))

    def recall(self, project: str, address: str | None) -> Service | None:
        """Return the service that the running command means, as far as that is known without its cluster."""
        name = command_application.get()
        named = [entry for entry in self.services if name in (None, entry.application)]

        candidates = narrow(
            named,
            lambda entry: entry.project == project,
            lambda entry: entry.is_at(address),
            lambda entry: entry.has_default_name,
            lambda entry: not entry.is_additional,
        )
        return max(candidates, key=lambda entry: entry.deployed_s, default=None)

    def to_bytes(self) -> bytes:
        """Return the content of its file."""
        return self.model_dump_json(indent=1).encode()


def is_default_name(application: str, project: str) -> bool:
    """Return whether an application has a name that a command without `--name` may have given it."""
    return application in (project, "default", FORMER_APPLICATION_NAME)


def narrow[T](candidates: Sequence[T], *preferences: Callable[[T], bool]) -> list[T]:
    """Apply each preference in turn, unless no candidate meets it."""
    remaining = list(candidates)
    for is_preferred in preferences:
        remaining = list(filter(is_preferred, remaining)) or remaining
    return remaining


def on_nodes(project: str, *parts: str) -> str:
    """Return a path in a project's folder on the nodes of a cluster."""
    return str(PurePosixPath("~/.coe", project, *parts))


@contextmanager
def naming_application(name: str | None) -> Iterator[None]:
    """Make the enclosed commands, and those that their messages propose, apply to the application of this name."""
    token = command_application.set(name or command_application.get())
    try:
        yield
    finally:
        command_application.reset(token)


def parse_index(content: bytes, place: str) -> ServiceIndex:
    """Read an index, or raise `InvalidInput`. Without it, services would get each other's releases."""
    if not content:
        return ServiceIndex()

    try:
        fields = json.loads(content)
        check_version(place, fields.get("version"), VERSION)
        return ServiceIndex.model_validate(migrate(fields, place, kind="service_index"))
    except ValueError, AttributeError:
        remedy = f"restore it, or delete it and the folder {SERVICES} beside it to forget all but the first service"
        raise InvalidInput(Problem(place, "cannot be read; it lists the project's services", remedy=remedy)) from None


def read_index(folder: Path) -> ServiceIndex:
    """Return the index in a folder of this machine, which is empty if there is none."""
    path = folder / SERVICE_INDEX
    return parse_index(path.read_bytes() if os.access(path, os.R_OK) else b"", str(path))


def add_to_index(folder: Path, service: Service) -> None:
    """Write a service's entry. Reports do this without the project's lock, so the index has one of its own."""
    lock = os.open(folder, os.O_RDONLY)
    try:
        with suppress(OSError):  # some network file systems have no locks
            fcntl.flock(lock, fcntl.LOCK_EX)

        index = read_index(folder)
        if service not in index.services:
            write_text(folder / SERVICE_INDEX, index.with_service(service).to_bytes().decode())
    finally:
        os.close(lock)


def _subfolder_of(application: str) -> str:
    return f"{SERVICES}/{re.sub(r'[^A-Za-z0-9_]', '-', application)[:100]}"
