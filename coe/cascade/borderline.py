"""The two thresholds and the credit of `at_peak`: their certification, and their choice for a load.

A *ladder* is one cascade with a series of thresholds in the tier before the last, chosen on the calibration split. One
attempt bounds the risk of every rung, overall and in each limited class, with a Bonferroni correction. All bounds hold
together, so any pair of rungs may be chosen afterward, and another load spends no error budget.

The router answers at most the share c of the queries between a strict and a loose rung, whatever their content
(`coe.router.credit`). The mean risk is then at most the larger of

    bound(strict)    and    (1 - c) bound(strict) + c bound(loose),

and the risk at any time at most the larger of the two bounds. This assumes that queries at a peak resemble the sample.

Testing the rungs in a fixed sequence would give tighter bounds, but each new shape of the load would spend error
budget. The tiers keep the strict threshold, so code that knows nothing of peaks is safe.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Sequence

import numpy as np

from coe.cascade.candidates import evenly_spaced
from coe.cascade.certificates import issue_certificate
from coe.cascade.certify import held_out_sample
from coe.cascade.counts import PairedCounts, class_counts
from coe.cascade.decide import decide
from coe.cascade.evaluate import route, tier_outputs, why_always_accepts
from coe.cascade.guarantee import Guarantee, Outcome, attempt_fingerprint
from coe.cascade.rounding import NO_ROUNDING, Rounding
from coe.types import Cascade, Front, FrozenModel, Looks
from coe.types.cascades import Borderline
from coe.types.loads import LoadCurve
from coe.types.tables import PredictionTable

MAX_RUNGS = 24
MAX_CHOICES = 4
"""The loose thresholds that the scheduler prices. It takes a stricter one if that needs the same nodes."""

_FINE_SHARES = np.geomspace(0.99, 0.01, 200)
"""The shares of a tier's queries that it escalates, among which the rungs are chosen."""
_STRICTEST_RISK = 0.1
"""The first rung's risk on the calibration rows, as a fraction of the limit. A stricter one would add little credit."""


class Rung(FrozenModel):
    """One threshold, with its results on the certification rows.

    Attributes:
        cascade: The cascade. It has a certificate if it meets the limit alone.
        escalated: The share of the queries that reach the last tier.
        accuracy: Its accuracy.
        bounds: The upper bounds on its risks, overall and then by class, as multiples of their limits.
    """

    cascade: Cascade
    escalated: float
    accuracy: float
    bounds: tuple[float, ...]


class Ladder(FrozenModel):
    """The rungs that meet the limit at the peak, from strict to loose, and the attempts up to their own."""

    rungs: tuple[Rung, ...] = ()
    peak_epsilon: float
    looks: Looks


# --- Certification ---


def ladder_cascades(front: Front, predictions: PredictionTable, peak_epsilon: float) -> list[Cascade]:
    """Return the cascades of a front's ladder, from strict to loose. There are none if nothing escalates."""
    base = _base_cascade(front)
    if base is None:
        return []

    calibration = predictions.split(front.split)
    steps = [_with_bar(base, bar) for bar in _bars(base, calibration)]
    steps = [step for step in steps if not why_always_accepts(step.tiers[-2], calibration, _voters(step))]

    def risk(step: Cascade) -> float:
        return PairedCounts.from_answers(
            route(step, calibration).answer, calibration, front.reference, front.claim
        ).rate

    risks = np.array([risk(step) for step in steps])
    first = max(np.flatnonzero(risks <= _STRICTEST_RISK * front.epsilon), default=0)
    last = max(np.flatnonzero(risks <= peak_epsilon), default=0)

    useful = steps[first : last + 1]
    return [useful[index] for index in evenly_spaced(len(useful), MAX_RUNGS)]


def _base_cascade(front: Front) -> Cascade | None:
    """Return the cheapest candidate that ends in a gate and met the limit in the search. A threshold is preferred."""
    points = [point for point in (*front.candidates, *front.path) if len(point.cascade.tiers) > 1 and not point.missed]
    accurate = [point for point in points if PairedCounts.from_point(point, front.claim).rate <= front.epsilon]
    if not accurate:
        return None

    base = min(accurate, key=lambda point: (point.cascade.tiers[-2].threshold is None, point.cost_per_1k)).cascade

    # Both thresholds must be settled before a query leaves, so staged calls would not be those of either rung.
    *earlier, gate, last = base.tiers
    return base.model_copy(update={"tiers": (*earlier, gate.model_copy(update={"dispatch": "parallel"}), last)})


def _bars(base: Cascade, calibration: PredictionTable) -> list[float]:
    """Return thresholds or quorums in falling order. A threshold lies midway between two scores."""
    number = len(base.tiers) - 2
    gate = base.tiers[number]
    if gate.threshold is None:
        return [*range(_voters(base), 1, -1)]

    reaching = np.flatnonzero(route(base, calibration).tier >= number)
    scores = np.sort(decide(gate, tier_outputs(base, number, calibration, reaching)).score)
    distinct = np.unique(scores)
    if len(distinct) < 2:
        return []

    lowest_accepted = np.searchsorted(distinct, scores[(_FINE_SHARES * len(scores)).astype(np.int64)]).clip(1)
    bars: list[float] = np.unique((distinct[lowest_accepted] + distinct[lowest_accepted - 1]) / 2)[::-1].tolist()
    return bars


def _voters(cascade: Cascade) -> int:
    return len(cascade.voters(len(cascade.tiers) - 2))


def _with_bar(cascade: Cascade, bar: float) -> Cascade:
    *earlier, gate, last = cascade.tiers
    return cascade.model_copy(update={"tiers": (*earlier, gate.with_bar(bar), last)})


def with_written_rung(cascades: Sequence[Cascade], written: Cascade) -> list[Cascade]:
    """Return a ladder that has the threshold of a written cascade, if it has that cascade's models."""
    if not cascades or cascades[0].members != written.members:
        return list(cascades)

    rung = _with_bar(cascades[0], written.tiers[-2].bar)
    return sorted({step.tiers: step for step in (*cascades, rung)}.values(), key=lambda step: -step.tiers[-2].bar)


def ladder_attempt(front: Front, cascades: Sequence[Cascade], sample: PredictionTable) -> str:
    """Return the entry of a ladder's test in `Looks`. It differs from that of an ordinary test of the same cascades."""
    attempt = attempt_fingerprint(cascades, sample, Guarantee.from_front(front))
    return hashlib.sha256(f"ladder {attempt}".encode()).hexdigest()[: len(attempt)]


def certify_ladder(
    front: Front,
    cascades: Sequence[Cascade],
    predictions: PredictionTable,
    peak_epsilon: float,
    looks: Looks,
    rounding: Rounding = NO_ROUNDING,
) -> Ladder:
    """Bound the risks of the cascades of `ladder_cascades`, in one attempt."""
    if len(cascades) < 2:
        return Ladder(peak_epsilon=peak_epsilon, looks=looks)

    sample = held_out_sample(front, predictions)
    guarantee = Guarantee.from_front(front)
    attempt = ladder_attempt(front, cascades, sample)
    level = front.delta * looks.part(attempt) / (len(cascades) * (1 + len(guarantee.class_limits)))
    looks = looks.asking(attempt)

    rungs = []
    for cascade in cascades:
        routing = route(cascade, sample)
        outcome = guarantee.test(rounding.reliable_answers(cascade, sample), sample, level)
        bounds = _relative_bounds(outcome, guarantee)
        if outcome.has_collapsed_recall or max(bounds) > peak_epsilon / front.epsilon:
            continue

        if outcome.passed and max(bounds) <= 1:
            certificate = issue_certificate(cascade, sample, guarantee, outcome, front.delta, looks, rounding)
            chosen_on = (*cascade.chosen_on, front.chosen_on)
            cascade = cascade.model_copy(update={"certificate": certificate, "chosen_on": chosen_on})

        escalated = sample.mean(routing.tier == len(cascade.tiers) - 1)
        accuracy = min(1.0, sample.mean(routing.answer == sample.labels))
        rungs.append(Rung(cascade=cascade, escalated=escalated, accuracy=accuracy, bounds=bounds))

    return Ladder(rungs=tuple(rungs), peak_epsilon=peak_epsilon, looks=looks)


def _relative_bounds(outcome: Outcome, guarantee: Guarantee) -> tuple[float, ...]:
    def bound(counts: PairedCounts, epsilon: float) -> float:
        return (counts.untuned_upper_bound(outcome.level) if counts.items else 1.0) / epsilon

    by_class = (bound(class_counts(loss), loss.epsilon) for loss in outcome.classes)
    return bound(outcome.counts, guarantee.epsilon), *by_class


# --- The choice for a load ---


def borderline_cascades(ladder: Ladder, load: LoadCurve, strict_bar: float | None = None) -> list[Cascade]:
    """Return cascades whose credit covers a load, on a fleet that is sized for their loose threshold at its peak.

    Args:
        ladder: The certified rungs.
        load: The load, of which only the shape matters.
        strict_bar: The strict threshold, if the user has written it.
    """
    certified = [rung for rung in ladder.rungs if rung.cascade.certificate is not None]
    strict_rungs = [rung for rung in certified if strict_bar in (None, rung.cascade.tiers[-2].bar)]

    choices = []
    for loose in ladder.rungs:
        spare = list(_spare_credits(strict_rungs, loose, load))
        if spare and max(loose.bounds) > 1:
            _, strict = max(spare, key=lambda pair: pair[0])
            choices.append(_cascade_between(strict, loose, ladder.peak_epsilon))

    return [choices[index] for index in evenly_spaced(len(choices), MAX_CHOICES)]


def _spare_credits(strict_rungs: Sequence[Rung], loose: Rung, load: LoadCurve) -> Iterator[tuple[float, Rung]]:
    """Yield each strict rung whose credit suffices, with the multiple of the need that it has."""
    for strict in strict_rungs:
        if strict.escalated > loose.escalated:
            multiple = affordable_credit(strict, loose) / needed_credit(strict.escalated, loose.escalated, load)
            if multiple >= 1:
                yield multiple, strict


def affordable_credit(strict: Rung, loose: Rung) -> float:
    """Return the largest share of the borderline queries that keeps every mean risk within its limit."""
    pairs = zip(strict.bounds, loose.bounds, strict=True)
    return min([1.0, *((1 - low) / (high - low) for low, high in pairs if high > 1)])


def needed_credit(strict_escalated: float, loose_escalated: float, load: LoadCurve) -> float:
    """Return the share of the borderline queries that exceed the last tier's planned load.

    The tier is planned below its throughput. That margin is for wrong timings and higher peaks, so it is not counted.
    """
    excess = np.maximum(0.0, strict_escalated * load.rate_per_s - loose_escalated * load.peak_per_s)
    return float(excess.mean() / ((strict_escalated - loose_escalated) * load.mean_per_s))


def _cascade_between(strict: Rung, loose: Rung, peak_epsilon: float) -> Cascade:
    certificate = strict.cascade.certificate
    assert certificate is not None
    credit = affordable_credit(strict, loose)

    borderline = Borderline(
        bar=loose.cascade.tiers[-2].bar,
        credit=credit,
        peak_epsilon=peak_epsilon,
        peak_upper_bound=max(strict.bounds[0], loose.bounds[0]) * certificate.epsilon,
        share=strict.escalated - loose.escalated,
        accuracy=(1 - credit) * strict.accuracy + credit * loose.accuracy,
    )
    return strict.cascade.with_borderline(borderline)
