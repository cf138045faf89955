"""The live accuracy, and the loss against the reference model, from labels that arrive after the answers.

Labels are often selective: chargebacks exist only for approved payments. A missing label therefore counts against the
service in one bound, and for it in the other. Two random samples need far fewer labels than all answers do:

- The sample of inputs bounds the accuracy.
- The audits bound the loss. An audit that agrees with the reference model adds nothing to it, whatever its label.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass

from coe.cost import formatting
from coe.ledger.report.findings.late_recall import LiveClassCounts
from coe.ledger.report.findings.late_shadow import (
    difference_text,
    is_within,
    observed_text,
    range_text,
    shadow_sentences,
)
from coe.ledger.report.sums.audits import LOST_OUTCOMES
from coe.ledger.report.types import LiveAccuracy, PromiseResult, Report
from coe.router.audits import audit_dependence
from coe.types import MISSING_VOTE, Claim, Plan
from coe.types.records import Answer, Audit, Auditing, Record

DELTA = 0.05
"""The probability that an interval misses its true value."""
MAX_CLASSES_NAMED = 5

Interval = tuple[float, float]


@dataclass
class _AnswerCounts:
    answers: int = 0
    labeled: int = 0
    correct: int = 0

    def add(self, answer: int, label: int | None) -> None:
        self.answers += 1
        self.labeled += label is not None
        self.correct += answer == label

    def accuracy(self, delta: float, dependence: float) -> Interval:
        unlabeled = self.answers - self.labeled
        return _share_bounds(self.correct, self.correct + unlabeled, self.answers, delta, dependence)


@dataclass
class _AuditCounts:
    """Audits, weighted by the early answers that they stand for. `differing` and `labeled` are plain counts."""

    total: float = 0.0
    losses: float = 0.0
    gains: float = 0.0
    unknown: float = 0.0
    max_weight: float = 0.0
    differing: int = 0
    labeled: int = 0

    def add(self, audit: Audit, share: float, label: int | None) -> None:
        if audit.outcome not in ("same", "differs", *LOST_OUTCOMES):
            return

        weight = audit.stands_for / share
        self.total += weight
        self.max_weight = max(self.max_weight, weight)
        if audit.outcome == "same":
            return

        self.differing += audit.outcome == "differs"
        if audit.outcome != "differs" or label is None:
            self.unknown += weight
            return

        self.labeled += 1
        self.losses += weight * (label == audit.last)
        self.gains += weight * (label == audit.answer)

    def rate(self, known: float, dependence: float) -> Interval:
        """Bound the share of early answers that are losses, or gains."""
        return _share_bounds(known, known + self.unknown, self.total, DELTA / 2, self.max_weight * dependence)


def live_accuracy(
    plan: Plan, records: Iterable[Record], labels: Mapping[str, int], sampled_ids: Collection[str] = ()
) -> LiveAccuracy:
    """Join a plan's records with labels.

    Args:
        plan: The served plan.
        records: Its records, each ledger's in the order in which they were written.
        labels: The true class of some queries, by ID.
        sampled_ids: The IDs of a random sample of the queries.
    """
    every = _AnswerCounts()
    sampled = _AnswerCounts()
    audits = _AuditCounts()
    answers_by_class: Counter[int] = Counter()
    labeled_by_class: Counter[int] = Counter()
    early = degraded = 0
    audit_share = 1.0
    matched_ids = set()

    for record in records:
        if isinstance(record, Auditing):
            audit_share = record.share
        elif isinstance(record, Audit):
            audits.add(record, audit_share, labels.get(record.query_id))
        elif isinstance(record, Answer) and record.answer != MISSING_VOTE:
            label = labels.get(record.query_id)
            every.add(record.answer, label)
            if record.query_id in sampled_ids:
                sampled.add(record.answer, label)

            answers_by_class[record.answer] += 1
            if label is not None:
                labeled_by_class[record.answer] += 1
                matched_ids.add(record.query_id)
            degraded += record.status != "ok"
            early += record.status == "ok" and record.tier < len(plan.cascade.tiers) - 1

    # The sample covers only the recent queries, so it is used only if it has the larger share of labels.
    is_sample_better = sampled.labeled * every.answers > every.labeled * sampled.answers
    basis = sampled if is_sample_better else every
    low, high = basis.accuracy(DELTA, audit_dependence(plan.cascade, basis.answers / max(1, every.answers)))

    loss = gross_loss = None
    if every.answers and audits.total and _audits_call_reference(plan):
        dependence = audit_dependence(plan.cascade, audit_share)
        losses = audits.rate(audits.losses, dependence)
        gains = audits.rate(audits.gains, dependence)

        early_share = early / every.answers
        unknown = degraded / every.answers
        loss = early_share * (losses[0] - gains[1]) - unknown, early_share * (losses[1] - gains[0]) + unknown
        gross_loss = early_share * losses[0], early_share * losses[1] + unknown

    return LiveAccuracy(
        answers=every.answers,
        labeled=every.labeled,
        correct=every.correct,
        unmatched_labels=len(labels) - len(matched_ids),
        labeled_by_answer={
            plan.pool.classes[index]: (labeled_by_class[index], count)
            for index, count in answers_by_class.most_common()
        },
        sampled=basis.answers if is_sample_better else None,
        low=low,
        high=high,
        differing=audits.differing,
        labeled_differing=audits.labeled,
        loss=loss,
        gross_loss=gross_loss,
        delta=DELTA,
    )


def _audits_call_reference(plan: Plan) -> bool:
    """Return whether audits compare the clients' answers with those of the reference model."""
    last_tier = plan.cascade.tiers[-1]
    return last_tier.members == (plan.workload.reference,) and not last_tier.carry and plan.cascade.shadow_of is None


def _share_bounds(least: float, most: float, total: float, delta: float, scale: float) -> Interval:
    """Return a two-sided Clopper-Pearson interval for a count between `least` and `most`, in units of `scale`."""
    from coe.cascade.counts import loss_upper_bound  # needs SciPy

    def upper_bound(count: float) -> float:
        draws = math.floor(total / scale + 1e-6)
        hits = math.ceil(count / scale - 1e-6)
        return 1.0 if hits >= draws else loss_upper_bound(hits, draws, delta / 2)

    return 1 - upper_bound(total - least), upper_bound(most)


def with_live_accuracy(
    report: Report, plan: Plan, accuracy: LiveAccuracy, by_class: LiveClassCounts | None = None
) -> Report:
    """Return a report with the labels' results, also in its list of objectives."""
    by_class = by_class or LiveClassCounts({})
    of_shadow = () if accuracy.shadow is None else shadow_sentences(accuracy.shadow, plan, accuracy.delta)
    says = (*of_shadow, *by_class.sentences(), *_sentences(accuracy, plan.workload.reference))
    accuracy = accuracy.model_copy(update={"classes": by_class.classes(), "says": says})
    promises = tuple(_judged(promise, plan, accuracy) for promise in report.promises)
    return report.model_copy(update={"live_accuracy": accuracy, "promises": promises})


def _judged(promise: PromiseResult, plan: Plan, accuracy: LiveAccuracy) -> PromiseResult:
    """Return an objective with what the labels show, if they concern it."""
    certificate = plan.cascade.certificate
    claim: Claim
    if promise.name == "accuracy":
        claim = "excess"
        limit = plan.workload.max_accuracy_loss
    elif promise.name == "certificate" and certificate is not None:
        claim = certificate.claim
        limit = certificate.epsilon
    else:
        return promise

    errors = (1 - accuracy.high, 1 - accuracy.low)
    bounds = {"excess": accuracy.loss, "loss": accuracy.gross_loss, "error": errors}.get(claim)
    if accuracy.shadow is not None:
        bounds = accuracy.shadow.bounds[claim]
    if bounds is None:
        return promise.model_copy(update={"observed": f"no audits by {plan.workload.reference}"})

    observed = observed_text(bounds, claim) + ("" if accuracy.shadow is None else " in shadow mode")
    kept = is_within(bounds, limit)
    if kept and promise.name == "certificate" and certificate is not None and certificate.classes:
        observed += "; single classes are not judged"
        kept = None
    return promise.model_copy(update={"observed": observed, "kept": kept})


def _sentences(accuracy: LiveAccuracy, reference: str) -> Iterator[str]:
    missing = accuracy.answers - accuracy.labeled
    shares = [
        f"{name} {formatting.percent(labeled / answers)}"
        for name, (labeled, answers) in list(accuracy.labeled_by_answer.items())[:MAX_CLASSES_NAMED]
    ]
    yield (
        f"{accuracy.labeled:,} of {accuracy.answers:,} recorded answers have a label, and {missing:,} do not. "
        f"Labeled, by answer: {', '.join(shares)}."
    )
    if accuracy.unmatched_labels:
        yield f"{accuracy.unmatched_labels:,} labels match no recorded answer of this plan."

    if accuracy.shadow is not None:
        yield "Recall and precision are those of the answers that clients got."
        return

    basis = "all answers" if accuracy.sampled is None else f"the {accuracy.sampled:,} answers in the sample of inputs"
    yield (
        f"Accuracy: {range_text(accuracy.low, accuracy.high)}, from {basis}. Intervals have "
        f"{formatting.percent(1 - accuracy.delta, 0)} confidence, whatever the missing labels are."
    )

    if accuracy.loss is None:
        yield f"The difference from {reference} is unknown, because no audits compare the clients' answers with it."
    else:
        yield (
            f"Compared with {reference}: {difference_text(accuracy.loss)}. {accuracy.labeled_differing:,} of the "
            f"{accuracy.differing:,} audited queries that differ have a label."
        )
