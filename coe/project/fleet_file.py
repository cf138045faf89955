"""The `coe.yaml` of a fleet, whose projects share their nodes.

    projects: [intent, reviews, risk]
    machines: [aws/g4dn.xlarge, aws/c7i.xlarge]

The projects are its subfolders. They read its keys as their own (`coe.project.inherited_keys`).
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, Any

from pydantic import BeforeValidator, Field

from coe.errors import InvalidInput, Problem, did_you_mean
from coe.io.storage import files
from coe.io.storage.parsing import flow_yaml
from coe.project.entries import as_tuple
from coe.project.file import FILE, ProjectFile
from coe.project.inherited_keys import FLEET_KEYS, PROJECTS, fleet_keys, inherited_keys
from coe.project.price_settings import PriceSettings
from coe.types import FrozenModel, Name

_CEILINGS = ("max_cost", "max_replicas", "max_routers")
"""The keys of `service.scaling` with which one project could take the others' room."""


class FleetFile(FrozenModel):
    """The contents of a fleet's `coe.yaml`."""

    name: Name | None = None
    """Fleet name; defaults to the folder name."""
    projects: tuple[str, ...]
    """The subfolders whose projects share the nodes."""
    machines: Annotated[tuple[str | dict[str, Any], ...], BeforeValidator(as_tuple), Field(min_length=1)]
    """The instance types of all projects, with their reserved and owned nodes."""
    quotas: dict[str, Any] = Field(default_factory=dict)
    """The limits on all projects together."""
    prices: str | PriceSettings | None = None
    """An imported price list, and a negotiated discount."""


def is_fleet(folder: Path) -> bool:
    """Return whether a folder's `coe.yaml` lists projects."""
    return fleet_keys(folder / FILE) is not None


def read_fleet(folder: Path) -> FleetFile:
    """Read a fleet's `coe.yaml`. Raises `InvalidInput` with every mistake in it."""
    fleet = files.read_plain(folder / FILE, FleetFile)
    if problems := list(_list_problems(folder, fleet.projects)):
        raise InvalidInput(problems)
    return fleet


def _list_problems(folder: Path, names: tuple[str, ...]) -> Iterator[Problem]:
    where = f"{folder / FILE}: {PROJECTS}"
    present = sorted(path.parent.name for path in folder.glob(f"*/{FILE}"))

    if len(names) < 2:
        remedy = "add another; a single project needs no fleet"
        yield Problem(where, "must list at least two projects", flow_yaml(list(names)), remedy)

    for name in dict.fromkeys(names):
        if names.count(name) > 1:
            yield Problem(where, "must list each project once", name, "remove the repetition")
        if name not in present:
            remedy = did_you_mean(name, present) or f"move the project's folder into {folder.resolve()}"
            yield Problem(where, f"must name subfolders that have a {FILE}", name, remedy)
        elif (folder / name).is_symlink():
            yield Problem(where, "must name subfolders, not links", name, "replace the link with its folder")


def tenant_problems(path: Path, file: ProjectFile) -> Iterator[Problem]:
    """Yield the settings of a project's `coe.yaml` that a fleet cannot plan."""
    leave = f"remove {path.parent.name} from the fleet's `{PROJECTS}`"
    if file.routes:
        yield Problem(f"{path}: routes", "makes an LLM gateway, but a fleet holds only classifiers", remedy=leave)
    if file.sites is not None:
        yield Problem(f"{path}: sites", "cannot be planned in a fleet", remedy=f"remove it, or {leave}")

    written = files.yaml_mapping(path)
    inherited = inherited_keys(path)
    for key in FLEET_KEYS:
        if key in written and written[key] != inherited.get(key):
            remedy = f"remove it here, and write it in {path.parent.parent / FILE}"
            yield Problem(f"{path}: {key}", "must not differ from the fleet's", flow_yaml(written[key]), remedy)

    for key in _CEILINGS:
        if (ceiling := getattr(file.service.scaling, key, None)) is not None:
            rule = "cannot be set in a fleet, whose planned nodes are the ceiling of all projects"
            remedy = "remove it; for more room, raise `promise.load`"
            yield Problem(f"{path}: service.scaling.{key}", rule, flow_yaml(ceiling), remedy)
