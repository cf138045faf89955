"""Prices and validates a solution without the solver.

`check` restates the constraints of `coe.placement.solver.milp` independently, so that a fault in either one is
detected. Every plan must pass it. The other functions derive a solution's cost, utilization and latency.

A new constraint belongs here, which makes all optimizers obey it. Add it to a search only so that the search finds the
plans that satisfy it.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping

from coe.cost.capacity import expected_batch, service_s
from coe.cost.gpu_memory import GpuUse, fit_on_one_gpu
from coe.cost.model import SECONDS_PER_HOUR, price_factor
from coe.cost.node_room import gpus_for, model_vcpus, routers_by_node, usable_gib
from coe.placement.solver.columns import Column
from coe.placement.solver.covered_voters import cover_faults, covered_voters
from coe.placement.solver.problem import PlacementProblem, Solution
from coe.types import SURVIVING_UTILISATION, Offer
from coe.types.base import significant
from coe.types.quotas import exceeded_limits

TOLERANCE = 1e-6

# --- Cost ---


def price(problem: PlacementProblem, solution: Solution) -> float:
    """Return the objective that a plan minimizes: the invoice at the planned load, in dollars per hour."""
    return allocation_usd_per_hour(problem, solution) + charges_usd_per_hour(problem, solution)


def allocation_usd_per_hour(problem: PlacementProblem, solution: Solution) -> float:
    """Return the cost that a plan reports: rent plus fees."""
    return rent_usd_per_hour(problem, solution) + fees_usd_per_hour(problem, solution)


def charges_usd_per_hour(problem: PlacementProblem, solution: Solution) -> float:
    """Return the price of the nodes' disks and addresses."""
    offers = (offer for offer in problem.offers if offer.node_type in solution.nodes)
    return sum(solution.nodes[offer.node_type] * (offer.usd_per_hour - problem.rent_of(offer)) for offer in offers)


def rent_usd_per_hour(problem: PlacementProblem, solution: Solution) -> float:
    """Return the rent of all nodes, including those of the routers and all that are paid for anyway."""
    node_usd_per_hour = {offer.node_type: problem.rent_of(offer) for offer in problem.offers}
    rented = sum(node_usd_per_hour[node_type] * count for node_type, count in solution.nodes.items())
    return problem.paid_usd_per_hour + rented


def fees_usd_per_hour(problem: PlacementProblem, solution: Solution) -> float:
    """Return the fees for the tokens of hosted models and for the bytes on links."""
    return sum(
        SECONDS_PER_HOUR * rate_per_s * problem.columns[c].fee_usd_per_item
        for c, rate_per_s in solution.traffic_per_s.items()
    )


def call_fees_usd_per_hour(problem: PlacementProblem, solution: Solution) -> float:
    """Return the fees that follow the load, which the rent of a hosted model's servers does not."""
    return sum(
        SECONDS_PER_HOUR * rate_per_s * problem.columns[c].fee_usd_per_item
        for c, rate_per_s in solution.traffic_per_s.items()
        if problem.columns[c].servers is None
    )


def usage_usd_per_hour(problem: PlacementProblem, solution: Solution) -> float:
    """Return the usage cost: the price of busy time at the batch sizes that the load produces, plus fees."""
    busy_usd_per_hour = sum(
        usd_per_device_hour(problem, solution, c) * busy_devices
        for c, busy_devices in busy_device_s_per_s(problem, solution).items()
    )
    idle_usd_per_hour = sum(
        SECONDS_PER_HOUR * rate_per_s * problem.columns[c].idle_usd_per_item
        for c, rate_per_s in solution.traffic_per_s.items()
    )
    return busy_usd_per_hour + fees_usd_per_hour(problem, solution) - idle_usd_per_hour


def column_price_factor(problem: PlacementProblem, solution: Solution, column: int) -> float | None:
    """Return the `Placement.price_factor` of a column's replicas."""
    replica = problem.columns[column]
    taken = {False: 0.0, True: 0.0}
    for c, count in _replicas_on(problem, solution.replicas, replica.offer).items():
        taken[problem.columns[c].on_vcpus] += count * problem.columns[c].share

    if replica.api is not None:
        return None
    return price_factor(replica.offer, gpus=taken[False], vcpus=taken[True], on_vcpus=replica.on_vcpus)


def usd_per_device_hour(problem: PlacementProblem, solution: Solution, column: int) -> float:
    """Return the price of one of the GPUs or vCPUs that a column's replicas run on."""
    offer = problem.columns[column].offer
    factor = column_price_factor(problem, solution, column)
    return (1.0 if factor is None else factor) * offer.usd_per_hour / offer.devices_per_node


# --- Load ---


def expected_batches(problem: PlacementProblem, solution: Solution) -> dict[int, float]:
    """Return the mean batch size by column number; 1 for hosted models and language models."""
    mean_batch = {}
    for c in solution.replicas:
        column = problem.columns[c]
        if column.api is not None or column.profile.token_rates:
            mean_batch[c] = 1.0
            continue

        # The member's other devices may be much slower or faster, so they count by the traffic that they take.
        peers = _replicas_of(problem, solution.replicas, column.member)
        traffic_per_s = {peer: sum(solution.flows_per_s[peer]) for peer in peers}
        scale = sum(traffic_per_s.values()) / traffic_per_s[c] if traffic_per_s[c] else math.inf
        devices = scale * peers[c] * column.share

        # Each router forms its own batches, from its part of the load and for its part of the devices.
        mean_batch[c] = expected_batch(
            column.profile,
            problem.demand_per_s[column.member] / problem.router_replicas,
            problem.batch_wait_s,
            column.batch_size,
            devices / problem.router_replicas,
        )
    return mean_batch


def busy_s_per_item(column: Column, flows_per_s: tuple[float, ...], batch: float) -> float:
    """Return the seconds of a whole device that one item takes.

    This depends on the mean batch size `batch`, or for a language model on the mix of classes in `flows_per_s`.
    """
    if column.api is not None:
        return 0.0
    if not column.profile.token_rates:
        return service_s(column.profile, batch) / batch

    total_per_s = sum(flows_per_s)
    if not total_per_s:
        return column.share / min(column.full_per_s)

    busy_devices = sum(flow * column.share / rate for flow, rate in zip(flows_per_s, column.full_per_s, strict=True))
    return busy_devices / total_per_s


def busy_device_s_per_s(problem: PlacementProblem, solution: Solution) -> dict[int, float]:
    """Return the mean number of busy devices by column number."""
    busy_devices = {}
    for c, batch in expected_batches(problem, solution).items():
        flows_per_s = solution.flows_per_s[c]
        busy_devices[c] = sum(flows_per_s) * busy_s_per_item(problem.columns[c], flows_per_s, batch)
    return busy_devices


def utilisation(problem: PlacementProblem, solution: Solution, column: int) -> float:
    """Return a column's load as a fraction of its replicas' throughput in full batches."""
    flows_and_rates = zip(solution.flows_per_s[column], problem.columns[column].full_per_s, strict=True)
    busy_replicas = sum(flow / rate for flow, rate in flows_and_rates)
    return busy_replicas / solution.replicas[column]


def surviving_per_s(problem: PlacementProblem, replicas: Mapping[int, int], member: str) -> tuple[float, str]:
    """Return a member's throughput after the worst loss of one node, and the type of that node.

    In the worst case, the lost node holds as many of the member's replicas as fit on it.
    """
    member_replicas = _replicas_of(problem, replicas, member)
    replica_per_s = {c: problem.columns[c].mixed_per_s(problem.classes[member]) for c in member_replicas}
    total_per_s = sum(count * replica_per_s[c] for c, count in member_replicas.items())

    worst_per_s = total_per_s
    worst_node_type = ""
    for c, count in member_replicas.items():
        column = problem.columns[c]
        left_per_s = total_per_s - min(count, column.replicas_per_node) * replica_per_s[c]
        if left_per_s < worst_per_s:
            worst_per_s = left_per_s
            worst_node_type = column.offer.node_type
    return worst_per_s, worst_node_type


def _replicas_of(problem: PlacementProblem, replicas: Mapping[int, int], member: str) -> dict[int, int]:
    return {c: count for c, count in replicas.items() if problem.columns[c].member == member}


def _replicas_on(problem: PlacementProblem, replicas: Mapping[int, int], offer: Offer) -> dict[int, int]:
    return {c: count for c, count in replicas.items() if problem.columns[c].offer.node_type == offer.node_type}


# --- Latency ---


def column_latency_s(column: Column, flows_per_s: tuple[float, ...]) -> float:
    """Return the latency bound of the slowest class of queries that the column serves."""
    served_s = [latency_s for latency_s, flow in zip(column.latency_s, flows_per_s, strict=True) if flow > 0]
    return max(served_s, default=min(column.latency_s))


def tier_latencies_s(problem: PlacementProblem, solution: Solution) -> tuple[float, ...]:
    """Return the latency bound of each tier, which is that of its slowest replica."""
    slowest_s = [0.0] * problem.tiers
    for c, flows_per_s in solution.flows_per_s.items():
        column = problem.columns[c]
        latency_s = column_latency_s(column, flows_per_s)
        slowest_s[column.tier] = max(slowest_s[column.tier], latency_s)
    return tuple(slowest_s)


# --- Constraints ---


def check(problem: PlacementProblem, solution: Solution) -> list[str]:
    """Return a message for each constraint that the solution violates; an empty list if it is valid."""
    memory_faults = [f"{name} has too little memory for its processes" for name in out_of_memory(problem, solution)]
    return [*check_without_memory(problem, solution), *memory_faults]


def out_of_memory(problem: PlacementProblem, solution: Solution) -> list[str]:
    """Return the node types whose replicas, with Ray's head, need more memory than their nodes have."""
    node_types = []
    for offer in problem.offers:
        replicas = _replicas_on(problem, solution.replicas, offer)
        needed_gib = sum(count * problem.columns[c].memory_gib for c, count in replicas.items())
        nodes = solution.nodes.get(offer.node_type, 0)

        has_head = offer.node_type == solution.router
        if has_head:
            needed_gib += problem.routers_gib(offer)

        overflows = any(_overflows(problem.columns[c], n, nodes, has_head=has_head) for c, n in replicas.items())
        if nodes and (overflows or needed_gib > (nodes + TOLERANCE) * usable_gib(offer)):
            node_types.append(offer.node_type)
    return node_types


def colocated_replicas(problem: PlacementProblem, replicas: Mapping[int, int], offer: Offer) -> dict[int, GpuUse]:
    """Return the replicas that must fit on one GPU of an offer, by column; none if every share covers its memory."""
    columns = {c: problem.columns[c] for c in _replicas_on(problem, replicas, offer)}
    if not any(column.needs_colocation for column in columns.values()):
        return {}
    return {c: GpuUse(col.share, col.min_reservation, replicas[c]) for c, col in columns.items() if col.shares_gpu}


def _overflows(column: Column, replicas: int, nodes: int, *, has_head: bool) -> bool:
    """Return whether some node gets more of a column's replicas than its memory holds."""
    lost = column.replicas_lost_to_head if has_head else 0
    return (lost > 0 or column.is_limited_by_memory) and replicas > nodes * column.replicas_per_node - lost


def check_without_memory(problem: PlacementProblem, solution: Solution) -> list[str]:
    """Return the messages of `check`, except those about the memory of nodes."""
    replicas = _nonzero_replicas(solution)
    return [
        *(fault for member in problem.demand_per_s for fault in member_faults(problem, solution, member)),
        *_tier_faults(problem, replicas),
        *_node_faults(problem, solution, replicas),
        *_router_faults(problem, solution),
        *_link_faults(problem, solution),
        *latency_faults(problem, solution),
    ]


def member_faults(problem: PlacementProblem, solution: Solution, member: str) -> list[str]:
    """Return the violated constraints that concern only one member."""
    replicas = _replicas_of(problem, _nonzero_replicas(solution), member)
    return [
        *_load_faults(problem, solution, member, replicas),
        *_replica_faults(problem, member, replicas),
        *_availability_faults(problem, solution, member, replicas),
    ]


def latency_faults(problem: PlacementProblem, solution: Solution) -> list[str]:
    """Return a message if the solution misses the latency SLO, and otherwise an empty list."""
    latencies_s = tier_latencies_s(problem, solution)
    total_s = sum(latencies_s[tier] for tier in problem.path)
    if total_s <= problem.latency_s + TOLERANCE:
        return []
    return [f"the latency bound is {total_s:.3g} s, but the SLO is {problem.latency_s:.3g} s"]


def batches(column: Column, tier: int) -> bool:
    """Return whether the column is in this tier and uses its batch size. Language models batch internally."""
    return column.tier == tier and not column.profile.token_rates


def _nonzero_replicas(solution: Solution) -> dict[int, int]:
    return {c: count for c, count in solution.replicas.items() if count}


def _load_faults(
    problem: PlacementProblem, solution: Solution, member: str, replicas: Mapping[int, int]
) -> Iterator[str]:
    demand_per_s = problem.demand_per_s[member]
    for k, class_share in enumerate(problem.classes[member]):
        assigned_per_s = sum(solution.flows_per_s[c][k] for c in replicas)
        if assigned_per_s < demand_per_s * class_share * (1 - TOLERANCE):
            yield f"{member} is assigned less than its load of {significant(demand_per_s)}/s"

    for c in replicas:
        if utilisation(problem, solution, c) > problem.target_of(member) * (1 + TOLERANCE):
            yield f"{member} is overloaded on {problem.columns[c].offer.node_type}"


def _replica_faults(problem: PlacementProblem, member: str, replicas: Mapping[int, int]) -> Iterator[str]:
    columns = [problem.columns[c] for c in replicas]

    is_hosted = any(column.api is not None for column in columns)
    if not is_hosted and sum(replicas.values()) < problem.min_replicas:
        yield f"{member} has fewer than {problem.min_replicas} replicas"

    for pin in problem.counted:
        pinned_replicas = sum(count for c, count in replicas.items() if pin.allows(problem.columns[c]))
        if pin.member == member and pin.replicas != pinned_replicas:
            yield f"{member} does not have {pin.replicas} replicas on {' or '.join(sorted(pin.node_types))}"

    deployments = {(column.offer.node_type, column.api) for column in columns}
    if len(deployments) != len(columns):
        yield f"{member} is deployed twice on one node type"


def _availability_faults(
    problem: PlacementProblem, solution: Solution, member: str, replicas: Mapping[int, int]
) -> Iterator[str]:
    if any(problem.columns[c].is_spot for c in replicas):
        on_demand_share = _on_demand_share(problem, solution, member, replicas)
        if on_demand_share < problem.on_demand_floor * (1 - TOLERANCE):
            yield f"{member} has less than {problem.on_demand_floor:.0%} of its load on on-demand nodes"

    yield from cover_faults(problem, solution.replicas, member)

    if problem.survive_node_loss and member not in covered_voters(problem, solution.replicas):
        left_per_s, lost_node_type = surviving_per_s(problem, replicas, member)
        if left_per_s * SURVIVING_UTILISATION < problem.demand_per_s[member] * (1 - TOLERANCE):
            yield f"{member} cannot handle its load after the loss of a {lost_node_type}"


def _on_demand_share(problem: PlacementProblem, solution: Solution, member: str, replicas: Mapping[int, int]) -> float:
    """Return the fraction of the member's load that it can handle without spot nodes.

    With several classes of queries, this is the smallest fraction of any class that is served without them.
    """
    on_demand = [c for c in replicas if not problem.columns[c].is_spot]
    demand_per_s = problem.demand_per_s[member]
    class_shares = problem.classes[member]

    if len(class_shares) == 1:
        return sum(replicas[c] * problem.capacity_per_s(problem.columns[c]) for c in on_demand) / demand_per_s
    return min(
        sum(solution.flows_per_s[c][k] for c in on_demand) / (demand_per_s * class_share)
        for k, class_share in enumerate(class_shares)
    )


def _tier_faults(problem: PlacementProblem, replicas: Mapping[int, int]) -> Iterator[str]:
    for tier in range(problem.tiers):
        batch_sizes = {problem.columns[c].batch_size for c in replicas if batches(problem.columns[c], tier)}
        if len(batch_sizes) > 1:
            yield f"tier {tier + 1} has more than one batch size"


def _node_faults(problem: PlacementProblem, solution: Solution, replicas: Mapping[int, int]) -> Iterator[str]:
    for offer in problem.offers:
        nodes = solution.nodes.get(offer.node_type, 0)
        if neighbors := _replicas_on(problem, replicas, offer):
            yield from _packing_faults(problem, solution, offer, neighbors)

        quota = problem.quota[offer.node_type]
        if quota is not None and nodes > quota:
            yield f"{offer.node_type} exceeds its quota of {quota}"

    for node_type in sorted(problem.single_node_types(replicas)):
        if solution.nodes.get(node_type, 0) > 1:
            yield f"{node_type} has several nodes, but a replica takes more memory than its vCPU has"

    for limit in exceeded_limits(problem.family_limits, solution.nodes):
        yield f"the nodes exceed the quota of {limit.quota}"

    for parts in problem.machines:
        if len({solution.nodes.get(part, 0) for part in parts}) > 1:
            yield f"{' and '.join(parts)} are parts of one machine, but differ in their number of nodes"


def _router_faults(problem: PlacementProblem, solution: Solution) -> Iterator[str]:
    if not problem.routers:
        return

    offer = next((offer for offer in problem.routers if offer.node_type == solution.router), None)
    if offer is None:
        yield f"routers cannot run on '{solution.router}'"
        return

    nodes = solution.nodes.get(offer.node_type, 0)
    needed = problem.router_nodes(offer)
    if nodes < needed:
        count = "as many" if needed == problem.router_replicas else needed
        yield f"{problem.router_replicas} routers need {count} {offer.node_type} nodes, but there are {nodes}"


def _packing_faults(
    problem: PlacementProblem, solution: Solution, offer: Offer, replicas: Mapping[int, int]
) -> Iterator[str]:
    """Yield the ways in which the replicas on one offer do not fit on its GPUs and vCPUs."""
    nodes = solution.nodes.get(offer.node_type, 0)
    max_routers = nodes * problem.max_routers_on(offer)
    routers = min(max_routers, problem.router_replicas) if offer.node_type == solution.router else 0
    on_vcpus = {c: count for c, count in replicas.items() if problem.columns[c].uses_vcpus}

    gpus = gpus_for([(problem.columns[c].share, count) for c, count in replicas.items() if c not in on_vcpus])
    if gpus > nodes * offer.devices_per_node + TOLERANCE or not _fits_on_vcpus(problem, offer, on_vcpus, nodes, 0):
        yield f"{offer.node_type} is packed beyond its {nodes} nodes"
    elif not _fits_on_vcpus(problem, offer, on_vcpus, nodes, routers):
        yield f"the replicas on {offer.node_type} do not fit beside the routers"

    if not fit_on_one_gpu(list(colocated_replicas(problem, replicas, offer).values())):
        yield f"the colocated replicas on {offer.node_type} exceed the time or the memory of one GPU"

    max_gpus = problem.max_gpus.get(offer.node_type)
    if max_gpus is not None and gpus > max_gpus + TOLERANCE:
        yield f"the replicas on {offer.node_type} use more than {max_gpus} GPUs"

    reserved_vcpus = sum(count * problem.columns[c].share for c, count in on_vcpus.items())
    reserved_vcpus += routers * problem.router_vcpus(offer)
    free_vcpus = (nodes + TOLERANCE) * offer.vcpus - reserved_vcpus

    busy_vcpus = sum(sum(solution.flows_per_s[c]) * problem.columns[c].host_s_per_item for c in replicas)
    if reserved_vcpus and busy_vcpus and busy_vcpus > problem.target_utilisation * free_vcpus:
        yield f"the {'CPU replicas' if on_vcpus else 'routers'} leave too few vCPUs for decoding on {offer.node_type}"


def _fits_on_vcpus(
    problem: PlacementProblem, offer: Offer, replicas: Mapping[int, int], nodes: int, routers: int
) -> bool:
    """Return whether CPU replicas fit on nodes of which some have routers, counted in slots of each share in use."""
    vcpus = model_vcpus(offer)
    counts = routers_by_node(routers, problem.max_routers_on(offer))
    beside_routers = [max(0.0, vcpus - count * problem.router_vcpus(offer)) for count in counts]
    shares = {c: problem.columns[c].share for c in replicas}

    for slot in set(shares.values()):
        available = sum(free // slot for free in beside_routers) + (nodes - len(counts)) * (vcpus // slot)
        needed = sum(replicas[c] * share / slot for c, share in shares.items() if share >= slot)
        if needed > available + TOLERANCE:
            return False
    return True


def _link_faults(problem: PlacementProblem, solution: Solution) -> Iterator[str]:
    for site, limit_per_s in problem.link_items_per_s.items():
        calls_per_s = sum(rate for c, rate in solution.traffic_per_s.items() if problem.columns[c].site == site)
        if calls_per_s > limit_per_s * (1 + TOLERANCE):
            yield (
                f"the link to {site} carries {significant(calls_per_s)} calls/s, "
                f"but its limit is {significant(limit_per_s)}/s"
            )
