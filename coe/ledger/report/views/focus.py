"""A statement in the columns of FOCUS 1.2, the FinOps Foundation's format for cost and usage.

Columns of our own begin with `x_`. A line of savings costs nothing and has its amount in `x_SavedCost`, so that the
standard's columns add up to the money that was spent.
"""

from __future__ import annotations

import csv
import io
import json
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime

import numpy as np

from coe.types.billing import KINDS, BillingPeriod, Charge, Kind, cost_tags, month_period

_PROVIDERS = {"aws": "AWS", "gcp": "Google Cloud", "azure": "Microsoft", "": "Internal"}
_AI = "AI and Machine Learning"
_CATEGORIES: dict[Kind, tuple[str, str]] = {
    "machines": ("Compute", "Virtual Machines"),
    "fees": (_AI, "Generative AI"),
    "disks": ("Storage", "Block Storage"),
    "addresses": ("Networking", "Network Infrastructure"),
    "load_balancer": ("Networking", "Application Networking"),
    "zone_traffic": ("Networking", "Network Connectivity"),
    "control_plane": ("Compute", "Containers"),
    "other": ("Other", "Other (Other)"),
    "savings": (_AI, f"Other ({_AI})"),
}


def focus_csv(project: str, tags: Mapping[str, str], charges: Iterable[Charge], time_zone: str = "UTC") -> str:
    """Return CSV with a row for each charge. The user's tag `team` applies to the charges that have no team."""
    calendar = BillingPeriod(time_zone=time_zone)
    text = io.StringIO()
    names = _row(project, tags, Charge(start_s=0, end_s=0, kind="other", description="", usd=0), calendar)
    writer = csv.writer(text, lineterminator="\n")
    writer.writerow(names)
    writer.writerows(map(_cell, _row(project, tags, charge, calendar).values()) for charge in charges)
    return text.getvalue()


def _row(
    project: str, tags: Mapping[str, str], charge: Charge, calendar: BillingPeriod
) -> dict[str, str | float | None]:
    effective, billed, listed = charge.costs
    month = month_period(calendar.month_of((charge.start_s + charge.end_s) / 2), calendar.zone)
    provider = _PROVIDERS.get(charge.provider, charge.provider)
    if charge.kind == "fees" and not charge.provider:
        provider = "Unknown"

    is_usage = charge.kind != "savings" and min(effective, listed, charge.quantity) >= 0
    quantity, unit = (float(charge.quantity), charge.unit) if is_usage else (None, None)
    team = charge.team or next((value for key, value in tags.items() if key.lower() == "team"), "")
    tier = str(charge.tier or "")
    own = {"coe_team": team, "coe_route": charge.route, "coe_tier": tier, "coe_model": charge.model}
    return {
        "BillingAccountId": charge.account or project,
        "BillingAccountName": charge.account or project,
        "BillingCurrency": "USD",
        "BillingPeriodStart": _time(month[0]),
        "BillingPeriodEnd": _time(month[1]),
        "ChargePeriodStart": _time(charge.start_s),
        "ChargePeriodEnd": _time(charge.end_s),
        "ChargeCategory": "Usage" if is_usage else "Adjustment",
        "ChargeClass": None,
        "ChargeFrequency": "Usage-Based",
        "ChargeDescription": charge.description or KINDS[charge.kind],
        "BilledCost": billed,
        "EffectiveCost": effective,
        "ListCost": listed,
        "ContractedCost": listed if charge.pricing == "committed" else effective,
        "ConsumedQuantity": quantity,
        "ConsumedUnit": unit,
        "PricingQuantity": quantity,
        "PricingUnit": unit,
        "ProviderName": provider,
        "PublisherName": provider,
        "InvoiceIssuerName": provider,
        "InvoiceId": None,
        "RegionId": charge.region,
        "RegionName": charge.region,
        "ServiceName": f"coe {KINDS[charge.kind]}",
        "ServiceCategory": _CATEGORIES[charge.kind][0],
        "ServiceSubcategory": _CATEGORIES[charge.kind][1],
        "Tags": json.dumps(cost_tags(project, tags) | {key: value for key, value in own.items() if value}),
        "x_Project": project,
        "x_Team": team,
        "x_Route": charge.route,
        "x_Tier": tier,
        "x_Model": charge.model,
        "x_Machine": charge.machine,
        "x_Pricing": charge.pricing if charge.kind == "machines" else None,
        "x_Source": charge.source,
        "x_SavedCost": charge.saved_usd,
    }


def _cell(value: str | float | None) -> str:
    """A number without an exponent, or a text that no spreadsheet takes for a formula: clients name their own teams."""
    if value is None or isinstance(value, str):
        text = " ".join((value or "").split())
        return f"'{text}" if text.startswith(("=", "+", "-", "@")) else text
    return np.format_float_positional(round(value, 12) + 0.0, trim="0")


def _time(at_s: float) -> str:
    return f"{datetime.fromtimestamp(at_s, UTC):%Y-%m-%dT%H:%M:%SZ}"
