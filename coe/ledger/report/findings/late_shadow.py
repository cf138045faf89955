"""The verdict of late labels on a cascade in shadow mode.

A shadowed query has two answers: the reference model's in its `Answer`, and the cascade's in its `Audit`. Without an
audit that differs, they are equal, and the query is a tie whatever its label. So only the differing queries need one.

The bounds are a confidence sequence (`coe.cascade.paired_sequence`). They hold for the queries up to any moment, so the
traffic after the latest labeled query can be left out, and a team can label from the start until it has a verdict.
"""

from __future__ import annotations

import math
from array import array
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from coe.cascade.paired_sequence import PairedOutcomes
from coe.cost import formatting
from coe.errors import Command
from coe.ledger.report.types import ShadowAccuracy
from coe.router.audits import audit_dependence
from coe.types import MISSING_VOTE, Claim, Plan
from coe.types.decisions import UNCOMPARED_SIDES
from coe.types.records import Answer, Audit, Record
from coe.utils.bisection import bisect

MAX_FORECAST_QUERIES = 10**8
"""A limit that more queries could not decide is too close to call."""


class _Kind(NamedTuple):
    """What a shadowed query and its label show. Without a label, neither answer is known to be correct."""

    differs: bool
    is_labeled: bool = False
    is_cascade_correct: bool = False
    is_reference_correct: bool = False


@dataclass(frozen=True)
class _Risk:
    """The counts for one claim of `coe.cascade.counts`.

    Attributes:
        outcomes: The queries by their outcome.
        labeled: The labeled queries whose outcome depends on their label.
    """

    outcomes: PairedOutcomes
    labeled: int


class ShadowLabels:
    """Joins the two answers to each shadowed query with its label.

    Args:
        plan: A plan in shadow mode.
        differing: Its audits that differ.
        records: Its records. If the ledger has only a sample of the answers, only those count.
        labels: The true class of some queries, by ID.
        delta: The probability that an interval ever misses its true value.
    """

    def __init__(
        self, plan: Plan, differing: Iterable[Audit], records: Iterable[Record], labels: Mapping[str, int], delta: float
    ) -> None:
        self._claim, self._limit = _limit_of(plan)
        self._delta = delta
        self._dependence = audit_dependence(plan.cascade, 1.0)

        self._labeled: Counter[_Kind] = Counter()
        self._unlabeled_s = {differs: array("d") for differs in (False, True)}
        self._latest_label_s = -math.inf
        self._live_labeled = 0
        self._live_correct = 0

        # Clients may reuse an ID, and each of its audits belongs to one answer.
        cascade_answers: defaultdict[str, list[int]] = defaultdict(list)
        for audit in differing:
            cascade_answers[audit.query_id].append(audit.answer)

        for record in records:
            if isinstance(record, Answer) and record.answer != MISSING_VOTE:
                self._add(record, cascade_answers.get(record.query_id, []), labels.get(record.query_id))

    def _add(self, answer: Answer, cascade_answers: list[int], label: int | None) -> None:
        if answer.side == "cascade":
            self._live_labeled += label is not None
            self._live_correct += answer.answer == label
            return

        # Test queries and fallback answers are never compared.
        if answer.side in UNCOMPARED_SIDES or answer.status != "ok":
            return

        differs = bool(cascade_answers)
        cascade_answer = cascade_answers.pop() if differs else answer.answer
        if label is None:
            self._unlabeled_s[differs].append(answer.done_s)
        else:
            self._labeled[_Kind(differs, True, cascade_answer == label, answer.answer == label)] += 1
            self._latest_label_s = max(self._latest_label_s, answer.done_s)

    def accuracy(self) -> ShadowAccuracy:
        """Return the verdict on all shadowed queries or, if they give none, on those up to the latest labeled one."""
        claim = self._claim
        every = self._kinds_until(math.inf)
        earlier = self._kinds_until(self._latest_label_s)

        holds = self._holds(_risk(every, claim).outcomes)
        held_earlier = self._holds(_risk(earlier, claim).outcomes)

        judged = every
        if holds is None and held_earlier is not None:
            judged = earlier
            holds = held_earlier

        more_labels = more_queries = None
        if holds is None and self._limit is not None:
            more_labels, more_queries = self._forecast(_risk(every, claim), earlier.total())

        claims: tuple[Claim, ...] = ("excess", "loss", "error", "disagreement")
        return ShadowAccuracy(
            claim=claim,
            limit=self._limit,
            holds=holds,
            more_labels=more_labels,
            more_queries=more_queries,
            queries=every.total(),
            judged=judged.total(),
            differing=sum(count for kind, count in judged.items() if kind.differs),
            labeled_differing=_risk(judged, "excess").labeled,
            labeled=self._labeled.total(),
            cascade_correct=sum(count for kind, count in self._labeled.items() if kind.is_cascade_correct),
            reference_correct=sum(count for kind, count in self._labeled.items() if kind.is_reference_correct),
            bounds={name: self._bounds(_risk(judged, name).outcomes, name) for name in claims},
            live_labeled=self._live_labeled,
            live_correct=self._live_correct,
        )

    def _kinds_until(self, end_s: float) -> Counter[_Kind]:
        unlabeled = {
            _Kind(differs): int(np.count_nonzero(np.asarray(times_s) <= end_s))
            for differs, times_s in self._unlabeled_s.items()
        }
        return self._labeled + Counter(unlabeled)

    def _bounds(self, outcomes: PairedOutcomes, claim: Claim) -> tuple[float, float]:
        low, high = outcomes.interval(self._delta, self._dependence)
        return (low if claim == "excess" else max(0.0, low)), high

    def _holds(self, outcomes: PairedOutcomes) -> bool | None:
        return None if self._limit is None else is_within(self._bounds(outcomes, self._claim), self._limit)

    def _forecast(self, risk: _Risk, least_queries: int) -> tuple[int | None, int | None]:
        """Return the further labels and queries that would give a verdict, if the labeled queries are typical."""
        seen = risk.outcomes
        if not seen.queries:
            return None, None

        # Before the first label, a loss is as likely as not.
        has_gains = self._claim == "excess"
        loss_share = seen.losses / risk.labeled if risk.labeled else 0.5
        gain_share = seen.gains / risk.labeled if risk.labeled else 0.5 * has_gains

        def missing_labels(queries: float) -> float:
            return max(0.0, (risk.labeled + seen.possible_losses) * queries / seen.queries - risk.labeled)

        def is_decided(queries: float, labels: float) -> bool:
            unknown = missing_labels(queries) - labels
            losses = seen.losses + loss_share * labels
            gains = seen.gains + gain_share * labels
            possible_gains = unknown if has_gains else 0
            return self._holds(PairedOutcomes(queries, losses, gains, unknown, possible_gains)) is not None

        def is_decided_by_all_labels(queries: float) -> bool:
            return is_decided(queries, missing_labels(queries))

        if not is_decided_by_all_labels(MAX_FORECAST_QUERIES):
            return None, None

        queries = bisect(is_decided_by_all_labels, least_queries, MAX_FORECAST_QUERIES, atol=1).high
        more_queries = max(0, math.floor(queries - seen.queries))
        if more_queries and is_decided(queries, 0):
            return 0, more_queries

        labels = bisect(lambda count: is_decided(queries, count), 0, missing_labels(queries), atol=1).high
        return math.ceil(labels), more_queries


def is_within(bounds: tuple[float, float], limit: float) -> bool | None:
    """Return whether a risk with these bounds is at most the limit, or None if they do not tell."""
    if bounds[0] > limit:
        return False
    return True if bounds[1] <= limit else None


def _limit_of(plan: Plan) -> tuple[Claim, float | None]:
    """Return the project's accuracy target or, without one, the certificate's claim."""
    workload = plan.workload
    if workload.limits_loss:
        return "disagreement" if workload.is_label_free else "excess", workload.max_accuracy_loss

    certificate = plan.cascade.certificate
    return ("excess", None) if certificate is None else (certificate.claim, certificate.epsilon)


def _risk(kinds: Counter[_Kind], claim: Claim) -> _Risk:
    losses = gains = labeled = unknown = 0
    for kind, count in kinds.items():
        if not kind.differs and claim != "error":
            continue

        if claim == "disagreement":
            losses += count
        elif not kind.is_labeled:
            unknown += count
            continue
        elif not kind.is_cascade_correct:
            losses += count * (kind.is_reference_correct or claim == "error")
        elif claim == "excess":
            gains += count * (not kind.is_reference_correct)
        labeled += count

    possible_gains = unknown if claim == "excess" else 0
    return _Risk(PairedOutcomes(kinds.total(), losses, gains, unknown, possible_gains), labeled)


def shadow_sentences(shadow: ShadowAccuracy, plan: Plan, delta: float) -> Iterator[str]:
    """Yield the verdict, and then its evidence."""
    reference = plan.workload.reference
    yield _verdict(shadow, reference)

    if 0 < shadow.labeled == shadow.labeled_differing < shadow.queries:
        yield (
            f"The cascade is correct on {shadow.cascade_correct:,} of the {shadow.labeled:,} labeled queries, and "
            f"{reference} on {shadow.reference_correct:,}. They all differ, so neither accuracy is known."
        )
    elif shadow.labeled:
        cascade_accuracy = formatting.percent(shadow.cascade_correct / shadow.labeled)
        reference_accuracy = formatting.percent(shadow.reference_correct / shadow.labeled)
        bias = "" if shadow.labeled == shadow.queries else " Both are biased unless these queries are a random sample."
        yield (
            f"On {shadow.labeled:,} labeled of {shadow.queries:,} shadowed queries, the cascade's accuracy is "
            f"{cascade_accuracy}, and that of {reference} is {reference_accuracy}.{bias}"
        )

    if shadow.live_labeled:
        live_accuracy = formatting.percent(shadow.live_correct / shadow.live_labeled)
        yield f"On {shadow.live_labeled:,} labeled live queries, the cascade's accuracy is {live_accuracy}."

    queries = f"{'all' if shadow.judged == shadow.queries else 'the first'} {shadow.judged:,} shadowed queries"
    yield (
        f"Compared with {reference}: {difference_text(shadow.bounds['excess'])}, on {queries}. Of the "
        f"{shadow.differing:,} that differ, {shadow.labeled_differing:,} have a label. The interval has "
        f"{formatting.percent(1 - delta, 0)} confidence, however often you look and whatever the missing labels are."
    )

    certificate = plan.cascade.certificate
    if certificate is not None and certificate.classes:
        yield "The verdict does not cover the limits on single classes."


def _verdict(shadow: ShadowAccuracy, reference: str) -> str:
    observed = observed_text(shadow.bounds[shadow.claim], shadow.claim)
    if shadow.limit is None:
        return f"The plan has no accuracy limit to judge. In shadow mode, the cascade has {observed}."

    target = _limit_text(shadow.claim, shadow.limit, reference)
    figures = f"in shadow mode (observed: {observed}; target: {target})"
    if shadow.holds is not None:
        return f"The limit is shown to {'hold' if shadow.holds else 'FAIL'} {figures}."

    if shadow.more_labels is None:
        reason = "The cascade is too close to the limit" if shadow.queries else "No query has been shadowed"
        return f"{reason}, so labels cannot decide it {figures}."

    more_queries = f"about {_rounded(shadow.more_queries or 1)} more shadowed queries"
    if not shadow.more_labels:
        return f"The limit needs {more_queries}, but no more labels, to be decided {figures}."

    rows = "queries" if shadow.claim == "error" else f"rows of {Command('report', '--differing')}"
    wait = f", and wait for {more_queries}" if shadow.more_queries else ""
    return (
        f"The limit needs about {_rounded(shadow.more_labels)} more labels to be decided {figures}. "
        f"Label the earliest {rows} first{wait}."
    )


def _limit_text(claim: Claim, limit: float, reference: str) -> str:
    if claim == "error":
        return f"at least {formatting.percent(1 - limit)} accurate"
    if claim == "disagreement":
        return f"differs from {reference} on at most {formatting.percent(limit)}"
    if limit < 0:
        return f"at least {formatting.points(-limit)} above {reference}"
    return f"at most {formatting.points(limit)} below {reference}"


def _rounded(count: int) -> str:
    """Return a forecast, rounded up to two digits."""
    step = 10 ** max(0, len(str(count)) - 2)
    return f"{math.ceil(count / step) * step:,}"


def observed_text(bounds: tuple[float, float], claim: str) -> str:
    """Return the bounds on a claim's risk in words."""
    if claim == "error":
        return f"{range_text(1 - bounds[1], 1 - bounds[0])} accurate"
    return difference_text(bounds) if claim == "excess" else range_text(*bounds)


def range_text(low: float, high: float) -> str:
    """Return a range of shares in words."""
    return f"{formatting.percent(low)} to {formatting.percent(high)}"


def difference_text(loss: tuple[float, float]) -> str:
    """Return bounds on a loss as a difference in accuracy."""
    return f"{-100 * loss[1]:+.2f} to {-100 * loss[0]:+.2f} points"
