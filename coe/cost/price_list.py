"""The instance types and hosted models that have a list price."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from pathlib import Path

import yaml

from coe.cost import instance_types
from coe.io.storage import files
from coe.io.storage.user_folders import NoHome, data_path
from coe.types import Fleet, Offer, Prices

PRICE_LIST = Path(__file__).with_name("prices.json")
OWN_PRICES = "prices.json"
"""The user's own list, which `coe import prices latest` writes."""
_GCP_GBIT_PER_VCPU = 2.0
_GCP_MAX_GBIT = 16.0
"""A low estimate of Google Cloud's egress limits. Its large machine types have more."""


@cache
def price_list() -> Prices:
    """Return the bundled prices, updated with the newer ones that this user has fetched."""
    try:
        own = data_path(OWN_PRICES)
    except NoHome:
        return shipped_prices()
    return newest_prices(shipped_prices(), files.read_prices(own)) if own.exists() else shipped_prices()


@cache
def shipped_prices() -> Prices:
    """Return the bundled prices as they were released."""
    return files.read_prices(PRICE_LIST)


def newest_prices(first: Prices, second: Prices) -> Prices:
    """The newer price of everything in two lists; of two from one day, the second."""
    offers = {offer.node_type: offer for offer in first.offers}
    for offer in second.offers:
        if offer.node_type not in offers or offer.date >= offers[offer.node_type].date:
            offers[offer.node_type] = offer
    apis = {(api.provider, api.model): api for api in first.apis}
    for api in second.apis:
        if (api.provider, api.model) not in apis or api.date >= apis[api.provider, api.model].date:
            apis[api.provider, api.model] = api
    return Prices(offers=tuple(offers.values()), apis=tuple(apis.values()))


@cache
def laptop() -> Fleet:
    """Ten simulated machines that fit on two cores: to try a plan out, and for the demo."""
    return files.read(PRICE_LIST.with_name("laptop.yaml"), Fleet)


def bandwidth_gbit_per_s(offer: Offer) -> float | None:
    """Return the bandwidth that a node sustains in each direction, or None if it is unknown."""
    if offer.network_gbit_per_s is not None:
        return offer.network_gbit_per_s

    cloud, _, instance_type = instance_types.full_type(offer).partition("/")
    if cloud == "aws":
        family, _, size = instance_type.partition(".")
        return _aws_bandwidths().get(family, {}).get(size)
    if cloud == "gcp":
        return min(_GCP_GBIT_PER_VCPU * offer.vcpus, _GCP_MAX_GBIT)
    return None


@cache
def _aws_bandwidths() -> Mapping[str, Mapping[str, float]]:
    return dict(yaml.safe_load(files.read_text(PRICE_LIST.with_name("aws_bandwidth.yaml"))))


def name_of(offer: Offer) -> str:
    """The name of an offer in ``machines``, such as aws/g6.xlarge."""
    return f"{(offer.provider or '').lower()}/{offer.machine_type}"
