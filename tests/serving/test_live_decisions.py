"""The credit of `at_peak` and the sides of a live share, in the figures of a running service."""

import pytest

from coe.ledger.report.live.view import live_view
from coe.ledger.report.summarise import report_so_far, summarise
from coe.ledger.report.sums.running_totals import RunningTotals
from coe.serving.shared_totals import SharedTotals
from coe.types.plan_parts import PlanCosts
from coe.types.records import Answer, Auditing
from tests.ledger.report.records_case import counted
from tests.serving.live_case import plan_with_credit
from tests.support import report_case as case

T0 = case.EPOCH_S


def answers(count, tier, **marks):
    return [Answer("q", T0, T0 + 0.1, tier, 0, 1.0, False, **marks)] * count


def with_credit():
    borderline = [*answers(4, 0, borderline="answered"), *answers(16, 1, borderline="escalated")]
    return plan_with_credit(), [*answers(55, 0), *answers(25, 1), *borderline]


def with_live_share():
    plan = case.plan()
    cascade = plan.cascade.model_copy(update={"shadow_of": "large", "live_share": 0.4})
    records = [*answers(30, 0, side="cascade"), *answers(10, 1, side="cascade"), *answers(60, 1, side="reference")]
    after = PlanCosts(**{name: getattr(plan, name) for name in PlanCosts.model_fields})
    return plan.model_copy(update={"cascade": cascade, "after_shadow": after}), records


@pytest.mark.parametrize(
    ("scenario", "sentence"),
    [(with_credit, "4 of 20 borderline queries"), (with_live_share, "gave 40 answers (40.0%, 25% escalated")],
)
def test_two_routers_together_show_the_decisions_of_the_ledger(scenario, sentence):
    plan, records = scenario()
    auditing = Auditing(T0, 0.1, 1.0, 0.05, 0.05)

    own = [RunningTotals(plan, T0, 2) for _ in range(2)]
    first, second = shared = [SharedTotals(totals, str(number)) for number, totals in enumerate(own)]
    for number, totals in enumerate(own):
        shared[number].record(auditing)
        for record in records[number::2]:
            totals.add(record, T0 + 1)
        shared[number].publish(T0 + 1)
    request = first.known_of("1")
    first.take("1", request, second.news(request), T0 + 1)

    view = live_view(first.totals, T0 + 2)
    report = summarise(plan, [auditing, *records])
    assert view.decisions == report.decisions == report_so_far(first.totals).decisions
    assert sentence in view.decision_notes[0]
    assert view.decision_notes[0] in report.verdict
    assert view.audits.early == report.audits.early
    assert view.window("all").tiers[0].answers == sum(record.tier == 0 for record in records)


def test_borderline_queries_that_escalate_are_as_planned():
    records = [*answers(55, 0), *answers(25, 1), *answers(20, 1, borderline="escalated")]
    running = counted(records, T0, plan_with_credit())

    gate, last = live_view(running, T0 + 100).window("all").tiers
    assert gate.agreement == pytest.approx(gate.agreement_planned)
    assert last.reach == pytest.approx(last.reach_planned)

    for tier in report_so_far(running).tiers:
        assert (tier.reach, tier.accepted) == pytest.approx((tier.reach_predicted, tier.accepted_predicted))
