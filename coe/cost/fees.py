"""Fees per call: which models are billed by an API, and the price of a call or of its bytes on a link."""

from __future__ import annotations

from coe.cost.sites import link_traffic
from coe.types import Link, Member, Placement, Plan, Pool, Prices, Sites
from coe.types.plan_parts import deployment_api

HOSTED = "API"
"""The accelerator name in the profiles of hosted models."""


RAY_SERVE = "Ray Serve"
"""The provider in the price of a deployment."""

SERVER_HOURS = "server-h"
"""The unit of the cost lines of servers that `coe` does not start."""


def hosted_model(member: Member, prices: Prices) -> str | None:
    """Return the member's name among the price list's APIs, or None if it is not listed there."""
    model = member.options.get("model") if member.traits.is_api else None
    if member.traits.is_deployment:
        model = deployment_api(member.name)
    return model if any(api.model == model for api in prices.apis) else None


def deployment_placements(plan: Plan) -> list[Placement]:
    """Return the placements that call a user's Ray Serve deployment."""
    return [placement for placement in plan.placements if placement.calls_deployment]


def replica_usd_per_hour(plan: Plan, placement: Placement) -> float:
    """Return the price of one server or replica of a hosted model that is paid by the hour."""
    servers = plan.api(str(placement.api)).servers
    assert servers is not None
    return servers.usd_per_hour


def hosted_model_names(pool: Pool, prices: Prices) -> dict[str, str]:
    """Return the name in the price list of each hosted member of the pool."""
    models = {member.name: hosted_model(member, prices) for member in pool.members}
    return {member: model for member, model in models.items() if model is not None}


def egress_usd(sites: Sites, link: Link) -> float:
    """Return the price of transferring one item and its answer over a link."""
    return link_traffic(link, sites.bytes_per_item, sites.bytes_per_answer).usd


def call_fee_usd(plan: Plan, placement: Placement) -> float:
    """Return a placement's fee per item: the plan's mean price for a hosted model, or the price of a link's bytes."""
    if placement.api is not None:
        return _hosted_fee_usd(plan, placement)

    if placement.link_traffic is not None:
        return placement.link_traffic.usd

    link = plan.link(placement)  # Without `link_traffic`, the link's own figures count.
    if link is None or plan.workload.sites is None:
        return 0.0
    return egress_usd(plan.workload.sites, link)


def servers_usd_per_hour(plan: Plan) -> float:
    """Return the rent of the servers that a plan calls but does not start. It does not follow the load."""
    return sum(line.usd for line in plan.allocation_lines if line.unit == SERVER_HOURS)


def _hosted_fee_usd(plan: Plan, placement: Placement) -> float:
    """Read the price of a hosted call from the plan's cost lines, which are priced per 1,000 calls."""
    fees_usd = [line.unit_price_usd / 1000 for line in plan.usage_lines if line.name == f"API: {placement.api}"]
    if not fees_usd:
        return 0.0

    # Members that share a hosted model have one line each, in the order of their placements.
    members = [other.member for other in plan.placements if other.api == placement.api]
    if len(fees_usd) == len(members):
        return fees_usd[members.index(placement.member)]
    return sum(fees_usd) / len(fees_usd)
