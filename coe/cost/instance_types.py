"""The names of the clouds' instance types, and the facts about their families that price lists omit."""

from __future__ import annotations

import re
from fnmatch import fnmatchcase
from functools import lru_cache

from coe.types import Offer

SPOT_SUFFIX = "-spot"

_RETIRED = ("aws/p3.*", "aws/p3dn.*", "azure/nc6s-v3")
"""Types that can no longer be launched. They keep their last price, because projects and ledgers name them."""

_NOT_ON_DEMAND = ("gcp/a3-highgpu-[124]g",)
"""Types that have an on-demand price, but exist only as Spot or Flex-start VMs (Google's guide to GPU machines)."""

_ONLY_BY_NAME = ("aws/m5.*", "azure/nv*-a10-v5")
"""Types for clusters that already have them. M6i is faster than M5 at its price, and NVads needs the GRID driver."""

_WITH_VNNI = {
    "aws": ("c6i", "c7a", "c7i", "m6i", "m7i", "r7i", "g4dn", "g7", "g7e", "p4d", "p4de", "p5en", "p6"),
    "gcp": ("a2", "a3", "c2", "c3", "g2", "g4", "n2"),
    "azure": ("d*[0-9]s-v5", "*-h100-v5"),
}
"""Families with Intel Cascade Lake, AMD Zen 4, or later CPUs."""

_WITHOUT_VNNI = {
    "aws": ("c6a", "g5", "g6", "g6e", "g6f", "m5", "p3", "p3dn", "p5"),
    "gcp": ("e2", "n1", "n2d", "t2d"),
    "azure": ("d*as-v5", "f*s-v2", "nc6s-*", "*-t4-v3", "*-a10-v5", "*-a100-v4"),
}
"""Families with older CPUs. E2 instances get whichever CPU is available."""

_WITH_GPUS = {"aws": r"(g|gr|p)\d", "gcp": r"[ag]\d"}


@lru_cache(maxsize=4096)
def canonical_name(name: str) -> str:
    """Return the form in which names are compared.

    >>> canonical_name("Azure/Standard_NC4as_T4_v3") == canonical_name("azure/NC4as T4 v3") == "azure/nc4as-t4-v3"
    True
    """
    with_dashes = re.sub(r"[_ ]", "-", name.strip().lower())
    return re.sub(r"(^|/)standard-", r"\1", with_dashes)


def has_wildcard(name: str) -> bool:
    """Return whether a name is a shell-style pattern."""
    return any(character in name for character in "*?[")


def matches(offer: Offer, pattern: str) -> bool:
    """Return whether a name or pattern, with or without the cloud, selects an offer. A cloud selects all its offers."""
    if not offer.provider:
        return False

    wanted = canonical_name(pattern)
    if wanted == canonical_name(offer.provider):
        return True

    name = f"{offer.provider}/{offer.machine_type}" if "/" in wanted else offer.machine_type
    return fnmatchcase(canonical_name(name), wanted)


def full_type(offer: Offer) -> str:
    """Return the cloud and the instance type of an offer, without its market or region, as a canonical name."""
    return canonical_name(f"{offer.provider or ''}/{offer.instance_type or offer.node_type}")


def as_spot(offer: Offer) -> Offer:
    """Return the spot offer with the hardware of an on-demand offer. The caller sets its price."""
    instance_type = offer.instance_type or offer.node_type
    changes = {"node_type": offer.node_type + SPOT_SUFFIX, "instance_type": instance_type, "market": "spot"}
    return offer.model_copy(update=changes)


def is_retired(offer: Offer) -> bool:
    """Return whether the cloud has stopped offering an instance type."""
    return _is_among(full_type(offer), _RETIRED)


def lacks_on_demand_nodes(offer: Offer) -> bool:
    """Return whether an offer is on demand, although the cloud does not launch its type in that market."""
    return offer.market == "on_demand" and _is_among(full_type(offer), _NOT_ON_DEMAND)


def must_be_named(offer: Offer) -> bool:
    """Return whether an instance type is planned only if the user asks for it."""
    return lacks_on_demand_nodes(offer) or _is_among(full_type(offer), _ONLY_BY_NAME)


def _is_among(name: str, patterns: tuple[str, ...]) -> bool:
    return any(fnmatchcase(name, pattern) for pattern in patterns)


def has_gpus(cloud: str, instance_type: str) -> bool:
    """Return whether the name of an AWS or Google Cloud instance type shows that it has GPUs."""
    family = _WITH_GPUS.get(cloud)
    return family is not None and re.match(family, instance_type) is not None


def has_attached_gpus(offer: Offer) -> bool:
    """Return whether an offer is a Google Cloud type with GPUs added, so that its type alone has another price."""
    cloud, _, instance_type = full_type(offer).partition("/")
    return cloud == "gcp" and offer.accelerators_per_node > 0 and not has_gpus(cloud, instance_type)


def has_vnni(offer: Offer) -> bool | None:
    """Return whether an instance type's CPU has the VNNI instructions that make int8 fast; None if that is unknown."""
    cloud, _, name = full_type(offer).partition("/")

    # Azure has the size inside the family's name.
    family = name if cloud == "azure" else re.split(r"[.-]", name)[0]
    if _is_among(family, _WITH_VNNI.get(cloud, ())):
        return True
    if _is_among(family, _WITHOUT_VNNI.get(cloud, ())):
        return False
    return None
