"""Explains an infeasible problem: a smallest set of conflicting constraints, and the nearest changes that resolve it.

The set is an irreducible infeasible subsystem (IIS) over six groups of constraints, which are few enough to enumerate.
Each proposed change is verified by solving the changed problem.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import NamedTuple

from coe.cost.machines import is_part_of_here, name_of
from coe.cost.model import HOURS_PER_MONTH
from coe.errors import Infeasible, Unavailable
from coe.placement.solver.branch_and_bound import is_feasible, solve
from coe.placement.solver.check import allocation_usd_per_hour
from coe.placement.solver.problem import PlacementProblem
from coe.placement.solver.regions import shared_batch_size
from coe.placement.solver.shortage import describe_shortage
from coe.types.base import significant
from coe.types.quotas import exceeded_limits

CONSTRAINTS = ("latency", "quota", "replicas", "floor", "survival", "rate")
"""The groups of constraints that a user can relax, in the order in which they are reported."""

_UNLIMITED_LATENCY_S = 1e6
_NEGLIGIBLE_LOAD_PER_S = 1e-6
_RENT_INSTANCES = "rented instances instead of this machine, such as `machines: [aws/c7i.xlarge]`"


def explain_infeasibility(problem: PlacementProblem) -> Infeasible:
    """Return the error that explains why a problem has no solution.

    Its conflict is a set of constraints that is infeasible by itself, and no smaller set is. If several sets conflict,
    no single change is enough, so the changes are proposed in groups that are as small as possible.
    """
    for size in range(len(CONSTRAINTS) + 1):
        for conflict in itertools.combinations(CONSTRAINTS, size):
            others = [constraint for constraint in CONSTRAINTS if constraint not in conflict]
            if is_feasible(_without(problem, others)):
                continue

            if not conflict:
                return Infeasible([explain_unplaceable_members([problem]) or _explain_pins(problem)])

            lines = [_describe(problem, constraint) for constraint in conflict]
            if "quota" in conflict and (shortage := describe_shortage(_without(problem, others), conflict)):
                lines.append(shortage)
            return Infeasible(lines, _nearest_changes(problem))

    raise AssertionError("explain_infeasibility() was called for a problem that has a solution")


def explain_unplaceable_members(problems: Sequence[PlacementProblem]) -> str:
    """Return why some members fit on no offer, with an instance type that would help if there is one."""
    unplaceable = dict.fromkeys(member for problem in problems for member in problem.homeless)
    all_cpu_only = {member for problem in problems for member in problem.on_cpus}
    cpu_only = [member for member in unplaceable if member in all_cpu_only]
    all_elsewhere = {member for problem in problems for member in problem.pinned_elsewhere} - all_cpu_only
    elsewhere = [member for member in unplaceable if member in all_elsewhere]
    too_large = [member for member in unplaceable if member not in all_cpu_only | all_elsewhere]

    reasons = []
    if cpu_only:
        verb = "runs" if len(cpu_only) == 1 else "run"
        reasons.append(
            f"{_join_names(cpu_only)} {verb} on CPUs only, but every instance type for models has a GPU; "
            f"add one without a GPU{_suggest_cpu_offer(problems)}"
        )
    if elsewhere:
        reasons.append(
            f"`placement` puts {_join_names(elsewhere)} in a cloud or region where other models cannot run, and a "
            "cluster cannot span several; add an instance type for them there, or change `placement`"
        )
    if too_large:
        verb = "needs" if len(too_large) == 1 else "need"
        reasons.append(
            f"{_join_names(too_large)} {verb} more memory than any available accelerator with a nonzero quota has"
        )
    return "; ".join(reasons)


def _explain_pins(problem: PlacementProblem) -> str:
    """Return why a problem has no solution although each model fits somewhere, and no requirement is to blame."""
    by_tier: dict[int, dict[str, set[int]]] = {}
    for column in problem.columns:
        if size := shared_batch_size(column):
            by_tier.setdefault(problem.tier_of[column.member], {}).setdefault(column.member, set()).add(size)

    for tier, sizes in sorted(by_tier.items()):
        if not set.intersection(*sizes.values()):
            found = [f"{name} has {'at most ' if len(own) > 1 else ''}{max(own)}" for name, own in sizes.items()]
            return (
                f"the models of tier {tier + 1} need the same batch size, but {_join_names(found)}; "
                f"write `batch_size: {min(map(max, sizes.values()))}` for each in `placement`"
            )
    return "the entries of `placement` cannot all hold in one cluster; remove their `replicas`, `share` or `batch_size`"


def format_rounded_up(seconds: float) -> str:
    """Format a latency with three significant digits, rounded up so that an SLO copied from the text is feasible."""
    unit = _third_digit_unit(seconds)
    return f"{math.ceil(seconds / unit) * unit:.3g}"


def _third_digit_unit(value: float) -> float:
    return 10.0 ** (math.floor(math.log10(value)) - 2)


def _suggest_cpu_offer(problems: Sequence[PlacementProblem]) -> str:
    """Return a clause that names the cheapest offer without a GPU; empty if there is none."""
    rents = {o: problem.rent_of(o) for problem in problems for o in problem.offers if not o.accelerators_per_node}
    if not rents:
        return ""

    cheapest = min(rents, key=rents.__getitem__)
    return f", such as {name_of(cheapest)} (${HOURS_PER_MONTH * rents[cheapest]:,.0f} a month)"


def _join_names(names: Sequence[str]) -> str:
    if len(names) == 1:
        return names[0]
    return f"{', '.join(names[:-1])} and {names[-1]}"


# --- Constraints ---


def _without(problem: PlacementProblem, constraints: Sequence[str]) -> PlacementProblem:
    """Return the problem with these constraints removed."""
    if "latency" in constraints:
        problem = replace(problem, latency_s=_UNLIMITED_LATENCY_S)
    if "quota" in constraints:
        problem = problem.without_quotas()
    if "replicas" in constraints:
        problem = replace(problem, min_replicas=1)
    if "floor" in constraints:
        problem = replace(problem, on_demand_floor=0.0)
    if "survival" in constraints:
        problem = replace(problem, survive_node_loss=False)
    if "rate" in constraints:
        problem = replace(problem, demand_per_s=dict.fromkeys(problem.demand_per_s, _NEGLIGIBLE_LOAD_PER_S))
    return problem


def _describe(problem: PlacementProblem, constraint: str) -> str:
    """Return a constraint and its value as a phrase."""
    if constraint == "latency":
        tiers = " + ".join(str(tier + 1) for tier in problem.path)
        return f"the latency promise of {problem.latency_s:g} s, for tier {tiers}"
    if constraint == "quota":
        return _describe_quotas(problem)
    if constraint == "replicas":
        return f"at least {problem.min_replicas} replicas of every model"
    if constraint == "floor":
        floor = f"{problem.on_demand_floor:.0%}"
        return (
            f"the on-demand floor, from `promise.spot`: every model must handle {floor} of its load without spot nodes"
        )
    if constraint == "survival":
        return "high availability: every model must handle its load after the loss of any one node"

    loads = ", ".join(f"{member} {significant(rate)}/s" for member, rate in problem.demand_per_s.items())
    return f"the load that the models must handle within the target utilization: {loads}"


def list_quotas(problem: PlacementProblem) -> str:
    """Return the quotas of a problem's types and families; empty if it has none."""
    own = [f"{node_type} {quota}" for node_type, quota in problem.quota.items() if quota is not None]
    return ", ".join([*own, *(str(limit.quota) for limit in problem.family_limits)])


def _describe_quotas(problem: PlacementProblem) -> str:
    if _uses_local_machine(problem):
        return "this machine is the only node"

    quotas = list_quotas(problem)
    if any(count > 1 for count in problem.routers_per_node.values()):
        return f"the quotas: {quotas} (the nodes also run {problem.router_replicas} routers)"
    if problem.router_replicas > 1:
        return f"the quotas: {quotas} ({problem.router_replicas} routers need a node each)"
    return f"the quotas: {quotas}"


def _uses_local_machine(problem: PlacementProblem) -> bool:
    """Return whether the plan is for `machines: here`, whose quota cannot be raised."""
    return any(is_part_of_here(offer) for offer in problem.offers)


# --- The nearest changes ---


class _Change(NamedTuple):
    """A change to one constraint, and the problem after it."""

    description: str
    problem: PlacementProblem


def _nearest_changes(problem: PlacementProblem) -> list[str]:
    """Return the changes that make the problem feasible: single ones if possible, otherwise the smallest groups."""
    for size in range(1, len(CONSTRAINTS) + 1):
        proposals = [_propose_changes(problem, group) for group in itertools.combinations(CONSTRAINTS, size)]
        effective = [proposal for proposal in proposals if proposal is not None]
        if effective:
            return effective
    return []


def _propose_changes(problem: PlacementProblem, constraints: Sequence[str]) -> str | None:
    """Relax the constraints in order, each as little as possible. Return None if relaxing them is not enough."""
    if not is_feasible(_without(problem, constraints)):
        return None

    descriptions = []
    for position, constraint in enumerate(constraints):
        later_constraints = constraints[position + 1 :]
        change = _RELAXATIONS[constraint](problem, _without(problem, later_constraints))
        if change is None:
            return None
        descriptions.append(change.description)
        problem = change.problem

    proposal = ", together with ".join(descriptions)
    if _RENT_INSTANCES in descriptions:
        return proposal
    return proposal + _describe_price(problem)


def _describe_price(problem: PlacementProblem) -> str:
    """Return a clause with the monthly cost within the latency bound; empty if no solution is found in time."""
    try:
        solution = solve(problem)
    except Unavailable:
        return ""

    if solution is None:
        return ""
    return f", for at most ${HOURS_PER_MONTH * allocation_usd_per_hour(problem, solution):,.0f} a month"


# Each relaxation returns the smallest change to one constraint of `problem`, or None if no change helps. It tests
# feasibility on `relaxed`, which is `problem` without the constraints that will be changed later.


def _raise_latency_slo(problem: PlacementProblem, relaxed: PlacementProblem) -> _Change | None:
    if not is_feasible(replace(relaxed, latency_s=_UNLIMITED_LATENCY_S)):
        return None

    slo = format_rounded_up(_min_feasible_latency_s(relaxed, start_s=problem.latency_s))
    description = f"a latency SLO of {slo} s instead of {problem.latency_s:g} s"
    return _Change(description, replace(problem, latency_s=float(slo)))


def _min_feasible_latency_s(problem: PlacementProblem, start_s: float) -> float:
    """Find the smallest feasible SLO to three significant digits, by doubling and then by bisection."""
    low_s = start_s
    high_s = start_s
    while not is_feasible(replace(problem, latency_s=high_s)):
        low_s = high_s
        high_s *= 2

    while format_rounded_up(low_s) != format_rounded_up(high_s):
        middle_s = float(format_rounded_up((low_s + high_s) / 2))
        if middle_s >= high_s:
            # Rounding has reached the upper end, so try one step below it.
            middle_s = math.nextafter(high_s, 0) - _third_digit_unit(high_s)
            if middle_s <= low_s:
                break

        if is_feasible(replace(problem, latency_s=middle_s)):
            high_s = middle_s
        else:
            low_s = middle_s
    return high_s


def _raise_quotas(problem: PlacementProblem, relaxed: PlacementProblem) -> _Change | None:
    """Raise the quotas to what the cheapest solution without quotas rents."""
    if _uses_local_machine(problem):
        return _Change(_RENT_INSTANCES, _without(problem, ["quota"]))

    solution = solve(_without(relaxed, ["quota"]))
    if solution is None:
        return None

    raised = {}
    for node_type, quota in problem.quota.items():
        nodes = solution.nodes.get(node_type, 0)
        if quota is not None and nodes > quota:
            raised[node_type] = nodes

    changes = [f"{nodes} {name} instead of {problem.quota[name]}" for name, nodes in raised.items()]
    for limit in exceeded_limits(problem.family_limits, solution.nodes):
        needed = limit.needed(solution.nodes)
        changes.append(f"{limit.with_limit(needed).quota} instead of {limit.quota.limit}")
        problem = problem.with_family_limit(limit, needed)
    return _Change(f"a quota of {', '.join(changes)}", problem.with_quotas(raised))


def _lower_min_replicas(problem: PlacementProblem, relaxed: PlacementProblem) -> _Change | None:
    replicas = _largest_feasible(lambda count: replace(relaxed, min_replicas=count), below=problem.min_replicas)
    if not replicas:
        return None

    description = f"at least {replicas} replicas instead of {problem.min_replicas}"
    return _Change(description, replace(problem, min_replicas=replicas))


def _lower_load(problem: PlacementProblem, relaxed: PlacementProblem) -> _Change | None:
    def demand_at(percent: int) -> dict[str, float]:
        return {member: rate * percent / 100 for member, rate in problem.demand_per_s.items()}

    percent = _largest_feasible(lambda percent: replace(relaxed, demand_per_s=demand_at(percent)), below=100)
    if not percent:
        return None
    return _Change(f"{percent}% of the load", replace(problem, demand_per_s=demand_at(percent)))


def _largest_feasible(problem_at: Callable[[int], PlacementProblem], below: int) -> int:
    """Bisect for the largest positive integer below a limit whose problem is feasible; 0 if there is none."""
    low = 0
    high = below
    while high - low > 1:
        middle = (low + high) // 2
        if is_feasible(problem_at(middle)):
            low = middle
        else:
            high = middle
    return low


def _lower_on_demand_floor(problem: PlacementProblem, relaxed: PlacementProblem) -> _Change | None:
    for percent in range(100, -1, -5):
        floor = percent / 100
        if floor < problem.on_demand_floor and is_feasible(replace(relaxed, on_demand_floor=floor)):
            description = f"an on-demand floor of {floor:.0%} instead of {problem.on_demand_floor:.0%}"
            description += f" (`spot: {100 - percent}%` in `promise`)"
            return _Change(description, replace(problem, on_demand_floor=floor))
    return None


def _drop_redundancy(problem: PlacementProblem, relaxed: PlacementProblem) -> _Change | None:
    if not problem.survive_node_loss or not is_feasible(replace(relaxed, survive_node_loss=False)):
        return None
    return _Change("not having to survive the loss of a node", replace(problem, survive_node_loss=False))


_RELAXATIONS: dict[str, Callable[[PlacementProblem, PlacementProblem], _Change | None]] = {
    "latency": _raise_latency_slo,
    "quota": _raise_quotas,
    "replicas": _lower_min_replicas,
    "floor": _lower_on_demand_floor,
    "survival": _drop_redundancy,
    "rate": _lower_load,
}
