"""Audits without a router: the budget, the alert threshold, and bounds computed from a ledger."""

from __future__ import annotations

import math
from dataclasses import replace

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coe.errors import InvalidInput
from coe.ledger.report.sums.audits import Audited, AuditSums, audited
from coe.router.audits import (
    AuditBudget,
    AuditSampler,
    alert_threshold,
    certified_rate,
    measured_threshold,
    usd_per_audit,
)
from coe.types import Audits, Cascade, Claim, Tier
from coe.types.records import Answer, Audit, Auditing, BatchRun, Record
from tests.support import factories
from tests.support import report_case as case

AUDITS = Audits(share=0.5, usd_per_hour=1.0, alarm_above=0.05)
CASCADE = case.plan().cascade


def with_claim(claim: Claim, cascade: Cascade = CASCADE) -> Cascade:
    certificate = cascade.certificate
    assert certificate is not None
    return cascade.model_copy(update={"certificate": certificate.model_copy(update={"claim": claim})})


@pytest.mark.parametrize("tighten", [False, True])
def test_the_threshold_is_valid_even_if_every_certification_row_differs(tighten: bool) -> None:
    table = factories.table(n=40, members=("small", "other", "large"), classes=2, probs=False)
    table = replace(table, answers=np.tile([0, 0, 1], (len(table), 1)))
    cascade = factories.cascade(["small", "other"], rule="vote")

    threshold = measured_threshold(cascade, table, 0.05, tighten=tighten)

    assert Audits(share=0.1, usd_per_hour=1.0, alarm_above=threshold).alarm_above == 0.99


# --- Money ------------------------------------------------------------------------------------------------------------


@given(
    st.floats(0.01, 100),
    st.floats(1e-6, 1),
    st.lists(st.tuples(st.floats(0, 2000), st.floats(0.1, 3)), min_size=1, max_size=80),
)
def test_reservations_never_exceed_the_budget(budget: float, part: float, steps: list[tuple[float, float]]) -> None:
    each = part * budget
    money, now_s, reserved = AuditBudget(budget, each, 0.0), 0.0, list[tuple[float, float]]()
    for gap_s, factor in steps:
        now_s += gap_s
        while len(reserved) < 500 and money.reserve(factor * each, now_s):
            reserved.append((now_s, factor * each))
    for start_s, _ in reserved:
        assert sum(usd for at_s, usd in reserved if at_s <= start_s) <= budget * start_s / 3600 * (1 + 1e-6) + 1e-12
        hour = sum(usd for at_s, usd in reserved if start_s <= at_s <= start_s + 3600)
        assert hour <= (budget + money.capacity_usd) * (1 + 1e-6)


@pytest.mark.parametrize("each", [0.001, 0.4], ids=["cheap", "nearly half an hour's money"])
def test_whole_budget_can_be_spent(each: float) -> None:
    money = AuditBudget(1.0, each, 0.0)
    paid = sum(money.reserve(each, float(second)) for second in np.arange(0, 36_000, 0.5))
    assert 10.0 - 2 * each < paid * each <= 10.0


def test_debt_blocks_reservations_until_paid_off() -> None:
    money = AuditBudget(3600.0, 1.0, 0.0)  # a dollar per second
    assert money.reserve(1.0, 1.0)
    money.settle(1.0, 100.0)
    assert not money.reserve(1.0, 100.5)
    assert money.reserve(1.0, 101.5)


def test_planned_audit_cost_is_busy_time_times_price() -> None:
    """large: 0.8 s of an accelerator at 3.60 dollars per hour."""
    assert usd_per_audit(case.plan()) == pytest.approx(0.8 * 3.6 / 3600)


def test_audit_call_is_charged_at_its_real_cost() -> None:
    sampler = AuditSampler(
        AUDITS.model_copy(update={"usd_per_hour": 0.0016}), case.plan(), np.random.default_rng(0), 0.0
    )
    assert not sampler.try_reserve(0.0)
    assert sampler.try_reserve(1801.0)
    sampler.charge(BatchRun(1, "large", "a100-node", 1.0, 1, 0.0, 1.6, audit=True))  # twice as long as planned
    sampler.release(1)
    assert not sampler.try_reserve(5399.0), "0.0016 an hour comes in, it owes 0.0008, and the next costs 0.0008"
    assert sampler.try_reserve(5402.0)


def test_sampler_draws_the_configured_share() -> None:
    sampler = AuditSampler(AUDITS.model_copy(update={"share": 0.1}), case.plan(), np.random.default_rng(1), 0.0)
    chosen = sum(sampler.draw() for _ in range(20_000))
    assert chosen == pytest.approx(2000, abs=5 * math.sqrt(20_000 * 0.09))


# --- The alert threshold ----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("claim", ["excess", "loss", "disagreement"])
def test_certified_rate_is_epsilon_if_the_last_tier_is_the_reference(claim: Claim) -> None:
    assert certified_rate(with_claim(claim)) == 0.05


def test_no_certified_rate_unless_the_last_tier_is_the_reference() -> None:
    certificate = CASCADE.certificate
    assert certificate is not None
    other = certificate.model_copy(update={"reference": "middle"})
    assert certified_rate(CASCADE.model_copy(update={"certificate": other})) is None
    carrying = (CASCADE.tiers[0], CASCADE.tiers[1].model_copy(update={"carry": 1}))
    assert certified_rate(CASCADE.model_copy(update={"tiers": carrying})) is None
    assert certified_rate(case.plan(certified=False).cascade) is None


def test_only_a_disagreement_claim_gives_a_default_alert_threshold() -> None:
    silent = AUDITS.model_copy(update={"alarm_above": None})
    assert alert_threshold(AUDITS, CASCADE) == 0.05
    assert alert_threshold(silent, with_claim("disagreement")) == 0.05
    for cascade, why in (
        (with_claim("loss"), "claims loss"),
        (with_claim("excess"), "claims excess"),
        (case.plan(certified=False).cascade, "no certificate"),
    ):
        with pytest.raises(InvalidInput, match=f"alarm_above.*{why}"):
            alert_threshold(silent, cascade)


def test_impossible_audit_settings_are_rejected() -> None:
    plan, rng = case.plan(), np.random.default_rng(0)
    with pytest.raises(InvalidInput, match="usd_per_hour.*one audit per hour.*0.0008"):
        AuditSampler(AUDITS.model_copy(update={"usd_per_hour": 0.0007}), plan, rng, 0.0)
    alone = plan.model_copy(update={"cascade": Cascade(tiers=(Tier(members=("large",)),))})
    with pytest.raises(InvalidInput, match="at least two tiers"):
        AuditSampler(AUDITS, alone, rng, 0.0)


# --- Counted from records ---------------------------------------------------------------------------------------------


def stream(
    rng: np.random.Generator, queries: int, early: float, differs: float, share: float = 1.0, start_s: float = 0.0
) -> list[Record]:
    """Answers one second apart; audits end half a second after theirs."""
    records: list[Record] = []
    for n in range(queries):
        at = start_s + n
        tier = int(rng.random() >= early)
        records.append(Answer(f"q{n}", at, at + 0.1, tier, 0, 1.0, False))
        if tier == 0 and rng.random() < share:
            last = int(rng.random() < differs)
            records.append(Audit(f"q{n}", 0, 0, last, at + 0.1, at + 0.5, "differs" if last else "same"))
    return records


SETTINGS = Auditing(0.0, 1.0, 1.0, 0.05, 0.05)


def counted(records: list[Record], cascade: Cascade = CASCADE) -> Audited:
    found = audited(cascade, records, 0.5)
    assert found is not None
    return found


def test_no_audit_figures_without_a_settings_record() -> None:
    assert audited(CASCADE, stream(np.random.default_rng(0), 10, 0.5, 0.5), 0.0) is None
    assert counted([SETTINGS]).says.startswith("No early answers have been audited yet. Not monitored: accuracy")


def test_audit_counts_match_the_records() -> None:
    records = stream(np.random.default_rng(2), 500, 0.7, 0.1, share=0.5)
    others: list[Record] = [
        Audit("x", 0, 0, -1, 600.0, 601.0, outcome) for outcome in ("failed", "unpaid", "unpaid", "busy", "dropped")
    ]
    fallback: list[Record] = [
        Answer("f", 1.0, 2.0, 0, 0, 1.0, True, "fallback"),
        Answer("g", 1.0, 2.0, -1, -1, 0.0, True, "failed"),
    ]
    found = counted([SETTINGS, *records, *others, *fallback])
    answers = [r for r in records if isinstance(r, Answer)]
    looked = [r for r in records if isinstance(r, Audit)]
    differing = sum(r.last != r.answer for r in looked)
    early = sum(r.tier == 0 for r in answers) / len(answers)
    assert (found.observed, found.differing, found.failed, found.skipped) == (len(looked), differing, 1, 4)
    assert found.chosen == len(looked) + 5
    assert found.early == early
    assert found.rate == pytest.approx(early * differing / len(looked))
    assert 0 <= found.low <= found.rate <= found.high <= 1
    assert found.usd == 0.5


@pytest.mark.slow
@given(st.randoms(use_true_random=False))
@settings(max_examples=10)
def test_audit_figures_do_not_depend_on_record_order(rng: object) -> None:
    records = [SETTINGS, *stream(np.random.default_rng(3), 200, 0.7, 0.1)]
    shuffled = list(records)
    rng.shuffle(shuffled)  # type: ignore[attr-defined]
    assert counted(shuffled) == counted(records)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("differs", "verdict"), [(0.0, "kept"), (0.071, "open"), (0.2, "drift")], ids=["well below", "at it", "far above"]
)
def test_verdict_follows_the_rate_of_differing_answers(differs: float, verdict: str) -> None:
    """The threshold is 5% of all queries. With 70% answered early, that is 7.1% of the early answers."""
    found = counted([SETTINGS, *stream(np.random.default_rng(4), 800, 0.7, differs)], with_claim("disagreement"))
    assert found.verdict == verdict
    assert found.is_broken == (verdict == "drift")
    assert (found.drift_since_s is not None) == (verdict == "drift")
    assert ("does not hold" in found.says) == (verdict == "drift")


def test_drift_does_not_refute_a_loss_claim() -> None:
    """If both answers are wrong and differ, nothing is lost; so differing answers alone do not contradict the claim."""
    found = counted([SETTINGS, *stream(np.random.default_rng(4), 800, 0.7, 0.2)], with_claim("loss"))
    assert found.verdict == "drift"
    assert not found.is_broken


@pytest.mark.slow
def test_drift_keeps_the_time_of_its_detection_until_it_ends() -> None:
    rng = np.random.default_rng(5)
    bad = stream(rng, 400, 0.8, 0.3)
    good = stream(rng, 1000, 0.8, 0.0, start_s=400.0)

    first_s = counted([SETTINGS, *bad[:200]]).drift_since_s
    assert first_s is not None
    assert counted([SETTINGS, *bad, *good[:100]]).drift_since_s == first_s
    assert counted([SETTINGS, *bad, *good]).drift_since_s is None


def test_a_step_in_an_older_ledger_resets_the_audit_evidence() -> None:
    rng = np.random.default_rng(6)
    before = stream(rng, 300, 0.8, 0.3)
    stricter = Auditing(300.0, 1.0, 1.0, 0.05, 0.05, strictness=1)
    after = stream(rng, 100, 0.5, 0.0, start_s=300.5)
    stale = Audit("old", 0, 0, 1, 299.9, 305.0, "differs")  # of an answer that the old gates let through
    found = counted([SETTINGS, *before, stricter, stale, *after])
    assert found.verdict == "kept" or found.verdict == "open"
    assert found.drift_since_s is None
    assert found.strictness == 1
    assert found.differing == 0
    assert "tightened the gates to step 1" in found.says


@pytest.mark.slow
@pytest.mark.parametrize(("early", "differs"), [(0.7, 0.05), (0.3, 0.02)])
def test_lower_bound_ever_exceeds_the_truth_in_at_most_delta_of_streams(early: float, differs: float) -> None:
    truth, runs, delta = early * differs, 60, 0.1
    wrong = 0
    for run in range(runs):
        sums = AuditSums(CASCADE)
        sums.add(Auditing(0.0, 1.0, 1.0, delta, 0.9))
        lows = []
        for number, record in enumerate(stream(np.random.default_rng(run), 250, early, differs, share=0.5)):
            sums.add(record)
            if number % 50 == 0 and (figures := sums.figures(0.0)):
                lows.append(figures.low)
        wrong += max(lows) > truth
    assert wrong <= runs * delta + 3 * math.sqrt(runs * delta * (1 - delta))
