"""What `coe plan --details` says about the fleet. Rents are monthly; `Plan.explain` itemizes an hour."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from coe.cost.formatting import align_columns
from coe.cost.model import HOURS_PER_MONTH
from coe.cost.money import dollars
from coe.types import Plan
from coe.types.base import significant
from coe.types.hardware import provenance
from coe.types.load_limits import load_limits
from coe.types.plans import (
    break_even,
    certificate_lines,
    costs_at_loads,
    reason_lines,
    replica_line,
    requirement_lines,
    router_usd_per_hour,
)
from coe.types.provenance import describe_timing_origin


def fleet_lines(plan: Plan) -> list[str]:
    """Describe the replicas at the peak, their rent, and their room before each limit."""
    _, *class_lines = certificate_lines(plan)  # the summary has the first
    lines = [
        *(replica_line(plan, placement) for placement in plan.placements),
        _rent_line(plan),
        *map(str.strip, [*requirement_lines(plan), *class_lines]),
        *map(str, load_limits(plan)[:1]),
        *_standby_lines(plan),
        " ".join(reason_lines(plan, lambda usd_per_hour: f"{_monthly(usd_per_hour)} a month")),
        *_relaxation_lines(plan),
    ]
    return ["At the peak", *(f"  {line}" for line in lines)]


def other_load_lines(plan: Plan) -> list[str]:
    """Return the table of monthly costs at other loads, or nothing for a single model."""
    if not plan.loads or len(plan.cascade.members) < 2:
        return []

    rates_per_s, cascade, single = zip(*costs_at_loads(plan), strict=True)
    rows = [
        ("load", *(f"{significant(rate_per_s, 3)}/s" for rate_per_s in rates_per_s)),
        ("cascade", *map(_monthly, cascade)),
        ("single", *map(_monthly, single)),
    ]

    fleets = "" if plan.month is None else ", on fixed fleets"
    title = f"A month at other loads{fleets} (at most; `--what-if load=…` plans one in full)"
    return [title, *align_columns(rows, "l" + "r" * len(rates_per_s)), f"  {break_even(plan)}"]


def source_lines(plan: Plan) -> list[str]:
    """Say where the prices and the timings come from."""
    by_origin = defaultdict(list)
    for deployment, origin in plan.profile_origins.items():
        by_origin[describe_timing_origin(origin)].append(deployment)

    timings = [f"Timings of {', '.join(deployments)}: {origin}" for origin, deployments in by_origin.items()]
    return [f"Prices: {provenance(plan.offers, None)}", *timings]


def _rent_line(plan: Plan) -> str:
    rent = plan.cost.usd_per_hour_allocation
    usage = plan.cost.usd_per_hour_usage
    routers = router_usd_per_hour(plan)
    return (
        f"allocation {_monthly(rent)} a month = usage {_monthly(usage)} + routers {_monthly(routers)} "
        f"+ idle {_monthly(max(0.0, rent - usage - routers))}"
    )


def _standby_lines(plan: Plan) -> Iterator[str]:
    standbys = [
        f"{standby.placement.label} on {standby.nodes} x {standby.placement.node_type} "
        f"({_monthly(standby.nodes * standby.offer.usd_per_hour)} a month)"
        for standby in plan.standbys
    ]
    if standbys:
        yield f"standbys, rented only while planned replicas cannot start: {', '.join(standbys)}"


def _relaxation_lines(plan: Plan) -> Iterator[str]:
    for relaxed in plan.sensitivities:
        saved = _monthly(plan.solver.usd_per_hour - relaxed.usd_per_hour)
        yield f"{relaxed.change} would save at least {saved} a month (binding constraint: {relaxed.promise})"


def _monthly(usd_per_hour: float | None) -> str:
    return "no plan" if usd_per_hour is None else dollars(HOURS_PER_MONTH * usd_per_hour)
