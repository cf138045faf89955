"""The rungs of a ladder and the choice of a pair of them, on cases that are worked out by hand."""

from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest
from scipy.stats import beta

import coe
from coe.cascade.borderline import (
    MAX_CHOICES,
    Ladder,
    Rung,
    affordable_credit,
    borderline_cascades,
    certify_ladder,
    ladder_attempt,
    ladder_cascades,
    with_written_rung,
)
from coe.cascade.guarantee import Guarantee, attempt_fingerprint
from coe.types import Cascade, Looks, Tier
from coe.types.loads import LoadCurve
from coe.types.seen import part_of_delta
from coe.types.tables import PredictionTable
from tests.support import factories, report_case

LARGE = Tier(members=("large",))
CONFIDENCES = np.linspace(0.99, 0.61, 20)
MIDPOINTS = np.linspace(0.98, 0.62, 19)


def gate(member="small", threshold=0.8):
    return Tier(members=(member,), rule="score", threshold=threshold)


def gated(threshold, *earlier):
    return Cascade(tiers=(*earlier, gate(threshold=threshold), LARGE))


def bars(cascades):
    return [cascade.tiers[-2].bar for cascade in cascades]


def ranked(wrong=(), confidences=CONFIDENCES):
    """Return calibration rows of falling confidence. `small` errs at the ranks in `wrong`, which start at 1.

    `first` is sure of the first five rows only, and `large` is always right.
    """
    ranks = np.arange(1, len(confidences) + 1)
    small = np.where(np.isin(ranks, wrong), 1 - confidences, confidences)
    right = np.stack([np.where(ranks <= 5, 0.99, 0.6), small, np.ones(len(ranks))], axis=1)
    probs = np.stack([right, 1 - right], axis=2).astype(np.float32)

    return PredictionTable(
        members=("first", "small", "large"),
        classes=("right", "wrong"),
        items=ranks.astype(str),
        labels=np.zeros(len(ranks), dtype=np.int64),
        splits=np.full(len(ranks), "calibration"),
        answers=probs.argmax(axis=2),
        probs=probs,
    )


def point(*gates, cost=1.0, losses=0, missed=None):
    """Return a point of a search on 100 rows."""
    counts = {"losses": losses, "gains": 0, "stats": SimpleNamespace(items=100), "strata": (), "groups": None}
    return SimpleNamespace(cascade=Cascade(tiers=(*gates, LARGE)), cost_per_1k=cost, missed=missed, **counts)


def ladder_from(table, *candidates, path=(), peak_epsilon=0.15):
    fields = {"split": "calibration", "reference": "large", "claim": "loss", "epsilon": 0.1}
    return ladder_cascades(SimpleNamespace(candidates=candidates, path=path, **fields), table, peak_epsilon)


# --- The rungs ---


@pytest.mark.parametrize(
    ("wrong", "fewest", "most"),
    [((4, 7, 10, 13), 3, 12), ((1, 2, 3, 5), 1, 4), ((2,), 1, 19), ((), 19, 19)],
)
def test_rungs_range_from_the_loosest_without_risk_to_the_loosest_within_the_peak_limit(wrong, fewest, most):
    """The k-th midpoint accepts k rows, and the limit at the peak allows three losses."""
    cascades = ladder_from(ranked(wrong), point(gate()))

    assert bars(cascades) == pytest.approx(MIDPOINTS[fewest - 1 : most])


def test_only_the_strictest_rung_remains_if_all_exceed_the_peak_limit():
    assert bars(ladder_from(ranked([1]), point(gate()), peak_epsilon=0.04)) == pytest.approx([0.98])


@pytest.mark.parametrize(("confidences", "expected"), [([0.9, 0.9], []), ([0.9, 0.9, 0.7], [0.8])])
def test_a_threshold_needs_two_distinct_scores(confidences, expected):
    assert bars(ladder_from(ranked([], np.array(confidences)), point(gate()))) == pytest.approx(expected)


def test_rungs_vary_the_tier_before_the_last_among_the_rows_that_reach_it():
    cascades = ladder_from(ranked([6]), point(gate("first"), gate()))

    assert bars(cascades) == pytest.approx(MIDPOINTS[5:])
    assert {(cascade.tiers[0], cascade.tiers[2]) for cascade in cascades} == {(gate("first"), LARGE)}


@pytest.mark.parametrize(("classes", "quorums"), [(5, [4, 3, 2]), (2, [4, 3])])
def test_the_rungs_of_a_vote_are_the_quorums_that_can_escalate_and_call_in_parallel(classes, quorums):
    """Among four votes on two classes, two always agree."""
    voters = ("a", "b", "c", "d")
    table = factories.table(n=400, members=(*voters, "large"), classes=classes, accuracy=dict.fromkeys(voters, 0.6))

    cascades = ladder_from(table, point(Tier(members=voters, quorum=3, dispatch="staged")), peak_epsilon=0.99)

    assert [cascade.tiers[0] for cascade in cascades] == [Tier(members=voters, quorum=quorum) for quorum in quorums]


@pytest.mark.parametrize(
    ("cheaper", "is_chosen"),
    [
        (point(gate("first"), losses=9), True),
        (point(gate("first"), losses=10), True),
        (point(gate("first"), losses=11), False),
        (point(gate("first"), missed="a class"), False),
        (point(Tier(members=("first", "small"), quorum=2)), False),
        (point(), False),
    ],
)
def test_the_ladder_is_that_of_the_cheapest_accurate_cascade_with_a_threshold(cheaper, is_chosen):
    cascades = ladder_from(ranked(), point(gate(), cost=2.0), path=(cheaper,))

    assert cascades[0].members == ("first" if is_chosen else "small", "large")


def test_a_front_without_an_accurate_gate_has_no_ladder():
    assert ladder_from(ranked(), point(), point(gate(), losses=11)) == []


@pytest.mark.parametrize("earlier", [(), (gate("first", 0.99),)])
@pytest.mark.parametrize(("written", "expected"), [(0.95, [0.95, 0.9, 0.7]), (0.8, [0.9, 0.8, 0.7]), (0.7, [0.9, 0.7])])
def test_a_written_threshold_takes_its_place_among_the_rungs_once(earlier, written, expected):
    rungs = [gated(0.9, *earlier), gated(0.7, *earlier)]

    assert with_written_rung(rungs, gated(written, *earlier)) == [gated(bar, *earlier) for bar in expected]


def test_a_written_threshold_joins_only_a_ladder_of_its_own_models():
    rungs = [gated(0.9)]

    assert with_written_rung([], gated(0.8)) == []
    assert bars(with_written_rung(rungs, gated(0.8))) == [0.9, 0.8]
    for member in ("first", "tiny"):
        assert with_written_rung(rungs, Cascade(tiers=(gate(member), LARGE))) == rungs


# --- Certification ---


@pytest.fixture(scope="module")
def front():
    table = factories.table(n=200, members=("small", "large"))
    return coe.search(table, {"small": 1, "large": 20}, "large", max_loss=0.1, claim="loss")


@pytest.fixture(scope="module")
def held_out():
    """Return 200 rows. The threshold 0.9 accepts 100 with 2 losses, 0.8 accepts 150 with 20, and 0.7 180 with 45."""
    confidences = np.repeat([0.95, 0.85, 0.75, 0.65], [100, 50, 30, 20])
    table = ranked([1, 2, *range(101, 119), *range(151, 176)], confidences)
    return replace(table, splits=np.full(200, "certification"))


@pytest.mark.parametrize("earlier", [(), (gate("first", 1.0),)])
def test_a_rung_is_certified_within_the_limit_and_kept_within_the_limit_at_the_peak(front, held_out, earlier):
    cascades = [gated(bar, *earlier) for bar in (0.7, 0.8, 0.9)]
    level = 0.05 * part_of_delta(1) / 3

    loose, strict = certify_ladder(front, cascades, held_out, 0.25, Looks()).rungs

    assert (strict.escalated, strict.accuracy) == pytest.approx((0.5, 0.99))
    assert strict.bounds == pytest.approx((beta.ppf(1 - level, 3, 198) / 0.1,))
    assert (strict.cascade.certificate.losses, strict.cascade.chosen_on) == (2, (front.chosen_on,))

    assert (loose.escalated, loose.accuracy) == pytest.approx((0.25, 0.9))
    assert loose.bounds == pytest.approx((beta.ppf(1 - level, 21, 180) / 0.1,))
    assert loose.cascade.certificate is None


def test_a_rung_that_misses_a_whole_class_is_dropped_whatever_its_bound(front, held_out):
    """The 18 losses that the loose threshold adds become the only rows of the second class."""
    is_rare = np.isin(np.arange(200), range(100, 118))
    probs = np.where(is_rare[:, None, None], held_out.probs[..., ::-1], held_out.probs)
    sample = replace(held_out, labels=is_rare.astype(np.int64), probs=probs, answers=probs.argmax(axis=2))

    (kept,) = certify_ladder(front, [gated(0.9), gated(0.8)], sample, 0.25, Looks()).rungs

    assert (kept.cascade.tiers, kept.accuracy) == (gated(0.9).tiers, 0.99)


@pytest.mark.parametrize(("limits", "bounds"), [({"wrong": 0.5}, 2), ({"right": 0.2, "wrong": 0.5}, 3)])
def test_each_limited_class_shares_the_level_and_one_without_rows_has_no_bound_below_one(
    front, held_out, limits, bounds
):
    limited = front.model_copy(update={"max_class_loss": limits})
    level = 0.05 * part_of_delta(1) / (2 * bounds)

    strict, _ = certify_ladder(limited, [gated(0.9), gated(0.8)], held_out, 0.25, Looks()).rungs

    assert strict.bounds[0] == pytest.approx(beta.ppf(1 - level, 3, 198) / 0.1)
    assert strict.bounds[-1] == 1 / 0.5
    assert strict.cascade.certificate is None


@pytest.mark.parametrize(("passed", "certified"), [(True, [True, False]), (False, [False, False])])
def test_a_certificate_needs_both_the_test_and_the_bound(monkeypatch, front, held_out, passed, certified):
    """The two can differ: the paired test is tuned to its limit, and the bound is not."""
    test = Guarantee.test
    monkeypatch.setattr(Guarantee, "test", lambda *arguments: replace(test(*arguments), passed=passed))

    rungs = certify_ladder(front, [gated(0.9), gated(0.8)], held_out, 0.25, Looks()).rungs

    assert [rung.cascade.certificate is not None for rung in rungs] == certified


@pytest.mark.parametrize(("count", "rungs", "attempts"), [(0, 0, 0), (1, 0, 0), (2, 2, 1)])
def test_a_ladder_is_tested_only_if_it_has_two_rungs(front, held_out, count, rungs, attempts):
    ladder = certify_ladder(front, [gated(0.9), gated(0.8)][:count], held_out, 0.25, Looks())

    assert (len(ladder.rungs), len(ladder.looks.questions)) == (rungs, attempts)


def test_a_ladder_is_another_attempt_than_an_ordinary_test_of_its_cascades(front, held_out):
    cascades = [gated(0.9), gated(0.8)]
    ordinary = attempt_fingerprint(cascades, held_out, Guarantee.from_front(front))

    assert ladder_attempt(front, cascades, held_out) != ordinary


# --- The choice for a load ---

LOAD = LoadCurve(np.array([100.0, 70, 10, 20]), 60.0)


def rung(threshold, escalated, *bounds):
    """Return a rung. Within its limits, it has a certificate for 5%."""
    certificate = report_case.plan().cascade.certificate if max(bounds) <= 1 else None
    cascade = gated(threshold, gate("first", 0.99)).model_copy(update={"certificate": certificate})
    return Rung(cascade=cascade, escalated=escalated, accuracy=0.5 + escalated / 2, bounds=bounds)


def pairs(*rungs, load=LOAD, strict_bar=None):
    return borderline_cascades(Ladder(rungs=rungs, peak_epsilon=0.15, looks=Looks()), load, strict_bar)


@pytest.mark.parametrize(
    ("bound", "strict_bar", "expected"),
    [(0.5, None, [0.8]), (0.75, None, [0.9]), (0.5, 0.9, [0.9]), (0.75, 0.8, [0.8]), (0.9, 0.8, [])],
)
def test_the_strict_rung_is_the_written_one_or_has_the_most_credit_for_its_need(bound, strict_bar, expected):
    """The first rung needs 5/8 and has 3/4. The second needs 1/2, and has 5/7, 5/9 or 1/3."""
    rungs = rung(0.9, 0.5, 0.4), rung(0.8, 0.4, bound), rung(0.7, 0.3, 1.2)

    assert bars(pairs(*rungs, strict_bar=strict_bar)) == expected


@pytest.mark.parametrize(
    ("escalated", "bound", "count"),
    [(0.25, 1.0, 0), (0.25, 1.01, 1), (0.25, 1.5, 1), (0.25, 1.51, 0), (0.5, 1.1, 0), (0.6, 1.1, 0)],
)
def test_a_loose_rung_exceeds_the_limit_escalates_less_and_is_covered_by_the_credit(escalated, bound, count):
    """Half of the borderline queries exceed the planned load, and the bound 1.5 affords exactly half."""
    load = LoadCurve(np.array([100.0, 50, 25, 25]), 60.0)

    assert len(pairs(rung(0.9, 0.5, 0.5), rung(0.7, escalated, bound), load=load)) == count


def test_a_pair_states_its_overall_bound_and_the_credit_of_its_tightest_limit():
    (cascade,) = pairs(rung(0.9, 0.5, 0.7, 0.1), rung(0.7, 0.2, 0.6, 1.3))

    expected = {"bar": 0.7, "credit": 0.75, "peak_epsilon": 0.15, "peak_upper_bound": 0.035, "share": 0.3}
    assert cascade.borderline.model_dump() == pytest.approx(expected | {"accuracy": 0.25 * 0.75 + 0.75 * 0.6})


def test_a_loose_rung_exactly_at_its_limit_needs_no_credit():
    assert affordable_credit(rung(0.9, 0.5, 1.0), rung(0.7, 0.3, 1.0)) == 1


def test_many_pairs_are_thinned_to_a_few_that_include_both_ends():
    loose = [rung(0.8 - step / 100, 0.4 - step / 100, 1.01) for step in range(2 * MAX_CHOICES - 1)]

    choices = pairs(rung(0.9, 0.5, 0.1), *loose)

    assert [cascade.borderline.bar for cascade in choices] == bars(each.cascade for each in loose[::2])
