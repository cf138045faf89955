"""The audits' window and the drift alert."""

from __future__ import annotations

import math

import numpy as np
import pytest

from coe.cascade.change_detection import ChangeDetector, audits_to_detect
from coe.ledger.report.sums.audits import Audited, AuditSums, audited_by_hour
from coe.ledger.report.sums.drift import DriftAlert
from coe.ledger.summing import Tally
from coe.types.cascades import GroupLosses
from coe.types.records import Auditing
from coe.types.sums import AuditWeights
from tests.support import report_case
from tests.support.classifiers import drift

CASCADE = report_case.plan().cascade
SETTINGS = Auditing(0.0, 0.1, 1.0, 0.05, 0.05)


def after_hours(differing_percents: list[int]) -> Audited:
    """Return the figures after hours with 100 audits each."""
    sums = AuditSums(CASCADE)
    sums.add(SETTINGS)
    for hour, differing in enumerate(differing_percents, start=1):
        sums.add_answers(early=1000, last=0)
        sums.add_outcomes({("differs", 1): differing, ("same", 0): 100 - differing}, 3600.0 * hour)

    figures = sums.figures(0.0)
    assert figures is not None
    return figures


@pytest.mark.parametrize("healthy_hours", [50, 2000])
def test_healthy_time_delays_neither_the_alert_nor_the_bounds(healthy_hours: int) -> None:
    healthy = [1] * healthy_hours
    assert after_hours(healthy).verdict == "kept"

    drifted = after_hours(healthy + [20] * 4)
    assert drifted.drift_since_s == drifted.window_start_s == 3600 * (healthy_hours + 2)
    assert SETTINGS.alarm_above < drifted.low < 0.2 < drifted.high
    assert "In the last 200 audits (1970-" in drifted.says
    assert drifted.observed == 100 * (healthy_hours + 4)


def test_bounds_follow_a_rise_that_raises_no_alert() -> None:
    figures = after_hours([0] * 500 + [4] * 40)
    assert figures.drift_since_s is None
    assert figures.low < 0.04 < figures.high


def test_alert_clears_soon_after_a_long_drift() -> None:
    assert after_hours([30] * 1000 + [1] * 20).verdict == "kept"


def test_hourly_sums_keep_the_latest_withheld_percentage() -> None:
    total = Tally()
    for at_s, percent in enumerate([0, 40, 7]):
        flush = Tally(total.auditing)
        flush.add([SETTINGS._replace(at_s=at_s, withheld_percent=percent)])
        total.merge(flush.hours)
        total.auditing = flush.auditing

    figures = audited_by_hour(CASCADE, total.hours, 0.0)
    assert figures is not None
    assert figures.strictness == 7


def test_false_alerts_at_the_limit_are_no_more_frequent_than_stated() -> None:
    detector = ChangeDetector((1.5, 3.0), draws_per_false_alert=50)
    hits = np.random.default_rng(0).random(20_000) < 0.2

    alerts = 0
    evidence = [0.0, 0.0]
    for hit in hits.tolist():
        evidence = detector.evidence_after(evidence, hit, 1, 0.2)
        if detector.is_alert(evidence):
            alerts += 1
            evidence = [0.0, 0.0]

    assert 0 < alerts <= len(hits) / 50


@pytest.mark.parametrize("disagreement", [0.04, 0.2])
def test_forecast_of_the_delay_matches_a_simulation(disagreement: float) -> None:
    rng = np.random.default_rng(0)
    delays = [next(drift.alert_times(DriftAlert([0.0] * 4), disagreement, 10**6, rng)) for _ in range(60)]

    assert audits_to_detect(disagreement, 0.02, drift.EARLY) == pytest.approx(np.mean(delays), rel=0.2)
    assert audits_to_detect(0.02, 0.02, drift.EARLY) == math.inf


def test_audits_are_weighted_by_the_answers_that_they_stand_for() -> None:
    """Nothing differs in the first half. In the second, a fifth differs, and only a tenth of the sample is audited."""
    sums = AuditSums(CASCADE)
    sums.add(SETTINGS._replace(alarm_above=0.5))
    sums.add_answers(early=20_000, last=0)
    sums.add_outcomes({("same", 0): 1000}, 1.0)

    weights = AuditWeights({"same": {0: 9 * 80}, "differs": {1: 9 * 20}, "busy": {-1: -900}}, largest=10)
    sums.add_outcomes({("same", 0): 80, ("differs", 1): 20, ("busy", -1): 900}, 2.0, weights)

    figures = sums.figures(0.0)
    assert figures.rate == pytest.approx(0.1)
    assert figures.low < 0.1 < figures.high < 0.2


@pytest.mark.parametrize("outcome", ["failed", "busy"])
def test_unaudited_answers_end_the_status_kept(outcome: str) -> None:
    sums = AuditSums(CASCADE)
    sums.add(SETTINGS)
    sums.add_answers(early=20_000, last=0)
    sums.add_outcomes({("same", 0): 2000}, 1.0)
    assert sums.figures(0.0).verdict == "kept"

    sums.add_outcomes({(outcome, -1): 500}, 2.0)
    assert sums.figures(0.0).verdict == "open"
    assert sums.figures(0.0).high > 0.2


@pytest.mark.parametrize(("group_rows", "verdict"), [(1, "drift"), (12, "open")])
def test_one_differing_group_is_not_drift(group_rows: int, verdict: str) -> None:
    certificate = CASCADE.certificate.model_copy(update={"groups": GroupLosses(max_rows=group_rows, counts=())})
    sums = AuditSums(CASCADE.model_copy(update={"certificate": certificate}))
    sums.add(SETTINGS._replace(share=1.0))
    sums.add_answers(early=12, last=0)
    sums.add_outcomes({("differs", 1): 12}, 1.0)

    assert sums.figures(0.0).verdict == verdict
