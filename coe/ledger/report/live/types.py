"""The content of the live page of a service, `/live.json`; `coe.ledger.report.live.view` fills it in."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Literal

from coe.cost.money import Monthly
from coe.cost.savings import SavingBreakdown, WaterfallStep
from coe.ledger.report.decisions import Decisions
from coe.ledger.report.summary import Summary
from coe.ledger.report.sums.audits import Audited
from coe.ledger.report.types import BASES_IN_WORDS, BaselineCost, Basis, MeasuredSpeed, Replanning, Timeline
from coe.types import Count, Fraction, FrozenModel, Name, NotNegative, OpenFraction, Positive, Tried
from coe.types.shift import ShiftStatus

WindowName = Literal["minute", "hour", "all"]
AlertKind = Literal[
    "ceiling",
    "degraded_answers",
    "device",
    "drift",
    "failed_calls",
    "failed_queries",
    "latency",
    "ledger",
    "load",
    "overdue",
    "overflow",
    "pending_replicas",
    "routers",
    "self_check",
    "tightened",
    "unpriced_requests",
    "voter_down",
]


class Alert(FrozenModel):
    """A problem that an operator should look into. Programs identify it by kind and subject, since its text changes."""

    kind: AlertKind
    subject: str = ""
    """The model or deployment, if the alert names one."""
    text: str


class ObservedStartup(FrozenModel):
    """The start-up time of the latest nodes of one instance type, from a replica's request until the node joined."""

    node_type: Name
    nodes: Count
    median_s: NotNegative
    assumed_s: NotNegative
    text: str


class LiveTier(FrozenModel):
    """One tier in a window. Shares are of the queries that arrived at it; None where none did."""

    tier: Count
    members: tuple[Name, ...]
    rule: str
    arrivals: Count
    """Answered queries that were sent to the tier, whether or not it replied."""
    reach: Fraction | None
    """The share of all queries that were sent to it, as in a report."""
    reach_planned: Fraction
    lost: Count
    """Escalated queries that failed at this tier or a later one."""
    arrivals_per_s: NotNegative
    answers: Count
    """Its answers, including `fallback`."""
    escalations: Count
    agreement: Fraction | None
    """Share of them that was answered here, since the members agreed well enough."""
    agreement_planned: Fraction | None
    degraded: Count
    fallback: Count
    """Queries that it escalated, and then answered because no later tier did."""
    p50_s: NotNegative | None
    """Median response time of the queries that were answered here."""
    p99_s: NotNegative | None


class LiveCalls(FrozenModel):
    """One member on one node type in a window."""

    tier: Count
    member: Name
    node_type: Name
    calls: NotNegative
    items: NotNegative
    ok_items: NotNegative
    """Items in calls that were answered in time."""
    busy_s: NotNegative
    usd: NotNegative
    """Dollars for busy time and fees."""
    usd_audits: NotNegative = 0.0
    """Part of `usd` that shadow audits took."""
    unpriced: NotNegative = 0.0
    """Requests that timed out or were cut off: the provider may have billed them, and `usd` leaves them out."""
    saved_items: Count
    """Items that it was not asked about, because earlier votes had settled them."""
    late: NotNegative
    failed: NotNegative
    cancelled: NotNegative
    busy: NotNegative | None = None
    """Busy share of the planned replicas' time; None for a hosted model."""
    utilization: NotNegative | None = None
    """That of its deployment, as in a summary; None for an API without a known capacity."""


class LiveMoment(FrozenModel):
    """A step of the time charts. A figure is None if too few queries were answered for it."""

    at_s: float
    seconds: NotNegative
    rate_per_s: NotNegative
    """The load, including failed queries."""
    failed: Count
    latency_s: NotNegative | None
    """The latency at the SLO's quantile."""
    usd_per_1k: NotNegative | None
    escalated: Fraction | None


class LiveCost(FrozenModel):
    """Dollars on one basis, beside the plan's and the baseline's. A figure without answers or a baseline is None."""

    basis: Basis
    usd: NotNegative
    usd_per_hour: NotNegative
    usd_per_hour_planned: NotNegative
    usd_per_1k: NotNegative | None
    usd_per_1k_planned: NotNegative
    """The plan's dollars per 1,000 queries, at the planned load, as in a report."""
    baseline_usd_per_1k: NotNegative | None
    """The single model's dollars; on allocation, its planned nodes rented for the same time, and fees."""
    saved: float | None
    """Savings as a share of the single model's dollars; negative where the cascade costs more."""
    saved_usd: float | None


class LiveWindow(FrozenModel):
    """Figures of a period that ends now."""

    name: WindowName
    is_partial: bool = False
    """Whether the service started or was updated within this minute or hour, of which it has only the rest."""
    since_s: float
    seconds: NotNegative
    startup_s: NotNegative = 0.0
    """The part of `seconds` in which models were loading. The load and the summary leave it out."""
    requests: Count
    answers: Count
    failed: Count
    degraded: Count = 0
    """Answers that the certificate does not cover."""
    rate_per_s: NotNegative
    p50_s: NotNegative | None
    """None where nothing was answered, or half of the requests failed."""
    p99_s: NotNegative | None
    tiers: tuple[LiveTier, ...]
    calls: tuple[LiveCalls, ...]
    costs: tuple[LiveCost, LiveCost]
    month: Monthly
    """The cost of a month at the dollars per hour of this window, all routers together."""
    baseline: BaselineCost | None = None
    """The saving in this window, as in a report, for all routers together."""
    summary: Summary | None = None
    """The key figures in this window, as in a report, for all routers together."""
    is_saving: bool = False
    """Whether the headline states a saving."""
    saving: str
    """`headline` as one text."""
    headline: tuple[str, str] = ("", "")
    """What is saved at the load of this window: the answer, and the rest of the sentence."""
    notes: tuple[str, ...] = ()
    """What one has to know beside it."""
    baseline_notes: tuple[str, ...] = ()
    """How the baseline and the saving are priced, the most important first."""
    latency_s: NotNegative | None = None
    """Time within which the promised share of the requests was answered; None where fewer were."""
    shortfall: str = ""
    """If the window missed the SLO, the sentence that the page shows before `headline`."""
    warnings: tuple[str, ...] = ()
    """The sentences that follow it, as in a report."""
    course: tuple[LiveMoment, ...] = ()
    """The window step by step. The time since the start reaches back three days at most."""


class LiveView(FrozenModel):
    """The content of the live page."""

    kind: Literal["live"] = "live"
    version: Literal[1] = 1
    plan: Name
    plan_fingerprint: str
    router: str
    is_simulated: bool = False
    routers: Count
    """The number of such views that make up the service and share its rent: 1 unless a single router was asked."""
    routers_covered: Count = 1
    """Number of routers whose figures it has."""
    baseline: str | None
    now_s: float
    started_s: float
    promised_s: Positive
    quantile: OpenFraction
    in_time: Fraction | None
    """Share of all requests so far that were answered within the promise."""
    planned_rate_per_s: Positive
    """This router's part of the planned load."""
    escalated_planned: Fraction | None = None
    """The planned value of the summary's `escalated`."""
    windows: tuple[LiveWindow, ...]
    waiting: tuple[Count, ...]
    """Queries in each tier's queue."""
    overdue: str = ""
    """If requests are still waiting beyond the SLO, the sentence that the page shows before all others."""
    cost_bases: str = BASES_IN_WORDS
    decisions: Decisions | None = None
    """How the queries since the start were decided, as in a report."""
    decision_notes: tuple[str, ...] = ()
    """Its credit and its sides, in words."""
    audits: Audited | None = None
    certificate: str
    accuracy: str = ""
    """The accuracy on the rows of the certificate, and what is certified."""
    monitoring: str = ""
    """The notice that the live accuracy is not monitored, if that is so."""
    is_certified: bool = False
    tried: tuple[Tried, ...] = ()
    """What the cascade was chosen from."""
    saving_breakdown: SavingBreakdown | None = None
    """The sources of the planned saving; None if there is none."""
    saving_waterfall: tuple[WaterfallStep, ...] = ()
    """The same as the steps of a plot."""
    measure: str = "accuracy"
    """`agreement` where the reference's answers stand in for labels."""
    least_accuracy: float | None = None
    """The accuracy among these that keeps the promise; None where the reference is not among them."""
    timeline: Timeline | None = None
    """The nodes against the load in the last hour by the minute, and in the last days by the hour; None for a fixed
    fleet, and in the view of one router among several.
    """
    alarms: tuple[str, ...] = ()
    """The texts of `alerts`."""
    alerts: tuple[Alert, ...] = ()
    shift: ShiftStatus | None = None
    """The state of the shift alert; None if the service has none."""
    shift_alert: str = ""
    """Its text while it fires. It proves no fault, so it is not among `alerts`."""
    startups: tuple[ObservedStartup, ...] = ()
    speeds: tuple[MeasuredSpeed, ...] = ()
    """The speed since the start of the deployments that had enough calls on their real hardware."""
    replanning: Replanning | None = None
    """None unless a new plan would pay, or is needed for the SLO."""

    def with_alerts(self, alerts: Iterable[Alert]) -> LiveView:
        """Return the view with these alerts in place of its own."""
        distinct = tuple(dict.fromkeys(alerts))
        return self.model_copy(update={"alerts": distinct, "alarms": tuple(alert.text for alert in distinct)})

    def window(self, name: WindowName) -> LiveWindow:
        """The window of that name."""
        return next(w for w in self.windows if w.name == name)
