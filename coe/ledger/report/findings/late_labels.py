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
from typing import NamedTuple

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


class EarlierFailure(NamedTuple):
    """A failed verdict that the current labels neither repeat nor overturn."""

    says: str
    bounds: Mapping[Claim, Interval]


@dataclass
class _AnswerCounts:
    answers: int = 0
    labeled: int = 0
    correct: int = 0

    def add(self, answer: int, label: int | None, count: int = 1) -> None:
        self.answers += count
        self.labeled += count * (label is not None)
        self.correct += count * (answer == label)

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


class LiveAnswers:
    """Joins labels with the answers and audits of plans that answer alike.

    Args:
        plan: The latest of them.
        labels: The true class of some queries, by ID.
        sampled_ids: The IDs of a random sample of the queries.
    """

    def __init__(self, plan: Plan, labels: Mapping[str, int], sampled_ids: Collection[str] = ()) -> None:
        self._plan = plan
        self._labels = labels
        self._sampled_ids = sampled_ids

        self._sampled = _AnswerCounts()
        self._audits = _AuditCounts()
        self._audit_share = 1.0
        self._audits_follow_answers = True
        self._answers: Counter[tuple[int, int | None, str, int]] = Counter()
        """The answers by their class, label, status and tier."""

    def counted(self, records: Iterable[Record]) -> Iterator[Record]:
        """Count and pass on one plan's records, each ledger's in the order in which they were written."""
        for record in records:
            if type(record) is Answer and record.answer != MISSING_VOTE and record.side != "test":
                label = self._labels.get(record.query_id)
                self._answers[record.answer, label, record.status, record.tier] += 1
                if record.query_id in self._sampled_ids:
                    self._sampled.add(record.answer, label)

            elif type(record) is Audit and self._plan.cascade.shadow_of is None:
                self._audits.add(record, self._audit_share, self._labels.get(record.query_id))

            elif type(record) is Auditing:
                self._audit_share = record.share
                self._audits_follow_answers &= self._plan.cascade.borderline is None or record.follows_peaks
            yield record

    def accuracy(self) -> LiveAccuracy:
        """Return the bounds from the records so far."""
        every = _AnswerCounts()
        answers_by_class: Counter[int] = Counter()
        labeled_by_class: Counter[int] = Counter()
        for (answer, label, _, _), count in self._answers.items():
            every.add(answer, label, count)
            answers_by_class[answer] += count
            labeled_by_class[answer] += count * (label is not None)

        # The sample covers only the recent queries, so it is used only if it has the larger share of labels.
        is_sample_better = self._sampled.labeled * every.answers > every.labeled * self._sampled.answers
        basis = self._sampled if is_sample_better else every
        low, high = basis.accuracy(DELTA, audit_dependence(self._plan.cascade, basis.answers / max(1, every.answers)))
        loss, gross_loss = self._losses()

        return LiveAccuracy(
            answers=every.answers,
            labeled=every.labeled,
            correct=every.correct,
            unmatched_labels=0,
            labeled_by_answer={
                self._plan.pool.classes[index]: (labeled_by_class[index], count)
                for index, count in answers_by_class.most_common()
            },
            sampled=basis.answers if is_sample_better else None,
            low=low,
            high=high,
            differing=self._audits.differing,
            labeled_differing=self._audits.labeled,
            loss=loss,
            gross_loss=gross_loss,
            delta=DELTA,
        )

    def _losses(self) -> tuple[Interval, Interval] | tuple[None, None]:
        """Return bounds on the loss with and without the gains, if the audits give them."""
        audits = self._audits
        answers = self._answers.total()
        if not (answers and audits.total and self._audits_follow_answers and _audits_call_reference(self._plan)):
            return None, None

        last_tier = len(self._plan.cascade.tiers) - 1
        early = degraded = 0
        for (_, _, status, tier), count in self._answers.items():
            degraded += count * (status != "ok")
            early += count * (status == "ok" and tier < last_tier)

        dependence = audit_dependence(self._plan.cascade, self._audit_share)
        losses = audits.rate(audits.losses, dependence)
        gains = audits.rate(audits.gains, dependence)

        early_share = early / answers
        unknown = degraded / answers
        loss = early_share * (losses[0] - gains[1]) - unknown, early_share * (losses[1] - gains[0]) + unknown
        return loss, (early_share * losses[0], early_share * losses[1] + unknown)


def _audits_call_reference(plan: Plan) -> bool:
    """Return whether audits compare answers with those of the reference model."""
    last_tier = plan.cascade.tiers[-1]
    return last_tier.members == (plan.workload.reference,) and not last_tier.carry


def _share_bounds(least: float, most: float, total: float, delta: float, scale: float) -> Interval:
    """Return a two-sided Clopper-Pearson interval for a count between `least` and `most`, in units of `scale`."""
    from coe.cascade.counts import loss_upper_bound  # needs SciPy

    def upper_bound(count: float) -> float:
        draws = math.floor(total / scale + 1e-6)
        hits = math.ceil(count / scale - 1e-6)
        return 1.0 if hits >= draws else loss_upper_bound(hits, draws, delta / 2)

    return 1 - upper_bound(total - least), upper_bound(most)


def with_live_accuracy(
    report: Report, plan: Plan, accuracy: LiveAccuracy, by_class: LiveClassCounts, failure: EarlierFailure | None
) -> Report:
    """Return a report with the labels' results, also in its list of objectives."""
    says = [] if failure is None else [failure.says]
    if accuracy.shadow is not None:
        says += shadow_sentences(accuracy.shadow, plan, accuracy.delta)
    says += [*by_class.sentences(), *_sentences(accuracy, plan)]

    shadow = failure or accuracy.shadow
    fields = {"classes": by_class.classes(), "has_verdict": shadow is not None, "says": tuple(says)}
    accuracy = accuracy.model_copy(update=fields)

    shadow_bounds = {} if shadow is None else shadow.bounds
    is_drifting = report.audits is not None and report.audits.drift_since_s is not None
    promises = tuple(
        _judged(promise, plan, accuracy, shadow_bounds, is_drifting=is_drifting) for promise in report.promises
    )
    return report.model_copy(update={"live_accuracy": accuracy, "promises": promises})


def _judged(
    promise: PromiseResult,
    plan: Plan,
    accuracy: LiveAccuracy,
    shadow_bounds: Mapping[Claim, Interval],
    *,
    is_drifting: bool,
) -> PromiseResult:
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

    results: list[tuple[bool | None, str]] = []
    errors = (1 - accuracy.high, 1 - accuracy.low)
    live_bounds = {"excess": accuracy.loss, "loss": accuracy.gross_loss, "error": errors}.get(claim)
    if live_bounds is not None and plan.cascade.shadow_of is None:
        kept = is_within(live_bounds, limit)
        if kept and is_drifting:
            results.append((None, f"{observed_text(live_bounds, claim)}, but that includes the time before the alert"))
        else:
            results.append((kept, observed_text(live_bounds, claim)))
    if claim in shadow_bounds:
        results.append(
            (is_within(shadow_bounds[claim], limit), f"{observed_text(shadow_bounds[claim], claim)} in shadow mode")
        )
    if not results:
        return promise.model_copy(update={"observed": f"no audits by {plan.workload.reference}"})

    kept, observed = min(results, key=lambda result: (False, True, None).index(result[0]))
    if kept and promise.name == "certificate" and certificate is not None and certificate.classes:
        observed += "; single classes are not judged"
        kept = None
    return promise.model_copy(update={"observed": observed, "kept": kept})


def _sentences(accuracy: LiveAccuracy, plan: Plan) -> Iterator[str]:
    reference = plan.workload.reference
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
        yield f"{accuracy.unmatched_labels:,} labels match no recorded answer."

    if plan.cascade.shadow_of is not None:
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
