"""The content of a report, in reading order: promises, events and costs.

`coe.ledger.report.summarise` fills in these values, and `coe.ledger.report.views` shows them. Dollars are never rounded
here. None means that a value could not be observed, and is shown as unknown.
"""

from __future__ import annotations

from typing import Annotated, Any, ClassVar, Literal

from pydantic import Field

from coe.cost.money import Monthly
from coe.cost.savings import SavingBreakdown
from coe.ledger.report.decisions import Decisions
from coe.ledger.report.summary import Summary
from coe.ledger.report.sums.audits import Audited
from coe.types import Claim, CostLine, Count, Day, Fraction, FrozenModel, Name, NotNegative, OpenFraction, Positive
from coe.types.base import ExtendedModel, LossLimit
from coe.types.billing import Overhead
from coe.types.plan_parts import alone_in_words
from coe.types.shift import ShiftStatus
from coe.types.workloads import TransferSaving
from coe.utils.frames import to_frame

Basis = Literal["usage", "allocation"]
BASES_IN_WORDS = (
    "Usage is the cost of the time that models were busy, plus fees. "
    "Allocation is what you pay: it adds the routers and the idle time of the nodes."
)
Role = Literal["cascade", "best single model", "reference"]


class TimeWindow(ExtendedModel):
    """The time that the report covers, in seconds since the Unix epoch."""

    added: ClassVar[tuple[str, ...]] = ("clusters",)
    start_s: float
    end_s: float
    source: Literal["bench", "ledger", "simulation"]
    """The source of its limits: a client's run, or the first and last record of the ledger or of a simulation."""
    paused_s: NotNegative = 0.0
    """Seconds in which the plan was not served."""
    clusters: Positive = 1.0
    """The mean number of clusters that served it side by side."""

    @property
    def seconds(self) -> float:
        """Length in seconds, without pauses."""
        return max(0.0, self.end_s - self.start_s - self.paused_s)

    @property
    def hours(self) -> float:
        """Length in hours."""
        return self.seconds / 3600

    @property
    def is_simulated(self) -> bool:
        """Whether its traffic comes from the simulator, so that nothing in it is measured."""
        return self.source == "simulation"


class PromiseResult(FrozenModel):
    """One promise of the workload or the certificate, and its result."""

    name: str
    promised: str
    """The promise in words, with its number."""
    observed: str
    kept: bool | None
    """None where it could not be observed."""


class ServedQueries(ExtendedModel):
    """Numbers of queries by outcome."""

    added: ClassVar[tuple[str, ...]] = ("starting", "startup_s", "without", "causes", "failed_after_escalation")
    requests: Count
    answered: Count
    failed: Count
    degraded: Count
    """Answered with at least one vote missing."""
    other: Count
    """Answers in the window that the client did not ask for; they share the bill."""
    unaccounted: Count
    """Answers that the client received and the ledger does not have, or ledger lines known to be lost if more."""
    rate_per_s: NotNegative
    """Answers per second of the window, after the start-up."""
    planned_rate_per_s: Positive
    starting: Count = 0
    """Queries that got no answer while the models were loading for the first time. No other number includes them."""
    without: dict[str, Count] | None = None
    """The answers of each reduced cascade, by the voters that were down; None if there were none."""
    startup_s: NotNegative = 0.0
    """The part of the window in which they were loading. It is billed."""
    causes: dict[str, Count] | None = None
    """The rejected, failed and degraded queries by recorded cause. With the prefix `late:`, the late answers."""
    failed_after_escalation: Count = 0
    """The part of `failed` that the first tier had escalated."""

    @property
    def decided(self) -> int:
        """The queries that the first tier has answered or escalated. The shares of the tiers refer to them."""
        return self.answered + self.failed_after_escalation


class AccuracyRow(FrozenModel):
    """Accuracy of one model or cascade with its exact (Clopper-Pearson) 95% interval."""

    name: str
    role: Role
    accuracy: Fraction
    low: Fraction | None
    """None where only the plan's figure is known."""
    high: Fraction | None
    items: Count
    """Queries it was judged on; 0 where only the plan's figure is known."""
    source: str


class AccuracyLoss(FrozenModel):
    """The certificate's claim compared with the queries that were served.

    verdict: held (rate at most epsilon) · not contradicted (above, but its 95% interval reaches down to epsilon) ·
    contradicted.
    """

    reference: Name
    epsilon: LossLimit
    delta: OpenFraction
    items: Count
    claim: Claim = "loss"
    losses: Count
    gains: Count = 0
    """As in `Certificate`."""
    rate: Annotated[float, Field(ge=-1, le=1)]
    low: Annotated[float, Field(ge=-1, le=1)]
    high: Annotated[float, Field(ge=-1, le=1)]
    verdict: Literal["held", "not contradicted", "contradicted"]


class Mismatch(FrozenModel):
    """The served answers compared with the offline cascade's on the same items, excluding degraded ones."""

    compared: Count
    answers: Count
    """Items with another answer than offline."""
    tiers: Count
    """Items answered by another tier than offline."""
    examples: tuple[str, ...]
    """The first few such items."""


class TierRow(FrozenModel):
    """One tier: planned and observed figures. Shares are of the queries that were answered or escalated."""

    tier: Count
    members: tuple[Name, ...]
    rule: str
    reach_predicted: Fraction
    reach: Fraction | None
    accepted_predicted: Fraction
    accepted: Fraction | None
    escalated_predicted: Fraction
    """Share of the queries arriving at the tier that it passes on."""
    escalated: Fraction | None
    accuracy_predicted: Fraction | None
    """Accuracy among the queries that the tier answers."""
    accuracy: Fraction | None
    usd_per_1k_predicted: NotNegative
    """Usage dollars of this tier per 1,000 queries of the whole service."""
    usd_per_1k: NotNegative | None


class CallRow(FrozenModel):
    """One member on one node type. A call that only partly falls into the window counts for that part."""

    tier: Count
    member: Name
    node_type: Name
    calls: NotNegative
    items: NotNegative
    batch_predicted: NotNegative | None
    batch: NotNegative | None
    """Mean items per call."""
    busy_s: NotNegative
    """Seconds of replicas, each owning its share of an accelerator."""
    device_s: NotNegative
    """The same in seconds of whole accelerators."""
    busy_per_item_predicted_s: NotNegative | None
    """None for calls that are not in the plan."""
    busy_per_item_s: NotNegative | None
    usd: NotNegative
    usd_per_1k_predicted: NotNegative
    usd_per_1k: NotNegative | None
    late: NotNegative
    failed: NotNegative
    cancelled: NotNegative
    usd_wasted: NotNegative
    """Part of `usd` that went to late, failed and cancelled calls."""
    usd_fees: NotNegative = 0.0
    """Fees for tokens of a hosted model or bytes on a link; not part of `usd`."""
    unpriced: NotNegative = 0.0
    """Requests that timed out or were cut off: the provider may have billed them, and `usd_fees` leaves them out."""
    saved_items: Count = 0
    """Items that it was not asked about, because their outcome was decided before its call could start."""
    usd_audits: NotNegative = 0.0
    """Part of `usd` and `usd_fees` that shadow audits took."""


class NodeRow(FrozenModel):
    """The rent of one node type. usd = usd_busy + usd_router + usd_idle."""

    node_type: Name
    accelerator: Name
    devices_per_node: Count
    planned: Count
    """Nodes in the plan."""
    node_hours: NotNegative
    router_hours: NotNegative
    """Part of `node_hours` that is billed to routers: whole nodes, or their share of the nodes that run models too."""
    busy_device_hours: NotNegative
    idle_device_hours: float
    """Negative where more busy time was recorded than rented."""
    unmetered_node_hours: NotNegative
    """Part of `node_hours` for which the ledger has no span; billed at the plan's number of nodes."""
    usd_per_hour: NotNegative
    """The price of one node, as billed."""
    usd: NotNegative
    usd_busy: NotNegative
    usd_router: NotNegative
    usd_idle: float
    market: str
    region: str
    source: str
    date: Day
    age_days: int
    """Age of the price at the end of the window."""


class MeteredCost(ExtendedModel):
    """Dollars on one basis. Per 1,000 is None where nothing was answered, correct is None where no label is known."""

    added: ClassVar[tuple[str, ...]] = ("usd_per_1k_planned", "usd_per_1k_correct_planned")
    basis: Basis
    usd: NotNegative
    """Dollars in the window."""
    usd_per_hour: NotNegative | None
    usd_per_1k: NotNegative | None
    usd_per_1k_correct: NotNegative | None
    usd_per_hour_predicted: NotNegative
    usd_per_1k_predicted: NotNegative
    """The plan's dollars; on allocation, those of the planned nodes at the observed load."""
    usd_per_1k_correct_predicted: NotNegative
    usd_per_1k_planned: NotNegative | None = None
    """The plan's dollars at the planned load; None if a stored report lacks them."""
    usd_per_1k_correct_planned: NotNegative | None = None


class Saving(FrozenModel):
    """The metered cascade compared with the best single model as planned, on one basis, for the queries of the window.

    `saved` is a share of the single model's dollars; negative where the cascade costs more.
    """

    basis: Basis
    cascade_usd_per_1k: NotNegative
    baseline_usd_per_1k: NotNegative
    saved: float | None
    """None where the single model costs nothing."""
    saved_planned: float | None
    """The saving of the plan against the single model's plan: without the noise of a live run."""
    cascade_usd_per_1k_correct: NotNegative | None
    baseline_usd_per_1k_correct: NotNegative | None
    saved_correct: float | None


class BestSingle(ExtendedModel):
    """The best single model that the savings are measured against."""

    added: ClassVar[tuple[str, ...]] = ("is_uncertified", "engine")
    member: Name
    node_type: Name
    nodes: Count
    savings: tuple[Saving, ...]
    note: str
    is_uncertified: bool = False
    engine: str = ""

    @property
    def in_words(self) -> str:
        """``large alone``, or ``small alone (uncertified)``."""
        return alone_in_words(self.member, self.is_uncertified, self.engine)


class Latency(FrozenModel):
    """Response times; a failed request counts as never answered, so a quantile among the failed is None."""

    source: Literal["client", "router"]
    requests: Count
    quantile: OpenFraction
    promised_s: Positive
    """The promise at `quantile`."""
    bound_s: Positive
    """The plan's upper bound at `quantile`."""
    observed_s: NotNegative | None
    """The response time at `quantile`."""
    p50_s: NotNegative | None
    p95_s: NotNegative | None
    p99_s: NotNegative | None
    max_s: NotNegative | None
    in_time: Fraction | None
    """Share of requests answered within `promised_s`."""
    curve: tuple[tuple[float, float], ...]
    """(seconds, share of requests answered within them), rising; for the plot."""


class PlannedAndMetered(FrozenModel):
    """One figure as planned and as metered."""

    name: str
    unit: Literal["usd", "share", "s", "items"]
    predicted: NotNegative
    metered: NotNegative | None

    @property
    def off_by(self) -> float | None:
        """Metered over predicted, minus one; None where either is missing or nothing was predicted."""
        return self.metered / self.predicted - 1 if self.metered is not None and self.predicted > 0 else None


class ClassServed(FrozenModel):
    """The queries of one class, and how many of them the service and the reference find."""

    name: str
    known_by: Literal["labels", "audits"]
    """`audits`: nobody labelled these queries; they are of the class that the last tier says."""
    queries: Count
    found: Count
    by_reference: Count | None
    """None where its answers to these queries are unknown."""


class CloudLine(FrozenModel):
    """A charge of the cloud besides machines, estimated from a price by the hour."""

    kind: Overhead
    hours: NotNegative
    """Of machines, or of clusters."""
    usd: NotNegative | None
    source: str
    """The source of the price, or the reason why it is unknown."""


class Interval(FrozenModel):
    """One minute or hour of service. The first and the last may be partial."""

    start_s: float
    seconds: NotNegative
    """The part of it in which the plan was served."""
    answers: Count
    rate_per_s: NotNegative
    """The mean load, including failed queries."""
    nodes: dict[Name, NotNegative]
    """The mean number of nodes, by instance type."""
    usd: NotNegative
    """Rent, including that of empty nodes, and fees."""
    usd_per_1k: NotNegative | None
    """None if nothing was answered."""


class NodeStartup(FrozenModel):
    """An estimate of the rent before nodes joined the cluster, which Ray does not see. It is not part of the bill."""

    nodes: Count
    seconds: NotNegative
    """The mean assumed time for a node, from `node_start_s` and `gpu_node_start_s` in `service.scaling`."""
    usd: NotNegative


class Timeline(FrozenModel):
    """Load, nodes and cost over time."""

    hours: tuple[Interval, ...]
    minutes: tuple[Interval, ...] = ()
    """Empty for more than three hours, and for large ledgers, of which only hourly sums are read."""
    startup: NodeStartup


class MeasuredSpeed(FrozenModel):
    """The speed of one model on one instance type, in the largest batches that it had enough of."""

    member: Name
    node_type: Name
    calls: Count
    batch_range: tuple[Count, Count]
    """The smallest and the largest batch size that was measured."""
    item_s: Positive
    slowdown: Positive
    """The measured time as a multiple of the planned one."""
    error: NotNegative
    """Its relative uncertainty: the 95% confidence interval, or that of a shared device if it is wider."""


class Replanning(FrozenModel):
    """The advice to plan again, because the service's speeds or escalations differ from the plan's."""

    is_needed: bool = False
    """Whether the SLO depends on it."""
    saved_usd_per_month: NotNegative = 0.0
    """A rough estimate; `coe check` has the new plan's price."""
    text: str


class BaselineCost(ExtendedModel):
    """The baseline on the traffic of a window, on the nodes that it would have needed. Every view shows this saving."""

    added: ClassVar[tuple[str, ...]] = ("measured_on", "sizing")
    name: str
    """In words, such as ``large alone``."""
    usd: NotNegative | None
    """Its rent and fees; None if the plan has no price for it at this load."""
    usd_per_1k: NotNegative | None
    saved_usd: float | None
    """`usd` minus the bill and `extra_mistakes_usd`; None if that is unknown, or the plan is the baseline itself."""
    extra_mistakes_usd: float = 0.0
    """What the service's misclassifications cost more than the baseline's, if they have a price."""
    measured_on: str = ""
    """The device on which its speed was measured; empty if its cost rests on the plan's timings."""
    sizing: str = ""
    """A sentence on the loads at which its nodes change; empty unless it is priced below the planned load."""


class LiveClass(FrozenModel):
    """The recall and the precision of one class or label from late labels, over all plans."""

    name: str
    labeled: Count
    """The answered queries that are labeled with it."""
    found: Count
    """Those whose answer has it."""
    unknown: Count
    """Those whose answer is a large set, of which the ledger lacks the labels."""
    answers: Count
    """All answers that are known to have it."""
    recall: Fraction
    recall_interval: tuple[Fraction, Fraction]
    """The exact 95% interval, if the labeled queries are a random sample of the class."""
    precision: tuple[Fraction, Fraction] | None
    """The lowest and the highest precision that the missing labels allow. None if no answer has the class."""


class ShadowAccuracy(FrozenModel):
    """A cascade's accuracy in shadow mode, from late labels. Its bounds hold at all times simultaneously."""

    claim: Claim
    limit: float | None
    holds: bool | None
    """None until the bounds of `claim` are on one side of `limit`."""
    more_labels: Count | None
    """A forecast of the labels that a verdict still needs. None with a verdict, or if none is in reach."""
    more_queries: Count | None
    """The same for the shadowed queries."""
    queries: Count
    """The cascade's shadowed queries since `alert_s`, under all its plans."""
    judged: Count
    """The earliest of them, on which `bounds`, `differing` and `labeled_differing` rest."""
    differing: Count
    labeled_differing: Count
    labeled: Count
    cascade_correct: Count
    reference_correct: Count
    bounds: dict[Claim, tuple[float, float]]
    """The bounds on each claim's risk. That of `excess` is the reference model's accuracy minus the cascade's."""
    live_labeled: Count
    """The labeled queries that got the cascade's answer, which are not shadowed."""
    live_correct: Count
    alert_s: float | None = None
    """When the drift alert last fired. Earlier queries are left out."""
    labeled_until_s: float | None = None
    """The time of the latest labeled query or, if none has a label, of the latest query."""


class LiveAccuracy(FrozenModel):
    """The accuracy from late labels. Each interval holds with confidence 1 - delta, whatever the missing labels are."""

    answers: Count
    """The answers that the ledger has recorded individually."""
    labeled: Count
    correct: Count
    unmatched_labels: Count
    labeled_by_answer: dict[str, tuple[Count, Count]]
    """For each class, the answers with it that have a label, and all answers with it."""
    sampled: Count | None
    """The answers in the sample of inputs, if `low` and `high` rest on those instead of on all."""
    low: Fraction
    high: Fraction
    differing: Count
    """The audited queries that the last tier answered differently."""
    labeled_differing: Count
    loss: tuple[float, float] | None
    """Bounds on the reference model's accuracy minus the service's. None unless audits call that model."""
    gross_loss: tuple[float, float] | None
    """Bounds on the share of queries that only the reference model answers correctly."""
    delta: float
    classes: tuple[LiveClass, ...] = ()
    shadow: ShadowAccuracy | None = None
    """None once the cascade is live, unless its time in shadow mode gives a verdict."""
    has_verdict: bool = False
    """Whether `says` begins with a verdict on shadow mode, which may be a failure from earlier labels."""
    says: tuple[str, ...] = ()


class Report(ExtendedModel):
    """The results of a plan's service in a window of time: its work, its cost, and the promises that were kept."""

    added: ClassVar[tuple[str, ...]] = (
        "cloud_lines",
        "measure",
        "saving_breakdown",
        "timeline",
        "baseline",
        "live_accuracy",
        "speeds",
        "replanning",
        "transfer",
        "shift",
        "summary",
        "warnings",
        "shortfall",
        "decisions",
    )
    kind: Literal["report"] = "report"
    version: Literal[1] = 1
    plan: Name
    plan_fingerprint: str
    window: TimeWindow
    verdict: tuple[str, ...]
    """The cost of a month and the savings against the best single model, in words."""
    month: Monthly | None
    """The same in figures; None where nothing was answered."""
    promises: tuple[PromiseResult, ...]
    served: ServedQueries
    accuracy: tuple[AccuracyRow, ...]
    """Empty where no label is known."""
    max_accuracy_loss: Annotated[float, Field(gt=-1, lt=1)]
    loss: AccuracyLoss | None
    """None without a certificate, or without the reference's answers to the served queries."""
    certificate: str
    """The certificate's claim in words, or that there is none."""
    mismatch: Mismatch | None
    """None without predictions of the served items."""
    latency: Latency | None
    """None where there were no requests."""
    costs: tuple[MeteredCost, ...]
    against: BestSingle | None
    """None where no single model keeps the promises."""
    usage_lines: tuple[CostLine, ...]
    """Lines for busy time; they add up to the cost on the basis of usage."""
    other_lines: tuple[CostLine, ...]
    """Lines for routers and idle time. With the usage lines, they add up to the bill."""
    tiers: tuple[TierRow, ...]
    calls: tuple[CallRow, ...]
    nodes: tuple[NodeRow, ...]
    comparisons: tuple[PlannedAndMetered, ...]
    notes: tuple[str, ...]
    """Notes that a reader needs to judge the figures."""
    ledger_notes: tuple[str, ...] = ()
    """Those of them that are about the ledger, such as records that it lacks."""
    audits: Audited | None = None
    """None where no shadow audits were made."""
    classes: tuple[ClassServed, ...] = ()
    """What was found of each class; empty where that is unknown."""
    cloud_lines: tuple[CloudLine, ...] = ()
    """Charges besides machines. They are not part of `costs`, which is compared with a single model's machines."""

    saving_breakdown: SavingBreakdown | None = None
    """The sources of the planned saving; None if the plan saves nothing, or has no `saving_steps`."""

    baseline: BaselineCost | None = None
    """None if no single model meets the requirements, or if a stored report lacks it.

    `month` and `against` agree with it, except for a fixed fleet below half its planned load. They then keep the
    baseline on its planned nodes.
    """

    timeline: Timeline | None = None
    """Load, nodes and cost over time; None for a fixed fleet."""

    live_accuracy: LiveAccuracy | None = None
    """None unless the report was given labels."""

    speeds: tuple[MeasuredSpeed, ...] = ()
    """The deployments that had enough calls on their real hardware."""

    transfer: TransferSaving | None = None
    """The traffic between sites; None without links."""
    replanning: Replanning | None = None
    """None unless a new plan would pay, or is needed for the SLO."""

    shift: ShiftStatus | None = None
    """The latest state of the shift alert; None if the service has none. It affects no entry of `promises`."""

    decisions: Decisions | None = None
    """The voters' dissent, the use of the credit of `at_peak`, and the sides of a live share; None without any."""

    summary: Summary | None = None
    """The key figures; None if a stored report lacks them."""
    warnings: tuple[str, ...] = ()
    """Those of the `notes` that concern faults or gaps, which even the shortest view shows."""
    shortfall: tuple[str, ...] = ()
    """A missed SLO with its outage and cause, and a missed guarantee or budget. Views show it before `verdict`."""

    measure: str = "accuracy"
    """`agreement` where the reference's answers stand in for labels: then that is what every accuracy here is."""

    def cost(self, basis: Basis) -> MeteredCost:
        """The dollars on one basis."""
        return next(cost for cost in self.costs if cost.basis == basis)

    @property
    def baseline_usd_per_1k(self) -> tuple[float | None, float | None]:
        """The baseline's dollars per 1,000 queries and per 1,000 correct answers, including idle time."""
        savings = () if self.against is None else self.against.savings
        planned = next((saving for saving in savings if saving.basis == "allocation"), None)
        if planned is None:
            return None, None

        usd = planned.baseline_usd_per_1k if self.baseline is None else self.baseline.usd_per_1k
        if usd is None or not planned.baseline_usd_per_1k_correct:
            return usd, None

        accuracy = planned.baseline_usd_per_1k / planned.baseline_usd_per_1k_correct
        return usd, usd / accuracy

    @property
    def missed(self) -> tuple[str, ...]:
        """Every promise that was broken, in words; empty where all were kept or could not be observed."""
        return tuple(f"{p.name}: target {p.promised}, observed {p.observed}" for p in self.promises if p.kept is False)

    def to_frame(self, table: Literal["nodes", "tiers", "calls", "promises"] = "nodes") -> Any:
        """Return one of the report's tables as a pandas DataFrame, with the columns of `coe report --json`."""
        return to_frame(row.model_dump() for row in getattr(self, table))

    def __repr__(self) -> str:
        return str(self)

    def __str__(self) -> str:
        words = {True: "met", False: "MISSED", None: "unknown"}
        objectives = (f"{words[p.kept]}: {p.promised}; {p.observed}" for p in self.promises)
        return "\n".join([*self.shortfall, *self.verdict, *objectives])
