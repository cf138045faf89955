"""Late labels judge a cascade in shadow mode."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import numpy as np
import pytest

from coe.ledger.report.findings.late_shadow import ShadowLabels, shadow_sentences
from coe.ledger.report.types import ShadowAccuracy
from coe.types import Plan
from coe.types.records import Answer, Audit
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
        return ShadowLabels(shadow_plan(**workload), self.audits, self.answers, labels, DELTA).accuracy()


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


def test_fallback_answers_and_audits_without_an_answer_are_left_out() -> None:
    traffic = Traffic(1000, losses=10, gains=0)
    traffic.answers = traffic.answers[:500] + [answer._replace(status="fallback") for answer in traffic.answers[800:]]
    shadow = traffic.judge(traffic.truth)

    assert (shadow.queries, shadow.differing, shadow.cascade_correct) == (500, 50, 450)


def test_live_queries_get_their_own_accuracy_and_test_queries_count_nowhere() -> None:
    traffic = Traffic(1000, losses=10, gains=0)
    sides = ["reference"] * 600 + ["cascade"] * 300 + ["test"] * 100
    traffic.answers = [answer._replace(side=side) for answer, side in zip(traffic.answers, sides, strict=True)]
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
