"""Converts a placed candidate to a `Plan`: its nodes, routers, deployments and cost lines."""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Sequence
from dataclasses import replace

from coe.cost.capacity import (
    IN_FLIGHT_PER_REPLICA,
    MAX_MODEL_THREADS,
    RouterTime,
    proxy_query_s,
    service_s,
    thread_speedup,
)
from coe.cost.fees import RAY_SERVE, SERVER_HOURS
from coe.cost.gpu_memory import reservation
from coe.cost.item_work import replica_work, with_work, work_by_length
from coe.cost.model import SECONDS_PER_HOUR, node_lines, usage_line
from coe.cost.network import bandwidth_bytes_per_s, router_traffic
from coe.cost.paid_capacity import idle_lines
from coe.cost.shared_replicas import compiled_models, shared_models
from coe.cost.sites import call_traffic, with_routers_at
from coe.placement.solver.candidates import PlacedCandidate, PlanningInputs
from coe.placement.solver.check import (
    busy_device_s_per_s,
    busy_s_per_item,
    colocated_replicas,
    column_price_factor,
    expected_batches,
    tier_latencies_s,
    usd_per_device_hour,
    utilisation,
)
from coe.placement.solver.columns import Column
from coe.placement.solver.covered_voters import covered_voters
from coe.placement.solver.packing import model_nodes
from coe.types import (
    ApiPrice,
    Cascade,
    CostLine,
    Member,
    Offer,
    Placement,
    Plan,
    PlannedNodes,
    Prices,
    RouterPlacement,
    SolverReport,
)

_SHA256 = re.compile(r"[0-9a-f]{64}")


def build_plan(best: PlacedCandidate, inputs: PlanningInputs, solver: SolverReport | None = None) -> Plan:
    """Build a self-contained plan, which includes its models, its offers and the source of every figure.

    It has no baseline, probability scales or explanations yet, and claims no optimality unless `solver` does.
    """
    router_offer = inputs.prices.offer(best.solution.router)
    inputs = replace(inputs, workload=with_routers_at(inputs.workload, router_offer.site) or inputs.workload)
    router = _router_placement(best, router_offer)
    nodes = _planned_nodes(best, inputs.prices)
    placements = _placements(best, inputs)
    hosted_models = sorted({placement.api for placement in placements if placement.api is not None})
    latencies_s = _tier_latencies_s(best)
    unused_lines = idle_lines(inputs.prices.offers, best.solution.nodes)
    unproved = SolverReport(status="gap", usd_per_hour=best.allocation_usd_per_hour, bound_usd_per_hour=0, candidates=1)
    chosen = {"target_utilisation": best.problem.target_utilisation, "batch_wait_s": best.problem.batch_wait_s}

    return Plan(
        name="plan",
        # The record of the rows that the cascade was chosen on is large, and the service does not need it.
        cascade=best.cascade.model_copy(update={"chosen_on": ()}),
        workload=inputs.workload.model_copy(update=chosen),
        stats=best.stats,
        pool=inputs.pool.model_copy(update={"members": _members_with_fingerprints(best.cascade, inputs)}),
        placements=placements,
        router=router,
        nodes=nodes,
        offers=tuple(inputs.prices.offer(planned.node_type) for planned in nodes),
        apis=_api_prices(inputs.prices, hosted_models),
        latency_bound_s=sum(latencies_s[tier] for tier in best.problem.path),
        tier_latency_s=latencies_s,
        backlog_s=() if best.acceptance is None else best.acceptance.backlog_s,
        cost=best.cost,
        usage_lines=(*_usage_lines(best, placements), *_fee_lines(best)),
        allocation_lines=(
            *node_lines(nodes, router, router_offer),
            *unused_lines,
            *_fee_lines(best, whole_servers=True),
        ),
        solver=solver or unproved,
        profile_origins=_profile_origins(best, placements),
        simulated=None if best.acceptance is None else best.acceptance.summary,
        inputs={},
    )


def _tier_latencies_s(placed: PlacedCandidate) -> tuple[float, ...]:
    """Return each tier's latency bound. A simulated latency is divided among the path's tiers in proportion to them."""
    bounds_s = tier_latencies_s(placed.problem, placed.solution)
    if placed.acceptance is None or not placed.acceptance.backlog_s:
        return bounds_s

    path = placed.problem.path
    scale = placed.acceptance.latency_s / sum(bounds_s[tier] for tier in path)
    return tuple(scale * bound_s if tier in path else bound_s for tier, bound_s in enumerate(bounds_s))


def _members_with_fingerprints(cascade: Cascade, inputs: PlanningInputs) -> tuple[Member, ...]:
    """Return the cascade's members, with the hashes of the models that made the certified predictions.

    Imported predictions have a source that is not a hash. Their members get no fingerprint.
    """
    hashes = {name: source for name, source in inputs.sample.sources.items() if _SHA256.fullmatch(source)}
    return tuple(inputs.pool.member(name).model_copy(update={"sha256": hashes.get(name)}) for name in cascade.members)


def _router_placement(placed: PlacedCandidate, offer: Offer) -> RouterPlacement:
    """Return the routers' node type and number, with their utilization and capacity."""
    problem = placed.problem
    solution = placed.solution
    workload = placed.workload
    items_per_s = sum(problem.demand_per_s.values())
    router_time = RouterTime.for_workload(workload, items_per_s / workload.rate_per_s)

    mean_batch = expected_batches(problem, solution)
    calls_per_s = sum(rate_per_s / mean_batch[c] for c, rate_per_s in solution.traffic_per_s.items())
    busy_cores = router_time.busy(workload.rate_per_s, calls_per_s)

    batch_sizes = {problem.columns[c].member: problem.columns[c].batch_size for c in solution.traffic_per_s}
    per_query = [(problem.demand_per_s[member] / workload.rate_per_s, size) for member, size in batch_sizes.items()]
    one_router_per_s = router_time.per_s(per_query, workload.batch_wait_s)
    capacity_per_s = None if one_router_per_s is None else one_router_per_s * problem.router_replicas

    # The routers spread over the nodes that the plan has, so that a lost node takes the fewest with it.
    per_node = math.ceil(problem.router_replicas / solution.nodes[offer.node_type])

    traffic = router_traffic(workload, items_per_s, problem.router_replicas // per_node)
    if network_utilization := max(traffic) / bandwidth_bytes_per_s(offer):
        capacity_per_s = min(capacity_per_s or math.inf, workload.rate_per_s / network_utilization)

    with_memory = replace(problem, short_of_memory=frozenset([offer.node_type]))
    nodes_for_models = model_nodes(with_memory, solution.replicas, solution.flows_per_s).get(offer.node_type, 0)
    has_spare_nodes = solution.nodes[offer.node_type] >= nodes_for_models + problem.router_replicas

    # A GPU node that is rented for its vCPUs stays open to models, or autoscaling could not shrink the fleet to it.
    neighbors = (problem.columns[c] for c in solution.replicas if problem.columns[c].offer.node_type == offer.node_type)
    has_dedicated_nodes = has_spare_nodes and not any(column.on_vcpus for column in neighbors)

    return RouterPlacement(
        node_type=offer.node_type,
        replicas=problem.router_replicas,
        utilisation=busy_cores / problem.router_replicas,
        proxy_cores=workload.rate_per_s * proxy_query_s(workload),
        capacity_per_s=capacity_per_s,
        vcpus=None if has_dedicated_nodes else problem.router_vcpus(offer),
        per_node=per_node,
    )


def _planned_nodes(placed: PlacedCandidate, prices: Prices) -> tuple[PlannedNodes, ...]:
    """Return the rented nodes, including those of the routers, in the order of the price list."""
    counts = placed.solution.nodes
    return tuple(PlannedNodes.of(offer, count) for offer in prices.offers if (count := counts.get(offer.node_type)))


def _placements(placed: PlacedCandidate, inputs: PlanningInputs) -> tuple[Placement, ...]:
    """Return one placement for each column in use, in the order of tiers and members."""
    problem = placed.problem
    solution = placed.solution
    mean_batch = expected_batches(problem, solution)
    profiles = with_work(inputs.profiles, placed.stats.work) if problem.shared else inputs.profiles

    placements = []
    for c, replicas in sorted(solution.replicas.items()):
        column = problem.columns[c]
        flows_per_s = solution.flows_per_s[c]
        share = column.share or 1.0
        group = problem.shared.get(column.member)
        members = group or (column.member,)
        work = replica_work(members, column.device, share, inputs.sample, inputs.profiles, placed.stats.work)
        colocated = colocated_replicas(problem, solution.replicas, column.offer)
        is_first_member = column.member == placed.cascade.members[0]
        traffic = call_traffic(inputs.workload.sites, column.offer.site, is_first_member=is_first_member)
        target = placed.workload.target_utilisation if column.calls_deployment else problem.target_of(column.member)

        placement = Placement(
            member=column.member,
            node_type=placed.node_type_of(c),
            replicas=replicas,
            share=share,
            api=column.api,
            servers=column.servers,
            batch_size=column.batch_size,
            calls_at_once=_concurrent_calls(column),
            traffic=min(1.0, sum(flows_per_s) / problem.demand_per_s[column.member]),
            expected_batch=mean_batch[c],
            expected_busy_s=busy_s_per_item(column, flows_per_s, mean_batch[c]) / share,
            full_batch_s=_full_batch_s(column, share),
            utilisation=min(1.0, utilisation(problem, solution, c)),
            target_utilization=None if target == problem.target_utilisation else target,
            on_vcpus=column.on_vcpus,
            link_traffic=None if column.api else traffic,
            is_covered=column.member in covered_voters(problem, solution.replicas),
            memory_gib=column.memory_gib or None,
            price_factor=0.0 if column.calls_deployment else column_price_factor(problem, solution, c),
            shared=shared_models(group, profiles, column.device, share, mean_batch[c]) if group else (),
            compiled=compiled_models(members, profiles, column.device),
            work_by_length=work_by_length(work, inputs.sample),
            memory_share=reservation(colocated[c], list(colocated.values())) if c in colocated else None,
        )
        placements.append(placement)
    return tuple(placements)


def _full_batch_s(column: Column, share: float) -> float | None:
    """Return a replica's time for a full batch; None for hosted models and language models."""
    if column.api is not None or column.profile.token_rates:
        return None
    return service_s(column.profile, column.batch_size) / share


def _concurrent_calls(column: Column) -> int | None:
    """Return the number of concurrent calls to a hosted model or a language model; None for other models."""
    if column.calls_deployment:
        return IN_FLIGHT_PER_REPLICA * (column.servers or 1)
    if column.api is not None:
        return column.batch_size
    if not column.profile.token_rates:
        return None

    # Little's law: requests in flight = throughput x latency.
    in_flight = max(rate.requests_per_s * rate.latency_p99_s for rate in column.profile.token_rates)
    return max(1, math.ceil(in_flight))


def _usage_lines(placed: PlacedCandidate, placements: Sequence[Placement]) -> tuple[CostLine, ...]:
    """Return the hourly cost of each column's busy time. With the fee lines, they sum to the usage cost."""
    busy_devices = busy_device_s_per_s(placed.problem, placed.solution)

    lines = []
    for c, placement in zip(sorted(busy_devices), placements, strict=True):
        column = placed.problem.columns[c]
        if column.api is None:
            usd = usd_per_device_hour(placed.problem, placed.solution, c)
            for name, share in placement.cost_shares().items():
                lines.append(usage_line(column.tier, name, placement.node_type, share * busy_devices[c], usd))
    return tuple(lines)


def _fee_lines(placed: PlacedCandidate, *, whole_servers: bool = False) -> tuple[CostLine, ...]:
    """Return the hourly fees for the tokens of hosted models and for the bytes on links.

    Servers that are paid by the hour count either whole, or by the share that the calls use.
    """
    lines = []
    for c, rate_per_s in sorted(placed.solution.traffic_per_s.items()):
        column = placed.problem.columns[c]
        if not column.fee_usd_per_item:
            continue

        if whole_servers and column.servers:
            usd = SECONDS_PER_HOUR * rate_per_s * column.fee_usd_per_item
            fields = {"quantity": column.servers, "unit_price_usd": usd / column.servers, "usd": usd}
            kind = "replicas" if column.calls_deployment else "servers"
            lines.append(CostLine(name=f"{kind}: {column.member}", unit=SERVER_HOURS, **fields))
            continue

        route = f"{column.member} to {column.site}" if column.site else "queries to the routers"
        thousand_calls = SECONDS_PER_HOUR / 1000 * rate_per_s
        usd_per_thousand = 1000 * (column.fee_usd_per_item - column.idle_usd_per_item)
        line = CostLine(
            name=f"API: {column.api}" if column.api else f"egress: {route}",
            quantity=thousand_calls,
            unit="1,000 calls",
            unit_price_usd=usd_per_thousand,
            usd=thousand_calls * usd_per_thousand,
        )
        lines.append(line)
    return tuple(lines)


def _profile_origins(placed: PlacedCandidate, placements: Sequence[Placement]) -> dict[str, str]:
    """Return the source of each deployment's timings."""
    origins = {}
    for c, placement in zip(sorted(placed.solution.replicas), placements, strict=True):
        column = placed.problem.columns[c]
        deployment = f"{placement.label}@{column.api or column.offer.node_type}"
        origins[deployment] = column.profile.provenance_at(column.batch_size) + _describe_threads(column)
    return origins


def _describe_threads(column: Column) -> str:
    """Return a clause on the speedup that a replica with several vCPUs is planned with; empty for other replicas."""
    measured = column.profile.thread_speedups
    if column.share <= 1 or not measured:
        return ""

    threads = min(int(column.share), MAX_MODEL_THREADS)
    origin = "measured" if threads in measured else f"EXTRAPOLATED from {max(measured)} threads"
    return f"; {threads} threads are {thread_speedup(column.profile, threads):.1f} times as fast as one ({origin})"


def _api_prices(prices: Prices, called: Iterable[str]) -> tuple[ApiPrice, ...]:
    """Return the prices of the called models, and of the other applications, one of which may be the baseline."""
    applications = [price.model for price in prices.apis if price.provider == RAY_SERVE]
    return tuple(prices.api(model) for model in dict.fromkeys([*called, *applications]))
