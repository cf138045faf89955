"""Traffic between sites: the routers' choice of a site, and the bytes and dollars that cross a link."""

from __future__ import annotations

import math
from collections.abc import Mapping

from coe.types import Link, Plan, Sites, Workload
from coe.types.workloads import LinkTraffic, TransferSaving

BYTES_PER_GIB = 2**30


def link_traffic(link: Link, sent_bytes: int, reply_bytes: int) -> LinkTraffic:
    """Return the bytes and the price of one round trip."""
    usd = (sent_bytes * link.usd_per_gib_there + reply_bytes * link.usd_per_gib_back) / BYTES_PER_GIB
    return LinkTraffic(bytes=sent_bytes + reply_bytes, usd=usd)


def call_traffic(sites: Sites | None, site: str, *, is_first_member: bool) -> LinkTraffic | None:
    """Return what crosses a link for one call to a member at a site, or None if nothing does.

    If the routers are away from the clients, the first member carries each query's own traffic, since it gets them all.
    """
    if sites is None:
        return None
    if (link := sites.link(site)) is not None:
        return link_traffic(link, sites.bytes_per_item, sites.bytes_per_answer)
    if sites.client_link is not None and is_first_member:
        return link_traffic(sites.client_link, sites.bytes_per_request or 0, sites.bytes_per_answer)
    return None


def with_routers_at(workload: Workload, site: str) -> Workload | None:
    """Return the workload as the routers at a site see it, or None if the link to it cannot carry every query in time.

    The link takes its delay from the latency SLO. The models then run at that site too, so they cross no link.
    """
    sites = workload.sites
    if sites is None or sites.bytes_per_request is None or (link := sites.link(site)) is None:
        return workload

    request_s = 8 * sites.bytes_per_request / (link.bits_per_s or math.inf)
    reply_s = 8 * sites.bytes_per_answer / (link.bits_per_s or math.inf)
    utilization = workload.rate_per_s * max(request_s, reply_s)
    if utilization > workload.target_utilisation:
        return None

    wait_s = _queue_wait_s(max(request_s, reply_s), utilization, workload.latency_quantile)
    latency_s = workload.latency_s - (link.round_trip_s + wait_s + request_s + reply_s)
    if latency_s <= 0:
        return None

    remote = sites.model_copy(update={"ingress": site, "links": (), "client_link": link})
    return workload.model_copy(update={"sites": remote, "latency_s": latency_s})


def _queue_wait_s(transfer_s: float, utilization: float, quantile: float) -> float:
    """Return a bound on a quantile of the wait for a link."""
    if utilization >= 1:
        return math.inf

    # The wait of an M/D/1 queue has an exponential tail, whose scale is at most the mean of half a busy period.
    return -math.log(1 - quantile) * transfer_s / (2 * (1 - utilization))


def transfer_saving(plan: Plan, queries: float, items: Mapping[str, float]) -> TransferSaving | None:
    """Compare the traffic on a plan's links with that of sending every query. Return None if it has no links.

    Args:
        plan: The plan.
        queries: The number of queries.
        items: The items that each deployment was called with.
    """
    sites = plan.workload.sites
    if sites is None or not (sites.links or sites.client_link):
        return None

    # The comparison gets the benefit of the doubt: the cheapest link, and the smaller form of a query.
    query_bytes = min(sites.bytes_per_item, sites.bytes_per_request or sites.bytes_per_item)
    links = [*sites.links, *filter(None, [sites.client_link])]
    direct = min((link_traffic(link, query_bytes, sites.bytes_per_answer) for link in links), key=lambda way: way.usd)

    crossing = [(items.get(p.deployment, 0.0), p.link_traffic) for p in plan.placements if p.link_traffic is not None]
    crossed_bytes = sum(count * traffic.bytes for count, traffic in crossing)
    crossed_usd = sum(count * traffic.usd for count, traffic in crossing)
    return TransferSaving(
        crossed_bytes=crossed_bytes,
        crossed_usd=crossed_usd,
        avoided_bytes=queries * direct.bytes - crossed_bytes,
        avoided_usd=queries * direct.usd - crossed_usd,
    )
