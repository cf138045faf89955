"""Certificates for cascades whose members and rules a test has chosen, without a search."""

from __future__ import annotations

from collections.abc import Sequence

from coe.cascade.certificates import issue_certificate
from coe.cascade.certify import CERTIFICATION_SPLIT, fallback_procedure
from coe.cascade.evaluate import validate_cascade, with_top_k_of
from coe.cascade.gates import distinct_gates
from coe.cascade.guarantee import Guarantee, attempt_fingerprint
from coe.cascade.leakage import item_hashes
from coe.errors import CannotCertify
from coe.types import Cascade, Claim, Looks
from coe.types.tables import PredictionTable


def calibrate(
    cascade: Cascade, table: PredictionTable, reference: str, epsilon: float, delta: float, claim: Claim = "excess"
) -> Cascade:
    """Loosen the gates of a cascade as far as the certification split allows, and certify it."""
    calibration = table.split("calibration")
    path = threshold_path(cascade, calibration)

    certified = certify_path(path, table.split(CERTIFICATION_SPLIT), reference, epsilon, delta, claim)
    return certified.model_copy(update={"chosen_on": (*cascade.chosen_on, item_hashes(calibration))})


def certify_path(
    path: Sequence[Cascade],
    table: PredictionTable,
    reference: str,
    epsilon: float,
    delta: float,
    claim: Claim = "loss",
    looks: Looks | None = None,
) -> Cascade:
    """Test a path from its strictest cascade on, and certify the last one before the first failure."""
    guarantee = Guarantee(reference, epsilon, claim)
    attempt = attempt_fingerprint(path, table, guarantee)
    looks = (looks or Looks()).asking(attempt)

    levels = [delta * looks.part(attempt)] + [0.0] * (len(path) - 1)
    outcomes = fallback_procedure(path, table, guarantee, levels)
    passed = [index for index, outcome in enumerate(outcomes) if outcome.passed]
    if not passed:
        raise CannotCertify("the strictest cascade has failed its test")

    loosest = passed[-1]
    certificate = issue_certificate(path[loosest], table, guarantee, outcomes[loosest], delta, looks)
    return path[loosest].model_copy(update={"certificate": certificate})


def threshold_path(cascade: Cascade, sample: PredictionTable) -> tuple[Cascade, ...]:
    """Return cascades with the same members and rules, from the strictest gates to the loosest that still escalate.

    Every step accepts at least the items that the previous step accepted. If several tiers have gates, they all loosen
    together, each from its strictest to its loosest.
    """
    cascade = with_top_k_of(cascade, sample)
    validate_cascade(cascade, sample)

    gates_by_tier = [distinct_gates(cascade, index, sample) for index in range(len(cascade.tiers) - 1)]
    steps = max((len(gates) for gates in gates_by_tier), default=1)
    last_step = max(1, steps - 1)

    path = []
    for step in range(steps):
        gated_tiers = [gates[round(step * (len(gates) - 1) / last_step)] for gates in gates_by_tier]
        path.append(cascade.model_copy(update={"tiers": (*gated_tiers, cascade.tiers[-1]), "certificate": None}))
    return tuple(path)
