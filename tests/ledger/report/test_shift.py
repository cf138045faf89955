"""The profile of the certification rows, and the test of live counts against it."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest
from scipy.stats import binomtest

from coe.cascade.answer_profile import MAX_CLASS_SIGNALS, PROFILE_DELTA, answer_profile
from coe.cascade.evaluate import route
from coe.ledger.report.sums.shift import BLOCK_S, MIN_BLOCKS, ShiftMonitor
from coe.types import Cascade, Tier
from coe.types.shift import AnswerProfile, ExpectedShare, ShiftCounts
from coe.types.tables import PredictionTable
from tests.support import factories

ALONE = Cascade(tiers=(Tier(members=("small",)),))
VOTERS = ("small", "middle", "other")
ESCALATION = ExpectedShare(kind="escalation", share=0.2, low=0.18, high=0.22)


def before_large(tier: Tier) -> Cascade:
    return Cascade(tiers=(tier, Tier(members=("large",))))


def of_kind(profile: AnswerProfile, kind: str) -> list[ExpectedShare]:
    return [expected for expected in profile.shares if expected.kind == kind]


def test_bounds_of_independent_rows_are_those_of_clopper_and_pearson() -> None:
    table = factories.table()
    cascade = before_large(Tier(members=VOTERS, quorum=3))
    profile = answer_profile(cascade, table)

    escalated = int((route(cascade, table).tier == 1).sum())
    interval = binomtest(escalated, len(table)).proportion_ci(1 - PROFILE_DELTA / len(profile.shares))
    (expected,) = of_kind(profile, "escalation")
    assert (expected.low, expected.high) == pytest.approx(interval, abs=2e-5)
    assert sum(entry.share for entry in of_kind(profile, "class")) == pytest.approx(1 - expected.share, abs=1e-4)


def test_copies_of_a_row_in_one_group_do_not_narrow_the_bounds() -> None:
    table = factories.table(200)
    rows = np.repeat(np.arange(200), 10)
    copies = PredictionTable(
        members=table.members,
        classes=table.classes,
        items=np.arange(len(rows)).astype(str),
        labels=table.labels[rows],
        splits=table.splits[rows],
        answers=table.answers[rows],
        probs=table.probs[rows],
        groups=rows.astype(str),
    )

    grouped = of_kind(answer_profile(ALONE, copies), "class")
    for alone, in_groups in zip(of_kind(answer_profile(ALONE, table), "class"), grouped, strict=True):
        assert (in_groups.low, in_groups.high) == pytest.approx((alone.low, alone.high), abs=0.002)


def test_shares_follow_the_stated_prevalence() -> None:
    table = replace(factories.table(classes=2), prevalence={"class-0": 0.95, "class-1": 0.05})
    first, _ = of_kind(answer_profile(Cascade(tiers=(Tier(members=("large",)),)), table), "class")
    assert first.share > 0.85


def test_many_classes_are_joined_into_ranges_that_cover_all() -> None:
    ranges = [entry.classes for entry in of_kind(answer_profile(ALONE, factories.table(classes=77)), "class")]
    assert len(ranges) == MAX_CLASS_SIGNALS
    assert [index for first, last in ranges for index in range(first, last + 1)] == list(range(77))


@pytest.mark.parametrize(
    ("tier", "voters"),
    [
        pytest.param(Tier(members=VOTERS, quorum=3), 3, id="all-agree"),
        pytest.param(Tier(members=VOTERS, quorum=2), 0, id="any-two-may-answer"),
        pytest.param(Tier(members=VOTERS, quorum=2, dispatch="staged"), 1, id="in-turn"),
    ],
)
def test_confidence_uses_only_votes_that_a_router_waits_for(tier: Tier, voters: int) -> None:
    profile = answer_profile(before_large(tier), factories.table())
    assert profile.confidence_voters == voters
    assert bool(of_kind(profile, "confidence")) == bool(voters)


def test_models_without_probabilities_have_only_classes() -> None:
    assert {entry.kind for entry in answer_profile(ALONE, factories.table(probs=False)).shares} == {"class"}


def test_bounds_allow_for_rounding_if_many_rows_have_one_confidence() -> None:
    table = factories.table(classes=2)
    probs = np.where(table.probs > 0.5, 0.8, 0.2).astype(np.float32)
    (expected,) = of_kind(answer_profile(ALONE, replace(table, probs=probs)), "confidence")
    assert (expected.low, expected.high) == (0, 1)


class Traffic:
    """Sends blocks of 1,000 queries to the monitor of a profile with one signal."""

    def __init__(self, expected: ExpectedShare = ESCALATION) -> None:
        self.monitor = ShiftMonitor(AnswerProfile(rows=2000, confidence_voters=0, shares=(expected,)), ("a", "b"), 0.0)
        self.now_s = 0.0
        self._rng = np.random.default_rng(0)

    def fires(self, share: float, blocks: int, unknown: int = 0) -> bool:
        """Return whether the alert is firing after any of these blocks."""
        has_fired = False
        for hits in self._rng.binomial(1000 - unknown, share, blocks).tolist():
            self.now_s += BLOCK_S
            self.monitor.add(ShiftCounts(1000 - unknown, unknown, [hits]), self.now_s)
            has_fired |= self.monitor.status.since_s is not None
        return has_fired


@pytest.mark.parametrize("share", [ESCALATION.low, ESCALATION.high])
def test_a_share_at_the_edge_of_its_bounds_raises_no_alert(share: float) -> None:
    assert not Traffic().fires(share, blocks=5000)


@pytest.mark.parametrize("share", [0.03, 0.4])
def test_a_shift_in_either_direction_fires_after_a_healthy_period_and_clears(share: float) -> None:
    traffic = Traffic()
    assert not traffic.fires(0.2, blocks=1000)
    assert traffic.fires(share, blocks=12)
    assert traffic.monitor.status.signals == ("escalation",)
    assert "instead of 20.0%" in traffic.monitor.status.says

    traffic.fires(share, blocks=500)
    since_s = traffic.monitor.status.since_s
    traffic.fires(0.2, blocks=40)
    assert traffic.monitor.status.since_s is None
    assert traffic.monitor.status.previous[0] == since_s


def test_a_burst_raises_no_alert_however_unusual_it_is() -> None:
    traffic = Traffic()
    assert not traffic.fires(1.0, blocks=MIN_BLOCKS - 1)
    assert traffic.fires(1.0, blocks=1)


def test_queries_without_a_vote_neither_fire_nor_clear_the_alert() -> None:
    # All that should have escalated lacked a vote, so none of the others does.
    assert not Traffic(ExpectedShare(kind="escalation", share=0.09, low=0.08, high=0.1)).fires(0.0, 500, unknown=90)

    traffic = Traffic()
    assert traffic.fires(0.5, blocks=10)
    traffic.fires(0.2, blocks=500, unknown=800)
    assert traffic.monitor.status.since_s is not None
