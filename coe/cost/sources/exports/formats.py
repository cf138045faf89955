"""The meaning of a row in each cloud's export. Amounts stay in the row's currency.

AWS: Cost and Usage Reports, legacy and 2.0; the effective cost is the amortised one of AWS's CUR Query Library.
Google Cloud: the standard or detailed usage cost table in BigQuery; a row costs `cost` plus its `credits`.
FOCUS: 1.0 and later, of any cloud.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection
from functools import lru_cache
from typing import NamedTuple

from coe.cost.sources.exports.rows import Row, plain
from coe.types.billing import Charge, Kind, Pricing

_KINDS: dict[Kind, str] = {
    "zone_traffic": r"DataTransfer-Regional|xAZ-|inter[ -]?(availability )?zone|regional data transfer",
    "load_balancer": r"load ?balanc|LCUUsage|forwarding rule",
    "control_plane": r"AmazonEKS-Hours|EKS cluster usage|Kubernetes Clusters|Uptime SLA",
    "addresses": r"Public ?IP|ElasticIP|(External|Static) IP Charge|IP Addresses",
    "disks": r"EBS:|\bPD Capacity|Hyperdisk|provisioned storage|Managed Disks",
    "other": r"Licens|Bandwidth|Data ?Transfer|Commitment",
    "machines": r"(Box|Spot|Dedicated)Usage|Instance[ -]hour|(Core|Ram|GPU)\b.* running in|^Virtual Machines",
}
"""Words of usage types and descriptions; the first kind that matches counts."""
_AWS_MACHINE = re.compile(r"\b[a-z]+\d[a-z0-9-]*\.(?:nano|micro|small|medium|\d*x?large|metal[a-z0-9-]*)\b")
_PROVIDERS = {"amazon": "aws", "google": "gcp", "microsoft": "azure"}
_AWS_COMMITTED = {
    "SavingsPlanCoveredUsage": ("savingsPlan/NetSavingsPlanEffectiveCost", "savingsPlan/SavingsPlanEffectiveCost"),
    "DiscountedUsage": ("reservation/NetEffectiveCost", "reservation/EffectiveCost"),
}
_AWS_AMORTISED = ("SavingsPlanRecurringFee", "SavingsPlanUpfrontFee", "RIFee")


class Format(NamedTuple):
    """One kind of export: the column by which it is known, those with tags and with the currency, and the reader of a row."""

    mark: str
    tags: tuple[str, ...]
    currency: str
    charge: Callable[[Row], Charge]


def _aws(row: Row) -> Charge:
    line, usage = row.text("lineItem/LineItemType"), row.text("lineItem/UsageType")
    is_usage = line in ("Usage", *_AWS_COMMITTED)
    if not line:
        raise row.refusal("lineItem/LineItemType", "must state whether a commitment covers the row", None)
    if is_usage and not usage:
        raise row.refusal("lineItem/UsageType", "must state what was charged", None)
    is_pod = bool(row.text("splitLineItem/ParentResourceId"))  # its cost is in its machine's row
    unblended = row.number("lineItem/UnblendedCost", otherwise=0.0 if is_pod else None)
    is_in_net = line.endswith("Discount") and plain("lineItem/NetUnblendedCost") in row.columns
    usd = billed = row.number("lineItem/NetUnblendedCost", otherwise=0.0 if is_in_net else unblended)
    if line in _AWS_COMMITTED:
        usd, billed = row.number(*_AWS_COMMITTED[line]), 0.0
    elif line == "SavingsPlanNegation":  # it cancels the covered usage, which is not billed here in the first place
        usd = billed = 0.0
    elif line in _AWS_AMORTISED or (line == "Fee" and row.text("reservation/ReservationARN")):
        usd = 0.0
    kind = _kind(usage) if is_usage or line.endswith("Discount") else "other"
    return Charge(
        start_s=row.time_s("lineItem/UsageStartDate"),
        end_s=row.time_s("lineItem/UsageEndDate"),
        kind=kind,
        description=usage if is_usage else line,
        usd=usd,
        billed_usd=billed,
        list_usd=(row.number("pricing/publicOnDemandCost", otherwise=0.0) or max(unblended, usd)) if is_usage else 0.0,
        pricing=_pricing(usage, is_committed=line in _AWS_COMMITTED),
        provider="aws",
        account=row.text("bill/PayerAccountId"),
        region=row.text("product/regionCode", "product/region"),
        machine=_aws_machine(usage) if kind == "machines" else "",
    )


def _google(row: Row) -> Charge:
    sku, cost = row.text("sku.description"), row.number("cost")
    if not sku:
        raise row.refusal("sku.description", "must state what was charged", None)
    return Charge(
        start_s=row.time_s("usage_start_time"),
        end_s=row.time_s("usage_end_time"),
        kind=_kind(sku),
        description=sku,
        usd=cost + google_credits(row),
        list_usd=row.number("cost_at_list", otherwise=cost),
        pricing=_pricing(
            sku, is_committed=bool(google_credits(row, COMMITTED)) or "CUD" in row.text("consumption_model.description")
        ),
        provider="gcp",
        account=row.text("billing_account_id"),
        region=row.text("location.region"),
        machine=dict(row.pairs("system_labels")).get("compute.googleapis.com/machine_spec", ""),
    )


COMMITTED = "COMMITTED_USAGE_DISCOUNT"


def google_credits(row: Row, kind: str = "") -> float:
    """The sum of a row's credits whose type begins with `kind`; they are negative."""
    credits = row.nested("credits")
    if not all(isinstance(each, dict) for each in credits):
        raise row.refusal("credits", "must be a list of records with an amount", credits)
    chosen = (each for each in credits if str(each.get("type", "")).startswith(kind))
    return sum(row.as_number("credits.amount", each.get("amount")) for each in chosen)


def _focus(row: Row) -> Charge:
    description, category = row.text("ChargeDescription"), row.text("PricingCategory").lower()
    words = f"{row.text('x_UsageType', 'x_SkuMeterCategory')} {description}".strip()
    kind = _kind(words) if row.text("ChargeCategory").lower() == "usage" else "other"
    if kind == "other" and row.text("ChargeCategory").lower() == "usage" and "hour" in row.text("PricingUnit").lower():
        is_machine = row.text("ResourceType", "ServiceSubcategory").lower().rstrip("s") in (
            "instance",
            "virtual machine",
        )
        kind = "machines" if is_machine else kind
    provider = row.text("ServiceProviderName", "ProviderName").lower()
    return Charge(
        start_s=row.time_s("ChargePeriodStart"),
        end_s=row.time_s("ChargePeriodEnd"),
        kind=kind,
        description=description,
        usd=(usd := row.number("EffectiveCost")),
        billed_usd=row.number("BilledCost"),
        list_usd=row.number("ListCost", otherwise=usd),
        pricing="spot" if category == "dynamic" else _pricing(words, is_committed=category == "committed"),
        provider=_PROVIDERS.get(provider.partition(" ")[0], provider),
        account=row.text("BillingAccountId"),
        region=row.text("RegionId"),
        machine=_aws_machine(words) if kind == "machines" else "",
    )


GOOGLE = Format("usage_start_time", ("labels", "project.labels"), "currency", _google)
FORMATS = (
    Format("ChargePeriodStart", ("Tags",), "BillingCurrency", _focus),
    Format("lineItem/UnblendedCost", ("resource_tags", "tags"), "lineItem/CurrencyCode", _aws),
    GOOGLE,
)


def format_of(columns: Collection[str]) -> Format | None:
    """The format that has these `plain` names of columns."""
    return next((each for each in FORMATS if plain(each.mark) in columns), None)


@lru_cache(maxsize=4096)
def _kind(words: str) -> Kind:
    return next((kind for kind, pattern in _KINDS.items() if re.search(pattern, words, re.IGNORECASE)), "other")


def _pricing(words: str, *, is_committed: bool) -> Pricing:
    return "committed" if is_committed else "spot" if "Spot" in words or "Preemptible" in words else "on demand"


def _aws_machine(words: str) -> str:
    return found[0] if (found := _AWS_MACHINE.search(words)) else ""
