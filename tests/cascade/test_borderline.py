"""The ladder of thresholds behind `at_peak`, and the choice of two of them."""

import numpy as np
import pytest

from coe.cascade.borderline import (
    Rung,
    affordable_credit,
    borderline_cascades,
    certify_ladder,
    ladder_cascades,
    needed_credit,
)
from coe.cascade.certificates import verify_certificate
from coe.cascade.counts import loss_upper_bound
from coe.cascade.evaluate import route
from coe.cascade.search import search
from coe.errors import Stale
from coe.types import Looks
from coe.types.loads import LoadCurve
from tests.support import factories
from tests.support.classifiers.coverage_peaks import wrong_peak_certificates

TABLE = factories.table(n=16_000, members=("middle", "large"))
SAMPLE = TABLE.split("certification")
DAY = LoadCurve.daily(20, 100)


def ladder_of(claim="disagreement", **options):
    front = search(TABLE, {"middle": 1.0, "large": 30.0}, "large", 0.04, 0.05, claim=claim, **options)
    cascades = ladder_cascades(front, TABLE, 0.12)
    return cascades, certify_ladder(front, cascades, TABLE, 0.12, Looks(questions=("earlier",)))


@pytest.fixture(scope="module")
def ladder():
    return ladder_of()


def rung(*bounds):
    return Rung(cascade=factories.cascade(), escalated=0.5, accuracy=0.9, bounds=bounds)


def test_the_credit_by_hand():
    assert affordable_credit(rung(0.4), rung(2.4)) == pytest.approx(0.3)
    assert affordable_credit(rung(0.4, 0.9), rung(2.4, 1.9)) == pytest.approx(0.1), "a class is the tighter limit"
    assert affordable_credit(rung(0.4), rung(0.9)) == 1
    assert affordable_credit(rung(0.4), rung(0.3)) == 1, "borderline answers may lower a risk"

    # The tier has room for 20/s. Of 50/s and three times 5/s that escalate, 30/s and thrice 3/s are borderline.
    load = LoadCurve(np.array([100.0, 10, 10, 10]), 60.0)
    assert needed_credit(0.5, 0.2, load) == pytest.approx(30 / 39)
    assert needed_credit(0.5, 0.2, LoadCurve.constant(100)) == pytest.approx(1)


def test_all_rungs_share_one_attempt_and_its_level(ladder):
    cascades, certified = ladder
    assert len(certified.looks.questions) == 2

    reference = SAMPLE.answers[:, 1]
    for step in certified.rungs:
        differing = int((route(step.cascade, SAMPLE).answer != reference).sum())
        bound = loss_upper_bound(differing, len(SAMPLE), 0.05 * 0.1 / len(cascades))
        assert step.bounds == pytest.approx((bound / 0.04,))
        assert bound <= 0.12
        assert (step.cascade.certificate is not None) == (bound <= 0.04)


def test_a_chosen_pair_meets_both_limits_and_covers_the_load(ladder):
    _, certified = ladder
    by_bar = {step.cascade.tiers[0].bar: step for step in certified.rungs}
    choices = borderline_cascades(certified, DAY)
    assert choices

    for cascade in choices:
        strict, loose = by_bar[cascade.tiers[0].bar], by_bar[cascade.borderline.bar]
        credit = cascade.borderline.credit
        assert (1 - credit) * strict.bounds[0] + credit * loose.bounds[0] == pytest.approx(1)
        assert credit >= needed_credit(strict.escalated, loose.escalated, DAY)
        assert cascade.borderline.peak_upper_bound == pytest.approx(0.04 * loose.bounds[0])
        assert (route(cascade, SAMPLE).tier == 1).mean() == pytest.approx(loose.escalated)
        verify_certificate(cascade, TABLE)


def test_a_flatter_load_allows_less(ladder):
    def lowest_bar(load):
        return min((cascade.borderline.bar for cascade in borderline_cascades(ladder[1], load)), default=1.0)

    assert lowest_bar(DAY) < lowest_bar(LoadCurve.daily(95, 100)) <= lowest_bar(LoadCurve.constant(100)) == 1.0


def test_an_edited_credit_voids_the_certificate(ladder):
    cascade = borderline_cascades(ladder[1], DAY)[0]
    edited = cascade.model_copy(update={"borderline": cascade.borderline.model_copy(update={"credit": 1.0})})
    with pytest.raises(Stale):
        verify_certificate(edited)


@pytest.mark.slow
def test_a_limited_class_has_a_bound_of_its_own_at_a_lower_level():
    cascades, certified = ladder_of("excess", max_class_loss={"class-0": 0.08})
    first = certified.rungs[0]
    assert len(first.bounds) == 2
    assert first.cascade.certificate.level == pytest.approx(0.05 * 0.1 / len(cascades) / 2)


@pytest.mark.slow
def test_certificates_are_rarely_false():
    wrong, certified, naive_wrong = wrong_peak_certificates("disagreement", 3000, 30, 0.05, np.random.default_rng(0))
    assert wrong <= 1
    assert certified == 30
    assert naive_wrong > 5


def test_a_rung_is_dropped_if_only_a_class_exceeds_the_limit_at_a_peak(ladder):
    cascades, _ = ladder
    table = factories.table(n=4000, members=("middle", "large"))
    front = search(table, {"middle": 1.0, "large": 30.0}, "large", 0.04, 0.05, max_class_loss={"class-0": 0.03})

    def bounds(peak_epsilon):
        return [step.bounds for step in certify_ladder(front, cascades[::3], table, peak_epsilon, Looks()).rungs]

    unlimited = bounds(1.0)
    assert any(overall <= 3 < of_class for overall, of_class in unlimited)
    assert bounds(0.12) == [pair for pair in unlimited if max(pair) <= 3]


def test_the_accuracy_of_a_pair_is_that_of_its_mixture(ladder):
    cascade = borderline_cascades(ladder[1], DAY)[-1]
    strict, loose = (route(each, SAMPLE).answer == SAMPLE.labels for each in (cascade.off_peak, cascade.at_peak))
    gained = loose.mean() - strict.mean()

    assert cascade.borderline.accuracy == pytest.approx(strict.mean() + cascade.borderline.credit * gained)
