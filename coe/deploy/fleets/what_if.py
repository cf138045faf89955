"""What-ifs of a fleet. A change applies to every project, unless its key begins with one: ``reviews.load=2x``."""

from __future__ import annotations

from contextlib import ExitStack
from dataclasses import dataclass

from coe.deploy.fleets.folder import FleetFolder, check_one_cluster, naming_project
from coe.errors import Infeasible, InvalidInput, Problem
from coe.placement.joint.planner import Tenant, plan_fleet
from coe.project.file import FILE
from coe.project.fleet_file import tenant_problems
from coe.project.folder import locked
from coe.project.inherited_keys import FLEET_KEYS, from_subfolder
from coe.project.what_if.edits import Changes, describe, naming_what_if
from coe.project.what_if.variant import variant_of
from coe.types.fleets import FleetPlan


@dataclass(frozen=True)
class FleetVariant:
    """A fleet with some changes.

    Attributes:
        name: The changes in words.
        plan: Its plan, in which every project may move; None if it has none.
        problem: The reason for that.
        forecasts: The projects whose cascades would need a new test.
    """

    name: str
    plan: FleetPlan | None = None
    problem: str = ""
    forecasts: tuple[str, ...] = ()


def price_variant(fleet: FleetFolder, changes: Changes) -> FleetVariant:
    """Plan a fleet with some changes. No error budget is spent.

    Raises:
        InvalidInput: A change is invalid.
    """
    name = describe(changes) or "now"
    try:
        return _planned_variant(fleet, changes, name)
    except Infeasible as error:
        return FleetVariant(name, problem=f"No plan meets all of: {'; '.join(error.conflict)}.")


def _planned_variant(fleet: FleetFolder, changes: Changes, name: str) -> FleetVariant:
    tenants = {}
    forecasts = []
    with ExitStack() as scratch:
        for folder, project in fleet.projects.items():
            own_changes = _changes_of(folder, fleet, changes)
            with naming_project(project.folder), locked(project, "coe plan"):
                variant = scratch.enter_context(variant_of(project, project.stages, own_changes))
                if variant.failure is not None:
                    return FleetVariant(name, problem=f"{folder}: {variant.failure}")

                with naming_what_if(own_changes):
                    if problems := list(tenant_problems(project.folder / FILE, variant.project.file)):
                        raise InvalidInput(problems)

                plans = variant.stages.plans if own_changes or variant.is_forecast else project.stages.plans
                request = plans.request(variant.cascades)
                tenants[folder] = Tenant(request, plans.plan_for(request, is_brief=True))
                forecasts += [folder] if variant.is_forecast else []

        check_one_cluster(fleet.folder, tenants)
        return FleetVariant(name, plan_fleet(fleet.name, tenants, has_saving=False), forecasts=tuple(forecasts))


def _changes_of(folder: str, fleet: FleetFolder, changes: Changes) -> Changes:
    """Return the changes that apply to one project."""
    own = {}
    for key, value in changes.items():
        owner = max((name for name in fleet.projects if key.startswith(f"{name}.")), key=len, default=None)
        if owner is None:
            own[key] = from_subfolder(value) if key in ("prices", "prices.file") and _is_file(value) else value
            continue

        own_key = key.removeprefix(f"{owner}.")
        if own_key.partition(".")[0] in (*FLEET_KEYS, "quota") or "/" in own_key.partition(".")[0]:
            remedy = f"write {describe({own_key: value})}"
            raise InvalidInput(Problem(f"what if {key}", "applies to the whole fleet", remedy=remedy))
        if owner == folder:
            own[own_key] = value
    return own


def _is_file(value: object) -> bool:
    return str(value).endswith((".yaml", ".yml", ".json"))
