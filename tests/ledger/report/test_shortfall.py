"""A report begins with what the service missed, and with the outage behind it."""

from __future__ import annotations

from html import escape
from pathlib import Path

import pytest

from coe.cost import formatting
from coe.ledger import Ledger, LedgerReader
from coe.ledger.report.summarise import summarise, summarised
from coe.ledger.report.sums.failures import Failures
from coe.ledger.report.sums.ledger_totals import LedgerTotals
from coe.ledger.report.types import Report
from coe.ledger.report.views.html import render_html
from coe.ledger.report.views.text import render_brief, render_text
from coe.types import MISSING_VOTE
from coe.types.records import STARTING, Answer, BatchRun, NodeSpan, Record
from coe.types.workloads import Budget
from tests.support import report_case as case

START_S = case.START_S
QUERIES = 658


def ledger(failing: range, *, status: str = "failed", latency_s: float = 0.25) -> list[Record]:
    """One query per second. In the `failing` seconds, the call to `large` fails, and its query with it."""
    records: list[Record] = [NodeSpan(name, 1, usd, START_S, START_S + QUERIES) for name, usd in case.PRICES.items()]
    for second in range(QUERIES):
        at_s = START_S + second
        answer = Answer(str(second), at_s, at_s + latency_s, 0, 1, 2.0, False)
        if second in failing:
            answer = answer._replace(answer=MISSING_VOTE, status=status)
            records.append(BatchRun(1, "large", "a100-node", 1.0, 1, at_s, 0.0, status))
        records.append(answer)
    return records


def assert_every_view_begins_with(report: Report, sentence: str) -> None:
    for text in (render_brief(report), render_text(report), str(report)):
        assert " ".join(text.split()).startswith(sentence)
    assert f"<h1>{escape(sentence)}" in render_html(report)


def test_an_outage_comes_before_the_saving() -> None:
    report = summarise(case.plan(), ledger(range(10, QUERIES)))

    assert_every_view_begins_with(report, "MISSED the SLO: 10 of 658 queries were answered.")
    for text in (render_brief(report), render_text(report), render_html(report)):
        before_dollars = " ".join(text.partition("$")[0].split())
        assert f"648 queries failed within {formatting.span(START_S + 10, START_S + 657)}" in before_dollars
        assert "100% of the calls to large on a100-node failed" in before_dollars
        assert text.count("Likely cause") == 1


def test_late_answers_come_first_without_an_outage() -> None:
    report = summarise(case.plan(), ledger(range(0), latency_s=9.0))

    assert_every_view_begins_with(report, "MISSED the SLO: p99 latency was 9.00 s")
    assert "Outage" not in str(report)


def test_a_service_without_any_answer_has_an_outage_too() -> None:
    report = summarise(case.plan(), ledger(range(QUERIES)))

    assert_every_view_begins_with(report, "MISSED the SLO: 0 of 658 queries were answered.")


@pytest.mark.parametrize(("failing", "status"), [(range(2), "failed"), (range(100), STARTING)])
def test_rare_failures_and_the_start_up_leave_the_saving_first(failing: range, status: str) -> None:
    report = summarise(case.plan(), ledger(failing, status=status))

    assert_every_view_begins_with(report, report.verdict[0])
    assert "shortfall" not in report.model_dump()
    assert ("Likely cause" in render_brief(report)) == (status == "failed")


def test_an_exceeded_budget_comes_first() -> None:
    plan = case.plan()
    workload = plan.workload.model_copy(update={"budget": Budget(usd=1000.0, per="month")})

    report = summarise(plan.model_copy(update={"workload": workload}), ledger(range(0)))

    assert_every_view_begins_with(report, "MISSED the budget: $3,416 a month")


@pytest.mark.parametrize(
    ("http_status", "is_recorded", "is_down"),
    [(0, False, True), (503, False, True), (503, True, False), (429, False, False)],
    ids=["no response", "a proxy's error", "the router's rejection", "a rate limit"],
)
def test_a_benchmark_shows_whether_the_router_was_down(http_status: int, is_recorded: bool, is_down: bool) -> None:
    bench = case.bench()
    first, *others = bench.answers
    failed = [answer.model_copy(update={"answer": MISSING_VOTE, "http_status": http_status}) for answer in others]

    records = [record for record in case.records() if not isinstance(record, Answer) or record.query_id == first.item]
    if is_recorded:
        records += [Answer(a.item, a.due_s, a.done_s, 0, MISSING_VOTE, 0.0, False, "refused") for a in failed]

    report = summarise(case.plan(), records, bench=bench.model_copy(update={"answers": (first, *failed)}))

    assert_every_view_begins_with(report, "MISSED the SLO: 1 of 10 queries were answered.")
    assert f"9 queries failed within {formatting.span(START_S + 1, START_S + 9)}" in str(report)
    assert ("no router recorded 9 of the queries" in str(report)) == is_down


def test_hourly_sums_give_the_hour_of_an_outage(tmp_path: Path) -> None:
    plan = case.plan()
    writer = Ledger(tmp_path / "router.jsonl", plan.fingerprint(), START_S)
    for record in ledger(range(300, 400)):
        writer.append(record)
    writer.close()

    report = summarised(plan, LedgerTotals.of_sums(plan, LedgerReader(tmp_path, plan.fingerprint()).sums()))

    assert report.shortfall[1] == "Outage: 100 queries failed within 2026-11-01 15:00:00 to 15:07:38 UTC."


def test_a_quiet_minute_separates_outages_in_any_order_of_records() -> None:
    failures = Failures()
    for at_s in (500, 110, 10, 59, 61, 501):
        failures.add(at_s, at_s + 1)

    assert failures.periods() == [(10, 111, 4), (500, 502, 2)]
