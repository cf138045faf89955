"""The summary of a plan, with which `coe check`, `coe plan`, `coe report` and the dashboard all begin.

`planned_summary` takes its figures from the plan. For a service, `coe.ledger.report.findings.served_summary` replaces
those that the traffic has measured. Each figure is worded here, so that no view has a unit or a definition of its own.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import ClassVar, Literal, NamedTuple

from coe.cost import formatting
from coe.cost.model import HOURS_PER_MONTH, SECONDS_PER_HOUR
from coe.cost.money import Monthly, dollars, monthly
from coe.cost.paid_capacity import idle_usd_per_hour
from coe.cost.precisions import models_by_half_precision
from coe.types import Cascade, Certificate, FrozenModel, Name, Offer, Placement, Plan, Tier
from coe.types.base import ExtendedModel, significant
from coe.types.cascades import points

FigureKind = Literal["measured", "estimated"]

_CENT = 0.005


class Evidence(NamedTuple):
    """Whether a figure is measured or estimated, and a phrase that continues this word, such as ``on 640 queries``."""

    kind: FigureKind
    basis: str = ""


HELD_OUT = Evidence("measured", "on held-out rows")


class SummaryFigure(FrozenModel):
    """One figure of a summary.

    Attributes:
        name: Its label.
        value: Dollars per month, or a fraction.
        text: The value as it is shown.
        detail: The words that follow it.
        kind: Whether it is measured or estimated.
        basis: The words that follow `kind`.
    """

    name: str
    value: float
    text: str
    detail: str
    kind: FigureKind
    basis: str = ""

    @property
    def evidence(self) -> str:
        """`kind` with its basis, such as ``measured on held-out rows``."""
        return f"{self.kind} {self.basis}".rstrip()


class SummaryTier(FrozenModel):
    """One tier of a summary.

    Attributes:
        reach: The fraction of the queries that reach it.
        models: Its models.
        answers: When it answers, such as ``if all agree``.
        rule: The same with its threshold.
        runs_on: The instance types of its models, each with its GPU type.
        devices: The same, with only the GPU type where there is one.
    """

    reach: float
    models: tuple[Name, ...]
    answers: str
    rule: str
    runs_on: tuple[str, ...]
    devices: tuple[str, ...]


class SummaryCost(FrozenModel):
    """One part of the monthly cost: the nodes of one instance type, or another charge, with what it pays for."""

    name: str
    usd_per_month: float
    pays_for: str = ""


class Summary(ExtendedModel):
    """The key figures of a plan or of its service.

    Attributes:
        tiers: The tiers with their hardware.
        cost: The dollars per month.
        usd_per_million: The same per million queries; None if nothing was answered.
        baseline: The monthly cost of the single model. None if it is unknown, or the plan is that model.
        saved_usd_per_month: The baseline's cost minus the plan's. Like the baseline, it is always an estimate.
        escalated: The fraction of the queries that reach the last tier. None for one tier, and in shadow mode.
        utilization: The load of the busiest deployment, as a fraction of its throughput in full batches.
        accuracy: The accuracy. Without labels, it is the fraction of the answers that differ from the reference
            model's, and None if the plan is that model.
        guarantee: The certificate, as a sentence. Another one counts any served answers that it does not cover.
        costs: The parts of `cost`.
        failed: The fraction of the queries that got no answer; None if there are none.
    """

    added: ClassVar[tuple[str, ...]] = ("failed",)
    tiers: tuple[SummaryTier, ...]
    cost: SummaryFigure
    usd_per_million: float | None
    baseline: SummaryFigure | None
    saved_usd_per_month: float | None
    escalated: SummaryFigure | None
    utilization: SummaryFigure
    accuracy: SummaryFigure | None
    guarantee: str
    costs: tuple[SummaryCost, ...]
    failed: SummaryFigure | None = None

    @property
    def figures(self) -> list[SummaryFigure]:
        """The known figures, in the order in which they are shown."""
        figures = (self.cost, self.baseline, self.failed, self.escalated, self.utilization, self.accuracy)
        return list(filter(None, figures))


def planned_summary(plan: Plan) -> Summary:
    """Return the summary of a plan at its planned load."""
    month = monthly(plan)
    rate_per_s = plan.mean_rate_per_s
    is_constant = rate_per_s == plan.workload.rate_per_s
    load = f"{'' if is_constant else 'a mean of '}{significant(rate_per_s, 4)} queries/s"

    baseline = baseline_figure(month, rate_per_s)
    busiest = max(plan.placements, key=lambda placement: placement.utilisation)
    at_peak = Evidence("estimated", "" if is_constant else "at the peak")

    is_reweighted = plan.observations is not None and plan.observations.reaches
    escalations = Evidence("estimated", "from served queries") if is_reweighted else HELD_OUT

    return Summary(
        tiers=summary_tiers(plan, plan.stats.reach),
        cost=cost_figure("cost", month.usd, rate_per_s, Evidence("estimated", f"at {load}")),
        usd_per_million=usd_per_million(month.usd, rate_per_s),
        baseline=baseline,
        saved_usd_per_month=None if baseline is None else month.saved_usd,
        escalated=escalated_figure(plan.cascade, plan.stats.reach, escalations),
        utilization=utilization_figure(plan, busiest, busiest.utilisation, at_peak),
        accuracy=_held_out_accuracy(plan),
        guarantee=guarantee_text(plan),
        costs=_planned_costs(plan, month),
    )


# --- Figures ---


def usd_per_million(usd_per_month: float, rate_per_s: float) -> float | None:
    """Convert a monthly cost at a mean load; None without any load."""
    return 1e6 * usd_per_month / (HOURS_PER_MONTH * SECONDS_PER_HOUR * rate_per_s) if rate_per_s else None


def cost_figure(name: str, usd: float, rate_per_s: float, evidence: Evidence) -> SummaryFigure:
    """Return a monthly cost, with its dollars per million queries at a mean load."""
    per_million = usd_per_million(usd, rate_per_s)
    detail = "a month" if per_million is None else f"a month, {formatting.usd(per_million)} per 1M queries"
    return SummaryFigure(name=name, value=usd, text=dollars(usd), detail=detail, **evidence._asdict())


def baseline_figure(month: Monthly, rate_per_s: float, basis: str = "") -> SummaryFigure | None:
    """Return the cost of the single model. That model is never run alone, so this is an estimate."""
    if month.single_usd is None or month.is_single:
        return None
    return cost_figure("baseline", month.single_usd, rate_per_s, Evidence("estimated", basis))


def escalation_tier(cascade: Cascade) -> int | None:
    """Return the last tier that answers any queries; None if no query is escalated to it."""
    tiers = len(cascade.unmonitored.tiers)
    return None if tiers == 1 or cascade.shadow_of is not None else tiers - 1


def escalated_figure(
    cascade: Cascade, reach: Sequence[float], evidence: Evidence, queries: str = "queries"
) -> SummaryFigure | None:
    """Return the share of the `queries` that reach the last tier which answers any."""
    tier = escalation_tier(cascade)
    if tier is None:
        return None

    share = reach[tier]
    detail = f"of the {queries} reach {' + '.join(cascade.unmonitored.tiers[tier].members)}"
    if cascade.borderline is not None and evidence == HELD_OUT:
        detail += f" at the peak, and {share + cascade.borderline.share:.0%} if it has room"
    return SummaryFigure(name="escalated", value=share, text=f"{share:.0%}", detail=detail, **evidence._asdict())


def utilization_figure(plan: Plan, placement: Placement, utilization: float, evidence: Evidence) -> SummaryFigure:
    """Return the utilization of the busiest deployment. With autoscaling, its capacity is that at the planned peak."""
    is_split = sum(other.label == placement.label for other in plan.placements) > 1
    name = f"{placement.label} on {placement.node_type}" if is_split else placement.label
    capacity = "peak capacity" if plan.month is not None and plan.month.is_autoscaled else "capacity"

    detail = f"of the {capacity} of {name}"
    text = f"{utilization:.0%}"
    return SummaryFigure(name="utilization", value=utilization, text=text, detail=detail, **evidence._asdict())


def accuracy_figure(
    plan: Plan, accuracy: float, of_reference: float | None, evidence: Evidence
) -> SummaryFigure | None:
    """Return the accuracy beside the reference model's. Without labels, it is stated as the share that differs."""
    reference = plan.workload.reference
    is_reference = plan.cascade.members == (reference,)

    name = "accuracy"
    value = accuracy
    detail = "" if of_reference is None or is_reference else f"({reference}: {of_reference:.1%})"
    if plan.workload.is_label_free:
        if is_reference:
            return None
        name = "differs"
        value = 1 - accuracy
        detail = f"from {reference}"

    return SummaryFigure(name=name, value=value, text=f"{value:.1%}", detail=detail, **evidence._asdict())


def _held_out_accuracy(plan: Plan) -> SummaryFigure | None:
    """Return the accuracy on the certification rows. `Plan.stats` may be reweighted, so the certificate comes first."""
    certificate = plan.cascade.certificate
    compared = plan.cascade.compared
    is_weighted = certificate is not None and certificate.strata
    evidence = Evidence("measured", "on held-out rows, weighted by `prevalence`") if is_weighted else HELD_OUT

    if (borderline := plan.cascade.borderline) is not None:
        return accuracy_figure(
            plan, borderline.accuracy, None, Evidence("measured", f"{evidence.basis}, at full credit")
        )
    if plan.workload.is_label_free and certificate is not None:
        return accuracy_figure(plan, 1 - certificate.loss_rate, None, evidence)
    if compared is not None and compared.accuracy is not None:
        return accuracy_figure(plan, compared.accuracy, compared.reference_accuracy, evidence)
    return accuracy_figure(plan, plan.stats.accuracy, None, evidence)


# --- The guarantee ---


def guarantee_text(plan: Plan, group: str = "") -> str:
    """State a plan's certificate with its confidence level and its evidence.

    Args:
        plan: The plan.
        group: The column that groups the data's rows, if it is known.
    """
    certificate = plan.cascade.certificate
    reference = plan.workload.reference
    rounded = " and ".join(f"{', '.join(names)} in {half}" for half, names in models_by_half_precision(plan).items())
    if plan.cascade.members == (reference,) and not rounded and (certificate is None or certificate.claim != "error"):
        return f"{reference} is the reference model, so it needs no certificate."
    if certificate is None:
        return f"The {plan.workload.measure} is not certified."

    confidence = 100 * (1 - certificate.delta)
    bound = _certified_bound(certificate, is_label_free=plan.workload.is_label_free)
    if (borderline := plan.cascade.borderline) is not None:
        peak = (
            f"{100 * borderline.peak_epsilon:.3g}%" if plan.workload.is_label_free else points(borderline.peak_epsilon)
        )
        bound += f" on average since a router's start, and {peak} at a peak"
    text = f"Certified: {bound}, with {confidence:.4g}% confidence, based on {certificate.evidence(group)}."
    if certificate.classes:
        text += f" Also certified: {certificate.recall_limits}."
    if rounded:
        text += f" This covers the rounding of {rounded}."
    return text


def _certified_bound(certificate: Certificate, *, is_label_free: bool) -> str:
    epsilon = certificate.epsilon
    if is_label_free or certificate.claim == "disagreement":
        return f"at most {100 * epsilon:.3g}% of queries differ"
    if certificate.claim == "error":
        return f"at least {certificate.min_accuracy:.1%}"
    return f"at least {points(-epsilon)} higher" if epsilon < 0 else f"at most {points(epsilon)} lower"


# --- Tiers ---


def summary_tiers(plan: Plan, reach: Sequence[float]) -> tuple[SummaryTier, ...]:
    """Return a plan's tiers, with the fraction of the queries that reach each."""
    tiers = []
    for number, tier in enumerate(plan.cascade.tiers):
        placements = [p for member in tier.members for p in plan.placements if member in p.members]
        role = _monitoring_role(plan.cascade, tier)
        summary = SummaryTier(
            reach=reach[number],
            models=tier.members,
            answers=role or tier.condition,
            rule=role or tier.condition_with_threshold,
            runs_on=tuple(dict.fromkeys(_location(plan, p, is_short=False) for p in placements)),
            devices=tuple(dict.fromkeys(_location(plan, p, is_short=True) for p in placements)),
        )
        tiers.append(summary)
    return tuple(tiers)


def _monitoring_role(cascade: Cascade, tier: Tier) -> str:
    """Return when a tier answers, if shadow mode or audits override its own condition."""
    if cascade.live_share and cascade.shadow_of not in tier.members:
        return f"{tier.condition}, for {100 * cascade.live_share:.3g}% of the queries"
    if cascade.shadow_of is not None:
        return "always" if cascade.shadow_of in tier.members else "never (shadow mode)"
    return "only audits" if cascade.has_audit_tier and tier == cascade.tiers[-1] else ""


def _location(plan: Plan, placement: Placement, *, is_short: bool) -> str:
    if placement.api is not None:
        return "your deployment" if placement.calls_deployment else "hosted"
    if placement.on_vcpus:
        return "vCPUs" if is_short else f"{placement.node_type} (vCPUs)"

    offer = plan.offer(placement.node_type)
    return offer.accelerator if is_short and offer.accelerators_per_node else _instance_name(offer)


def _instance_name(offer: Offer) -> str:
    return f"{offer.node_type} ({offer.accelerator})" if offer.accelerators_per_node else offer.node_type


# --- The parts of the cost ---


def node_cost(plan: Plan, node_type: str, count: str, usd_per_month: float, *, has_shares: bool) -> SummaryCost:
    """Return the rent of one instance type, with the models on it.

    Args:
        plan: The plan.
        node_type: The instance type.
        count: The number of nodes, in words.
        usd_per_month: Their rent.
        has_shares: Whether to state the planned replicas and their sizes.
    """
    placements = [p for p in plan.placements if p.node_type == node_type and p.api is None]
    if not placements:
        placements = [standby.placement for standby in plan.standbys if standby.placement.node_type == node_type]

    runs = [_replicas_text(plan, placement) if has_shares else placement.label for placement in placements]
    if plan.router.node_type == node_type:
        routers = plan.router.replicas
        runs.append("router" if routers == 1 else f"{routers} routers")

    name = f"{count} x {_instance_name(plan.offer(node_type))}"
    return SummaryCost(name=name, usd_per_month=usd_per_month, pays_for=", ".join(runs))


def with_other_costs(plan: Plan, month: Monthly, costs: Sequence[SummaryCost]) -> tuple[SummaryCost, ...]:
    """Add fees and misclassifications to the rent, so that the parts add up to the monthly cost."""
    mistakes_usd = month.mistakes_usd or 0.0
    fees_usd = month.usd - mistakes_usd - sum(cost.usd_per_month for cost in costs)

    billed = [placement.member for placement in plan.placements if placement.api is not None]
    if any(placement.link_traffic for placement in plan.placements):
        billed.append("data transfer")

    others = (
        SummaryCost(name="fees and servers", usd_per_month=fees_usd, pays_for=", ".join(dict.fromkeys(billed))),
        SummaryCost(name="misclassifications", usd_per_month=mistakes_usd),
    )
    return (*costs, *(cost for cost in others if abs(cost.usd_per_month) > _CENT))


def _planned_costs(plan: Plan, month: Monthly) -> tuple[SummaryCost, ...]:
    costs = list(_planned_rents(plan))
    if idle_usd := HOURS_PER_MONTH * idle_usd_per_hour(plan):
        costs.append(SummaryCost(name="unused paid nodes", usd_per_month=idle_usd))
    return with_other_costs(plan, month, costs)


def _planned_rents(plan: Plan) -> Iterator[SummaryCost]:
    autoscaled = plan.month.autoscaled if plan.month is not None and plan.month.is_autoscaled else None
    for node in plan.nodes:
        fewest = most = node.count
        hours: float = HOURS_PER_MONTH * node.count
        if autoscaled is not None and node.node_type in autoscaled.nodes:
            fewest, most = autoscaled.nodes[node.node_type]
            hours = autoscaled.node_hours[node.node_type]

        count = str(most) if fewest == most else f"{fewest} to {most}"
        yield node_cost(plan, node.node_type, count, hours * node.usd_per_hour, has_shares=True)


def _replicas_text(plan: Plan, placement: Placement) -> str:
    """Describe a deployment's replicas, such as ``2 x large (0.5 GPU each)``."""
    size = plan.replica_size(placement)
    if placement.replicas == 1:
        return f"{placement.label} ({size})"
    return f"{placement.replicas} x {placement.label} ({size} each)"
