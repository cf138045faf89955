"""The verdict of late labels on a cascade in shadow mode.

The bounds are a confidence sequence (`coe.cascade.paired_sequence`). They hold for the queries up to any moment, so the
traffic after the latest labeled query can be left out, and a team can label from the start until it has a verdict.

The sequence runs through all plans of the cascade. It restarts only when the drift alert fires, or when its earliest
lines expire, and neither depends on later queries. After k restarts, its error probability is

    2 delta / ((k + 1) (k + 2)),

which adds up to 2 delta. Only one of the two bounds can cause a wrong verdict, so the probability of ever getting one
is at most delta.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from coe.cascade.paired_sequence import PairedOutcomes
from coe.cost import formatting
from coe.errors import Command
from coe.ledger.report.findings.shadowed_queries import QueryKind, ShadowedQueries
from coe.ledger.report.types import ShadowAccuracy
from coe.router.audits import audit_dependence
from coe.types import Claim, Plan
from coe.utils.bisection import bisect

MAX_FORECAST_QUERIES = 10**8
"""A limit that more queries could not decide is too close to call."""


@dataclass(frozen=True)
class _Risk:
    """The counts for one claim of `coe.cascade.counts`.

    Attributes:
        outcomes: The queries by their outcome.
        labeled: The labeled queries whose outcome depends on their label.
    """

    outcomes: PairedOutcomes
    labeled: int


class ShadowTest:
    """Tests a cascade's limit on its shadowed queries since the last drift alert.

    Args:
        plan: The cascade's latest plan, which has the limit.
        delta: The probability of ever getting a wrong verdict.
        alerts_s: The times at which the drift alert has fired, in order.
        expired_files: The number of the ledgers' files whose lines are gone.
    """

    def __init__(self, plan: Plan, delta: float, alerts_s: Sequence[float] = (), expired_files: int = 0) -> None:
        restarts = len(alerts_s) + expired_files
        self._claim, self._limit = limit_of(plan)
        self._delta = 2 * delta / ((restarts + 1) * (restarts + 2))
        self._dependence = audit_dependence(plan.cascade, 1.0)
        self._alert_s = alerts_s[-1] if alerts_s else None

    def accuracy(self, queries: ShadowedQueries) -> ShadowAccuracy:
        """Return the verdict on all those queries or, if they give none, on those up to the latest labeled one."""
        claim = self._claim
        start_s = -math.inf if self._alert_s is None else self._alert_s
        every = queries.kinds_between(start_s, math.inf)
        earlier = queries.kinds_between(start_s, queries.latest_label_s)

        holds = self._holds(_risk(every, claim).outcomes)
        held_earlier = self._holds(_risk(earlier, claim).outcomes)

        # An alert that is firing already cannot fire again when the traffic gets still worse.
        if held_earlier and self._differs_more(every - earlier, earlier):
            held_earlier = None

        judged = every
        if holds is None and held_earlier is not None:
            judged = earlier
            holds = held_earlier

        more_labels = more_queries = None
        if holds is None and self._limit is not None:
            more_labels, more_queries = self._forecast(_risk(every, claim), earlier.total())

        labeled = Counter({kind: count for kind, count in every.items() if kind.is_labeled})
        labeled_until_s = queries.latest_label_s if labeled else queries.latest_s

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
            labeled=labeled.total(),
            cascade_correct=sum(count for kind, count in labeled.items() if kind.is_cascade_correct),
            reference_correct=sum(count for kind, count in labeled.items() if kind.is_reference_correct),
            bounds={name: self._bounds(_risk(judged, name).outcomes, name) for name in claims},
            live_labeled=queries.live_labeled,
            live_correct=queries.live_correct,
            alert_s=self._alert_s,
            labeled_until_s=labeled_until_s if every else None,
        )

    def _differs_more(self, later: Counter[QueryKind], earlier: Counter[QueryKind]) -> bool:
        later_low, _ = self._bounds(_risk(later, "disagreement").outcomes, "disagreement")
        _, earlier_high = self._bounds(_risk(earlier, "disagreement").outcomes, "disagreement")
        return later_low > earlier_high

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


def limit_of(plan: Plan) -> tuple[Claim, float | None]:
    """Return the project's accuracy target or, without one, the certificate's claim."""
    workload = plan.workload
    if workload.limits_loss:
        return "disagreement" if workload.is_label_free else "excess", workload.max_accuracy_loss

    certificate = plan.cascade.certificate
    return ("excess", None) if certificate is None else (certificate.claim, certificate.epsilon)


def _risk(kinds: Counter[QueryKind], claim: Claim) -> _Risk:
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
    if shadow.alert_s is not None:
        queries += f" since the drift alert of {formatting.moment(shadow.alert_s)}"
    yield (
        f"Compared with {reference}: {difference_text(shadow.bounds['excess'])}, on {queries}. Of the "
        f"{shadow.differing:,} that differ, {shadow.labeled_differing:,} have a label. The interval has "
        f"{formatting.percent(1 - delta, 0)} confidence, however often you look and whatever the missing labels are."
    )

    certificate = plan.cascade.certificate
    if certificate is not None and certificate.classes:
        yield "The verdict does not cover the limits on single classes."


def figures_text(shadow: ShadowAccuracy, reference: str) -> str:
    """Return the bounds and the limit in words, to follow a verdict."""
    assert shadow.limit is not None
    observed = observed_text(shadow.bounds[shadow.claim], shadow.claim)
    target = _limit_text(shadow.claim, shadow.limit, reference)
    since = "" if shadow.alert_s is None else " since the drift alert"
    return f"in shadow mode{since} (observed: {observed}; target: {target})"


def _verdict(shadow: ShadowAccuracy, reference: str) -> str:
    if shadow.limit is None:
        observed = observed_text(shadow.bounds[shadow.claim], shadow.claim)
        return f"The plan has no accuracy limit to judge. In shadow mode, the cascade has {observed}."

    figures = figures_text(shadow, reference)
    if shadow.holds is not None:
        return f"The limit is shown to {'hold' if shadow.holds else 'FAIL'} {figures}."

    if not shadow.queries:
        since = "" if shadow.alert_s is None else " since the drift alert"
        return f"No query has been shadowed{since}, so labels cannot decide the limit."
    if shadow.more_labels is None:
        return f"The cascade is too close to the limit, so labels cannot decide it {figures}."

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
