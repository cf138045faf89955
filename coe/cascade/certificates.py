"""Issuing and verifying certificates.

A certificate records the counts of a passed test, with fingerprints of the cascade and of the data. Verification
repeats the test on these counts, and recounts them if the predictions are available.
"""

from __future__ import annotations

import math
from collections.abc import Mapping

from coe.cascade.counts import PairedCounts, class_counts
from coe.cascade.evaluate import route
from coe.cascade.guarantee import Guarantee, Outcome
from coe.cascade.rounding import NO_ROUNDING, Rounding
from coe.errors import InvalidInput, Problem, Stale
from coe.types import Cascade, Certificate, Claim, Looks
from coe.types.cascades import ClassLoss
from coe.types.tables import PredictionTable
from coe.types.variants import HalfPrecision

METHODS: dict[Claim, str] = {
    "excess": "Learn-then-Test in a fixed order, exact paired (Berger-Boos)",
    "loss": "Learn-then-Test in a fixed order, exact binomial",
    "disagreement": "Learn-then-Test in a fixed order, exact binomial, label-free",
    "error": "simultaneous exact binomial bounds (Bonferroni)",
}
GROUPED_METHOD = "Learn-then-Test in a fixed order, betting on independent groups"
GROUPED_ERROR_METHOD = "simultaneous bounds (Bonferroni), betting on independent groups"

_RECERTIFY = "certify it again"


def issue_certificate(
    cascade: Cascade,
    sample: PredictionTable,
    guarantee: Guarantee,
    outcome: Outcome,
    delta: float,
    looks: Looks,
    rounding: Rounding = NO_ROUNDING,
) -> Certificate:
    """Build the certificate of a cascade that passed its test.

    Args:
        cascade: The cascade.
        sample: The items on which it was tested.
        guarantee: The guarantee that it was tested against.
        outcome: The outcome of the test.
        delta: The error probability of all attempts together.
        looks: The attempts so far, including this one.
        rounding: The reruns that the test has covered.
    """
    precisions = rounding.precisions(cascade.members)
    is_trivial = _is_reference_alone(cascade, guarantee.reference, precisions)

    # The reference model has no loss, but no gain either.
    epsilon = max(0.0, guarantee.epsilon) if is_trivial else guarantee.epsilon

    counts = outcome.counts
    return Certificate(
        claim=counts.claim,
        reference=guarantee.reference,
        epsilon=epsilon,
        delta=delta,
        level=outcome.level,
        items=counts.items,
        losses=counts.losses,
        gains=counts.gains,
        upper_bound=0.0 if is_trivial else _upper_bound(counts, guarantee.epsilon, outcome.level),
        method=METHODS[counts.claim] if counts.groups is None else GROUPED_METHOD,
        split=str(sample.splits[0]),
        data_fingerprint=_data_fingerprint(cascade, sample, guarantee.reference),
        cascade_fingerprint=cascade.tiers_fingerprint(),
        looks=looks,
        classes=_bounded_classes(outcome, is_trivial=is_trivial),
        strata=counts.strata,
        groups=counts.groups,
        blocks=counts.blocks,
        precisions=precisions or None,
        gpus=() if is_trivial else rounding.gpus(cascade.members),
    )


def _upper_bound(counts: PairedCounts, epsilon: float, level: float) -> float:
    # The test has passed, so only rounding can put the bound above epsilon.
    return min(counts.upper_bound(level, epsilon), epsilon)


def _bounded_classes(outcome: Outcome, *, is_trivial: bool) -> tuple[ClassLoss, ...]:
    def bound(loss: ClassLoss) -> float:
        return 0.0 if is_trivial else _upper_bound(class_counts(loss), loss.epsilon, outcome.level)

    return tuple(loss.model_copy(update={"upper_bound": bound(loss)}) for loss in outcome.classes)


def with_recall_limits(certificate: Certificate, cascade: Cascade, outcome: Outcome) -> Certificate:
    """Add passed tests of recall to a bound on the error rate. Their level must be at least that of the bound."""
    is_trivial = _is_reference_alone(cascade, certificate.reference, certificate.precisions)
    classes = _bounded_classes(outcome, is_trivial=is_trivial)
    return certificate.model_copy(update={"classes": classes, "level": outcome.level})


def issue_error_certificate(
    cascade: Cascade,
    sample: PredictionTable,
    reference: str,
    level: float,
    delta: float,
    looks: Looks,
    rounding: Rounding = NO_ROUNDING,
) -> Certificate:
    """Build a certificate whose epsilon is an upper bound on a cascade's error rate.

    Args:
        cascade: The cascade, which must not depend on the sample.
        sample: The items.
        reference: The model that the cascade is compared with. The bound does not depend on it.
        level: The probability with which this bound may be wrong.
        delta: The error probability of all attempts together.
        looks: The attempts so far, including this one.
        rounding: The reruns that the bound must cover.
    """
    counts = PairedCounts.from_answers(rounding.reliable_answers(cascade, sample), sample, reference, "error")
    counts, bound = counts.with_upper_bounds(level)

    return Certificate(
        claim="error",
        reference=reference,
        epsilon=min(bound, math.nextafter(1.0, 0.0)),  # A limit is below 1, even if every answer was wrong.
        delta=delta,
        level=level,
        items=counts.items,
        losses=counts.losses,
        upper_bound=bound,
        method=METHODS["error"] if counts.groups is None else GROUPED_ERROR_METHOD,
        split=str(sample.splits[0]),
        data_fingerprint=_data_fingerprint(cascade, sample, reference),
        cascade_fingerprint=cascade.tiers_fingerprint(),
        looks=looks,
        strata=counts.strata,
        groups=counts.groups,
        blocks=counts.blocks,
        precisions=rounding.precisions(cascade.members) or None,
        gpus=rounding.gpus(cascade.members),
    )


def verify_certificate(cascade: Cascade, table: PredictionTable | None = None) -> Certificate:
    """Return a cascade's certificate, after checking that it is valid for its tiers and, if given, the predictions.

    Raises:
        InvalidInput: If there is no certificate, its counts do not support its claim, or they are not those of the
            predictions.
        Stale: If the tiers or the predictions have changed since certification.
    """
    cascade = cascade.unmonitored
    certificate = cascade.certificate
    if certificate is None:
        remedy = "certify it: coe.certify(front, predictions)"
        raise InvalidInput(Problem(_location(cascade), "has no certificate", remedy=remedy))

    if certificate.cascade_fingerprint != cascade.tiers_fingerprint():
        raise Stale(Problem(_location(cascade), "its tiers changed after they were certified", remedy=_RECERTIFY))

    is_trivial = _is_reference_alone(cascade, certificate.reference, certificate.precisions)
    if not is_trivial or certificate.epsilon < 0 or certificate.claim == "error":
        _check_tests_pass(cascade, certificate)
    if table is not None:
        _check_counts_match(cascade, certificate, table.split(certificate.split))

    return certificate


def is_certified_on(cascade: Cascade, sample: PredictionTable) -> bool:
    """Return whether a cascade has a certificate for exactly these rows and predictions."""
    certificate = cascade.certificate
    if certificate is None or not {*cascade.members, certificate.reference} <= set(sample.members):
        return False
    return _data_fingerprint(cascade, sample, certificate.reference) == certificate.data_fingerprint


def _check_tests_pass(cascade: Cascade, certificate: Certificate) -> None:
    """Repeat the overall test and every class test on the counts that the certificate states."""
    bounds = [(_stated_counts(certificate), certificate.epsilon, "")]
    if not _is_reference_alone(cascade, certificate.reference, certificate.precisions):
        bounds += [(class_counts(loss), loss.epsilon, f" of class '{loss.name}'") for loss in certificate.classes]

    for counts, epsilon, scope in bounds:
        if not counts.items or not counts.passes(epsilon, certificate.tested_at):
            rule = f"its certificate must support a loss of at most {epsilon:.2%}{scope}"
            raise InvalidInput(Problem(_location(cascade), rule, _counts_in_words(counts), _RECERTIFY))


def _check_counts_match(cascade: Cascade, certificate: Certificate, sample: PredictionTable) -> None:
    """Check that the sample is the certified one, and that it has the counts that the certificate states.

    A table has no reruns, so a certificate that covers rounding may state worse counts.
    """
    if _data_fingerprint(cascade, sample, certificate.reference) != certificate.data_fingerprint:
        rule = "the predictions have changed since it was certified on them"
        raise Stale(Problem(_location(cascade), rule, remedy=_RECERTIFY))

    guarantee = Guarantee(
        reference=certificate.reference,
        epsilon=certificate.epsilon,
        claim=certificate.claim,
        class_limits={loss.name: loss.epsilon for loss in certificate.classes},
        strata_limits=tuple(stratum.epsilon or 0.0 for stratum in certificate.strata),
    )
    counts, classes = guarantee.count_losses(route(cascade.off_peak, sample).answer, sample)

    stated_counts = [_stated_counts(certificate), *map(class_counts, certificate.classes)]
    actual_counts = [counts, *map(class_counts, classes)]
    for stated, actual in zip(stated_counts, actual_counts, strict=True):
        is_no_better = stated.losses >= actual.losses and stated.gains <= actual.gains and stated.items == actual.items
        if not (is_no_better if certificate.covers_rounding else stated == actual):
            rule = f"its certificate states {_counts_in_words(stated)}"
            raise InvalidInput(Problem(_location(cascade), rule, _counts_in_words(actual), _RECERTIFY))


def _is_reference_alone(cascade: Cascade, reference: str, precisions: Mapping[str, HalfPrecision] | None) -> bool:
    """Return whether the cascade is just the reference model as it is, whose risk is 0 on a sample of any size."""
    return cascade.members == (reference,) and not precisions


def _data_fingerprint(cascade: Cascade, sample: PredictionTable, reference: str) -> str:
    """Return the SHA-256 of the items, their labels, and the outputs of the cascade's members and the reference."""
    members = list(dict.fromkeys((*cascade.members, reference)))
    return sample.fingerprint(members)


def _stated_counts(certificate: Certificate) -> PairedCounts:
    return PairedCounts(
        claim=certificate.claim,
        losses=certificate.losses,
        gains=certificate.gains,
        items=certificate.items,
        strata=certificate.strata,
        groups=certificate.groups,
        blocks=certificate.blocks,
    )


def _counts_in_words(counts: PairedCounts) -> str:
    """Describe counts for an error message, such as ``6 losses and 4 gains among 600 items``."""
    gains = f" and {counts.gains} gains" if counts.claim == "excess" else ""
    groups = "" if counts.groups is None else f" in {counts.groups.number} groups"
    return f"{counts.losses} losses{gains} among {counts.items} items{groups}"


def _location(cascade: Cascade) -> str:
    return f"cascade '{cascade.in_words}'"
