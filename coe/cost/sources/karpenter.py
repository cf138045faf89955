"""The price lists of Karpenter's providers for AWS, Azure and Google Cloud: dollars per hour of every machine type, and no more.

AWS's is Go source with the day on which it was generated (``zz_generated.pricing_aws.go``)::

    // generated at 2026-01-19T13:23:24Z for us-east-1
    "us-east-1": { "c7a.2xlarge": 0.410560, ...

Azure's is similar (``zz_generated.pricing.go``), with ``initialOnDemandPrices["eastus"] = map[string]float64{``.

Google's is JSON without a day (``initial-prices.json``), with the accelerators in a machine's price::

    {"prices": {"us-central1": {"on_demand": {"g2-standard-4": 0.7068}, "spot": {...}}}}
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from coe.cost.instance_types import canonical_name, has_attached_gpus
from coe.errors import InvalidInput, Problem
from coe.io.storage.files import read_text
from coe.types import Offer

_DAY = re.compile(r"// generated at (\d{4}-\d{2}-\d{2})T")
_REGION = re.compile(r'"([\w-]+)": \{([^}]*)\}')
_AZURE_REGION = re.compile(r'initialOnDemandPrices\["(\w+)"\] = map\[string\]float64\{([^}]*)\}')
_PRICE = re.compile(r'"([\w.-]+)": +(\d+(?:\.\d+)?)')
_MARKETS = {"aws": ("on_demand",), "azure": ("on_demand",), "gcp": ("on_demand", "spot")}
_DEFAULT_REGIONS = {"azure": "eastus"}
"""The region that a price list means if it names none."""


@dataclass(frozen=True)
class MachinePrices:
    """Dollars per hour of one provider's machines."""

    provider: str
    usd_per_hour: Mapping[tuple[str, str, str], float]
    """(region, machine type, market) -> its price."""
    day: str | None = None
    """YYYY-MM-DD, where the file says so."""

    def price_of(self, offer: Offer) -> float | None:
        """Return the dollars per hour of an offer, or None if they are not listed."""
        if not covers(offer) or (offer.provider or "").lower() != self.provider:
            return None

        machine = offer.instance_type or offer.node_type
        name = canonical_name(machine) if self.provider == "azure" else machine
        return self.usd_per_hour.get((listed_region(offer), name, offer.market))


def covers(offer: Offer) -> bool:
    """Return whether the lists have the prices of an offer's cloud and market. They have none for attached GPUs."""
    return offer.market in _MARKETS.get((offer.provider or "").lower(), ()) and not has_attached_gpus(offer)


def listed_region(offer: Offer) -> str:
    """Return the region whose prices an offer has; empty if that is unknown."""
    return offer.region or _DEFAULT_REGIONS.get((offer.provider or "").lower(), "")


def read(path: Path) -> MachinePrices:
    """The prices in one of these files, told apart by their content."""
    text = read_text(path)
    found = _google(text) if text.lstrip().startswith("{") else _azure(text) or _aws(text)
    if not found.usd_per_hour or not all(0 < usd < math.inf for usd in found.usd_per_hour.values()):
        raise InvalidInput(Problem(str(path), "contains no instance prices in the format of Karpenter's providers"))
    return found


def _aws(text: str) -> MachinePrices:
    day = _DAY.search(text)
    prices = {
        (region, machine, "on_demand"): float(usd)
        for region, machines in _REGION.findall(text)
        for machine, usd in _PRICE.findall(machines)
    }
    return MachinePrices("aws", prices, None if day is None else day[1])


def _azure(text: str) -> MachinePrices | None:
    """Return the prices in Azure's file, or None if it is another one. Types that are not for sale yet have a price of 0."""
    day = _DAY.search(text)
    prices = {
        (region, canonical_name(machine), "on_demand"): float(usd)
        for region, machines in _AZURE_REGION.findall(text)
        for machine, usd in _PRICE.findall(machines)
        if float(usd)
    }
    return MachinePrices("azure", prices, None if day is None else day[1]) if prices else None


def _google(text: str) -> MachinePrices:
    try:
        prices = {
            (region, machine, market): float(usd)
            for region, markets in json.loads(text)["prices"].items()
            for market, machines in markets.items()
            for machine, usd in machines.items()
        }
    except ValueError, TypeError, AttributeError, KeyError:
        prices = {}
    return MachinePrices("gcp", prices)
