"""The timeline of an autoscaled service and its baseline on the same traffic, on a day worked out by hand.

The load is 0.2/s, and 1/s during the second of three hours. The cascade rents an A100 ($3.60) only in that hour,
besides a T4 ($0.72) and the router's node ($0.36).
"""

from __future__ import annotations

import numpy as np
import pytest

from coe.cost.replay import replay_rent
from coe.ledger import Ledger, LedgerReader
from coe.ledger.report.live.view import live_view
from coe.ledger.report.summarise import report_so_far, summarise, summarised
from coe.ledger.report.sums.ledger_totals import LedgerTotals
from coe.ledger.report.sums.running_totals import RunningTotals
from coe.ledger.report.views.html import render_html
from coe.ledger.report.views.text import render_text
from coe.placement.simulator.month import rent_steps, replay_load
from coe.types.loads import LoadCurve
from coe.types.records import Answer, NodeSpan
from tests.support import report_case as case
from tests.support.fleet_case import aws_plan
from tests.support.ledger_case import SCALING, autoscaled_plan

START_S = case.EPOCH_S // 3600 * 3600
SINGLE_RENT = ((0.5, 3.96), (1.0, 7.56))
"""The single model needs a second A100 above 0.5/s."""


def records():
    for minute in range(180):
        start_s = START_S + 60 * minute
        is_busy = 60 <= minute < 120
        for at_s in start_s + np.arange(0, 60, 1 if is_busy else 5):
            yield Answer("q", float(at_s), float(at_s) + 0.1, 0, 0, 2.0, False)
        for node_type, usd_per_hour in case.PRICES.items():
            yield NodeSpan(node_type, int(is_busy or node_type != "a100-node"), usd_per_hour, start_s, start_s + 60)


@pytest.fixture(scope="module")
def report():
    return summarise(autoscaled_plan(SINGLE_RENT), records())


def running_until(now_s):
    totals = RunningTotals(autoscaled_plan(SINGLE_RENT), START_S)
    for record in records():
        if (at_s := record.end_s if isinstance(record, NodeSpan) else record.done_s) <= now_s:
            totals.add(record, at_s)
    return totals


def test_each_hour_has_its_load_its_nodes_and_its_cost_per_query(report):
    hours = report.timeline.hours

    assert [hour.rate_per_s for hour in hours] == pytest.approx([0.2, 1.0, 0.2])
    assert [hour.nodes["a100-node"] for hour in hours] == pytest.approx([0, 1, 0])
    assert [hour.usd_per_1k for hour in hours] == pytest.approx([1.5, 1.3, 1.5])
    assert sum(hour.usd for hour in hours) == pytest.approx(report.cost("allocation").usd)


def test_startup_time_is_an_estimate_beside_the_bill(report):
    assert report.cost("allocation").usd == pytest.approx(3 * 1.08 + 3.6)
    assert report.timeline.startup.usd == pytest.approx(3.6 * 120 / 3600)
    assert "Starting 1 node cost an estimated $0.120 more" in " ".join(render_text(report).split())


def test_the_baseline_is_autoscaled_on_the_same_traffic(report):
    """Its second A100 takes 2 minutes to join, and stays for 15 minutes, less one step, after the busy hour."""
    single_usd = 3 * 3.96 + 3.6 * (60 - 2 + 14.5) / 60

    assert report.month.single_usd / 730 == pytest.approx(single_usd / 3)
    assert report.against.savings[-1].saved == pytest.approx(1 - 6.84 / single_usd)
    assert f"({1 - 6.84 / single_usd:.0%})" in report.verdict[0]
    assert not any("Node costs are fixed" in note or "planned)" in note for note in report.notes)


@pytest.mark.parametrize("bin_s", [60.0, 3600.0])
def test_the_rent_on_observed_traffic_agrees_with_the_monthly_replay(bin_s):
    plan = aws_plan()
    peak_per_s = plan.workload.rate_per_s
    rate_per_s = peak_per_s * np.repeat(np.random.default_rng(0).uniform(size=12).round() * 0.9, int(7200 / bin_s))
    steps = rent_steps(plan, SCALING)

    load = LoadCurve(rate_per_s, bin_s)

    forecast = replay_load(plan, load, SCALING).cost()

    assert len(steps) > 1
    assert 730 * replay_rent(steps, load, SCALING).mean() == pytest.approx(forecast.usd - forecast.startup_usd)


def test_hourly_sums_give_the_same_hours_and_a_note_on_the_baseline(report, tmp_path):
    plan = autoscaled_plan(SINGLE_RENT)
    ledger = Ledger(tmp_path / "a.jsonl", plan.fingerprint(), START_S)
    for record in records():
        ledger.append(record)
    ledger.close()

    summed = summarised(plan, LedgerTotals.of_sums(plan, LedgerReader(tmp_path).sums()))

    assert [hour.usd_per_1k for hour in summed.timeline.hours] == pytest.approx([1.5, 1.3, 1.5])
    assert summed.month.single_usd == pytest.approx(report.month.single_usd)
    assert any("hourly means" in note for note in summed.notes)


@pytest.mark.slow
def test_the_routers_own_report_equals_that_of_the_ledger(report):
    live = report_so_far(running_until(START_S + 3 * 3600))

    assert [hour.usd_per_1k for hour in live.timeline.hours] == pytest.approx([1.5, 1.3, 1.5])
    assert live.month.single_usd == pytest.approx(report.month.single_usd)


def test_the_dashboard_bills_the_last_hour_by_its_recorded_nodes():
    """Half an hour after the busy hour, the A100 has run for half of the last hour."""
    now_s = START_S + 2.5 * 3600
    totals = running_until(now_s)

    view = live_view(totals, now_s)

    assert view.window("minute").costs[1].usd_per_hour == pytest.approx(1.08)
    assert view.window("hour").costs[1].usd_per_hour == pytest.approx(1.08 + 1.8)
    assert len(view.timeline.minutes) == 60
    assert live_view(totals, now_s + 5).window("all").costs[1].usd == pytest.approx(2.5 * 1.08 + 3.6 + 1.08 * 5 / 3600)


def test_only_an_autoscaled_service_has_a_timeline(report):
    assert "Nodes and load by the minute" in render_html(report)
    assert "timeline" not in summarise(case.plan(), records()).model_dump()


def test_a_trial_on_one_machine_compares_two_fixed_fleets():
    """Its bill is that of the peak fleet, which would lose against an autoscaled baseline."""
    plan = autoscaled_plan(SINGLE_RENT)
    simulated = tuple(offer.model_copy(update={"market": "simulated"}) for offer in plan.offers)

    report = summarise(plan.model_copy(update={"offers": simulated}), records())

    assert report.timeline is None
    assert report.month.single_usd / 730 == pytest.approx(plan.baseline.cost.usd_per_hour_allocation)
