"""The price of one call of each member, for the cascade search: on its cheapest node, or from a hosted model's API."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache, partial

import numpy as np

from coe.cost.calls import CallCosts
from coe.cost.fees import HOSTED, hosted_model_names
from coe.cost.item_work import with_work, work_of_items
from coe.cost.model import unit_costs
from coe.cost.sites import call_traffic
from coe.cost.tokens import calls_usd
from coe.errors import InvalidInput, Problem
from coe.placement.solver.hosted import call_usd_from_lengths
from coe.placement.solver.sharing import groups_in, with_group_profiles
from coe.types import ApiPrice, FloatArray, Offer, Pool, Prices, Profiles, Sites, Tier, Workload
from coe.types.hardware import provenance
from coe.types.provenance import PRICES_PREFIX
from coe.types.sizes import RelativeWork
from coe.types.tables import PredictionTable


def call_prices(
    table: PredictionTable,
    pool: Pool | None,
    profiles: Profiles,
    prices: Prices,
    workload: Workload | None,
    batch: float | None,
    where: str = "prices",
) -> CallCosts:
    """Return the price of a call to each member of the table, in dollars.

    Args:
        table: The predictions. If they have token counts or sizes, members are priced item by item.
        pool: The members. One is hosted if the price list has an API for its model.
        profiles: The members' timings on each accelerator.
        prices: The instance types and APIs.
        workload: Gives the request lengths if the table has no token counts.
        batch: The batch size at which members on nodes are priced. None is each member's cheapest.
        where: The name of the price list, for error messages.

    Raises:
        InvalidInput: A member has a hosted model's profile but no API price, or its cost cannot be determined.
    """
    models = {} if pool is None else hosted_model_names(pool, prices)
    apis = {member: prices.api(model) for member, model in models.items() if member in table.members}
    self_hosted = [member for member in table.members if member not in apis]

    problems = list(_missing_api_prices(self_hosted, pool, profiles, where))
    if problems:
        raise InvalidInput(problems)

    node_usd = unit_costs(self_hosted, profiles, prices, batch=batch)
    sites = None if workload is None else workload.sites
    used_prices: list[Offer | ApiPrice] = [*(prices.offers if node_usd else ()), *apis.values()]
    source = PRICES_PREFIX + provenance(used_prices)

    sharing_saves = None
    if any(profile.step_s for profile in profiles.profiles):
        sharing_saves = cache(partial(_saved_by_sharing_usd, node_usd, profiles, prices, batch))

    call_usd: dict[str, float | FloatArray] = {}
    for member in table.members:
        if member not in apis:
            call_usd[member] = _usd_by_work(member, node_usd[member], table, profiles, prices, batch)
            call_usd[member] += _link_usd(member, node_usd[member], sites, profiles, prices, batch)
        elif table.tokens is None:
            call_usd[member] = call_usd_from_lengths(apis[member], workload)
        else:
            call_usd[member] = calls_usd(apis[member], table.tokens[:, table.members.index(member)])

    per_call = np.stack(np.broadcast_arrays(*call_usd.values()), axis=-1).astype(np.float64)
    return CallCosts(table.members, per_call, "usd", source, sharing_saves)


def _link_usd(
    member: str, node_usd: float, sites: Sites | None, profiles: Profiles, prices: Prices, batch: float | None
) -> float:
    """Return how much more than `node_usd` a call costs at the site where it is cheapest with the link's fee."""
    if sites is None or sites.bytes_per_request is None:
        return 0.0

    totals_usd = []
    for site in dict.fromkeys(offer.site for offer in prices.offers if offer.site):
        offers = tuple(offer for offer in prices.offers if offer.site == site)
        traffic = call_traffic(sites, site, is_first_member=False)
        with suppress(InvalidInput):  # it may fit on no device of this site
            usd = unit_costs([member], profiles, Prices(offers=offers), batch)[member]
            totals_usd.append(usd if traffic is None else usd + traffic.usd)
    return min(totals_usd, default=node_usd) - node_usd


def _usd_by_work(
    member: str, mean_usd: float, table: PredictionTable, profiles: Profiles, prices: Prices, batch: float | None
) -> float | FloatArray:
    """Return the price of each item on a node, or the mean price if an item's size makes no difference.

    The part of the price that follows an item's work is the increase that twice the work would cause.
    """
    work = work_of_items(table, member, profiles)
    if work is None:
        return mean_usd

    def increase_usd(doubled: RelativeWork) -> float:
        with suppress(InvalidInput):  # such items may fit on no device
            doubled_usd = unit_costs([member], with_work(profiles, {member: doubled}), prices, batch)[member]
            return max(0.0, doubled_usd - mean_usd)
        return mean_usd

    network_usd = increase_usd(RelativeWork(network=2))
    host_usd = increase_usd(RelativeWork(host=2))

    # If both parts are bottlenecks, each alone doubles the price.
    scale = min(1.0, mean_usd / (network_usd + host_usd)) if network_usd + host_usd else 0.0
    return np.maximum(0.0, mean_usd + scale * (network_usd * (work.network - 1) + host_usd * (work.host - 1)))


def _saved_by_sharing_usd(
    alone_usd: Mapping[str, float], profiles: Profiles, prices: Prices, batch: float | None, members: tuple[str, ...]
) -> float:
    """Return the price per item that a tier's members save in shared replicas, or 0 if they are cheaper apart."""
    saved_usd = 0.0
    for group in groups_in(Tier(members=members), profiles, ()):
        lead = group[0]
        with suppress(InvalidInput):  # together, they may fit on no device
            shared_usd = unit_costs([lead], with_group_profiles(profiles, {lead: group}), prices, batch)[lead]
            saved_usd += max(0.0, sum(alone_usd[member] for member in group) - shared_usd)
    return saved_usd


def _missing_api_prices(names: Sequence[str], pool: Pool | None, profiles: Profiles, where: str) -> Iterator[Problem]:
    """Yield a problem for each of these members without an API price that was profiled as a hosted model."""
    members = {} if pool is None else {member.name: member for member in pool.members}

    for name in names:
        if profiles.find(name, HOSTED) is None:
            continue

        if name not in members:
            rule = f"has a profile on {HOSTED}, so it is a hosted model, but its API model name is unknown"
            remedy = "add the model to the pool"
            yield Problem(f"profiles: {name}", rule, remedy=remedy)
        elif members[name].traits.is_api:
            rule = f"has no price, but the hosted model '{name}' needs one"
            remedy = f"add it to {where} under apis: model, provider, price, source, date"
            yield Problem(f"{where}: apis: {members[name].options.get('model')}", rule, remedy=remedy)
