"""What-if changes to prices, quotas and the workload.

    prices, workload = apply_changes({"load": 400, "aws/g4dn.xlarge": 0.10}, prices, workload)

Plan with the inputs before and after, and compare the plans with `coe.placement.diff.diff`.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Mapping

import pydantic

from coe.cost.machines import name_of
from coe.errors import Command, InvalidInput, Problem, similar_names
from coe.types import Offer, Prices, Workload
from coe.types.cascades import gain_line
from coe.types.workloads import LATENCIES, Budget

_WHERE = "what if"
_QUOTA_PREFIX = "quota."
_ALIASES = {
    "load": "rate_per_s",
    "rate": "rate_per_s",
    "latency": "latency_s",
    "target_utilization": "target_utilisation",
}
UTILIZATION_KEYS = frozenset({"target_utilization", "target_utilisation"})
"""The spellings of `coe.yaml` and of the workload."""

_CERTIFIED_KEYS = (
    "accuracy",
    "differs",
    "is_label_free",
    "confidence",
    "reference",
    "max_accuracy_loss",
    "max_class_loss",
    "delta",
)
"""The keys that affect the search for cascades and their certificates, and so cannot be changed here."""

_WORKLOAD_KEYS = tuple(key for key in Workload.model_fields if key not in ("kind", "version", *_CERTIFIED_KEYS))


def parse_changes(texts: Iterable[str]) -> dict[str, str]:
    """Parse changes that are given on the command line as ``KEY=VALUE``."""
    changes = {}
    for text in texts:
        key, _, value = text.partition("=")
        if not key or not value:
            remedy = "write load=400/s, aws/g4dn.xlarge=0.10 (dollars per hour) or quota.g4dn.xlarge=2"
            raise InvalidInput(Problem(_WHERE, "must be KEY=VALUE", text, remedy))
        changes[key] = value
    return changes


def apply_changes(changes: Mapping[str, float | str], prices: Prices, workload: Workload) -> tuple[Prices, Workload]:
    """Return the price list and the workload after the changes.

    The key of a change is one of these:

    - An instance type, such as ``aws/g4dn.xlarge`` or its node type, sets its price per hour. The price of a machine
      with several GPU types is divided among its parts in their current proportions.
    - An accelerator, such as ``T4``, sets the price per hour of each such device.
    - ``quota.`` followed by an instance type sets its maximum number of nodes. Followed by a key of `quotas`, it sets
      that family's vCPUs or GPUs.
    - A percentile, such as ``p99``, sets the latency SLO at that percentile.
    - Any other key is a key of the workload, such as ``load``.

    Raises:
        InvalidInput: A key is unknown, a value is invalid, or a change would need new certificates.
    """
    for key, value in changes.items():
        name = key.removeprefix(_QUOTA_PREFIX)
        node_types = {o.node_type for o in prices.offers if name in (o.node_type, o.accelerator, name_of(o), o.part_of)}
        if name != key and any(quota.family == name for offer in prices.offers for quota in offer.family_quotas):
            prices = _change_family_quota(prices, name, int(_parse_number(key, value)))
        elif node_types:
            prices = _change_offers(prices, node_types, key, value)
        else:
            workload = _change_workload(workload, key, value, prices)
    return prices, workload


def _change_offers(prices: Prices, node_types: set[str], key: str, value: float | str) -> Prices:
    """Return the price list with another quota or price for these node types."""
    number = _parse_number(key, value)

    def change(offer: Offer) -> Offer:
        if key.startswith(_QUOTA_PREFIX):
            return offer.model_copy(update={"quota": int(number)})
        usd_per_hour = number * _units_per_node(offer, key, prices)
        return offer.model_copy(update={"usd_per_hour": usd_per_hour, "source": f"what if, instead of {offer.source}"})

    offers = tuple(change(offer) if offer.node_type in node_types else offer for offer in prices.offers)
    return Prices.model_validate(prices.model_copy(update={"offers": offers}).model_dump())


def _change_family_quota(prices: Prices, family: str, limit: int) -> Prices:
    def change(offer: Offer) -> Offer:
        quotas = (q.model_copy(update={"limit": limit}) if q.family == family else q for q in offer.family_quotas)
        return offer.model_copy(update={"family_quotas": tuple(quotas)})

    return prices.model_copy(update={"offers": tuple(map(change, prices.offers))})


def _units_per_node(offer: Offer, name: str, prices: Prices) -> float:
    """Return how much of the named thing one node has: a fraction of a machine, some accelerators, or one node."""
    if name == offer.part_of:
        part_prices = [part.usd_per_hour for part in prices.offers if part.part_of == name]
        machine_usd_per_hour = sum(part_prices)
        return offer.usd_per_hour / machine_usd_per_hour if machine_usd_per_hour else 1 / len(part_prices)
    if name == offer.accelerator:
        return max(1, offer.accelerators_per_node)
    return 1


def _parse_number(key: str, value: float | str) -> float:
    try:
        number = float(value)
    except ValueError:
        number = math.nan

    if not 0 <= number < math.inf:
        raise InvalidInput(Problem(f"{_WHERE} {key}={value}", "must be a number >= 0"))
    return number


def _change_workload(workload: Workload, key: str, value: float | str, prices: Prices) -> Workload:
    """Return the workload with one key changed, validated as if it came from a file."""
    if key in LATENCIES:
        workload = workload.model_copy(update={"latency_quantile": LATENCIES[key]})
        key = "latency"

    where = f"{_WHERE} {key}={value}"
    field_name = _ALIASES.get(key, key)
    if field_name == "budget":
        if workload.budget is None:
            rule = "needs a new certificate, because `promise` has no budget"
            raise InvalidInput(Problem(where, rule, remedy=f"set it under `promise`, then run {Command('check')}"))
        return workload.model_copy(update={"budget": Budget.model_validate_json(str(value))})
    if field_name in _CERTIFIED_KEYS:
        rule = "needs a new certificate, so it cannot be changed in a what-if"
        remedy = (
            f"set it under `promise`, such as `{_guarantee_line(workload, key, value)}`, then run {Command('check')}"
        )
        raise InvalidInput(Problem(where, rule, remedy=remedy))
    if field_name not in _WORKLOAD_KEYS:
        rule = "is neither an instance type nor a `promise` key"
        raise InvalidInput(Problem(where, rule, remedy=_suggest_key(key, value, prices)))

    try:
        return Workload.model_validate({**workload.model_dump(), field_name: value}, strict=False)
    except pydantic.ValidationError as error:
        rule = "; ".join(detail["msg"] for detail in error.errors())
        raise InvalidInput(Problem(where, rule)) from None


def _guarantee_line(workload: Workload, key: str, value: float | str) -> str:
    """Return the line of `coe.yaml` that makes a change to the guarantee."""
    if key == "confidence":
        return f"confidence: {value}"

    is_limit = key in ("accuracy", "differs", "max_accuracy_loss") and re.fullmatch(r"[\d.]+ ?%?", str(value))
    limit = value if is_limit else f"{100 * workload.max_accuracy_loss:g}%"
    reference = value if key == "reference" else workload.reference
    if workload.max_accuracy_loss < 0 and not is_limit:
        return gain_line(-workload.max_accuracy_loss, str(reference))
    if workload.is_label_free:
        return f"differs: at most {limit} from {reference}"
    return f"accuracy: within {limit} of {reference}"


def _suggest_key(key: str, value: float | str, prices: Prices) -> str:
    """Return the remedy for an unknown key."""
    if key in ("price", "cost", "usd") and prices.offers:
        return f"name the instance type that the price applies to: {name_of(prices.offers[0])}={value}"

    offer_names = [name for offer in prices.offers for name in (name_of(offer), offer.node_type, offer.accelerator)]
    valid_keys = sorted({*_ALIASES, *LATENCIES, *_WORKLOAD_KEYS, *offer_names})
    close_matches = similar_names(key.removeprefix(_QUOTA_PREFIX), valid_keys, cutoff=0.4)
    if close_matches:
        return f"did you mean {close_matches[0]}?"
    return f"known: {', '.join(valid_keys[:20])}"
