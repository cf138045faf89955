"""The terms of a cloud account that a price list lacks: quotas on families of types, and own prices of disks.

    quotas:
      aws/g*: 32 vCPUs            all G types together, as AWS counts them
      aws/g*-spot: 16 vCPUs       spot instances have quotas of their own
      gcp/L4: 4 GPUs              all types with that GPU, as Google Cloud counts them
      azure: 20 vCPUs             a whole cloud

`coe.types.quotas` states the constraint.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from fnmatch import fnmatchcase

from coe.cost import accelerators
from coe.cost.instance_types import SPOT_SUFFIX, canonical_name, full_type, has_wildcard
from coe.errors import InvalidInput, Problem, similar_names
from coe.types import Offer
from coe.types.billing import HOURS_PER_MONTH, LIST_USD_PER_HOUR, PER_NODE, Overhead
from coe.types.hardware import FamilyQuota

_AMOUNT = re.compile(r"(?P<limit>\d{1,9}|\d{1,3}(,\d{3}){1,2}) *(?P<unit>v?cpu|core|gpu)s?", re.IGNORECASE | re.ASCII)
_SPOT_TAKES_STANDARD_QUOTA = ("gcp",)
"""The clouds whose spot instances count against the standard quotas, until the account has a spot quota."""


@dataclass(frozen=True)
class Account:
    """A user's quotas and own prices.

    Attributes:
        quotas: The limits on families of instance types.
        usd_per_month: The prices that replace the list prices of a node's disk and address.
    """

    quotas: tuple[FamilyQuota, ...] = ()
    usd_per_month: Mapping[Overhead, float] = field(default_factory=dict)

    def apply(self, offers: Sequence[Offer]) -> tuple[Offer, ...]:
        """Return the offers with their quotas and their charges."""
        return self.with_quotas(self.with_charges(offers))

    def with_quotas(self, offers: Sequence[Offer]) -> tuple[Offer, ...]:
        """Return the offers with the quotas that cover each."""
        if not self.quotas:
            return tuple(offers)
        return tuple(offer.model_copy(update={"family_quotas": self._quotas_of(offer)}) for offer in offers)

    def with_charges(self, offers: Sequence[Offer]) -> tuple[Offer, ...]:
        """Return the offers with the price of a disk and an address, where it is not the list price.

        As in a report, own prices apply to owned servers only if nothing is rented, and a machine in parts counts once.
        """
        has_rented = any(offer.is_in_cloud for offer in offers)
        parts = Counter(offer.part_of for offer in offers if offer.part_of)

        def charged(offer: Offer) -> Offer:
            is_billed = offer.is_in_cloud or (not has_rented and offer.market != "simulated")
            usd_per_hour = self._charges_usd_per_hour(offer) / parts.get(offer.part_of or "", 1) if is_billed else 0.0
            own_usd_per_hour = None if usd_per_hour == offer.list_charges_usd_per_hour else usd_per_hour
            return offer.model_copy(update={"own_charges_usd_per_hour": own_usd_per_hour})

        return tuple(map(charged, offers))

    def _charges_usd_per_hour(self, offer: Offer) -> float:
        listed = LIST_USD_PER_HOUR.get(_cloud(offer), {}) if offer.is_in_cloud else {}
        own = {kind: usd / HOURS_PER_MONTH for kind, usd in self.usd_per_month.items()}
        return offer.machine_share * sum(own.get(kind, listed.get(kind, 0.0)) for kind in PER_NODE)

    def _quotas_of(self, offer: Offer) -> tuple[FamilyQuota, ...]:
        cloud = _cloud(offer)
        has_spot_quota = any(_is_for_spot(quota) and _split(quota.family)[0] == cloud for quota in self.quotas)
        counts_as_spot = offer.market == "spot" and (has_spot_quota or cloud not in _SPOT_TAKES_STANDARD_QUOTA)

        in_market = (quota for quota in self.quotas if _is_for_spot(quota) == counts_as_spot)
        return tuple(quota for quota in in_market if _is_in_family(offer, quota.family) and quota.taken_by(offer))


def parse_quotas(
    entries: Mapping[str, object], listed: Sequence[Offer], others: Sequence[Offer]
) -> tuple[FamilyQuota, ...]:
    """Parse the key `quotas`.

    Args:
        entries: The limit of each family, such as ``{"aws/g*": "32 vCPUs"}``.
        listed: The instance types of `machines`.
        others: Those of the price list. A family that covers no type of either is a mistake.

    Raises:
        InvalidInput: A limit has no unit, or a family covers nothing.
    """
    known = [*listed, *others]
    clouds = {_cloud(offer) for offer in listed if offer.is_in_cloud}

    quotas = []
    problems = []
    for family, amount in entries.items():
        where = f"quotas.{family}"
        members = [offer for offer in known if _is_in_family(offer, family)]
        stated = _AMOUNT.fullmatch(" ".join(str(amount).split()))

        if not members:
            meant = {_split(family)[0], *clouds}
            problems.append(_unknown_family(family, where, [offer for offer in known if _cloud(offer) in meant]))
        elif stated is None:
            number = amount if type(amount) is int and amount >= 0 else 32
            remedy = f"write `{family}: {number} vCPUs`; to limit the nodes of a type, use `quota` under `machines`"
            problems.append(Problem(where, "must be a whole number of vCPUs or GPUs", repr(amount), remedy))
        else:
            limit = int(stated["limit"].replace(",", ""))
            quota = FamilyQuota(family=family, limit=limit, unit="GPUs" if stated["unit"].lower() == "gpu" else "vCPUs")
            quotas.append(quota)
            if not any(map(quota.taken_by, members)):
                remedy = f"write `{family}: {limit} vCPUs`"
                problems.append(Problem(where, "covers only instance types without GPUs", str(amount), remedy))

    if problems:
        raise InvalidInput(problems)
    return tuple(quotas)


def _cloud(offer: Offer) -> str:
    return canonical_name(offer.provider or "")


def _is_for_spot(quota: FamilyQuota) -> bool:
    return canonical_name(quota.family).endswith(SPOT_SUFFIX)


def _split(family: str) -> tuple[str, str]:
    """Return a family's cloud, and the pattern or GPU type within it."""
    cloud, _, name = canonical_name(family).removesuffix(SPOT_SUFFIX).partition("/")
    return cloud, name or "*"


def _is_in_family(offer: Offer, family: str) -> bool:
    """Return whether a family includes an offer's hardware, in any market."""
    cloud, name = _split(family)
    if not offer.is_in_cloud or _cloud(offer) != cloud:
        return False
    if fnmatchcase(full_type(offer), f"{cloud}/{name}"):
        return True

    may_name_gpu = offer.accelerators_per_node > 0 and not has_wildcard(name)
    return may_name_gpu and accelerators.is_called(offer.accelerator, name)


def _unknown_family(family: str, where: str, known: Sequence[Offer]) -> Problem:
    names: dict[str, None] = {}
    for offer in filter(lambda offer: offer.is_in_cloud, known):
        names[_cloud(offer)] = None
        names[re.sub(r"([.-]).*", r"\1*", full_type(offer))] = None
        if offer.accelerators_per_node:
            names[f"{_cloud(offer)}/{offer.accelerator}"] = None

    in_a_cloud = [f"{_cloud(offer)}/{family}" for offer in known if _is_in_family(offer, f"{_cloud(offer)}/{family}")]

    remedy = "name a cloud, a pattern such as `aws/g*`, or a cloud's GPU type such as `aws/L4`"
    if similar := in_a_cloud or similar_names(family, list(names), cutoff=0.5):
        remedy = f"did you mean `{similar[0]}`? Otherwise, {remedy}"
    return Problem(where, "covers no instance type in the price list or in `machines`", f"'{family}'", remedy)
