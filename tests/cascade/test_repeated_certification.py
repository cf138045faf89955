"""Alpha spending: attempts on a growing sample share one delta, even if its size is chosen adaptively."""

from __future__ import annotations

import numpy as np
import pytest
from scipy.stats import binom

from coe.cascade.certificates import verify_certificate
from coe.cascade.certify import fallback_procedure
from coe.cascade.counts import p_value
from coe.cascade.guarantee import Guarantee
from coe.cascade.sample_size import additional_labels
from coe.types import Cascade, Looks, Tier
from coe.types.seen import part_of_delta
from coe.types.tables import PredictionTable
from tests.support import factories
from tests.support.calibration import certify_path

DELTA = 0.05
SIZES = (300, 340, 400, 500, 700, 1000, 1500, 2500, 5000)
"""Possible sizes of the sample at the next test."""


def chance_of_a_false_certificate(epsilon: float, parts: list[float]) -> float:
    """The error for a risk of exactly epsilon, if an adversary who sees the losses picks each next sample size.

    By backward induction, worst[size][losses] is the probability of a false certificate in a later attempt.
    """
    most = int(binom.isf(1e-9, SIZES[-1], epsilon))
    losses = np.arange(most + 1)
    worst = np.zeros((len(SIZES), most + 1))
    for part in reversed(parts):
        here = np.empty_like(worst)
        for at, size in enumerate(SIZES):
            passes = binom.cdf(losses, size, epsilon) <= part * DELTA
            here[at] = np.where(passes, 1.0, worst[at])
        worst = np.zeros_like(worst)
        for at, size in enumerate(SIZES[:-1]):
            for later in range(at + 1, len(SIZES)):
                more = binom.pmf(losses, SIZES[later] - size, epsilon)
                value = np.array([more[: most + 1 - lost] @ here[later][lost:] for lost in losses])
                worst[at] = np.maximum(worst[at], value)
        first = here[0]
    return float(binom.pmf(losses, SIZES[0], epsilon) @ first)


@pytest.mark.parametrize("epsilon", [0.01, 0.02, 0.05])
def test_adaptive_sample_sizes_keep_the_error_below_delta(epsilon: float) -> None:
    assert chance_of_a_false_certificate(epsilon, [part_of_delta(n) for n in range(1, 6)]) <= DELTA


def test_retesting_at_the_full_delta_would_inflate_the_error() -> None:
    assert chance_of_a_false_certificate(0.02, [1.0, 1.0]) > 1.5 * DELTA


def test_shares_of_delta_add_up_to_less_than_one() -> None:
    parts = [part_of_delta(n) for n in range(1, 10_000)]
    assert parts == sorted(parts, reverse=True)
    assert 0.89 < sum(parts) < 0.9


def labelled(items: int, losses: int) -> PredictionTable:
    """`small` is wrong on the first `losses` of the items, `large` never."""
    answers = np.zeros((items, 2), dtype=np.int64)
    answers[:losses, 0] = 1
    return PredictionTable(
        ("small", "large"),
        ("x", "y"),
        np.array([f"item-{i}" for i in range(items)]),
        np.zeros(items, dtype=np.int64),
        np.full(items, "certification"),
        answers,
    )


def test_suggested_new_labels_pass_the_next_attempt() -> None:
    small = Cascade(tiers=(Tier(members=("small",)),))
    guarantee = Guarantee("large", 0.02, "loss")
    looks = Looks().asking("first attempt")
    (failed,) = fallback_procedure([small], labelled(300, 2), guarantee, [DELTA * part_of_delta(1)])
    assert not failed.passed

    new = additional_labels(failed, guarantee, DELTA, looks)
    grown = labelled(300 + new, 2 + round(new * 2 / 300))
    certified = certify_path([small], grown, "large", 0.02, DELTA, looks=looks)
    certificate = verify_certificate(certified, grown)
    assert certificate.level == pytest.approx(DELTA * part_of_delta(2))
    assert certificate.delta == DELTA
    assert p_value(certificate.losses, certificate.items, 0.02) <= certificate.tested_at
    assert len(certificate.looks.questions) == 2


def test_identical_attempt_spends_nothing() -> None:
    table = factories.table(n=4000).split("certification")
    cascade = factories.cascade()
    first = certify_path([cascade], table, "large", 0.05, DELTA)
    assert first.certificate is not None
    assert certify_path([cascade], table, "large", 0.05, DELTA, looks=first.certificate.looks) == first
    stricter = certify_path([cascade], table, "large", 0.045, DELTA, looks=first.certificate.looks)
    assert stricter.certificate is not None
    assert len(stricter.certificate.looks.questions) == 2


def test_attempts_are_numbered_by_first_occurrence() -> None:
    looks = Looks().asking("a").asking("b").asking("a")
    assert looks.questions == ("a", "b")
    assert [looks.part(q) for q in ("a", "b", "c")] == [part_of_delta(n) for n in (1, 2, 3)]
