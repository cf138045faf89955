"""The lines of `coe check` for owners of GPU servers: the GPUs that stay free, and the fleet's capacity."""

from __future__ import annotations

from coe.cost.money import dollars, monthly
from coe.placement.owned_fleet import FleetUse, OwnedFleet, assess_fleet, owned_offers
from coe.placement.request import PlanRequest
from coe.project.folder import ProjectFolder
from coe.types import Plan
from coe.types.base import significant

OWNED_FLEET_FILE = "owned-fleet.json"


def find_owned_fleet(project: ProjectFolder, plan: Plan, request: PlanRequest) -> OwnedFleet | None:
    """Return the plan's use of the project's own GPU servers, or None if it does not run on such servers."""
    offers = owned_offers(plan, request)
    if not offers:
        return None
    if request.is_hypothetical:
        return assess_fleet(plan, request, offers)

    return project.cache.get_json(
        OWNED_FLEET_FILE,
        {"plan": plan.fingerprint()},
        OwnedFleet,
        lambda: assess_fleet(plan, request, offers),
    )


def headline(fleet: OwnedFleet | None, plan: Plan) -> str:
    """Return the first sentence of `coe check`. At an equal invoice, an owner's saving is the GPUs that are freed."""
    cost = monthly(plan)
    is_equal = cost.is_same and cost.single == plan.workload.reference and not (cost.is_single or cost.is_shadow)
    if fleet is None or not fleet.saves_gpus or fleet.reference.free_gpus is None or not is_equal or cost.unserved:
        return cost.sentence

    total = sum(fleet.gpus.values())
    used, used_alone = (total - sum((use.free_gpus or {}).values()) for use in (fleet.plan, fleet.reference))
    freed = used_alone - used
    return (
        f"{freed} GPU{'s' if freed > 1 else ''} freed: {cost.what} takes {used} instead of {used_alone} for "
        f"{cost.single_in_words}, at the same {dollars(cost.usd)} a month. {cost.mistakes}"
    ).rstrip()


def owned_fleet_lines(fleet: OwnedFleet | None, plan: Plan) -> list[str]:
    """Describe the free GPUs and the highest load, each beside the reference model alone."""
    if fleet is None:
        return []

    free = f"Free GPUs: {_free_gpus(fleet, fleet.plan)}"
    load = f"Highest load on all your servers: {_max_load(fleet.plan)}"

    reference = plan.workload.reference
    if plan.cascade.members != (reference,):
        free += f" ({reference} alone: {_free_gpus(fleet, fleet.reference)})"
        load += f" ({reference} alone: {_max_load(fleet.reference)})"
    return [f"{free}.", f"{load}."]


def _free_gpus(fleet: OwnedFleet, use: FleetUse) -> str:
    if use.free_gpus is None:
        return "no plan at this load"
    return ", ".join(f"{count} of {fleet.gpus[gpu]} {gpu}" for gpu, count in use.free_gpus.items())


def _max_load(use: FleetUse) -> str:
    return "no plan" if use.max_load_per_s is None else f"about {significant(use.max_load_per_s, 6)}/s"
