"""The figures and words of the dashboard and of the HTML report, without a browser."""

import re

import numpy as np
import pytest

from coe.cost.machines import MODELS_HERE
from coe.ledger.reading import readers_by_plan
from coe.ledger.report.findings.notes import LOCAL_RUN
from coe.ledger.report.live.view import live_view
from coe.ledger.report.summarise import report_so_far, summarise, summarised
from coe.ledger.report.summary import planned_summary
from coe.ledger.report.sums.ledger_totals import LedgerTotals
from coe.ledger.report.sums.running_totals import RunningTotals
from coe.ledger.report.views.html import render_html
from coe.ledger.report.views.latency_plot import latency_plot
from coe.ledger.report.views.statement import render_statement, statement_page
from coe.types import LoadPoint
from coe.types.billing import Charge, Statement
from coe.types.records import Answer, NodeSpan
from tests.ledger.report.records_case import counted
from tests.support import report_case as case
from tests.support.ledger_case import autoscaled_plan, write

T0 = case.EPOCH_S


def answers_at(times_s, latency_s=0.016):
    return [Answer("q", T0 + at_s - latency_s, T0 + at_s, 0, 0, 1.0, False) for at_s in times_s]


def header_of(html):
    return html.partition("</header>")[0]


@pytest.mark.parametrize(
    ("name", "step_s", "steps"), [("minute", 5, 12), ("hour", 60, 60), ("all", 3600, 4)], ids=["minute", "hour", "all"]
)
def test_the_charts_cover_the_chosen_period_and_its_pauses(name, step_s, steps):
    now_s = 3.5 * 3600 + 33
    times_s = np.random.default_rng(0).uniform(0, now_s, 900)
    times_s = np.append(times_s[(times_s < 3000) | (times_s > 7300)], [now_s - 40, now_s - 1])

    window = live_view(counted(answers_at(times_s.tolist()), T0), T0 + now_s).window(name)

    starts_s = [step.at_s - T0 for step in window.course]
    assert starts_s == [window.since_s - T0 + number * step_s for number in range(steps)]
    queries, _ = np.histogram(times_s, [*starts_s, now_s])
    assert 0 in queries
    assert [step.rate_per_s * step.seconds for step in window.course] == pytest.approx(queries)


@pytest.mark.parametrize("source", ["router", "lines", "hourly sums"])
def test_escalations_count_although_the_last_tier_is_down(source, tmp_path):
    def lost(tier, status, cause):
        return Answer("q", T0, T0 + 2, tier, min(0, tier), 0.0, True, status, cause=cause)

    records = [
        *answers_at([1] * 80),
        *[Answer("q", T0, T0 + 0.3, 1, 0, 1.0, False)] * 2,
        *[lost(0, "fallback", "model_hung:large")] * 5,
        *[lost(-1, "failed", "model_hung:large")] * 6,
        *[lost(-1, "refused", "queue_full:2")] * 7,
        *[lost(-1, "refused", "queue_full:1")] * 9,  # No tier has decided these.
    ]
    write(tmp_path, records)

    if source == "router":
        report = report_so_far(counted(records, T0))
    elif source == "lines":
        report = summarise(case.plan(), records)
    else:
        (reader,) = readers_by_plan(tmp_path)
        report = summarised(case.plan(), LedgerTotals.of_sums(case.plan(), reader.sums()))

    assert report.summary.escalated.value == pytest.approx(0.2)
    assert [tier.accepted for tier in report.tiers] == pytest.approx([0.8, 0.02])
    assert report.served.failed_after_escalation == 13


def test_a_steady_load_has_no_burst_at_the_start_of_a_minute():
    plan = autoscaled_plan(((1.0, 7.56),), case.plan())
    start_s = T0 // 60 * 60 + 1
    running = RunningTotals(plan, start_s)

    for second in range(1, 140):
        now_s = start_s + second
        for answer in answers_at([now_s - T0 - 0.5] * 12):
            running.add(answer, now_s - 0.5)
        for node in plan.nodes:
            running.add(NodeSpan(node.node_type, node.count, node.usd_per_hour, now_s - 1, now_s), now_s)

    assert [minute.rate_per_s for minute in live_view(running, now_s).timeline.minutes] == pytest.approx([12] * 3)


def test_a_window_says_what_it_covers_after_a_start():
    minute, hour, _ = live_view(counted(answers_at([1, 2, 3]), T0), T0 + 120).windows

    assert (minute.is_partial, hour.is_partial) == (False, True)
    assert hour.notes[0].startswith("Mean load in the last 2 min: ")
    assert "coe report --all" in hour.notes[1]
    assert "coe report --all" not in " ".join(minute.notes)


def test_the_planned_cost_per_query_is_that_of_the_check_at_any_load():
    fixed = case.plan()
    for plan in (fixed, autoscaled_plan(((0.5, 3.96), (1.0, 7.56)), fixed)):
        running = counted(answers_at(range(1, 100, 4)), T0, plan)
        planned_per_1k = pytest.approx(planned_summary(plan).usd_per_million / 1000)

        assert report_so_far(running).cost("allocation").usd_per_1k_planned == planned_per_1k
        assert live_view(running, T0 + 100).window("all").costs[1].usd_per_1k_planned == planned_per_1k


@pytest.mark.parametrize(
    ("queries", "reason"),
    [
        (49, "node above 0.2 queries/s ($1,460 a month more), and again above 0.5 queries/s."),
        (51, "node above 0.5 queries/s ($730 a month more), and again above 0.9 queries/s."),
        (15, "node above 0.2 queries/s."),
    ],
)
def test_a_step_in_the_saving_has_its_reason(queries, reason):
    plan = case.plan()
    baseline = plan.baseline.model_copy(update={"rents": ((0.2, 2.0), (0.5, 4.0), (0.95, 5.0), (1.0, 7.56))})
    loads = (LoadPoint(rate_per_s=0.1, single_usd_per_hour=2.0, is_single_exact=True),)
    plan = plan.model_copy(update={"baseline": baseline, "loads": loads})
    running = counted(answers_at(np.linspace(1, 100, queries).tolist()), T0, plan)

    assert any(note.endswith(reason) for note in live_view(running, T0 + 100).window("all").baseline_notes)
    assert reason in render_html(report_so_far(running))


def test_the_latency_plot_spreads_short_latencies_and_marks_the_quantile():
    latencies_s = np.linspace(0.004, 0.016, 200)
    records = [answer for latency_s in latencies_s.tolist() for answer in answers_at([1], latency_s)]

    plot = latency_plot(summarise(case.plan(), records).latency)

    corners = [float(x) for x in re.findall(r"H([\d.]+)V", plot)]
    assert corners[-1] - corners[0] > 20, "percent of the width, although the SLO is 30 times the latencies"
    assert float(re.search(r'<circle cx="([\d.]+)%', plot)[1]) == pytest.approx(corners[-1], abs=0.5)
    assert {"99% within 15.9 ms", "SLO: 500 ms", "10 ms", "100 ms"} <= set(re.findall(">([^<]+)</text>", plot))


def test_every_bill_of_a_local_run_says_so_at_its_top():
    plan = case.plan()
    here = plan.offers[0].model_copy(update={"node_type": MODELS_HERE})
    running = counted(answers_at([1, 2]), T0, plan.model_copy(update={"offers": (*plan.offers, here)}))
    statement = Statement(
        (Charge(start_s=T0, end_s=T0 + 60, kind="machines", description="here", usd=1.0, source="estimate"),),
        notes=(LOCAL_RUN,),
    )

    assert LOCAL_RUN in live_view(running, T0 + 9).window("hour").notes
    assert LOCAL_RUN in header_of(render_html(report_so_far(running)))
    assert LOCAL_RUN in header_of(statement_page("tiny", statement))
    assert LOCAL_RUN in " ".join(render_statement(statement).partition("By category")[0].split())
    assert LOCAL_RUN not in render_html(report_so_far(counted(answers_at([1, 2]), T0)))


def test_the_reports_words_are_distinct_and_its_code_is_escaped():
    report = summarise(case.plan(), case.records())
    html = render_html(report.model_copy(update={"notes": ("Set `<b>x</b>`.",)}))

    assert "`" not in html
    assert "<code>&lt;b&gt;x&lt;/b&gt;</code>" in html
    assert "tier 1: small + other" in html
    for head in re.findall("<thead>(.*?)</thead>", html):
        titles = re.findall(">([^<]*)</th>", head)
        assert all(titles)
        assert len(set(titles)) == len(titles)
