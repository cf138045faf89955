"""Decides which of a cluster's applications serve a project.

An application serves the project whose name it was deployed with. Without a `name` in `coe.yaml`, the folder's name
stands in for it. Unrelated folders can have one name, so the application must then also come from this folder, or run
one of its models.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from enum import IntEnum
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any

from coe.deploy.services.deployed_files import has_file_record
from coe.errors import CoeError, InvalidInput
from coe.members.remote import is_uri
from coe.project.file import FILE, read_project
from coe.project.folder import ProjectFolder
from coe.project.running import running
from coe.project.served_plan import last_served
from coe.project.services import read_index
from coe.types import Member, Plan, Pool

if TYPE_CHECKING:
    from coe.serving.cluster.applications import Served


class Match(IntEnum):
    """The strength of the evidence that an application serves a project."""

    NONE = 0
    FOLDER_NAME = 1
    """It has only the folder's name."""
    COPY = 2
    """It has one of the project's own models, but comes from a folder of another name."""
    SAME = 3


class Recognizer:
    """Compares applications with one project.

    Args:
        project: The project.
        read_pool: Returns its models and classes. That may run them, so it is called only if nothing else decides.
    """

    def __init__(self, project: ProjectFolder, read_pool: Callable[[], Pool] | None) -> None:
        self._project = project
        self._read_pool = read_pool
        self._state = running(project)

    @cached_property
    def name(self) -> str:
        """The project's name on clusters. A renamed folder keeps the one under which the nodes and clones know it."""
        entries = read_index(self._project.cache.folder).services
        names = [entry.project for entry in entries if entry.deployed_from]
        if self._project.file.name is not None or self._project.name in names:
            return self._project.name
        return next((name for name in names if not self._is_copy_of(name)), self._project.name)

    def match(self, application: str, served: Served) -> Match:
        """Return the evidence for one application."""
        if served.plan is None:
            return Match.SAME if served.folder and self._is_own_gateway(Path(served.folder)) else Match.NONE

        has_name = served.plan["name"] == self.name
        if self._project.file.name is not None or self._project.file.routes:
            return Match.SAME if has_name else Match.NONE

        if self._has_deployed(application, served.plan):
            return Match.SAME if has_name or not self._is_copy_of(served.plan["name"]) else Match.COPY
        if has_name:
            return Match.SAME if self._shares_model(served.plan["pool"]) else Match.FOLDER_NAME
        if served.is_bound:  # the projects in one application often share models
            return Match.NONE

        last = last_served(self._project.cache)
        earlier = set() if last is None else _own_models(last.pool.model_dump()["members"])
        return Match.COPY if self._shares_model(served.plan["pool"], earlier) else Match.NONE

    def _has_deployed(self, application: str, plan: Mapping[str, Any]) -> bool:
        """Return whether `.coe` records a deployment of this application."""
        for entry in read_index(self._project.cache.folder).services:
            if entry.deployed_from and (entry.project, entry.application) == (plan["name"], application):
                return True

        # The index may be missing, and it lists no service of a temporary cluster.
        if self._state is not None and (self._state.application, self._project.name) == (application, plan["name"]):
            return True
        with suppress(ValueError):  # a plan of a newer release
            return has_file_record(self._project, Plan.model_validate(plan))
        return False

    def _is_copy_of(self, name: str) -> bool:
        """Return whether the folder that has deployed under another name still exists, instead of being renamed."""
        folder = self._project.folder.resolve()
        entries = read_index(self._project.cache.folder).services
        originals = [Path(entry.deployed_from) for entry in entries if entry.project == name and entry.deployed_from]
        return any((path / FILE).exists() and path.resolve() != folder for path in originals or [folder.parent / name])

    def _shares_model(self, pool: Mapping[str, Any], earlier: Iterable[str] = ()) -> bool:
        theirs = _own_models(pool["members"])
        if not theirs.isdisjoint([*earlier, *self._written_models]):
            return True

        # A model's digest includes the options that are inferred from the data.
        return bool(theirs) and self._pool is not None and not theirs.isdisjoint(self._digests(self._pool.members))

    @cached_property
    def _written_models(self) -> set[str]:
        from coe.members.shorthand import member_from

        members = []
        for name, entry in self._project.file.models.items():
            with suppress(CoeError):
                members.append(member_from(name, entry, self._project.folder))
        return self._digests(members)

    @cached_property
    def _pool(self) -> Pool | None:
        with suppress(CoeError):  # the command reports this if it needs the models
            return None if self._read_pool is None else self._read_pool()
        return None

    def _digests(self, members: Iterable[Member]) -> set[str]:
        from coe.members.code import fingerprint

        digests = set()
        for member in members:
            if _is_own(member.model_dump()):
                with suppress(CoeError):
                    digests.add(fingerprint(member, self._project.folder))
        return digests

    def _is_own_gateway(self, folder: Path) -> bool:
        """Return whether the gateway that runs from a folder of this machine is the project's."""
        project = self._project
        has_moved = not folder.exists() and self._state is not None and self._state.where == "gateway"
        if has_moved or folder == project.folder.resolve():
            return True
        if name_of_folder(folder) != project.name:
            return False

        try:
            routes = read_project(folder).routes
        except InvalidInput:  # an earlier checkout, which has been deleted
            return True
        return project.file.name is not None or not set(routes).isdisjoint(project.file.routes)


def name_of_folder(folder: Path) -> str:
    """Return the name of the project in a folder of this machine."""
    try:
        return read_project(folder).name or folder.name
    except InvalidInput:
        return folder.name


def _own_models(members: Iterable[Mapping[str, Any]]) -> set[str]:
    return {member["sha256"] for member in members if member.get("sha256") and _is_own(member)}


def _is_own(member: Mapping[str, Any]) -> bool:
    """Return whether a model comes with its project. Anybody may use those of a hub or a provider."""
    return ":" in member.get("model", "") or bool(member.get("weights") and not is_uri(member["weights"]))
