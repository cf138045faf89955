"""Certificates that cover other precisions and devices, against a search of all mixes and against known risks."""

from bisect import bisect_left
from dataclasses import replace
from functools import partial
from itertools import product

import numpy as np
import pytest

import coe
from coe.cascade.accuracy_bounds import bound_all, with_ladder
from coe.cascade.borderline import certify_ladder, ladder_cascades
from coe.cascade.certificates import verify_certificate
from coe.cascade.certify import certify_all
from coe.cascade.reduced import ReducedCascades
from coe.cascade.rounding import Rerun, Rounding
from coe.errors import InvalidInput
from coe.types import MISSING_VOTE, Cascade, Looks, Tier
from tests.support import factories

MEMBERS = ("a", "b", "c", "d", "large")
ACCURACY = {"a": 0.8, "b": 0.8, "c": 0.85, "d": 0.85, "small": 0.85, "large": 0.95}


def noisy(sample, member, scale, seed=0, **facts):
    """Return a rerun whose logits have some noise."""
    probs = sample.outputs([member]).probs[:, 0]
    probs = probs * np.exp(np.random.default_rng(seed).normal(scale=scale, size=probs.shape))
    probs = (probs / probs.sum(axis=1, keepdims=True)).astype(np.float32)
    return Rerun(member, probs.argmax(axis=1), probs, **(facts or {"precision": "float16"}))


def wrong_on(sample, member, rows, **facts):
    """Return a rerun that is sure of a wrong answer on some rows."""
    outputs = sample.outputs([member])
    answers, probs = outputs.answers[:, 0].copy(), outputs.probs[:, 0].copy()
    answers[rows] = (sample.labels[rows] + 1) % len(sample.classes)
    probs[rows] = np.eye(len(sample.classes))[answers[rows]]
    return Rerun(member, answers, probs, **(facts or {"precision": "float16"}))


def with_reruns(sample, reruns):
    answers, probs = sample.answers.copy(), sample.probs.copy()
    for rerun in filter(None, reruns):
        column = sample.members.index(rerun.member)
        answers[:, column], probs[:, column] = rerun.answers, rerun.probs
    return replace(sample, answers=answers, probs=probs)


@pytest.mark.parametrize(("dispatch", "carry", "last_carry"), list(product(["parallel", "staged"], [0, 1], [0, 1])))
def test_a_row_is_unreliable_exactly_if_some_mix_changes_its_answer(dispatch, carry, last_carry):
    sample = factories.table(600, MEMBERS, accuracy=ACCURACY)
    first = Tier(members=("a", "b", "c"), quorum=3, dispatch=dispatch)
    second = Tier(members=("d",), rule="mean", threshold=0.6, carry=carry)
    cascade = Cascade(tiers=(first, second, Tier(members=("large",), rule="mean", carry=last_carry)))
    reruns = [noisy(sample, member, 0.3, seed) for seed, member in enumerate(["a", "a", "c", "d", "large"])]

    choices = [[None, *(rerun for rerun in reruns if rerun.member == member)] for member in MEMBERS]
    answers = np.array([coe.route(cascade, with_reruns(sample, mix)).answer for mix in product(*choices)])
    is_reliable = (answers == answers[0]).all(axis=0)

    assert 0.5 < is_reliable.mean() < 1
    assert Rounding(tuple(reruns)).reliable_answers(cascade, sample).tolist() == (
        np.where(is_reliable, answers[0], MISSING_VOTE).tolist()
    )


@pytest.fixture(scope="module")
def table():
    return factories.table(4000, ("small", "large"), accuracy=ACCURACY)


@pytest.fixture(scope="module")
def sample(table):
    return table.split("certification")


@pytest.fixture(scope="module")
def front(table):
    return coe.search(table, {"small": 1, "large": 20}, "large", max_loss=0.04)


def test_rounding_that_changes_nothing_costs_no_cascade_and_no_error_budget(front, table, sample):
    plain = certify_all(front, table)
    rounded = certify_all(front, table, rounding=Rounding((noisy(sample, "small", 0), noisy(sample, "large", 0))))

    assert len(plain) > 1
    assert [cascade.tiers for cascade in rounded] == [cascade.tiers for cascade in plain]
    for before, after in zip(plain[:-1], rounded, strict=False):
        assert after.certificate.model_copy(update={"precisions": None}) == before.certificate
    assert all(set(cascade.certificate.precisions) == set(cascade.members) for cascade in rounded)


def test_the_rounded_reference_is_tested_against_itself_as_it_is(front, table, sample):
    right = np.flatnonzero(sample.answers[:, 1] == sample.labels)

    *_, alone = certify_all(front, table, rounding=Rounding((wrong_on(sample, "large", right[:5]),)))

    assert (alone.members, alone.certificate.losses) == (("large",), 5)
    assert 0.005 < alone.certificate.upper_bound <= 0.04
    assert verify_certificate(alone, table).precisions == {"large": "float16"}

    forged = alone.certificate.model_copy(update={"losses": 100})
    with pytest.raises(InvalidInput, match="must support a loss"):
        verify_certificate(alone.model_copy(update={"certificate": forged}))


@pytest.mark.parametrize("harmed", ["small", "large"])
def test_harmful_rounding_leaves_certificates_without_it(front, table, sample, harmed):
    certified = certify_all(front, table, rounding=Rounding((wrong_on(sample, harmed, slice(150)),)))

    assert len(certified) > 1
    assert not any(cascade.certificate.precisions for cascade in certified)


@pytest.mark.parametrize("wrong_rows", [0, 20, 60, 150])
def test_only_a_failed_test_of_the_rounded_reference_spends_an_attempt(front, table, sample, wrong_rows):
    rounding = Rounding((wrong_on(sample, "large", slice(wrong_rows)),))

    first = certify_all(front, table, rounding=rounding)
    certificate = first[-1].certificate

    assert len(certificate.looks.questions) == (1 if wrong_rows <= 20 else 2)
    assert bool(certificate.precisions) == (wrong_rows <= 20)
    assert certify_all(front, table, certificate.looks, rounding) == first


def test_a_later_attempt_leaves_the_rounded_reference_its_level(front, table, sample):
    rounding = Rounding((wrong_on(sample, "large", slice(5)),))
    first = certify_all(front, table, rounding=rounding)[-1].certificate

    again = certify_all(front, table, first.looks.asking("another search"), rounding)[-1].certificate

    assert again.level == first.level == pytest.approx(0.1 * front.delta)


@pytest.mark.parametrize("harmed", ["small", "large"])
def test_rounding_never_takes_the_last_certificate(front, table, sample, harmed):
    rounding = Rounding((wrong_on(sample, harmed, slice(150)),))

    def has_cascade(limit_per_10k, rounding):
        stricter = front.model_copy(update={"epsilon": limit_per_10k / 10_000})
        return len(certify_all(stricter, table, rounding=rounding)) > 1

    tightest = bisect_left(range(400), True, lo=1, key=partial(has_cascade, rounding=Rounding()))

    assert 1 < tightest < 400
    assert has_cascade(tightest, rounding)


def test_the_outputs_of_a_gpu_count_in_every_precision(front, table, sample):
    (alone,) = certify_all(front, table, rounding=Rounding((wrong_on(sample, "small", slice(150), gpu="T4"),)))

    assert alone.members == ("large",)


def test_a_reference_with_too_few_rows_for_its_own_test_stays_as_it_is():
    table = factories.table(400, ("small", "large"), accuracy=ACCURACY)
    front = coe.search(table, {"small": 1, "large": 20}, "large", max_loss=0.01)

    (alone,) = certify_all(front, table, rounding=Rounding((noisy(table.split("certification"), "large", 0),)))

    assert alone.certificate.precisions is None


@pytest.mark.slow
def test_a_rounding_just_beyond_the_limit_is_rarely_certified(table, sample):
    front = coe.search(table.only(["large"]), {"large": 20}, "large", max_loss=0.02, claim="disagreement")
    rng = np.random.default_rng(0)

    def is_certified(rate):
        rerun = noisy(sample, "large", 0)
        answers = np.where(rng.random(len(sample)) < rate, (rerun.answers + 1) % 5, rerun.answers)
        rounding = Rounding((replace(rerun, answers=answers, probs=np.eye(5, dtype=np.float32)[answers]),))
        return bool(certify_all(front, table, rounding=rounding)[-1].certificate.precisions)

    assert np.mean([is_certified(0.0201) for _ in range(200)]) <= front.delta
    assert all(is_certified(0.001) for _ in range(10))


def test_the_bounds_for_a_budget_cover_rounding(front, table, sample):
    ladder = with_ladder(front, [front.points])
    rounding = Rounding((wrong_on(sample, "large", slice(50)),))

    plain, rounded = bound_all(ladder, table)[-1], bound_all(ladder, table, rounding=rounding)[-1]

    assert rounded.certificate.precisions == {"large": "float16"}
    assert rounded.certificate.losses > plain.certificate.losses


@pytest.mark.slow
def test_the_thresholds_for_a_peak_cover_rounding(front, table, sample):
    rungs = ladder_cascades(front, table, 0.1)
    rounding = Rounding((wrong_on(sample, "small", slice(10)),))

    plain, rounded = (certify_ladder(front, rungs, table, 0.1, Looks(), each) for each in (Rounding(), rounding))

    assert rounded.rungs[0].bounds[0] > plain.rungs[0].bounds[0]
    assert rounded.rungs[0].cascade.certificate.precisions == {"small": "float16"}


def test_a_cascade_without_its_voter_covers_the_rounding_of_the_reference(front, table, sample):
    cascade = next(cascade for cascade in certify_all(front, table) if len(cascade.tiers) == 2)

    def without_voter(wrong_rows):
        rounding = Rounding((wrong_on(sample, "large", slice(wrong_rows)),))
        return ReducedCascades(front, table, rounding).certify(cascade, ["small"])

    assert without_voter(3).certificate.precisions == {"large": "float16"}
    assert without_voter(100) is None
