"""Every placement there is, one after the other: the oracle for the MILP on small problems.

Shares nothing with `milp` but the problem: it enumerates a batch size per tier, then for every member and node type at most
one share with a number of replicas, and judges each combination with `check` and `price`. What breaks a promise about one
member breaks it in every combination, so members are judged first, each by itself.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from coe.placement.solver.check import TOLERANCE, check, member_faults, price
from coe.placement.solver.problem import PlacementProblem, Solution


def solve(problem: PlacementProblem) -> Solution | None:
    """The cheapest placement by enumeration, or None; the effort grows exponentially with members and offers."""
    best: Solution | None = None
    without_routers = replace(problem, routers=())
    for batch_sizes in itertools.product(*(_batch_sizes(problem, t) for t in range(problem.tiers))):
        options = [list(_member_options(problem, m, batch_sizes)) for m in problem.demand_per_s]
        for choice in itertools.product(*options):
            models = _together(problem, choice)
            if best is not None and models.bound_usd_per_hour >= best.bound_usd_per_hour:
                continue
            if check(without_routers, models):
                continue
            for solution in _with_routers(problem, models):
                cheaper = best is None or solution.bound_usd_per_hour < best.bound_usd_per_hour
                if cheaper and not check(problem, solution):
                    best = solution
    return best


def _batch_sizes(problem: PlacementProblem, tier: int) -> list[int]:
    return sorted({c.batch_size for c in problem.columns if c.tier == tier})


def _member_options(problem: PlacementProblem, member: str, batch_sizes: tuple[int, ...]) -> Iterator[Solution]:
    """Placements of one member that keep what is promised of it: per node type none, or one share with 1, 2, … replicas.

    Traffic goes where calls cost least; nodes are counted when the members are put together.
    """
    per_type: list[list[dict[int, int]]] = []
    for offer in problem.offers:
        columns = [
            i
            for i, c in enumerate(problem.columns)
            if c.member == member and c.offer.node_type == offer.node_type and c.batch_size == batch_sizes[c.tier]
        ]
        per_type.append([{}, *({i: n} for i in columns for n in range(1, _most(problem, i) + 1))])
    for parts in itertools.product(*per_type):
        replicas = {c: n for part in parts for c, n in part.items()}
        if _capacity_per_s(problem, replicas) >= problem.demand_per_s[member] * (1 - TOLERANCE):
            flows = _flows(problem, replicas, problem.demand_per_s[member])
            option = Solution(replicas, flows, {}, 0.0, True)
            if not member_faults(problem, option, member):
                yield option


def _most(problem: PlacementProblem, column: int) -> int:
    """Replicas up to the first number that carries the member's load alone, also after the loss of a node."""
    c = problem.columns[column]
    n = max(1, problem.min_replicas)
    while _capacity_per_s(problem, {column: n}) < problem.demand_per_s[c.member]:
        n += 1
    return n + (c.replicas_per_node if problem.survive_node_loss else 0)


def _capacity_per_s(problem: PlacementProblem, replicas: Mapping[int, int]) -> float:
    return sum(n * problem.capacity_per_s(problem.columns[c]) for c, n in replicas.items())


def _together(problem: PlacementProblem, members: Sequence[Solution]) -> Solution:
    """One placement of all members, on as many nodes as their shares need."""
    replicas = {c: n for member in members for c, n in member.replicas.items()}
    flows = {c: f for member in members for c, f in member.flows_per_s.items()}
    shares: dict[str, float] = {}
    for c, n in replicas.items():
        node_type = problem.columns[c].offer.node_type
        shares[node_type] = shares.get(node_type, 0.0) + n * problem.columns[c].share
    devices = {o.node_type: o.devices_per_node for o in problem.offers}
    nodes = {t: math.ceil(s / devices[t] - 1e-9) for t, s in shares.items()}

    # Shares above one half may leave parts of GPUs that no other replica fits in.
    for node_type in nodes:
        taken = [
            (problem.columns[c].share, n)
            for c, n in replicas.items()
            if problem.columns[c].offer.node_type == node_type
        ]
        nodes[node_type] = max(nodes[node_type], math.ceil(_first_fit(taken) / devices[node_type]))
    return _priced(problem, Solution(replicas, flows, nodes, 0.0, True))


def _first_fit(replicas: Sequence[tuple[float, int]]) -> int:
    """Return the devices that replicas fill, largest first, if any has an odd share; otherwise 0."""
    if not any(0.5 < share < 1 for share, _ in replicas):
        return 0

    free: list[float] = []
    for share in sorted((share for share, count in replicas for _ in range(count) if share), reverse=True):
        device = next((device for device, left in enumerate(free) if left >= share), len(free))
        free += [1.0] * (device == len(free))
        free[device] -= share
    return len(free)


def _with_routers(problem: PlacementProblem, models: Solution) -> Iterator[Solution]:
    """Yield the placement with the routers on each node type, and with up to one more node for each router."""
    for router, more in itertools.product(problem.routers, range(problem.router_replicas + 1)):
        nodes = {**models.nodes, router.node_type: models.nodes.get(router.node_type, 0) + more}
        yield _priced(problem, replace(models, nodes=nodes, router=router.node_type))


def _priced(problem: PlacementProblem, solution: Solution) -> Solution:
    """Return the solution on whole machines, with its price as its bound."""
    nodes = dict(solution.nodes)
    for parts in problem.machines:
        nodes |= dict.fromkeys(parts, max(nodes.get(part, 0) for part in parts))
    whole = replace(solution, nodes=nodes)
    return replace(whole, bound_usd_per_hour=price(problem, whole))


def _flows(problem: PlacementProblem, own: Mapping[int, int], demand: float) -> dict[int, tuple[float, ...]]:
    """Traffic by column: the columns whose calls cost least are filled first; among equals in proportion to capacity."""
    flows: dict[int, tuple[float, ...]] = {}
    left = demand
    for fee in sorted({problem.columns[c].fee_usd_per_item for c in own}):
        equals = {c: n for c, n in own.items() if problem.columns[c].fee_usd_per_item == fee}
        total = _capacity_per_s(problem, equals)
        served = min(left, total)
        left -= served
        flows |= {c: (served * _capacity_per_s(problem, {c: n}) / total,) for c, n in equals.items()}
    return flows
