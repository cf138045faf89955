"""The price lists of Karpenter's providers for AWS and Google Cloud: dollars per hour of every machine type, and no more.

AWS's is Go source with the day on which it was generated (``zz_generated.pricing_aws.go``)::

    // generated at 2026-01-19T13:23:24Z for us-east-1
    "us-east-1": { "c7a.2xlarge": 0.410560, ...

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

from coe.errors import InvalidInput, Problem
from coe.storage.files import read_text

_DAY = re.compile(r"// generated at (\d{4}-\d{2}-\d{2})T")
_REGION = re.compile(r'"([\w-]+)": \{([^}]*)\}')
_PRICE = re.compile(r'"([\w.-]+)": (\d+(?:\.\d+)?)')


@dataclass(frozen=True)
class MachinePrices:
    """Dollars per hour of one provider's machines."""

    provider: str
    usd_per_hour: Mapping[tuple[str, str, str], float]
    """(region, machine type, market) -> its price."""
    day: str | None = None
    """YYYY-MM-DD, where the file says so."""


def read(path: Path) -> MachinePrices:
    """The prices in one of the two files, told apart by their content."""
    text = read_text(path)
    found = _google(text) if text.lstrip().startswith("{") else _aws(text)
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


def _google(text: str) -> MachinePrices:
    try:
        prices = {
            (region, machine, market): float(usd)
            for region, markets in json.loads(text)["prices"].items()
            for market, machines in markets.items()
            for machine, usd in machines.items()
        }
    except (ValueError, TypeError, AttributeError, KeyError):
        prices = {}
    return MachinePrices("gcp", prices)
