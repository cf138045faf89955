"""A fleet's folder: its projects, their joint plan, and the plan that is being served."""

from __future__ import annotations

import logging
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

from coe.deploy.services.deployable import missing_data
from coe.deploy.services.deployment_record import input_digests, settings_digests
from coe.deploy.services.project import ClassifierProject
from coe.errors import CannotCertify, Infeasible, InvalidInput, Problem, command_folder, gathered
from coe.io.storage import files
from coe.members.shorthand import member_from
from coe.placement.joint.planner import Tenant, plan_fleet
from coe.project.cache import ProjectCache, digest
from coe.project.file import FILE
from coe.project.fleet_file import read_fleet, tenant_problems
from coe.project.folder import Confirm, Progress, default_name, ignore_progress, run_as_reader
from coe.project.offers import is_cluster, offers_of
from coe.project.progress import Activity
from coe.project.stages.stored_simulations import reusing_simulations
from coe.types import Offer, Plan
from coe.types.fleets import FleetPlan

log = logging.getLogger("coe")

PLAN_FILE = "fleet-plan.yaml"
SERVED_FILE = "served-fleet.yaml"


class FleetFolder:
    """A folder whose `coe.yaml` lists projects. The arguments are those of `ProjectFolder`.

    Raises:
        InvalidInput: A `coe.yaml` is invalid, or a project has a setting that a fleet cannot plan.
    """

    def __init__(self, folder: Path, progress: Progress | None = None, go_on: Confirm | None = None) -> None:
        self.folder = folder
        self.file = read_fleet(folder)
        self.name = self.file.name or default_name(folder.resolve().name)
        self.cache = ProjectCache(folder)
        self.progress: Progress = progress or ignore_progress

        self.projects: dict[str, ClassifierProject] = {}
        for name in self.file.projects:
            with naming_project(folder / name):
                self.projects[name] = ClassifierProject(folder / name, _for_project(self.progress, name), go_on)

    def plan(self, fixed: Mapping[str, Plan] | None = None) -> FleetPlan:
        """Return the joint plan. Projects that are served and unchanged keep theirs, if the others fit beside them.

        Args:
            fixed: The plans that projects must keep in any case, by folder.

        Raises:
            CannotCertify: A project's cascade fails certification.
            Infeasible: A project has no plan, or the projects have none together.
        """
        self.validate()
        tenants = {name: self._tenant(name) for name in self.projects}
        check_one_cluster(self.folder, tenants)

        served = self._read(SERVED_FILE)
        parts = {} if served is None else served.tenants
        kept = {
            name: replace(tenants[name], fixed=part.plan)
            for name, part in parts.items()
            if name in tenants and name not in (fixed or {}) and part.inputs == tenants[name].inputs
        }

        # A fixed plan need not follow from its project as it is now.
        for name, plan in (fixed or {}).items():
            inputs = parts[name].inputs if name in parts and parts[name].plan == plan else ""
            tenants[name] = replace(tenants[name], fixed=plan, inputs=inputs)

        if kept:
            with suppress(Infeasible):
                return self._cached_plan(tenants | kept, may_cost_more=bool(fixed))

        fleet = self._cached_plan(tenants, may_cost_more=bool(fixed))
        if moved := [name for name, tenant in kept.items() if fleet.tenants[name].plan != tenant.fixed]:
            log.warning("the changes do not fit beside the running plans, so this plan moves %s too", ", ".join(moved))
        return fleet

    def stored_plan(self) -> FleetPlan | None:
        """Return the plan that is served, or else the last one that was made. Nothing is planned."""
        return self._read(SERVED_FILE) or self._read(PLAN_FILE)

    def remember_served(self, plan: FleetPlan) -> None:
        """Record that a plan is deployed, so that later ones leave its unchanged projects as they are."""
        self.cache.make_folder()
        files.write(self.cache.path(SERVED_FILE), plan)

    def forget_served(self) -> None:
        """Record that nothing runs, so that the next plan may move every project."""
        self.cache.path(SERVED_FILE).unlink(missing_ok=True)

    def validate(self) -> None:
        """Raise `InvalidInput` with every setting that keeps the projects from being planned together."""
        problems: list[Problem] = []
        folders: dict[str, str] = {}
        for name, project in self.projects.items():
            path = project.folder / FILE
            problems += tenant_problems(path, project.file)

            if (first := folders.setdefault(project.name, name)) != name:
                problems.append(
                    Problem(f"{path}: name", f"must differ from that of {first}", project.name, "change it")
                )
            if missing := missing_data(project):
                remedy = "restore it; a fleet is planned from the data of all its projects"
                problems.append(Problem(str(project.folder / missing), "does not exist", remedy=remedy))

        if problems:
            raise InvalidInput(problems)

        # The checks of the first projects may take many minutes.
        for project in self.projects.values():
            with naming_project(project.folder):
                gathered(*(partial(member_from, *model, project.folder) for model in project.file.models.items()))

        # A mistake in the fleet's keys must name the fleet's file.
        file = next(iter(self.projects.values())).file
        if not is_cluster(file):
            offers_of(file, str(self.folder / FILE))

    def _tenant(self, name: str) -> Tenant:
        project = self.projects[name]

        def plan_alone() -> Tenant:
            alone = project.certified_plan(is_brief=True)
            settings = (settings_digests(project.file), input_digests(project), project.name)
            inputs = digest(*settings, sorted(alone.inputs.items()), alone.cascade.fingerprint())
            return Tenant(project.stages.plans.request(project.cascades()), alone, inputs=inputs)

        with naming_project(project.folder):
            return run_as_reader(project, "the fleet's plan", plan_alone)

    def _cached_plan(self, tenants: Mapping[str, Tenant], *, may_cost_more: bool) -> FleetPlan:
        def compute() -> FleetPlan:
            self.progress(Activity("planning the fleet"), 0, 1)
            with reusing_simulations(self.cache):
                plan = plan_fleet(self.name, tenants, may_cost_more=may_cost_more)
            self.progress(Activity("planning the fleet"), 1, 1)
            return plan

        parts = (
            digest(name, each.inputs, each.alone.inputs, each.fixed and each.fixed.fingerprint())
            for name, each in tenants.items()
        )
        return self.cache.get(
            PLAN_FILE,
            {"projects": digest(self.name, may_cost_more, *parts)},
            compute=compute,
            read=lambda path: files.read(path, FleetPlan),
            write=files.write,
        )

    def _read(self, name: str) -> FleetPlan | None:
        path = self.cache.path(name)
        return files.read(path, FleetPlan) if path.exists() else None


def _for_project(progress: Progress, name: str) -> Progress:
    """Return a callback that names a project in each step. Steps with one name would share their bar and its clock."""
    if progress is ignore_progress:
        return progress
    return lambda step, done, total: progress(type(step)(f"{name}: {step}"), done, total)


@contextmanager
def naming_project(folder: Path) -> Iterator[None]:
    """Make the errors of the enclosed steps name one project, and their remedies apply to its folder."""
    token = command_folder.set(folder)
    try:
        yield
    except Infeasible as error:
        raise Infeasible([f"{folder.name}: {each}" for each in error.conflict], error.nearest) from None
    except CannotCertify as error:
        raise CannotCertify(f"{folder.name}: {error}") from None
    except InvalidInput as error:
        if all(str(folder) in problem.where for problem in error.problems):
            raise
        raise InvalidInput(
            replace(p, where=f"{folder}: {p.where}".removesuffix(": ")) for p in error.problems
        ) from None
    finally:
        command_folder.reset(token)


def check_one_cluster(folder: Path, tenants: Mapping[str, Tenant]) -> None:
    """Raise `InvalidInput` unless the projects have the same offers, in one region."""
    where = f"{folder / FILE}: machines"
    offers = [offer for tenant in tenants.values() for offer in tenant.request.prices.offers]

    regions = sorted({f"{offer.provider} {offer.region}".strip() for offer in offers if offer.provider})
    if len(regions) > 1:
        rule = "must be in one region of one cloud, because the projects share a cluster"
        raise InvalidInput(Problem(where, rule, " and ".join(regions), "keep the instance types of one"))

    if differing := _differing_types(offers):
        rule = "must give all projects the same nodes at the same prices"
        raise InvalidInput(Problem(where, rule, f"different ones for {differing[0]}", "describe that machine there"))


def _differing_types(offers: Sequence[Offer]) -> list[str]:
    def terms(offer: Offer) -> object:
        return offer.usd_per_hour, offer.quota, offer.vcpus, offer.memory_gib, offer.accelerators_per_node

    first = {offer.node_type: offer for offer in reversed(offers)}
    return [offer.node_type for offer in offers if terms(offer) != terms(first[offer.node_type])]
