"""A report that keeps no record says what one says that has them all."""

from __future__ import annotations

import gc
from collections import Counter
from typing import Any

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from coe.errors import InvalidInput
from coe.ledger.report.summarise import gather, summarise
from coe.ledger.report.sums import queries
from coe.ledger.report.sums.audits import AuditTimes, audited
from coe.types.records import Answer, Audit, Auditing, BatchRun, NodeSpan, Record
from tests.support import report_case as case
from tests.support import whole_ledger as oracle

PLAN = case.plan()
seconds = st.floats(-15, 25)
short = st.floats(0, 2)
items = st.sampled_from((*case.ITEMS, "earlier", "stranger"))
spans = st.builds(
    lambda node, count, start, length: NodeSpan(
        node, count, case.PRICES[node], case.START_S + start, case.START_S + start + length
    ),
    st.sampled_from(tuple(case.PRICES)),
    st.integers(0, 4),
    seconds,
    st.floats(0, 20),
)
runs = st.builds(
    lambda member, node, share, items, start, busy, status, fee, audit: BatchRun(
        case.MEMBERS.index(member) // 2, member, node, share, items, case.START_S + start, busy, status, fee, audit
    ),
    st.sampled_from(case.MEMBERS),
    st.sampled_from(tuple(case.PRICES)),
    st.sampled_from((0.25, 1.0)),
    st.integers(1, 8),
    seconds,
    st.one_of(st.just(0.0), short),
    st.sampled_from(("ok", "late", "failed", "cancelled", "skipped")),
    st.sampled_from((0.0, 0.01)),
    st.booleans(),
)
answers = st.builds(
    lambda item, start, took, tier, answer, degraded, status: (
        Answer(item, case.START_S + start, case.START_S + start + took, tier, answer, 1.0, degraded, status)
        if answer >= 0
        else Answer(item, case.START_S + start, case.START_S + start + took, -1, -1, 0.0, True, "failed")
    ),
    items,
    seconds,
    short,
    st.integers(0, 1),
    st.integers(-1, 2),
    st.booleans(),
    st.sampled_from(("ok", "fallback")),
)
audits = st.builds(
    lambda item, start, took, outcome: Audit(item, 0, 0, 1, case.START_S + start, case.START_S + start + took, outcome),
    items,
    seconds,
    short,
    st.sampled_from(("same", "differs", "failed", "unpaid")),
)
auditings = st.builds(
    lambda at, alarm, strictness: Auditing(case.START_S + at, 0.1, 1.0, 0.05, alarm, strictness),
    seconds,
    st.sampled_from((0.01, 0.05)),
    st.integers(0, 1),
)
ledgers = st.lists(st.one_of(spans, runs, answers, answers, audits, auditings), min_size=1, max_size=40)


@pytest.mark.slow
@given(ledgers, st.booleans(), st.booleans(), st.sampled_from((3, 1_000_000)))
def test_one_pass_says_what_all_records_at_once_say(
    records: list[Record], with_client: bool, with_table: bool, block: int
) -> None:
    bench, table = case.bench() if with_client else None, case.table() if with_table else None
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(queries, "BLOCK", block)
        report = summarise(PLAN, iter(records), bench=bench, table=table)

    window = (case.START_S, case.END_S) if with_client else oracle.time_covered(records)
    assert (report.window.start_s, report.window.end_s) == window
    check_dollars(report, records, window)

    labels = dict(zip(case.ITEMS, case.LABELS, strict=True)) if with_table else {}
    asked = oracle.queries_of(records, bench, labels)
    check_queries(report, asked, records, window)
    check_accuracy(report, oracle.judged(asked))
    if with_table:
        check_against_offline(report, asked)


def check_dollars(report, records, window):
    assert report.cost("allocation").usd == pytest.approx(oracle.bill_usd(PLAN, records, *window), abs=1e-9)

    for model, usd in oracle.usage_usd_by_model(PLAN, records, *window).items():
        rows = [row for row in report.calls if row.member == model]
        assert sum(row.usd + row.usd_fees for row in rows) == pytest.approx(usd, abs=1e-9)

    for status in ("late", "failed", "cancelled"):
        calls = sum(part for run, part in oracle.calls_inside(records, *window) if run.status == status)
        assert sum(getattr(row, status) for row in report.calls) == pytest.approx(calls)


def check_queries(report, asked, records, window):
    answered = oracle.answered(asked)
    served = report.served
    assert (served.requests, served.answered) == (len(asked), len(answered))
    assert served.degraded == sum(query.is_degraded for query in answered)
    assert served.answered - served.unaccounted + served.other == oracle.answers_between(records, *window)

    if answered:
        # A fallback was escalated too. In a benchmark, only the ledger knows which answers were fallbacks.
        ids = {query.item for query in answered}
        in_window = [r for r in records if isinstance(r, Answer) and window[0] <= r.done_s <= window[1]]
        fallbacks = sum((r.tier, r.status) == (0, "fallback") and r.query_id in ids for r in in_window)
        late = sum(query.tier == 1 for query in answered)
        assert report.tiers[1].reach == min(1.0, (late + fallbacks) / len(answered))
    if asked:
        latency = report.latency
        assert [latency.p50_s, latency.p95_s, latency.max_s] == [oracle.latency_s(asked, p) for p in (50, 95, 100)]
        assert latency.in_time == sum(query.latency_s <= latency.promised_s for query in answered) / len(asked)


def check_accuracy(report, judged):
    assert {row.role: row.accuracy for row in report.accuracy}.get("cascade") == oracle.accuracy(judged)
    for tier in report.tiers:
        assert tier.accuracy == oracle.accuracy([query for query in judged if query.tier == tier.tier])

    recalled = Counter({row.name: row.found for row in report.classes if row.known_by == "labels"})
    assert recalled == Counter(f"class-{query.label}" for query in judged if query.answer == query.label)


def check_against_offline(report, asked):
    large = dict(zip(case.ITEMS, case.ANSWERS["large"], strict=True))
    if judged := oracle.judged(asked):
        assert report.loss.losses == sum(query.answer != query.label == large[query.item] for query in judged)
        assert report.accuracy[-1].accuracy == oracle.accuracy([q._replace(answer=large[q.item]) for q in judged])

    offline = dict(zip(case.ITEMS, case.SERVED, strict=True))
    if compared := [query for query in oracle.answered(asked) if query.item in offline and not query.is_degraded]:
        assert report.mismatch.compared == len(compared)
        assert report.mismatch.answers == sum(query.answer != offline[query.item] for query in compared)


@given(st.lists(st.one_of(answers, audits, auditings), max_size=60))
def test_audits_are_counted_in_the_order_of_time_however_they_come(records: list[Any]) -> None:
    times = AuditTimes(PLAN.cascade)
    for record in records:
        times.add(record)
    expected = audited(PLAN.cascade, records, 0.5)
    assert times.figures(0.5) == expected
    assert times.figures(0.5) == expected, "asking twice changes nothing"


def test_quantiles_are_exact_and_failures_count_as_never() -> None:
    rng = np.random.default_rng(0)
    took = rng.lognormal(-3, 1, 997)
    records: list[Record] = [
        Answer(f"q{i}", case.START_S, case.START_S + t, 0, 0, 1.0, False) for i, t in enumerate(took.tolist())
    ]
    records += [Answer("lost", case.START_S, case.START_S + 1, -1, -1, 0.0, True, "failed")] * 3
    latency = summarise(PLAN, records).latency
    assert latency is not None
    every = np.sort([*(r.done_s - r.arrival_s for r in records[:997] if isinstance(r, Answer)), np.inf, np.inf, np.inf])
    assert (latency.p50_s, latency.p99_s) == (every[499], every[989])
    assert latency.max_s is None


def test_no_record_is_kept() -> None:
    def alive() -> int:
        gc.collect()
        return sum(type(o) in (Answer, BatchRun) for o in gc.get_objects())  # asks nothing of the objects themselves

    before = alive()

    def passing() -> Any:
        for i in range(3000):
            yield Answer(f"query {i}", case.START_S, case.START_S + 0.1, 0, 0, 1.0, False)
            yield BatchRun(0, "small", "t4-node", 0.5, 4, case.START_S + i / 1000, 0.001)
            if i % 1500 == 1499:
                assert alive() - before < 100

    gathered = gather(PLAN, passing(), table=case.table())
    assert sum(calls.calls for calls in gathered.totals.calls.values()) == 3000


def test_an_answer_of_a_class_that_the_plan_does_not_have_is_refused() -> None:
    with pytest.raises(InvalidInput, match="the plan has no such class, got class 7"):
        summarise(PLAN, [Answer("a", case.START_S, case.START_S + 1, 0, 7, 1.0, False)])
