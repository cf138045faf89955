"""Late labels judge a cascade in shadow mode."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Mapping
from typing import Any

import numpy as np
import pytest

from coe.ledger.report.findings.alert_history import alert_times_s
from coe.ledger.report.findings.late_shadow import ShadowTest, shadow_sentences
from coe.ledger.report.findings.shadowed_queries import ShadowedQueries
from coe.ledger.report.types import ShadowAccuracy
from coe.ledger.summing import Tally
from coe.types import Plan
from coe.types.records import Answer, Audit, Auditing, Record
from tests.support import report_case as case

DELTA = 0.05
REFERENCE, CASCADE, NEITHER = 0, 1, 2
"""The classes. The reference model always answers the first, and the cascade the second if it differs."""


def shadow_plan(**workload: Any) -> Plan:
    """Return a plan in shadow mode that may lose five points."""
    plan = case.plan()
    cascade = plan.cascade.model_copy(update={"shadow_of": "large"})
    return plan.model_copy(update={"cascade": cascade, "workload": plan.workload.model_copy(update=workload)})


class Traffic:
    """Shadowed queries, in which each cycle of 100 has these losses, gains, and different wrong answers."""

    def __init__(self, queries: int, losses: int, gains: int, both_wrong: int = 0) -> None:
        cycle = [REFERENCE] * losses + [CASCADE] * gains + [NEITHER] * both_wrong
        places = np.linspace(0, 100, len(cycle), endpoint=False).astype(int).tolist()
        truth_at = dict(zip(places, np.random.default_rng(0).permutation(cycle).tolist(), strict=True))

        self.answers = [Answer(f"q{n}", n, n, 1, REFERENCE, 1.0, False) for n in range(queries)]
        self.audits = [
            Audit(f"q{n}", 0, CASCADE, REFERENCE, n, n, "differs") for n in range(queries) if n % 100 in truth_at
        ]
        self.truth = {f"q{n}": truth_at.get(n % 100, REFERENCE) for n in range(queries)}

    def earliest_labels(self, count: int) -> dict[str, int]:
        return {audit.query_id: self.truth[audit.query_id] for audit in self.audits[:count]}

    def judge(self, labels: Mapping[str, int], **workload: Any) -> ShadowAccuracy:
        queries = counted(labels, [*self.answers, *self.audits])
        return ShadowTest(shadow_plan(**workload), DELTA).accuracy(queries)


def counted(labels: Mapping[str, int], *plans: list[Record], one_in: int = 1) -> ShadowedQueries:
    """Count the records of several plans, of whose answers only some may have a line."""
    queries = ShadowedQueries(labels)
    for records in plans:
        tally = Tally()
        if one_in > 1:
            tally.add(records)

        lines = [record for n, record in enumerate(records) if type(record) is not Answer or n % one_in == 0]
        deque(queries.counted(lines, tally.hours if one_in > 1 else None), maxlen=0)
    return queries


def random_records(start_s: int, queries: int, differing: float, seed: int = 0, threshold: float = 0.1) -> list[Record]:
    """Return a router's records of one query a second, of which the cascade would answer 70% early."""
    records: list[Record] = [Auditing(start_s, 1.0, 1.0, DELTA, threshold)]
    for at_s, draw in enumerate(np.random.default_rng([seed, start_s]).random(queries).tolist(), start_s):
        records.append(Answer(f"q{at_s}", at_s, at_s, 1, REFERENCE, 1.0, False))
        if draw < differing:
            records.append(Audit(f"q{at_s}", 0, CASCADE, REFERENCE, at_s, at_s, "differs"))
        elif draw < 0.7:
            records.append(Audit(f"q{at_s}", 0, REFERENCE, REFERENCE, at_s, at_s, "same"))
    return records


def differing_ids(records: list[Record]) -> list[str]:
    return [record.query_id for record in records if type(record) is Audit and record.outcome == "differs"]


def losses(records: list[Record], count: int | None = None) -> dict[str, int]:
    """Label the earliest differing queries with the reference model's answer."""
    return dict.fromkeys(differing_ids(records)[:count], REFERENCE)


def with_alerts(queries: ShadowedQueries) -> ShadowAccuracy:
    return ShadowTest(shadow_plan(), DELTA, alert_times_s(queries, (), 1.0)).accuracy(queries)


def verdict(shadow: ShadowAccuracy) -> str:
    return next(shadow_sentences(shadow, shadow_plan(), DELTA))


@pytest.mark.parametrize(("losses", "opening"), [(4, "is shown to hold"), (12, "is shown to FAIL"), (8, "needs about")])
def test_complete_labels_give_both_accuracies_and_a_verdict(losses: int, opening: str) -> None:
    traffic = Traffic(2000, losses, gains=2, both_wrong=1)
    shadow = traffic.judge(traffic.truth)
    low, high = shadow.bounds["excess"]

    assert (shadow.cascade_correct, shadow.reference_correct) == (20 * (99 - losses), 20 * 97)
    assert low < (losses - 2) / 100 < high
    assert verdict(shadow).startswith(f"The limit {opening}")


def test_labels_of_only_the_gains_do_not_show_that_the_limit_holds() -> None:
    traffic = Traffic(5000, losses=12, gains=2)
    shadow = traffic.judge({name: label for name, label in traffic.truth.items() if label == CASCADE})

    assert shadow.holds is None
    assert "neither accuracy is known" in " ".join(shadow_sentences(shadow, shadow_plan(), DELTA))


@pytest.mark.parametrize(("queries", "losses"), [(20_000, 6), (20_000, 12), (300, 6)])
def test_about_the_forecast_number_of_labels_gives_a_verdict(queries: int, losses: int) -> None:
    traffic = Traffic(queries, losses, gains=4)
    first = traffic.judge(traffic.earliest_labels(2 * (losses + 4)))
    assert first.more_labels is not None
    assert first.more_queries is not None
    assert (first.more_queries > 0) is (queries == 300)

    def holds_after(share: float) -> bool | None:
        later = Traffic(queries + round(share * first.more_queries), losses, gains=4)
        return later.judge(later.earliest_labels(first.labeled + round(share * first.more_labels))).holds

    assert holds_after(0.7) is None
    assert holds_after(1.2) is (losses == 6)


def test_a_cascade_at_the_limit_gets_no_forecast() -> None:
    traffic = Traffic(1000, losses=7, gains=2)
    assert verdict(traffic.judge(traffic.truth)).startswith("The cascade is too close to the limit")


def test_labels_do_not_excuse_differing_answers_if_the_limit_is_on_those() -> None:
    traffic = Traffic(3000, losses=0, gains=10)

    assert traffic.judge(traffic.truth).holds is True
    assert traffic.judge(traffic.truth, is_label_free=True).holds is False


def test_fallback_answers_are_left_out() -> None:
    traffic = Traffic(1000, losses=10, gains=0)
    traffic.answers = traffic.answers[:500] + [answer._replace(status="fallback") for answer in traffic.answers[500:]]
    traffic.audits = traffic.audits[:50]
    shadow = traffic.judge(traffic.truth)

    assert (shadow.queries, shadow.differing, shadow.cascade_correct) == (500, 50, 450)


def test_live_queries_get_their_own_accuracy_and_test_queries_count_nowhere() -> None:
    traffic = Traffic(1000, losses=10, gains=0)
    sides = ["reference"] * 600 + ["cascade"] * 300 + ["test"] * 100
    traffic.answers = [answer._replace(side=side) for answer, side in zip(traffic.answers, sides, strict=True)]
    traffic.audits = traffic.audits[:60]
    wrong_live = {f"q{n}": NEITHER for n in range(600, 630)}
    shadow = traffic.judge(traffic.truth | wrong_live)

    assert (shadow.queries, shadow.differing, shadow.cascade_correct) == (600, 60, 540)
    sentences = list(shadow_sentences(shadow, shadow_plan(), DELTA))
    assert "On 300 labeled live queries, the cascade's accuracy is 90.0%." in sentences


def test_a_cascade_that_differs_less_than_the_limit_needs_only_more_traffic() -> None:
    traffic = Traffic(300, losses=3, gains=0)
    shadow = traffic.judge(traffic.truth)
    assert "more shadowed queries, but no more labels" in verdict(shadow)

    assert shadow.more_queries is not None
    assert Traffic(300 + round(1.2 * shadow.more_queries), losses=3, gains=0).judge({}).holds is True


def test_the_queries_of_two_plans_give_the_verdict_of_one_ledger() -> None:
    first = random_records(0, 300, 0.08)
    second = random_records(300, 2700, 0.08)
    labels = losses(first + second)

    assert with_alerts(counted(losses(first), first)).holds is None
    assert with_alerts(counted(labels, second, first)) == with_alerts(counted(labels, first + second))
    assert with_alerts(counted(labels, second, first)).holds is False


def test_a_drift_alert_ends_a_verdict_and_later_labels_give_a_new_one() -> None:
    good = random_records(0, 3000, 0.02)
    bad = random_records(3000, 1000, 0.3)
    assert with_alerts(counted(losses(good), good)).holds is True

    stale = with_alerts(counted(losses(good), good, bad))
    assert stale.holds is None
    assert 3000 < stale.alert_s < 3300
    assert stale.queries == 3999 - stale.alert_s
    assert "more labels to be decided in shadow mode since the drift alert" in verdict(stale)

    assert with_alerts(counted(losses(bad), good, bad)).holds is False


def test_an_alert_that_goes_on_after_an_update_does_not_restart_the_test() -> None:
    first = random_records(0, 1000, 0.3)
    second = random_records(1000, 1000, 0.3)
    (fired_s,) = alert_times_s(counted({}, first), (), 1.0)

    # The hourly sums of each plan show the alert at its end.
    assert alert_times_s(counted({}, first, second), (999.0, 1999.0), 1.0) == [fired_s]


def test_an_alert_of_a_live_plan_ends_the_verdict_of_its_shadow() -> None:
    good = random_records(0, 3000, 0.02)
    queries = counted(losses(good), good)
    shadow = ShadowTest(shadow_plan(), DELTA, alert_times_s(queries, [9000.0], 1.0)).accuracy(queries)

    assert shadow.holds is None
    assert verdict(shadow).startswith("No query has been shadowed since the drift alert")


def test_early_labels_do_not_vouch_for_queries_that_differ_more_without_an_alert() -> None:
    good = random_records(0, 3000, 0.02, threshold=0.9)
    bad = random_records(3000, 3000, 0.3, threshold=0.9)
    shadow = with_alerts(counted(losses(good), good, bad))

    assert (shadow.alert_s, shadow.holds) == (None, None)


def test_each_restart_widens_the_interval() -> None:
    records = random_records(10, 1000, 0.05)
    queries = counted(losses(records), records)
    tests = [ShadowTest(shadow_plan(), DELTA, *restarts) for restarts in ((), ([0.0],), ([0.0], 3))]
    widths = [np.ptp(test.accuracy(queries).bounds["excess"]) for test in tests]

    assert widths[0] < widths[1] < widths[2]


def test_a_sampled_ledger_gives_nearly_the_bounds_of_a_complete_one() -> None:
    records = random_records(0, 9000, 0.08)
    labels = losses(records, 400)
    complete = with_alerts(counted(labels, records))
    sampled = with_alerts(counted(labels, records, one_in=101))

    assert (sampled.queries, sampled.labeled_differing, sampled.holds) == (9000, 400, False)
    assert sampled.bounds["excess"] == pytest.approx(complete.bounds["excess"], abs=0.002)


def test_the_queries_of_expired_lines_do_not_count_as_ties() -> None:
    records = random_records(0, 7200, 0.08)
    tally = Tally()
    tally.add(records)

    queries = ShadowedQueries({})
    kept = [record for record in records if type(record) is Audit and record.done_s >= 3600]
    deque(queries.counted(kept, tally.hours), maxlen=0)
    assert queries.kinds_between(-math.inf, math.inf).total() == 3600


@pytest.mark.parametrize("runs", [pytest.param(4, marks=pytest.mark.slow), pytest.param(60, marks=pytest.mark.long)])
@pytest.mark.parametrize("one_in", [1, 101])
def test_repeated_looks_at_a_cascade_on_its_limit_rarely_give_a_verdict(one_in: int, runs: int) -> None:
    """Either verdict is wrong here, and the alert restarts the test in most runs."""
    wrong = 0
    for seed in range(runs):
        plans = [random_records(start_s, 400, 0.05, seed, threshold=0.025) for start_s in range(0, 4000, 400)]
        verdicts = set()
        for seen in range(1, len(plans) + 1):
            labels = losses([record for records in plans[:seen] for record in records], 15 * seen)
            verdicts.add(with_alerts(counted(labels, *plans[:seen], one_in=one_in)).holds)
        wrong += verdicts != {None}

    assert wrong <= DELTA * runs
