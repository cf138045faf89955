"""The sampling, budget and alert threshold of audits, which rerun early answers on the last tier to detect drift.

Every early answer is sampled with the same probability, whatever the client sent, so the results generalize to all
early answers. If audits pile up, a second draw thins them out, and each remaining audit stands for the skipped ones.
Harder traffic keeps the last tier busy, so without these weights, drift would hide itself.

Audits beyond the budget are skipped, and the next one that is paid for stands for them. `tighten` needs each audit's
exact probability. It therefore overdraws the budget instead, and thins out the audits until the budget has recovered.

This module is pure: the time and the random generator are arguments.
"""

from __future__ import annotations

import json
import math
from collections.abc import Mapping, Sequence

import numpy as np

from coe.cascade.audit_forecast import disagreement_bound, missed_shares
from coe.cost.fees import call_fee_usd
from coe.cost.model import SECONDS_PER_HOUR, usd_per_busy_s
from coe.errors import InvalidInput, Problem, did_you_mean
from coe.router.recall_audits import RecallAudits
from coe.router.tightening import TARGET_FRACTION
from coe.types import Audits, Cascade, Placement, Plan
from coe.types.label_sets import audited_names
from coe.types.records import Auditing, BatchRun
from coe.types.tables import PredictionTable

BURST_S = 60.0
"""Unspent budget accumulates for at most this long, or until it covers one audit if that takes longer."""
MAX_SLO_FRACTION = 0.5
"""The fraction of the latency SLO that a batch of audits may take, as planned.

A query may have to wait for that batch, and a call that exceeds the SLO counts as late.
"""
HALVING_AUDITS = 10
"""The audit probability halves for each this many audits of backlog, or with `tighten` of overdraft."""
MAX_THRESHOLD = 0.99
"""The alert threshold if nearly all answers, or nearly all of a class, may have differed on the certification rows."""
ROUNDING_TOLERANCE = 1e-9
"""The floating-point error that a reservation tolerates, as a fraction of the budget's capacity."""


# --- Sampling and budget ----------------------------------------------------------------------------------------------


class AuditBudget:
    """A token bucket of dollars. It starts empty and fills at a steady rate.

    Money is reserved before it is spent, so the reservations never exceed the budget for the time elapsed. Within any
    hour, they never exceed the hourly budget plus the bucket's capacity. The real cost is settled afterward. If that
    leaves a debt, nothing can be reserved until the debt is paid off.

    Args:
        usd_per_hour: The fill rate.
        usd_per_audit: The planned cost of one audit. The bucket can always hold at least this much.
        now_s: The time at which the bucket starts to fill.
    """

    def __init__(self, usd_per_hour: float, usd_per_audit: float, now_s: float) -> None:
        self._usd_per_s = usd_per_hour / SECONDS_PER_HOUR
        self.capacity_usd = max(self._usd_per_s * BURST_S, usd_per_audit)
        self._balance_usd = 0.0
        self._refilled_s = now_s

    def set_rate(self, usd_per_hour: float, now_s: float) -> None:
        """Change the fill rate from `now_s` on."""
        self._refill(now_s)
        self._usd_per_s = usd_per_hour / SECONDS_PER_HOUR

    def reserve(self, usd: float, now_s: float) -> bool:
        """Reserve an amount if it is available, and return whether it was."""
        self._refill(now_s)
        if usd > self._balance_usd + ROUNDING_TOLERANCE * self.capacity_usd:
            return False

        self._balance_usd -= usd
        return True

    def overdraft_usd(self, now_s: float) -> float:
        """Return the amount that was spent in advance."""
        self._refill(now_s)
        return max(0.0, -self._balance_usd)

    def settle(self, reserved_usd: float, spent_usd: float) -> None:
        """Refund a reservation and subtract the real cost."""
        self._balance_usd = min(self.capacity_usd, self._balance_usd + reserved_usd - spent_usd)

    def _refill(self, now_s: float) -> None:
        if now_s > self._refilled_s:
            earned_usd = (now_s - self._refilled_s) * self._usd_per_s
            self._balance_usd = min(self.capacity_usd, self._balance_usd + earned_usd)
            self._refilled_s = now_s


class AuditSampler:
    """Samples one router's early answers under one plan, and pays for their audits from the router's budget.

    Raises:
        InvalidInput: If the cascade has only one tier, no alert threshold is set, or the budget is too small.
    """

    def __init__(self, audits: Audits, plan: Plan, rng: np.random.Generator, now_s: float) -> None:
        if len(plan.cascade.tiers) == 1 and plan.cascade.shadow_of is None:
            raise InvalidInput(Problem("audits", "require at least two tiers, but the cascade has one"))

        self.audits = audits
        self.alarm_above = alert_threshold(audits, plan.cascade)
        self.borderline_allowance = _borderline_allowance(plan.cascade, self.alarm_above)
        self.usd_per_audit = usd_per_audit(plan)

        thresholds = _indexed_class_thresholds(audits, plan)
        self.recall = RecallAudits(plan.pool.classes, [index for index, _, _ in thresholds])
        self._class_thresholds = json.dumps(thresholds) if thresholds else ""

        usd_per_hour = audits.usd_per_hour / plan.router.replicas
        if self.usd_per_audit > usd_per_hour:
            value = f"{usd_per_hour:g} per router, and an audit is planned to cost {self.usd_per_audit:.4g}"
            raise InvalidInput(
                Problem("audits: usd_per_hour", "must cover at least one audit per hour", value, "increase it")
            )

        self.max_batches = max_audit_batches(plan, audits)
        self.rng = rng
        self._max_call_usd = 0.0
        self._budget = AuditBudget(usd_per_hour, self.usd_per_audit, now_s)
        self._plan = plan
        self._usd_per_busy_s: Mapping[str, float] = {
            offer.node_type: usd_per_busy_s(offer, 1.0) for offer in plan.offers
        }

    def set_router_count(self, routers: int, now_s: float) -> None:
        """Divide the budget among this many routers from `now_s` on."""
        self._budget.set_rate(self.audits.usd_per_hour / routers, now_s)

    def batch_size(self, latency_s: float) -> int:
        """Return the largest batch of audits that the latency SLO allows. It is at least 1."""
        return last_tier_batch_size(self._plan, MAX_SLO_FRACTION * latency_s)

    def settings_record(self, now_s: float, withheld_percent: int = 0) -> Auditing:
        """Return the ledger record of the audit settings that apply from `now_s` on."""
        audits = self.audits
        return Auditing(
            now_s,
            audits.share,
            audits.usd_per_hour,
            audits.delta,
            self.alarm_above,
            withheld_percent=withheld_percent,
            class_thresholds=self._class_thresholds,
            follows_peaks=self._plan.cascade.borderline is not None,
        )

    def draw(self) -> bool:
        """Decide at random whether to audit the next early answer."""
        return bool(self.rng.random() < self.audits.share)

    def affordable_fraction(self, now_s: float) -> float:
        """Return the factor on the audit probability that brings the spending back to the budget, for `tighten`."""
        # The second term keeps a single large call from lowering the probability abruptly.
        halving_usd = max(HALVING_AUDITS * self.usd_per_audit, 2 * self._max_call_usd)
        overdraft_usd = self._budget.overdraft_usd(now_s)
        return math.exp2(-overdraft_usd / halving_usd) if overdraft_usd else 1.0

    def reserve_on_credit(self) -> None:
        """Reserve the planned cost of one audit, even if that overdraws the budget."""
        self._budget.settle(reserved_usd=0.0, spent_usd=self.usd_per_audit)

    def try_reserve(self, now_s: float) -> bool:
        """Reserve the planned cost of one audit, and return whether the budget allowed it."""
        return self._budget.reserve(self.usd_per_audit, now_s)

    def release(self, audits: int) -> None:
        """Release the reservations of finished or dropped audits. `charge` accounts for their real cost."""
        self._budget.settle(reserved_usd=audits * self.usd_per_audit, spent_usd=0.0)

    def charge(self, run: BatchRun) -> None:
        """Subtract the real cost of an audit's call from the budget."""
        busy_usd = run.busy_s * run.share * self._usd_per_busy_s[run.node_type]
        self._budget.settle(reserved_usd=0.0, spent_usd=busy_usd + run.fee_usd)
        self._max_call_usd = max(self._max_call_usd, busy_usd + run.fee_usd)


def usd_per_audit(plan: Plan) -> float:
    """Return the planned cost of one query in the last tier. It covers busy time and fees, but no idle time."""
    return sum(placement.traffic * _usd_per_item(plan, placement) for placement in _last_tier_placements(plan))


def max_audit_batches(plan: Plan, audits: Audits) -> int:
    """Return the batches of audits that one router may have in flight."""
    return max(1, math.ceil(idle_replicas(plan) / plan.router.replicas)) if audits.tighten else 1


def idle_replicas(plan: Plan, min_utilization: float = 0.0) -> float:
    """Return the replicas' worth of time that the last tier has free at the peak load. It is 0 if calls cost fees.

    Args:
        plan: The plan.
        min_utilization: The utilization that autoscaling maintains in a deployment of several replicas.
    """
    idle = []
    for placement in _last_tier_placements(plan):
        if placement.api is not None or call_fee_usd(plan, placement):
            return 0.0

        utilization = max(placement.utilisation, min_utilization if placement.replicas > 1 else 0.0)
        if placement.traffic:
            idle.append(placement.replicas * (1 - utilization) / placement.traffic)

    return min(idle, default=0.0)


def last_tier_batch_size(plan: Plan, max_batch_s: float) -> int:
    """Return the largest batch that the last tier is planned to finish within `max_batch_s`. It is at least 1."""
    return max(1, min(_max_batch_size(placement, max_batch_s) for placement in _last_tier_placements(plan)))


def _last_tier_placements(plan: Plan) -> Sequence[Placement]:
    members = plan.cascade.tiers[-1].members
    return [placement for placement in plan.placements if placement.member in members]


def _usd_per_item(plan: Plan, placement: Placement) -> float:
    busy_usd = placement.expected_busy_s * usd_per_busy_s(plan.offer(placement.node_type), placement.billed_share)
    return busy_usd + call_fee_usd(plan, placement)


def _max_batch_size(placement: Placement, max_batch_s: float) -> int:
    """Return the largest batch that a placement is planned to finish within `max_batch_s`."""
    full_size = placement.batch_size
    full_s = placement.full_s
    if placement.full_batch_s is None or full_s <= max_batch_s:
        return full_size

    # Without a second timing below the full batch, assume that time is proportional to size.
    expected_s = placement.expected_batch * placement.expected_busy_s
    size_range = full_size - placement.expected_batch
    if size_range <= 0 or full_s <= expected_s:
        return int(full_size * max_batch_s / full_s)

    # Otherwise interpolate linearly between the expected batch and the full one.
    return int(full_size - size_range * (full_s - max_batch_s) / (full_s - expected_s))


# --- Settings ---------------------------------------------------------------------------------------------------------


def certified_rate(cascade: Cascade) -> float | None:
    """Return the certificate's limit that audits can be compared with, or None if there is none.

    Audits measure how often an answer differs from the last tier's. This relates to the certificate only if the last
    tier is the reference model alone. A `disagreement` claim limits exactly this rate. The `loss` and `excess` claims
    concern a subset of the differing answers: a rate below their epsilon confirms them, but a higher one does not
    refute them. Disagreement says nothing about a gain, or about the error rate.
    """
    certificate = cascade.certificate
    last_tier = cascade.tiers[-1]
    if certificate is None or last_tier.members != (certificate.reference,) or last_tier.carry:
        return None
    return None if certificate.epsilon <= 0 or certificate.claim == "error" else certificate.epsilon


def audits_can_refute(cascade: Cascade) -> bool:
    """Return whether audits alone can refute the certificate, because it limits the very rate that they measure."""
    certificate = cascade.certificate
    return certificate is not None and certificate.claim == "disagreement" and certified_rate(cascade) is not None


def peak_factor(cascade: Cascade) -> float:
    """Return the multiple of the alert thresholds that applies while every borderline query is answered early."""
    borderline = cascade.borderline
    if borderline is None or not borderline.credit:
        return 1.0

    if cascade.certificate is not None and audits_can_refute(cascade):
        return borderline.peak_epsilon / cascade.certificate.epsilon
    # A measured threshold covers the credit's share of the borderline queries, which may be all that differ.
    return 1 / borderline.credit


def _borderline_allowance(cascade: Cascade, threshold: float) -> float:
    """Return the differing answers beyond the threshold that the limit at the peak allows per borderline answer."""
    if cascade.borderline is None or not cascade.borderline.share:
        return 0.0
    return (peak_factor(cascade) - 1) * threshold / cascade.borderline.share


def audit_dependence(cascade: Cascade, share: float) -> float:
    """Return how many audits count as one independent observation: those of the certificate's largest group."""
    certificate = cascade.certificate
    if certificate is None or certificate.groups is None:
        return 1.0
    return 1 + share * (certificate.groups.max_rows - 1)


def with_alert_threshold(audits: Audits, plan: Plan, predictions: PredictionTable) -> Audits:
    """Return the settings with the alert thresholds of the limited classes and of the disagreement.

    The latter stays unset if the certificate gives it. Otherwise, see `measured_threshold`.
    """
    if by_class := _class_thresholds(plan, predictions, audits.delta) | (audits.class_alarm_above or {}):
        audits = audits.model_copy(update={"class_alarm_above": by_class})

    if audits.alarm_above is not None or audits_can_refute(plan.cascade):
        return audits

    threshold = measured_threshold(plan.cascade, predictions, audits.delta, tighten=audits.tighten)
    return audits.model_copy(update={"alarm_above": threshold})


def audited_class_limits(plan: Plan) -> dict[str, float]:
    """Return the limits of `each_class` that a plan is certified for."""
    certificate = plan.cascade.certificate
    limits = () if certificate is None else certificate.classes
    return {limit.name: limit.epsilon for limit in limits}


def _class_thresholds(plan: Plan, predictions: PredictionTable, delta: float) -> dict[str, float]:
    """Return each limited class's limit, or more if the cascade missed more of it when its recall was certified."""
    certificate = plan.cascade.certificate
    limits = audited_class_limits(plan)
    if certificate is None or not limits or audits_can_refute(plan.cascade):
        return limits

    measured = missed_shares(plan.cascade, predictions.split(certificate.split), limits, delta)
    return {name: max(limit, min(measured[name], MAX_THRESHOLD)) for name, limit in limits.items()}


def _indexed_class_thresholds(audits: Audits, plan: Plan) -> list[tuple[int, str, float]]:
    """Return the index, name and alert threshold of each class that has one."""
    classes = audited_names(plan.pool.classes)
    thresholds = audits.class_alarm_above or {}

    if unknown := [name for name in thresholds if name not in classes]:
        remedy = did_you_mean(unknown[0], classes)
        raise InvalidInput(Problem("audits: class_alarm_above", "must name classes of the models", unknown[0], remedy))
    return [(classes.index(name), name, threshold) for name, threshold in thresholds.items()]


def measured_threshold(cascade: Cascade, predictions: PredictionTable, delta: float, *, tighten: bool) -> float:
    """Return an alert threshold from an upper confidence bound on the disagreement on the certification rows.

    With `tighten`, that bound becomes the controller's target, so that traffic like those rows keeps the planned gates.
    """
    split = "certification" if cascade.certificate is None else cascade.certificate.split
    _, _, upper_bound = disagreement_bound(cascade, predictions.split(split), delta)

    if tighten and upper_bound < TARGET_FRACTION:
        return upper_bound / TARGET_FRACTION
    return min(upper_bound, MAX_THRESHOLD)


def alert_threshold(audits: Audits, cascade: Cascade) -> float:
    """Return the share of differing answers above which audits report drift.

    Raises:
        InvalidInput: If neither the settings nor the certificate give a threshold.
    """
    if audits.alarm_above is not None:
        return audits.alarm_above

    rate = certified_rate(cascade)
    if rate is not None and audits_can_refute(cascade):
        return rate

    certificate = cascade.certificate
    if certificate is None:
        obstacle = "no certificate"
    elif certificate.claim == "disagreement":
        obstacle = f"a last tier that is not {certificate.reference} alone"
    else:
        obstacle = f"a certificate that claims {certificate.claim}"

    rule = f"is required: audits measure how often answers differ, but the cascade has {obstacle}"
    raise InvalidInput(Problem("audits: alarm_above", rule, remedy="set it to a share of the queries"))
