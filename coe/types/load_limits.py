"""The loads at which the parts of a plan are full, computed from its own figures."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from coe.errors import Command
from coe.types.base import significant
from coe.types.plan_parts import PlanFields
from coe.types.quotas import family_limits

MAX_ROUTERS_PER_NODE = 8
"""The routers whose traffic the four threads of a node's proxy carry."""
MAX_NODES = 2000
"""Machines in one cluster up to which Ray is tested (its scalability envelope, in ``release/benchmarks``)."""


class LoadLimit(NamedTuple):
    """A load that a service cannot exceed as it is."""

    rate_per_s: float
    what: str
    remedy: str

    def __str__(self) -> str:
        return f"at about {significant(self.rate_per_s, 2)}/s, {self.what}; {self.remedy}"


def load_limits(plan: PlanFields, connections: int | None = None) -> list[LoadLimit]:
    """The limits, the lowest first. connections: the most of each router's proxy, where that is known."""
    found = [*_of_members(plan), *_of_routers(plan), _of_machines(plan)]
    if connections is not None:
        count = connections * plan.router.nodes
        what = f"queries that take {plan.latency_bound_s:.2g} s occupy all {count:,} connections"
        remedy = "raise RAY_SERVE_HAPROXY_MAXCONN and the open file limit before `ray start`"
        found.append(LoadLimit(count / plan.latency_bound_s, what, remedy))
    return sorted(found)


def _planned_anew(rate_per_s: float, what: str) -> LoadLimit:
    return LoadLimit(
        rate_per_s, what, f"{Command('plan', '--what-if')} load={significant(rate_per_s, 2).replace(',', '')}/s"
    )


def _of_members(plan: PlanFields) -> Iterator[LoadLimit]:
    busiest = max(plan.placements, key=lambda p: p.utilisation)
    if busiest.utilisation:
        what = f"the request limit of {busiest.api} is reached" if busiest.api else f"{busiest.deployment} is saturated"
        yield _planned_anew(plan.workload.rate_per_s / busiest.utilisation, what)

    for placement in plan.placements:
        calls = plan.stats.calls.get(placement.member)
        if placement.api and placement.servers and calls and (each := plan.api(placement.api).servers):
            rate_per_s = placement.servers * each.rate_per_s / calls
            yield _planned_anew(rate_per_s, f"the servers of {placement.member} are saturated")


def _of_routers(plan: PlanFields) -> Iterator[LoadLimit]:
    router, rate_per_s = plan.router, plan.workload.rate_per_s
    if router.utilisation:
        what = "the router is saturated" if router.replicas == 1 else f"the {router.replicas} routers are saturated"
        yield _planned_anew(router.capacity_per_s or rate_per_s / router.utilisation, what)
    if (most_per_s := proxy_per_s(plan)) is not None and not needs_load_balancer(plan):
        yield LoadLimit(
            most_per_s, "a single node's proxy is saturated", "put a load balancer in front of several routers"
        )


def needs_load_balancer(plan: PlanFields) -> bool:
    """Return whether the planned load is more than the proxy on one node can carry."""
    max_per_s = proxy_per_s(plan)
    return max_per_s is not None and max_per_s < plan.workload.rate_per_s


def proxy_per_s(plan: PlanFields) -> float | None:
    """The queries per second of the proxy on one router's machine, with the cores that the router leaves; None where unknown."""
    router = plan.router
    if not router.proxy_cores:
        return None

    # The proxy has no reservation of its own, so on a shared node it also runs in the replicas' idle time.
    offer = plan.offer(router.node_type)
    spare = max(1, int(offer.vcpus) - router.per_node)
    if router.vcpus is not None and not offer.accelerators_per_node:
        reserved = router.per_node * router.vcpus
        spare_beside_models = reserved + (1 - plan.workload.target_utilisation) * (int(offer.vcpus) - reserved)
        return plan.workload.rate_per_s * min(spare, spare_beside_models) / router.proxy_cores
    return plan.workload.rate_per_s * spare / router.proxy_cores


def _of_machines(plan: PlanFields) -> LoadLimit:
    """The load beyond which the plan cannot grow by more machines of the same types."""
    work, router = plan.workload, plan.router
    busy = dict.fromkeys((node.node_type for node in plan.nodes), 0.0)  # machines that would be busy all the time
    busy_routers = router.replicas * (work.rate_per_s / router.capacity_per_s if router.capacity_per_s else 1)
    busy[router.node_type] = busy_routers * router.node_share(plan.offer(router.node_type))
    for p in plan.placements:
        if p.api is None:
            offer = plan.offer(p.node_type)
            busy[p.node_type] += (
                p.replicas * p.device_share * p.utilisation / (offer.accelerators_per_node or offer.vcpus)
            )

    # A saturated router and its proxy take two vCPUs.
    by_vcpus = int(plan.offer(router.node_type).vcpus) // 2
    per_node = max(router.per_node, min(by_vcpus, MAX_ROUTERS_PER_NODE))
    busy[router.node_type] = max(busy[router.node_type], busy_routers / per_node)
    ends = [
        (
            MAX_NODES / sum(busy.values()),
            f"the cluster reaches the {MAX_NODES:,} nodes that Ray is tested with",
            "run several clusters",
        )
    ]
    for node_type, machines in busy.items():
        if machines and (quota := plan.offer(node_type).quota) is not None:
            ends.append(
                (
                    quota / machines,
                    f"the quota of {quota} {node_type} is exhausted",
                    "raise it, or add instance types to `machines`",
                )
            )
    for limit in family_limits(plan.offers):
        if used := sum(busy.get(node_type, 0.0) * taken for node_type, taken in limit.per_node.items()):
            remedy = "raise it, or add other families to `machines`"
            ends.append((limit.quota.limit / used, f"the quota of {limit.quota} is exhausted", remedy))
    times, what, remedy = min(ends)
    return LoadLimit(work.rate_per_s * times, what, remedy)
