"""The command `coe prices`."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Annotated, Literal

import typer

from coe.cli.legacy.options import MaxPriceAge, read_recent_prices
from coe.errors import InvalidInput
from coe.types import ApiPrice, Offer

SortOrder = Literal["price", "name", "accelerator", "per-accelerator", "age"]

_SORT_KEYS: dict[SortOrder, Callable[[Offer], tuple[float | str, ...]]] = {
    "price": lambda offer: (offer.usd_per_hour, offer.node_type),
    "name": lambda offer: (offer.node_type,),
    "accelerator": lambda offer: (offer.accelerator, offer.usd_per_hour, offer.node_type),
    "per-accelerator": lambda offer: (offer.usd_per_hour / max(1, offer.accelerators_per_node), offer.node_type),
    "age": lambda offer: (offer.date, offer.node_type),
}


def prices(
    path: Annotated[Path, typer.Argument(metavar="PRICES")],
    accelerator: Annotated[list[str] | None, typer.Option("--accelerator")] = None,
    region: Annotated[list[str] | None, typer.Option("--region", help="Accepts patterns such as us-*.")] = None,
    market: Annotated[list[str] | None, typer.Option("--market")] = None,
    provider: Annotated[list[str] | None, typer.Option("--provider")] = None,
    sort: Annotated[SortOrder, typer.Option("--sort")] = "price",
    max_price_age: MaxPriceAge = None,
) -> None:
    """List the offers and hosted models of a price list or fleet. Superseded by coe.machines."""
    from coe.cost.sources.options import PriceOptions
    from coe.cost.sources.plain import rental

    price_list = read_recent_prices(path, max_price_age)
    filters = PriceOptions(
        providers=tuple(provider or ()),
        regions=tuple(region or ()),
        accelerators=tuple(accelerator or ()),
        markets=tuple(market or ()),
    )

    offers = [
        offer
        for offer in price_list.offers
        if filters.keeps_row(offer.provider or "", offer.region, offer.node_type) and filters.keeps(rental(offer))
    ]
    is_about_machines = bool(accelerator or region or market)
    apis = [api for api in price_list.apis if not is_about_machines and filters.keeps_row(api.provider, "", api.model)]
    if not offers and not apis:
        raise InvalidInput(filters.nothing_left([path]))

    for offer in sorted(offers, key=_SORT_KEYS[sort]):
        print(_format_offer(offer))
    for api in sorted(apis, key=lambda api: (api.provider, api.model)):
        print(_format_api(api))


def _format_offer(offer: Offer) -> str:
    count = offer.accelerators_per_node
    devices = f"{count} x {offer.accelerator}" if count else "no accelerator"
    return f"{offer.node_type:<24} ${offer.usd_per_hour:.4f} per hour  {devices}, {offer.vcpus:g} vCPUs, {offer.date}"


def _format_api(api: ApiPrice) -> str:
    return (
        f"{api.model:<24} ${api.usd_per_million_prompt_tokens:g} per million prompt tokens, "
        f"${api.usd_per_million_completion_tokens:g} per million completion tokens, ${api.usd_per_call:g} per call  "
        f"{api.provider}, {api.date}"
    )
