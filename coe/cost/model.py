"""The cost model: from prices and time to the monthly cost and the saving.

    hourly cost  = nodes x price + fees                     `node_lines`, `coe.cost.fees`
    monthly cost = 730 h x mean hourly cost + mistakes      `monthly_usd`
    saving       = 1 - monthly cost / the baseline's        `saved_share`

`coe.cost.money.monthly` applies these formulas to a plan and its baseline. The mean hourly costs come from:

                        the plan                        the baseline
    a constant load     `coe.placement.solver.plan_builder`      `coe.placement.baseline`
    a varying load      `coe.placement.simulator.month`           the same replay, on its own fleet
    recorded traffic    `coe.ledger.report.pricing.bill`       `coe.ledger.report.pricing.baseline`

This is the *allocation* cost, which bills whole nodes. The *usage* cost bills only a replica's busy time, at the price
of its share of a device (`usd_per_busy_s`). It ranks cascades before there is a plan (`unit_costs`), and divides the
bill among the models. Running models in parallel shortens the latency, and lowers neither cost.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence

from coe.cost.capacity import SHARES, as_served, fits, on_node, replica_shares, service_s
from coe.cost.node_room import model_vcpus
from coe.errors import InvalidInput, Problem, similar_names
from coe.types import CostLine, Offer, PlannedNodes, Prices, Profile, Profiles, RouterPlacement, billing
from coe.types.sums import HOUR_S

SECONDS_PER_HOUR = int(HOUR_S)
HOURS_PER_MONTH = billing.HOURS_PER_MONTH
TYPICAL_VCPU_USD_PER_HOUR = 0.045
"""The price at which the vCPUs of GPU nodes are compared with other devices before there is a plan."""


def monthly_usd(usd_per_hour: float, rate_per_s: float, mistakes_usd: float | None) -> float:
    """Return the cost of a month.

    Args:
        usd_per_hour: The mean rent and fees.
        rate_per_s: The mean load.
        mistakes_usd: The cost of misclassifications per query, if they have a price.
    """
    return HOURS_PER_MONTH * usd_per_hour + (monthly_mistakes_usd(rate_per_s, mistakes_usd) or 0.0)


def monthly_mistakes_usd(rate_per_s: float, mistakes_usd: float | None) -> float | None:
    """Return the part of `monthly_usd` for misclassifications, or None if they have no price."""
    return None if mistakes_usd is None else HOURS_PER_MONTH * SECONDS_PER_HOUR * rate_per_s * mistakes_usd


def saved_share(usd: float, baseline_usd: float | None) -> float | None:
    """Return the saving as a share of the baseline's cost, or None if that is unknown or zero."""
    return 1 - usd / baseline_usd if baseline_usd else None


def usd_per_busy_s(offer: Offer, share: float) -> float:
    """Dollars per busy second of a replica that owns `share` of one accelerator of the node."""
    return offer.usd_per_hour / offer.devices_per_node * share / SECONDS_PER_HOUR


def price_factor(offer: Offer, gpus: float, vcpus: float, *, on_vcpus: bool) -> float | None:
    """Return the `Placement.price_factor` of replicas on a GPU node type.

    The node's price is divided between its GPUs and its vCPUs in proportion to the nodes that each would fill alone. So
    CPU models pay little beside busy GPUs, and most of the rent if the nodes are rented for them.

    Args:
        offer: The instance type.
        gpus: The GPUs that all replicas on this type take.
        vcpus: The vCPUs that its CPU replicas take.
        on_vcpus: Whether the replicas in question are CPU replicas.
    """
    if not offer.accelerators_per_node or not vcpus:
        return None

    gpu_nodes = gpus / offer.accelerators_per_node
    vcpu_nodes = vcpus / model_vcpus(offer)
    vcpu_part = vcpu_nodes / (gpu_nodes + vcpu_nodes)
    return vcpu_part * offer.accelerators_per_node / model_vcpus(offer) if on_vcpus else 1 - vcpu_part


def usd_per_item(profile: Profile, offer: Offer, batch: float) -> float:
    """Usage dollars per item in batches of `batch`; the same for every share, since a half runs twice as long."""
    return usd_per_busy_s(offer, 1.0) * service_s(profile, batch) / batch


def unit_costs(
    members: Iterable[str], profiles: Profiles, prices: Prices, batch: float | None = None
) -> dict[str, float]:
    """Member -> usage dollars per call on the cheapest accelerator that holds it.

    `batch` is the batch that the load fills, where it is larger than any profiled one that one counts; by default each
    member counts with the batch at which it is cheapest. Raises `InvalidInput` naming every member that has no profile
    on any offered accelerator, or fits on none.
    """
    costs: dict[str, float] = {}
    problems: list[Problem] = []
    for member in members:
        profiled = [(p, o) for o in prices.offers if (p := profiles.find(member, o.accelerator)) is not None]
        options = [
            usd_per_item(on_node(profile, offer, share), offer, n)
            for profile, offer in profiled
            for share in _priced_shares(profile, offer)
            for n in _batches(profile, batch)
            if fits(profile, offer, share, math.ceil(n))
        ]
        if options := options or list(_costs_on_vcpus(member, profiles, prices, batch)):
            costs[member] = min(options)
        elif profiled:
            need = max(profile.memory_gib for profile, _ in profiled)
            rule = "does not fit on any available accelerator with a nonzero quota"
            problems.append(
                Problem(f"profiles: {member}", rule, f"{need:g} GiB", "remove the model, or add a larger accelerator")
            )
        else:
            problems += without_profile([member], prices, profiles)
    if problems:
        raise InvalidInput(problems)
    return costs


def _priced_shares(profile: Profile, offer: Offer) -> Sequence[float]:
    """Return the shares of one device, or the GPUs of a server, at which a call may have different costs."""
    if profile.devices is not None and offer.accelerators_per_node:
        return (profile.devices,)
    return SHARES if profile.timings[0].host_s else SHARES[:1]


def priced_vcpus(offer: Offer) -> Offer:
    """Return a node's CPU side at a price that is fit for comparisons."""
    if not offer.accelerators_per_node:
        return offer
    return offer.cpu_side.model_copy(update={"usd_per_hour": TYPICAL_VCPU_USD_PER_HOUR * offer.vcpus})


def _costs_on_vcpus(member: str, profiles: Profiles, prices: Prices, batch: float | None) -> Iterator[float]:
    """Yield the costs per call of a member that fits on no single device: on several vCPUs, or beside a GPU."""
    for cpus in map(priced_vcpus, prices.offers):
        profile = profiles.find(member, cpus.accelerator)
        if profile is None:
            continue

        for share in replica_shares(profile, cpus):
            if fits(profile, cpus, share):
                served = as_served(profile, cpus, share)
                yield from (usd_per_item(served, cpus, size) for size in _batches(profile, batch))


def _batches(profile: Profile, batch: float | None) -> list[float]:
    sizes = [float(t.batch_size) for t in profile.timings]
    if batch is None:
        return sizes
    by_memory = [size for size in sizes if size < batch and profile.timings[-1].memory_gib]  # larger ones may not fit
    return [*by_memory, min(batch, sizes[-1])]


def without_profile(members: Iterable[str], prices: Prices, profiles: Profiles) -> list[Problem]:
    """One problem per member that no offered accelerator has a profile of, with the names that may have been meant."""
    offered = sorted({o.accelerator for o in prices.offers})
    problems = []
    for member in members:
        known = sorted({p.accelerator for p in profiles.profiles if p.member == member})
        near = [f"{k} is an alias of {hit[0]}" for k in known if (hit := similar_names(k, offered))]
        remedy = (
            f"check whether {near[0]}; otherwise profile it on one of: {', '.join(offered)}"
            if near
            else f"profile it on one of: {', '.join(offered)}"
        )
        found = f"profiles only on {', '.join(known)}" if known else ""
        problems.append(Problem(f"profiles: {member}", "has no profile on any available accelerator", found, remedy))
    return problems


def usage_line(tier: int, member: str, node_type: str, device_hours: float, price: float) -> CostLine:
    """Busy device-hours of one member on one node type, at a price per device-hour."""
    name = f"tier {tier + 1}: {member} on {node_type}"
    return CostLine(
        name=name, quantity=device_hours, unit="busy device-h", unit_price_usd=price, usd=device_hours * price
    )


def node_lines(
    nodes: Sequence[PlannedNodes], router: RouterPlacement, router_offer: Offer, hours: float = 1.0
) -> tuple[CostLine, ...]:
    """Return the cost lines of the rented nodes, with the routers' share on a separate line. They add up to the bill."""
    lines = []
    for node in nodes:
        for_routers = router.replicas * router.node_share(router_offer) if node.node_type == router.node_type else 0.0
        for name, count in (("router", for_routers), ("nodes", node.count - for_routers)):
            if count:
                lines.append(
                    CostLine(
                        name=f"{name}: {node.node_type}",
                        quantity=count * hours,
                        unit="node-h",
                        unit_price_usd=node.usd_per_hour,
                        usd=count * hours * node.usd_per_hour,
                    )
                )
    return tuple(lines)


def total_usd(lines: Iterable[CostLine]) -> float:
    """Sum of the lines."""
    return sum(line.usd for line in lines)
