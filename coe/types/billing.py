"""A company's books: tags for cost allocation, settings for a cloud's charges, and the lines of a statement."""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, tzinfo
from functools import cached_property
from typing import Annotated, Literal
from zoneinfo import ZoneInfo

from pydantic import BeforeValidator, Field, field_validator

from coe.errors import InvalidInput, Problem
from coe.types.base import FrozenModel, NotNegative, Positive

DAY_S = 86400.0
HOURS_PER_MONTH = 730
DISK_GB = 150
"""Disk size of a node; the images for accelerators alone unpack to some 20 GB."""
REPORT_SETTINGS = "report.yaml"
"""The cluster file with the settings that `coe report` needs on a node."""
PROJECT_TAG = "coe_project"
"""The tag with a project's name. Clouds and their exports leave a key of small letters and underscores as it is."""
KUBERNETES = "kubernetes/"
"""The beginning of the name of a cluster that runs on Kubernetes."""

Overhead = Literal["disks", "addresses", "load_balancer", "zone_traffic", "control_plane"]
PER_NODE: tuple[Overhead, ...] = ("disks", "addresses")
"""The charges that each node adds to its rent. The others are per cluster."""
LIST_USD_PER_HOUR: dict[str, dict[Overhead, float]] = {
    "aws": {
        "disks": 0.08 * DISK_GB / HOURS_PER_MONTH,
        "addresses": 0.005,
        "load_balancer": 0.0225,
        "control_plane": 0.10,
    },
    "gcp": {
        "disks": 0.10 * DISK_GB / HOURS_PER_MONTH,
        "addresses": 0.005,
        "load_balancer": 0.025,
        "control_plane": 0.10,
    },
}
"""List prices: gp3 or a balanced disk, a public IPv4 address, a load balancer without traffic, EKS or GKE."""
Kind = Literal["machines", "fees", "other", "savings"] | Overhead
KINDS: dict[Kind, str] = {
    "machines": "machines",
    "fees": "calls of models",
    "disks": "disks",
    "addresses": "addresses",
    "load_balancer": "load balancer",
    "zone_traffic": "traffic between zones",
    "control_plane": "control plane",
    "other": "other charges",
    "savings": "savings",
}
Pricing = Literal["on demand", "spot", "committed"]
Source = Literal["ledger", "estimate", "export"]
NODE_HOURS = "Hours"
"""The unit of a charge whose quantity counts node-hours."""

_LABEL = re.compile(r"[A-Za-z0-9]([A-Za-z0-9_.-]{0,61}[A-Za-z0-9])?")
_Text = Annotated[str, BeforeValidator(lambda value: str(value) if type(value) is int else value)]


class BillingSettings(FrozenModel):
    """Cost allocation settings."""

    tags: dict[str, _Text] = Field(default_factory=dict)
    """Cost allocation tags, such as `{team: search, cost_center: "4711"}`, applied to nodes, disks and pods in the
    cluster files and to every row of `coe report --focus`.
    """
    split: Literal["queries", "work"] = "work"
    """How a classifier service's cost is divided among the teams. `work` charges each team for the model calls that it
    caused, and divides the rest by the whole month's work. `queries` divides each day by that day's queries.
    """
    idle: Literal["shared", "separate"] = "shared"
    """With `separate`, idle time stays on lines of its own, and is charged to no team."""
    usd_per_month: dict[Overhead, NotNegative] = Field(default_factory=dict)
    """Overrides for list prices; `disks` and `addresses` are per node, the others per cluster."""
    export_tags: dict[str, _Text] = Field(default_factory=dict)
    """Additional tags that identify this project's rows in a billing export, such as `{"eks:cluster-name": models}`."""
    usd_per_currency: dict[Annotated[str, Field(pattern="^[A-Z]{3}$")], Positive] = Field(default_factory=dict)
    """Exchange rates for a billing export in another currency, such as `{EUR: 1.08}`."""

    @field_validator("tags")
    @classmethod
    def _are_labels(cls, tags: dict[str, str]) -> dict[str, str]:
        for key, value in tags.items():
            if not (key[:1].isalpha() and _LABEL.fullmatch(key) and _LABEL.fullmatch(value)):
                raise ValueError(
                    "must be valid labels in every cloud: at most 63 letters and digits, optionally separated by "
                    "'_', '-' or '.', with a key that starts with a letter, as in {cost_center: search-42}; got "
                    f"'{key}: {value}'"
                )
        return tags


@dataclass(frozen=True, kw_only=True, slots=True)
class Charge:
    """One line of a statement. Texts are empty where they do not apply or are unknown."""

    start_s: float
    end_s: float
    kind: Kind
    description: str
    usd: float
    """The effective cost: after discounts, and with its share of commitments."""
    billed_usd: float | None = None
    """The part of an invoice, which has commitments elsewhere; None where that is `usd`."""
    list_usd: float | None = None
    """The cost before discounts; None where that is `usd`."""
    saved_usd: float | None = None
    """On a line of savings: how much more a single model would have cost."""
    quantity: float = 1.0
    unit: str = "Units"
    source: Source = "ledger"
    pricing: Pricing = "on demand"
    provider: str = ""
    account: str = ""
    region: str = ""
    machine: str = ""
    route: str = ""
    team: str = ""
    tier: int | None = None
    """From 1."""
    model: str = ""
    use: Literal["", "calls", "idle", "job"] = ""
    """What it pays for: a service's model calls, its idle nodes, or a scoring job."""

    @property
    def costs(self) -> tuple[float, float, float]:
        """Effective, billed and list dollars."""
        billed, listed = (self.usd if usd is None else usd for usd in (self.billed_usd, self.list_usd))
        return self.usd, billed, listed


@dataclass(frozen=True)
class BillingPeriod:
    """The time that a statement covers, and its calendar.

    Attributes:
        month: A month such as ``2026-12``, or None for the whole history.
        time_zone: The zone in which days and months begin. Its offset from UTC must be whole hours.
    """

    month: str | None = None
    time_zone: str = "UTC"

    @cached_property
    def zone(self) -> tzinfo:
        """The time zone as an object."""
        return UTC if self.time_zone == "UTC" else ZoneInfo(self.time_zone)

    @cached_property
    def bounds(self) -> tuple[float, float]:
        """The start and the end, in seconds since the epoch."""
        return (-math.inf, math.inf) if self.month is None else month_period(self.month, self.zone)

    def includes(self, at_s: float) -> bool:
        """Return whether an instant lies in the period."""
        return self.bounds[0] <= at_s < self.bounds[1]

    def date_of(self, at_s: float) -> str:
        """Return the date of an instant, such as ``2026-12-31``."""
        return datetime.fromtimestamp(at_s, self.zone).date().isoformat()

    def month_of(self, at_s: float) -> str:
        """Return the month of an instant, such as ``2026-12``."""
        return self.date_of(at_s)[:7]

    def day_of(self, at_s: float) -> tuple[float, float]:
        """Return the start and the end of an instant's day, which has 23 or 25 hours if the clocks change."""
        midnight = datetime.fromtimestamp(at_s, self.zone).replace(hour=0, minute=0, second=0, microsecond=0, fold=0)
        return midnight.timestamp(), (midnight + timedelta(days=1)).timestamp()


@dataclass(frozen=True)
class Export:
    """A project's rows in a cloud's billing export.

    Attributes:
        charges: The rows within `period`, without duplicates.
        period: The month in the time zone of the cloud's invoice.
        notes: What was left out or allocated.
    """

    charges: tuple[Charge, ...]
    period: BillingPeriod
    notes: tuple[str, ...] = ()


@dataclass(frozen=True)
class NodeHours:
    """The node-hours of one instance type, by the sources that have them."""

    machine: str
    in_both: float
    only_in_ledger: float
    only_in_export: float


@dataclass(frozen=True)
class Statement:
    """Charges, and notes on what they lack.

    Attributes:
        charges: The lines, which add up to the total.
        notes: Gaps, estimates and differences, in words.
        period: The time that it covers.
        reconciliation: The comparison with a billing export; None without an export.
        daily_charges: The costs by day if `charges` are monthly, as a gateway's are; otherwise None.
        shortfall: A sentence for each plan that missed its SLO in the period.
    """

    charges: tuple[Charge, ...]
    notes: tuple[str, ...] = ()
    period: BillingPeriod = BillingPeriod()
    reconciliation: tuple[NodeHours, ...] | None = None
    daily_charges: tuple[Charge, ...] | None = None
    shortfall: tuple[str, ...] = ()


def month_period(month: str, zone: tzinfo = UTC) -> tuple[float, float]:
    """Start and end of a month such as ``2026-12``. Raises `InvalidInput` for another text."""
    try:
        first = datetime.strptime(month, "%Y-%m").replace(tzinfo=zone)
        return first.timestamp(), (first + timedelta(days=32)).replace(day=1).timestamp()
    except ValueError, OverflowError:
        raise InvalidInput(Problem("--month", "must be a year and a month", month, "write it like 2026-12")) from None


def cost_tags(project: str, own: Mapping[str, str]) -> dict[str, str]:
    """The tags of everything that a project rents: its name, and the user's `own`."""
    return {PROJECT_TAG: google_label(project)[:63].strip("_-"), **own}


def google_label(text: str) -> str:
    """A tag's key or value in the characters that Google Cloud allows."""
    return re.sub(r"[^a-z0-9_-]", "_", text.lower())
