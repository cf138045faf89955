"""The projects of a fleet as the deployment sequence sees them: each with its part of the joint plan.

A `Tenant` is deployed like any other project, through the same gate. While a fleet runs on a cluster, a command that
deploys one of its projects deploys its part too, and its neighbors keep their plans.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import NamedTuple

from coe.deploy.fleets.folder import FleetFolder
from coe.deploy.services.project import ClassifierProject
from coe.deploy.up.kept_release import kept_record
from coe.ledger.report.pricing.timeline import is_local
from coe.project.file import FILE, ProjectFile
from coe.project.history import read_history
from coe.project.inherited_keys import inherited_keys
from coe.project.services import is_default_name
from coe.project.stages.observations import stored_observations
from coe.serving.cluster.served_plans import served_applications
from coe.types import Plan
from coe.types.fleets import FleetPlan
from coe.types.tenancy import SharedNodes, Tenancy


class Running(NamedTuple):
    """A project's application on the connected cluster."""

    application: str
    plan: Plan


class Tenant(ClassifierProject):
    """A project whose plan is its part of a fleet's. Unless it states a route or has one, it is served at `/NAME`."""

    def __init__(self, joint: JointPlanning, key: str) -> None:
        project = joint.fleet.projects[key]
        self._joint = joint
        self._key = key
        self._default_route = f"/{project.name}"
        self.running = joint.running.get(key)

        super().__init__(project.folder, project.progress, project.go_on)
        self.cache = project.cache

    def _read_file(self) -> ProjectFile:
        file = super()._read_file()
        if self.running is not None or "route_prefix" in file.service.model_fields_set:
            return file
        return file.model_copy(
            update={"service": file.service.model_copy(update={"route_prefix": self._default_route})}
        )

    def certified_plan(self, *, is_brief: bool = False) -> Plan:
        """Return the project's part of the joint plan. Its own record keeps its separate plan."""
        del is_brief
        plan = self._joint.plan()
        return plan.tenants[self._key].plan.model_copy(update={"tenancy": _tenancy(plan)})


class JointPlanning:
    """The joint plan of one command. It is made again if a deployment changes a project's measurements.

    Args:
        fleet: The fleet.
        only: The one project that the command deploys, if it leaves the others alone.
        is_local: Whether this machine stands in for the fleet's nodes.

    Attributes:
        running: The projects that run on the connected cluster, by folder.
    """

    def __init__(self, fleet: FleetFolder, only: str | None = None, *, is_local: bool = False) -> None:
        self.fleet = fleet
        self.running = _running_projects(fleet)
        self._only = only
        self._is_local = is_local
        self._latest: tuple[object, FleetPlan] | None = None

    def plan(self) -> FleetPlan:
        """Return the joint plan, in which pinned projects keep their releases."""
        measurements = [stored_observations(project.cache) for project in self.fleet.projects.values()]
        if self._latest is None or self._latest[0] != measurements:
            self._latest = measurements, self._plan_around_others()
        return self._latest[1]

    def remember(self) -> None:
        """Record the joint plan as the served one. A trial on this machine must not replace that of a cluster."""
        if not self._is_local:
            self.fleet.remember_served(self.plan())

    def tenants(self) -> list[Tenant]:
        """Return the projects in an order in which they fit: the running ones first, then by their largest share."""
        parts = self.plan().tenants

        def position(key: str) -> tuple[bool, float]:
            return key not in self.running, -max(placement.reserved_share for placement in parts[key].plan.placements)

        return [Tenant(self, key) for key in sorted(parts, key=position)]

    def _plan_around_others(self) -> FleetPlan:
        stored = self.fleet.stored_plan()
        before = {} if stored is None else stored.tenants

        fixed = {}
        for key in self.fleet.projects.keys() - {self._only}:
            if (kept := self._kept_plan(key)) is not None:
                is_known = key in before and _runs_as(before[key].plan, kept)
                fixed[key] = before[key].plan if is_known else _as_planned(kept, stored)

        return self.fleet.plan(fixed)

    def _kept_plan(self, key: str) -> Plan | None:
        """Return the plan that a project has to keep: its pinned one, or the running one if it is not deployed now."""
        project = self.fleet.projects[key]
        if (pinned := read_history(project.cache, is_local=self._is_local).pinned) is not None:
            return kept_record(project, pinned).plan

        running = None if self._only is None else self.running.get(key)
        return None if running is None or is_local(running.plan) else running.plan


def as_deployed(project: ClassifierProject, *, is_local: bool) -> ClassifierProject:
    """Return a project as a `Tenant` if its fleet runs on the connected cluster, and otherwise unchanged."""
    service = project.cache.service
    is_additional = service is not None and not service.has_default_name
    if isinstance(project, Tenant) or is_additional or not inherited_keys(project.folder / FILE):
        return project
    if not any(served.plan and served.plan.get("tenancy") for served in served_applications().values()):
        return project

    folder = Path(os.path.abspath(project.folder))
    fleet = FleetFolder(folder.parent, project.progress, project.go_on)
    fleet.projects[folder.name] = project

    joint = JointPlanning(fleet, folder.name, is_local=is_local)
    if all(running.plan.tenancy is None for running in joint.running.values()):
        return project

    joint.remember()
    return Tenant(joint, folder.name)


def _running_projects(fleet: FleetFolder) -> dict[str, Running]:
    keys = {project.name: key for key, project in fleet.projects.items()}
    return {
        keys[name]: Running(application, Plan.model_validate(served.plan))
        for application, served in served_applications().items()
        if served.plan is not None and (name := served.plan["name"]) in keys and is_default_name(application, name)
    }


def _runs_as(planned: Plan, served: Plan) -> bool:
    """Return whether a served plan is a planned one. Its router may have moved to the cluster's head."""
    return (planned.pool, planned.cascade, planned.placements) == (served.pool, served.cascade, served.placements)


def _as_planned(served: Plan, fleet: FleetPlan | None) -> Plan:
    """Undo what a deployment has added to a plan: its fleet, and a head node of another type for its router."""
    plan = served.model_copy(update={"tenancy": None})
    added = plan.router.node_type
    has_models = any(placement.node_type == added for placement in plan.placements)
    if fleet is None or has_models or added == fleet.head or fleet.head not in plan.node_counts:
        return plan

    changes = {
        "router": plan.router.model_copy(update={"node_type": fleet.head}),
        "nodes": tuple(nodes for nodes in plan.nodes if nodes.node_type != added),
        "offers": tuple(offer for offer in plan.offers if offer.node_type != added),
    }
    return plan.model_copy(update=changes)


def _tenancy(plan: FleetPlan) -> Tenancy:
    nodes = []
    for offer in sorted(plan.offers, key=lambda offer: offer.node_type):
        paid = (offer.quota or 0) if offer.paid else 0
        fewest, most = (max(paid, counts.get(offer.node_type, 0)) for counts in (plan.min_nodes, plan.node_counts))
        nodes.append(SharedNodes(offer=offer, min_count=fewest, max_count=most))
    return Tenancy(fleet=plan.name, nodes=tuple(nodes))
