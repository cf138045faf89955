"""Notes on the consequences of `service.scaling`: maximums that cut the plan, and cold starts."""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np

from coe.cost.formatting import duration
from coe.cost.shared_replicas import placement_profile
from coe.ledger.report.pricing.timeline import is_local
from coe.placement.simulator.month import REPLICA_START_S
from coe.project.check.fleet_notes import cost_ceiling_line
from coe.router.cold_start import deployments_allowed_at_zero
from coe.router.scaling import max_replicas, node_bounds, nodes_for_replicas, replica_bounds, work_per_query_s
from coe.types import Placement, Plan, Profiles, Scaling
from coe.types.base import significant
from coe.types.loads import LoadCurve
from coe.types.notes import Note
from coe.types.scenarios import start_key


def ceiling_line(plan: Plan, scaling: Scaling) -> str:
    """Describe the maximum replicas of each deployment, and the setting behind them."""
    placements = [placement for placement in plan.placements if placement.api is None]
    ceilings = ", ".join(f"{replica_bounds(plan, p, scaling).maximum} x {p.deployment}" for p in placements)

    origin = "as planned" if scaling.max_replicas is None else "service.scaling.max_replicas"
    if scaling.max_cost is not None:
        origin = "together within service.scaling.max_cost"
    if scaling.max_replicas is not None and not scaling.rent_beyond_plan:
        origin += "; no nodes are rented beyond the plan"
    return f"Replica ceiling: {ceilings or 'no self-hosted models'} ({origin})."


def deployment_notes(plan: Plan, scaling: Scaling | None, load: LoadCurve) -> Iterator[str]:
    """Yield what a deploying command says about the size of the fleet."""
    yield from load.warnings
    if scaling is not None:
        if scaling.max_cost is not None and not is_local(plan):
            yield cost_ceiling_line(plan, scaling)
        yield ceiling_line(plan, scaling)
        yield from ceiling_notes(plan, scaling)


def ceiling_notes(plan: Plan, scaling: Scaling | None) -> Iterator[Note]:
    """Yield a warning for each deployment whose maximum is below its planned replicas."""
    for placement in plan.placements:
        ceiling = max_replicas(placement, scaling)
        if placement.api is not None or ceiling >= placement.replicas:
            continue

        text = (
            f"service.scaling.max_replicas limits {placement.deployment} to {ceiling} of its {placement.replicas} "
            "planned replicas, so the SLO may be missed at the planned load."
        )
        work_s = work_per_query_s(plan, placement)
        if work_s * plan.workload.rate_per_s > ceiling:
            text += f" Queries beyond about {significant(ceiling / work_s, 2)}/s are rejected."
        yield Note("max_replicas_below_plan", f"{text} Set it to null to follow the plan.")


def cold_start_notes(plan: Plan, scaling: Scaling, profiles: Profiles, *, has_audits: bool) -> Iterator[Note]:
    """Yield the cold start time of each model that may scale to zero, and what happens in the meantime."""
    allowed = deployments_allowed_at_zero(plan, scaling)
    placements = [p for p in plan.placements if p.deployment in allowed and not p.is_overflow]
    for placement in placements:
        yield Note(
            "cold_start",
            f"Cold start of {placement.label} from zero replicas: {_cold_start(plan, placement, scaling, profiles)}.",
        )

    if placements:
        yield Note(
            "cold_start_rejects",
            "The SLO does not cover cold starts: queries that need the model get 503 and Retry-After until it runs.",
        )

    last_tier = plan.cascade.tiers[-1].members
    if has_audits and any(placement.member in last_tier for placement in placements):
        yield Note(
            "cold_start_skips_audits",
            "Audits are skipped while the last tier is at zero, so they cannot detect drift then.",
        )


def _cold_start(plan: Plan, placement: Placement, scaling: Scaling, profiles: Profiles) -> str:
    profile = placement_profile(placement, plan.device(placement).accelerator, profiles)
    replica_s = REPLICA_START_S + (0.0 if profile is None else profile.load_s)
    if not _needs_new_node(plan, placement, scaling):
        return f"about {duration(replica_s)} (estimated), on a {placement.node_type} that stays rented"

    offer = plan.offer(placement.node_type)
    start_s = scaling.start_s_of(offer)
    return (
        f"about {duration(start_s + replica_s)} (estimated), of which {duration(start_s)} "
        f"to start a {placement.node_type} ({start_key(offer)})"
    )


def _needs_new_node(plan: Plan, placement: Placement, scaling: Scaling) -> bool:
    """Return whether the smallest fleet has no room for one replica of the placement."""
    replicas = {p.deployment: np.array(replica_bounds(plan, p, scaling).minimum) for p in plan.placements}
    replicas[placement.deployment] = np.array(1)

    nodes = nodes_for_replicas(plan, replicas)[placement.node_type]
    return bool(nodes > node_bounds(plan, scaling)[placement.node_type].minimum)
