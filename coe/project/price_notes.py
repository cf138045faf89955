"""Warnings about prices that are probably not meant, and about keys on instance types that have no effect."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from coe.cost.catalog import Catalog, discount_of
from coe.cost.instance_types import full_type
from coe.cost.machine_entries import has_unsourced_price
from coe.cost.model import HOURS_PER_MONTH
from coe.cost.price_list import name_of
from coe.io.storage.parsing import flow_yaml
from coe.project.file import ProjectFile
from coe.types import Offer
from coe.types.notes import Note

_MAX_PRICE_RATIO = 2.0
_MIN_PRICE_RATIO = {"on_demand": 0.25, "reserved": 0.25, "spot": 0.05}
"""The plausible multiples of the on-demand list price. Regions and commitments stay within them."""


def doubtful_price_notes(available: Sequence[Offer], catalog: Catalog) -> Iterator[Note]:
    """Yield a warning for each own price that is far from the list's."""
    for offer in filter(has_unsourced_price, available):
        list_usd = _list_usd_per_hour(offer, catalog)
        if list_usd and offer.market in _MIN_PRICE_RATIO and not _is_plausible(offer, offer.usd_per_hour / list_usd):
            yield Note("price_far_from_list", _describe_far_price(offer, list_usd))


def unused_key_warnings(file: ProjectFile, offers: Sequence[Offer], catalog: Catalog) -> Iterator[str]:
    """Name each quota, price list, discount and link that applies to none of a project's instance types."""
    applied = {quota.family for offer in offers for quota in offer.family_quotas}
    for family in file.quotas:
        if family not in applied:
            yield (
                f"`quotas.{family}` has no effect, because it covers nothing in `machines`. "
                "Check its cloud and whether it is for spot instances, or remove it."
            )

    if file.sites is not None:
        for site in sorted(file.sites.links.keys() - {offer.site for offer in offers}):
            yield f"`sites.links.{site}` has no effect. Add `site: {site}` to an entry of `machines`, or remove it."

    if file.prices is None:
        return

    if file.prices.file and not any(catalog.imported_regions(offer.provider) for offer in offers):
        yield f"`prices` has no effect on `machines`, because {file.prices.file} has none of their clouds."

    discounted = {(offer.provider or "").lower() for offer in offers if discount_of(offer)}
    if isinstance(discount := file.prices.discount, dict):
        unused = [f"discount.{cloud}" for cloud, share in discount.items() if share and cloud not in discounted]
    else:
        unused = ["discount"] if discount and not discounted else []

    for key in unused:
        yield (
            f"`prices.{key}` has no effect on `machines`, because it covers none of their list prices. "
            "A price that you write there must include the discount."
        )


def _list_usd_per_hour(offer: Offer, catalog: Catalog) -> float | None:
    """Return the on-demand list price of an offer's hardware, or None if the list lacks it."""
    for listed in catalog.offers():
        if listed.market == "on_demand" and _hardware(listed) == _hardware(offer):
            return listed.usd_per_hour / (1 - discount_of(listed))
    return None


def _hardware(offer: Offer) -> tuple[str, str, int]:
    return full_type(offer), offer.accelerator, offer.accelerators_per_node


def _is_plausible(offer: Offer, ratio: float) -> bool:
    return _MIN_PRICE_RATIO[offer.market] <= ratio <= _MAX_PRICE_RATIO


def _describe_far_price(offer: Offer, list_usd: float) -> str:
    name = name_of(offer)
    usd = offer.usd_per_hour

    if _is_plausible(offer, usd / HOURS_PER_MONTH / list_usd):
        guess = f"If that is per month, write `{flow_yaml({name: round(usd / HOURS_PER_MONTH, 4)})}`."
    elif usd >= 1 and usd == int(usd):
        guess = f"For a number of nodes, write `{flow_yaml({name: {'quota': int(usd)}})}`."
    else:
        guess = "It must be the price of a whole node."

    return (
        f"`machines` prices {name} at ${usd:,g} per hour, but its on-demand list price is ${list_usd:.4g}. {guess} "
        f"To confirm it, give the entry a source, as in `{flow_yaml({'usd_per_hour': usd, 'source': 'contract'})}`."
    )
