"""The meaning of a row in each cloud's export. Amounts stay in the row's currency.

AWS: Cost and Usage Reports, legacy and 2.0; the effective cost is the amortised one of AWS's CUR Query Library.
Google Cloud: the standard or detailed usage cost table in BigQuery; a row costs `cost` plus its `credits`.
FOCUS: 1.0 and later, of any cloud. Google's has its labels and credits in columns of its own.

A charge has the unit `NODE_HOURS` if its row shows for how long instances ran. Google bills an instance's vCPUs, memory
and GPUs in separate rows, of which only the first counts hours.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection
from dataclasses import replace
from functools import lru_cache
from typing import NamedTuple

from coe.cost.catalog import find_listed
from coe.cost.sources.exports.rows import Row
from coe.cost.sources.spreadsheets import plain
from coe.types.billing import DAY_S, NODE_HOURS, BillingPeriod, Charge, Kind, Pricing
from coe.types.sums import HOUR_S

_KINDS: dict[Kind, str] = {
    "zone_traffic": r"DataTransfer-Regional|xAZ-|inter[ -]?(availability )?zone|regional data transfer",
    "load_balancer": r"load ?balanc|LCUUsage|forwarding rule",
    "control_plane": r"AmazonEKS-Hours|EKS cluster usage|Kubernetes Clusters|Uptime SLA",
    "addresses": r"Public ?IP|ElasticIP|(External|Static) IP Charge|IP Addresses",
    "disks": r"EBS:|\bPD Capacity|Hyperdisk|provisioned storage|Managed Disks",
    "other": r"Licens|Bandwidth|Data ?Transfer|Commitment|EBSOptimized|\bMbps\b",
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
_AWS_LINE_TYPES = {
    plain(name): name for name in ("Usage", "Fee", "SavingsPlanNegation", *_AWS_COMMITTED, *_AWS_AMORTISED)
}
_TIME_UNIT = re.compile(r"(\d+)? ?(hours?|hrs?|h|seconds?)", re.IGNORECASE)
_GOOGLE_VCPU_ROW = re.compile(r"\bCore\b.* running in", re.IGNORECASE)
_GOOGLE_SHARED_VCPUS = {"e2-micro": 0.25, "e2-small": 0.5, "e2-medium": 1.0}
"""The vCPUs that are billed for the shared-core types, which show two."""


class Format(NamedTuple):
    """One kind of export: the column that identifies it, its columns of tags and currency, and its row reader."""

    mark: str
    tags: tuple[str, ...]
    currency: str
    charge: Callable[[Row], Charge]


def _aws(row: Row) -> Charge:
    line, usage = row.text("lineItem/LineItemType"), row.text("lineItem/UsageType")
    line = _AWS_LINE_TYPES.get(plain(line), line)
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
    charge = Charge(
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
    return _with_hours(charge, row, ("lineItem/UsageAmount", "Hours")) if is_usage else charge


def _google(row: Row) -> Charge:
    sku, cost = row.text("sku.description"), row.number("cost")
    if not sku:
        raise row.refusal("sku.description", "must state what was charged", None)
    charge = Charge(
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
        machine=_system_label(row, "machinespec"),
    )
    priced = ("usage.amount_in_pricing_units", row.text("usage.pricing_unit") or "hour")
    return _with_hours(charge, row, ("usage.amount", row.text("usage.unit")), priced)


COMMITTED = "COMMITTED_USAGE_DISCOUNT"


def google_credits(row: Row, kind: str = "") -> float:
    """The sum of a row's credits whose type begins with `kind`; they are negative."""
    credits = row.records("credits") or row.records("x_Credits")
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
    charge = Charge(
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
        machine=(_aws_machine(words) or _system_label(row, "machinespec")) if kind == "machines" else "",
    )
    if charge.provider == "gcp" and google_credits(row, COMMITTED):
        charge = replace(charge, pricing="committed")

    consumed = ("ConsumedQuantity", row.text("ConsumedUnit"))
    return _with_hours(charge, row, consumed, ("PricingQuantity", row.text("PricingUnit")))


GOOGLE = Format("usage_start_time", ("labels", "project.labels"), "currency", _google)
FORMATS = (
    Format("ChargePeriodStart", ("Tags", "x_Labels", "x_ProjectLabels", "x_Tags"), "BillingCurrency", _focus),
    Format("lineItem/UnblendedCost", ("resource_tags", "tags"), "lineItem/CurrencyCode", _aws),
    GOOGLE,
)


def resource_of(row: Row) -> str:
    """Return the ID of the resource that a row is for, or an empty string if the export has none."""
    resource = row.text("lineItem/ResourceId", "ResourceId", "resource.global_name").lower()
    return resource.rpartition("/")[2] if resource.startswith("arn:") else resource


def invoice_month_of(row: Row) -> str:
    """Return the month of the invoice that a row is on, such as ``2026-12``; empty if the export does not say."""
    if stated := re.fullmatch(r"(\d{4})-?(\d\d)", row.text("invoice.month")):
        return f"{stated[1]}-{stated[2]}"

    for name in ("BillingPeriodStart", "bill/BillingPeriodStartDate"):
        if row.value(name) is not None:
            return BillingPeriod().month_of(row.time_s(name) + DAY_S)  # a day later, it is that month in every zone
    return ""


def _with_hours(charge: Charge, row: Row, *amounts: tuple[str, str]) -> Charge:
    """Add the node-hours to a charge for instances. `amounts` are the columns that may hold its time, with units."""
    if charge.kind != "machines":
        return charge

    units_per_node = _google_vcpus(charge, row) if charge.provider == "gcp" else 1.0
    for column, unit in amounts:
        time_unit = _TIME_UNIT.fullmatch(unit)
        if units_per_node and time_unit and row.value(column) is not None:
            hours = row.number(column) * int(time_unit[1] or 1)
            if time_unit[2].lower().startswith("s"):
                hours /= HOUR_S
            return replace(charge, quantity=hours / units_per_node, unit=NODE_HOURS)
    return charge


def _google_vcpus(charge: Charge, row: Row) -> float | None:
    """Return the vCPUs of a row's instance, or None if they are unknown or the row is not for vCPUs."""
    if not _GOOGLE_VCPU_ROW.search(charge.description):
        return None
    if charge.machine in _GOOGLE_SHARED_VCPUS:
        return _GOOGLE_SHARED_VCPUS[charge.machine]
    if (labeled := _system_label(row, "cores")).isdecimal():
        return float(labeled)
    if named := re.fullmatch(r"\w+-[a-z]+-(\d+)(-.+)?", charge.machine):
        return float(named[1])

    listed = find_listed(f"gcp/{charge.machine}")
    return None if listed is None else listed.vcpus


def _system_label(row: Row, name: str) -> str:
    """Return one of Google's own labels. ``compute.googleapis.com/cores`` is ``goog-compute-cores`` in FOCUS."""
    keys = (f"computegoogleapiscom{name}", f"googcompute{name}")
    labels = row.pairs("system_labels") or row.pairs("x_SystemLabels")
    return next((value for key, value in labels if plain(key) in keys), "")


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
