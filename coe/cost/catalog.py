"""The instance types that a project can name, at the prices that it pays.

A catalog starts from the bundled price list. The key `prices` of `coe.yaml` changes it in two ways:

1. An imported list adds its prices, and its region becomes the default region of its cloud.
2. A negotiated discount lowers every list price, and therefore the cost of both the plan and its baseline.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from functools import cache

from coe.cost import accelerators, instance_types
from coe.cost.instance_types import canonical_name, full_type
from coe.cost.price_list import name_of, price_list, shipped_prices
from coe.cost.rentals import slug
from coe.types import Offer

ALL_REGIONS = "all"
"""The region of a price that is the same everywhere."""
_SCREENED_CLOUDS = ("aws", "gcp", "azure", "lambda", "runpod")
"""The clouds of which the bundled list has the suitable types. Of others, it has only examples."""
_DISCOUNT = re.compile(r", less a discount of ([\d.e-]+)%$")
"""The end of a discounted offer's source, which reports show and stored plans keep."""


class Catalog:
    """Offers by name and region.

    Args:
        imported: Offers that take precedence over the bundled ones.
        discounts: The share that is taken off the list prices, by cloud.
    """

    def __init__(self, imported: Sequence[Offer] = (), discounts: Mapping[str, float] | None = None) -> None:
        bundled = {_key(offer): _with_usable_memory(offer) for offer in _rentable(price_list().offers)}
        self._bundled_types = {
            full_type(offer): offer
            for offer in bundled.values()
            if offer.market == "on_demand" and not instance_types.has_attached_gpus(offer)
        }

        # A cluster does not choose its zone by price, so the most expensive zone counts.
        by_price = sorted(_rentable(imported), key=lambda offer: offer.usd_per_hour)
        own = {_key(offer): offer for offer in map(self._under_standard_name, by_price)}

        self._imported_regions: dict[str, set[str]] = defaultdict(set)
        for offer in own.values():
            self._imported_regions[_cloud(offer)].add(offer.region)

        self._offers = {key: _discounted(offer, discounts or {}) for key, offer in (bundled | own).items()}
        self._by_name: dict[str, list[Offer]] = defaultdict(list)
        for (name, _), offer in self._offers.items():
            self._by_name[name].append(offer)

        self.clouds = sorted({_cloud(offer) for offer in self._offers.values()} - {""})

    def offers(self, region: object = None) -> list[Offer]:
        """Return the offers in a region, or in each cloud's default region."""
        return [offer for offer in self._offers.values() if self._is_in(offer, region)]

    def current(self, region: object = None) -> list[Offer]:
        """Return those of `offers` that can still be rented."""
        return [offer for offer in self.offers(region) if not instance_types.is_retired(offer)]

    def find(self, name: str, region: object = None) -> Offer | None:
        """Return the offer with this name in a region, or in the default region. The cloud may be omitted."""
        return next((offer for offer in self.in_any_region(name) if self._is_in(offer, region)), None)

    def in_any_region(self, name: str) -> list[Offer]:
        """Return the offers with this name, in any spelling."""
        names = [name] if "/" in name else [f"{cloud}/{name}" for cloud in (*self.clouds, "")]
        return next(filter(None, (self._by_name.get(canonical_name(full_name)) for full_name in names)), [])

    def imported_regions(self, cloud: str | None) -> list[str]:
        """Return the regions for which the imported list has prices of a cloud."""
        return sorted(self._imported_regions.get((cloud or "").lower(), ()))

    def is_candidate(self, offer: Offer) -> bool:
        """Return whether `coe` may choose an offer that the user has not named.

        A cloud's full list has hundreds of types that the nodes' images cannot run on or the timings do not describe,
        such as Arm and burstable ones. Of `_SCREENED_CLOUDS`, only the types that ship with `coe` are candidates.
        Virtual GPUs never are, because they need another driver.
        """
        if accelerators.is_slice(offer.accelerator) or instance_types.must_be_named(offer):
            return False
        return _cloud(offer) not in _SCREENED_CLOUDS or _hardware(offer) in _shipped_hardware()

    def _is_in(self, offer: Offer, region: object) -> bool:
        if region is not None:
            return offer.region in (region, ALL_REGIONS)

        imported_regions = self._imported_regions.get(_cloud(offer))
        return imported_regions is None or offer.region in imported_regions

    def _under_standard_name(self, offer: Offer) -> Offer:
        """Remove the region and the zone from an imported name. Known types keep the bundled hardware."""
        if not offer.provider or offer.market not in ("on_demand", "spot"):
            return offer

        hardware = self._bundled_types.get(full_type(offer))
        if hardware is None:
            instance = offer.instance_type or offer.node_type
            names = {"node_type": slug(instance), "instance_type": None if slug(instance) == instance else instance}
            hardware = _with_usable_memory(offer).model_copy(update={**names, "market": "on_demand"})

        named = instance_types.as_spot(hardware) if offer.market == "spot" else hardware
        return named.model_copy(update=offer.model_dump(include={"usd_per_hour", "region", "quota", "source", "date"}))


@cache
def bundled_catalog() -> Catalog:
    """Return the catalog of a project without the key `prices`."""
    return Catalog()


def catalog_like(offers: Iterable[Offer]) -> Catalog:
    """Return the bundled catalog with the discounts that some offers have."""
    discounts = {_cloud(offer): discount for offer in offers if (discount := discount_of(offer))}
    return Catalog(discounts=discounts) if discounts else bundled_catalog()


def find_listed(name: str) -> Offer | None:
    """Return the offer in the bundled price list with this name, in any spelling. The cloud may be omitted."""
    return bundled_catalog().find(name)


def current_offers() -> list[Offer]:
    """Return the offers in the bundled price list that can still be rented as nodes, and that `coe` may suggest."""
    catalog = bundled_catalog()
    return list(filter(catalog.is_candidate, catalog.current()))


def discount_of(offer: Offer) -> float:
    """Return the share of the list price that has been taken off an offer."""
    stated = _DISCOUNT.search(offer.source)
    return float(stated[1]) / 100 if stated else 0.0


def _discounted(offer: Offer, discounts: Mapping[str, float]) -> Offer:
    discount = discounts.get(_cloud(offer))
    if not discount or offer.market in ("owned", "spot"):
        return offer

    usd_per_hour = round(offer.usd_per_hour * (1 - discount), 10)
    source = f"{offer.source}, less a discount of {100 * discount:.10g}%"
    return offer.model_copy(update={"usd_per_hour": usd_per_hour, "source": source})


def _rentable(offers: Iterable[Offer]) -> list[Offer]:
    """Leave out serverless offers, which cannot join a cluster."""
    return [offer for offer in offers if offer.market != "serverless"]


@cache
def _shipped_hardware() -> frozenset[tuple[str, str]]:
    return frozenset(map(_hardware, shipped_prices().offers))


def _hardware(offer: Offer) -> tuple[str, str]:
    """Return an offer's instance type, with any GPUs that are attached to it."""
    gpus = f"{offer.accelerators_per_node} {offer.accelerator}" if instance_types.has_attached_gpus(offer) else ""
    return full_type(offer), gpus


def _key(offer: Offer) -> tuple[str, str]:
    return canonical_name(name_of(offer)), offer.region


def _cloud(offer: Offer) -> str:
    return (offer.provider or "").lower()


def _with_usable_memory(offer: Offer) -> Offer:
    """Limit an offer's GPU memory to the device's. A price list may have the nominal size, such as 16 GiB for a T4."""
    kind = accelerators.find(offer.accelerator)
    if kind is None or offer.accelerator_memory_gib <= kind.memory_gib:
        return offer
    return offer.model_copy(update={"accelerator_memory_gib": kind.memory_gib})
