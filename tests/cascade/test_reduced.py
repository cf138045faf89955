"""Reduced cascades: their structure, their certificates, and the error budget that they use."""

from dataclasses import replace

import numpy as np
import pytest

import coe
from coe.cascade.certificates import verify_certificate
from coe.cascade.certify import certify_all
from coe.cascade.evaluate import route
from coe.cascade.reduced import ReducedCascades, reduced_path
from coe.cascade.space import Space
from coe.types import Cascade, Looks, Tier
from tests.support import factories

COSTS = {"small": 1.0, "other": 1.2, "middle": 1.5, "large": 30.0}
TABLE = factories.table(n=8000, seed=3)
CALIBRATION = TABLE.split("calibration")
UNANIMOUS = factories.cascade(rule="vote")
POOLED = Cascade(
    tiers=(
        Tier(members=("small",), rule="pool:1", threshold=0.8),
        Tier(members=("middle",), rule="pool:0.7,0.5", threshold=0.8, carry=1),
        Tier(members=("large",), rule="pool:0.9,0.2,0.1", carry=2),
    )
)


def escalated(cascade, table=CALIBRATION):
    return float((route(cascade, table).tier == len(cascade.tiers) - 1).mean())


@pytest.fixture(scope="module")
def front():
    return coe.search(TABLE, COSTS, "large", 0.02, space=Space(rules=("vote",)))


@pytest.fixture(scope="module")
def ensemble(front):
    return next(cascade for cascade in certify_all(front, TABLE) if len(cascade.tiers[0].members) > 1)


def test_the_other_voters_must_agree_and_be_confident():
    path = reduced_path(UNANIMOUS, ["other"], CALIBRATION)

    assert {(step.tiers[0].members, step.tiers[0].rule, step.tiers[0].quorum) for step in path} == {
        (("middle", "small"), "both", 2)
    }
    shares = [escalated(step) for step in path]
    assert shares == sorted(shares, reverse=True)
    assert shares[0] > 0.9
    assert shares[-1] == pytest.approx(escalated(UNANIMOUS), abs=0.002)


@pytest.mark.parametrize(
    ("without", "expected"),
    [
        ("small", [(("middle",), "pool:0.7", 0), (("large",), "pool:0.9,0.2", 1)]),
        ("middle", [(("small",), "pool:1", 0), (("large",), "pool:0.9,0.1", 1)]),
    ],
)
def test_a_pooled_sequence_loses_a_tier_and_its_weight(without, expected):
    *_, loosest = reduced_path(POOLED, [without], CALIBRATION)
    assert [(tier.members, tier.rule, tier.carry) for tier in loosest.tiers] == expected


def test_without_probabilities_only_the_quorum_can_be_stricter():
    votes_only = factories.table(n=400, probs=False)

    (step,) = reduced_path(factories.cascade(rule="vote", quorum=2), ["small"], votes_only)
    assert step.tiers[0] == Tier(members=("middle", "other"), quorum=2)
    assert reduced_path(factories.cascade(("middle", "other"), rule="vote"), ["other"], votes_only) == []


def test_the_last_tier_cannot_be_absent():
    assert reduced_path(UNANIMOUS, ["large"], CALIBRATION) == []


def test_each_voter_gets_a_certificate_for_the_same_guarantee(front, ensemble):
    reduced_cascades = ReducedCascades(front, TABLE)
    for voter in ensemble.tiers[0].members:
        reduced = reduced_cascades.certify(ensemble, [voter])

        certificate = verify_certificate(reduced, TABLE)
        assert voter not in reduced.members
        assert (certificate.epsilon, certificate.delta) == (0.02, 0.05)
        assert certificate.looks == ensemble.certificate.looks
        assert escalated(reduced) < 0.6


def test_the_level_is_divided_among_the_lineups_with_the_voter(front, ensemble):
    voter = ensemble.tiers[0].members[0]
    points = [point.cascade for point in (*front.candidates, *front.path) if voter in point.cascade.members]
    lineups = {tuple((tier.members, tier.carry) for tier in cascade.tiers) for cascade in points}

    reduced = ReducedCascades(front, TABLE).certify(ensemble, [voter])

    assert len(lineups) > 1
    assert reduced.certificate.level == pytest.approx(0.05 * 0.7 / len(lineups))


def test_a_second_attempt_on_the_same_rows_gets_a_lower_level(front, ensemble):
    again = next(c for c in certify_all(front, TABLE, Looks(questions=("x",))) if c.members == ensemble.members)
    voter = ensemble.members[:1]

    first = ReducedCascades(front, TABLE).certify(ensemble, voter)
    second = ReducedCascades(front, TABLE).certify(again, voter)

    assert second.certificate.level == pytest.approx(first.certificate.level / 7)


def test_voters_that_are_confidently_wrong_on_new_rows_are_not_certified(front, ensemble):
    absent, *others = ensemble.tiers[0].members
    columns = TABLE.columns(others)
    is_new = TABLE.splits == "certification"
    probs = TABLE.probs.copy()
    probs[np.ix_(is_new, columns)] = np.roll(probs[np.ix_(is_new, columns)], 1, axis=2)
    misled = replace(TABLE, probs=probs, answers=probs.argmax(axis=2))

    assert ReducedCascades(front, misled).certify(ensemble, [absent]) is None


def test_without_the_whole_first_tier_the_reference_model_remains(front, ensemble):
    early = [member for member in ensemble.members if member != "large"]
    assert ReducedCascades(front, TABLE).certify(ensemble, early).members == ("large",)
