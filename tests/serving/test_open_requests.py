"""Requests that are still waiting beyond the SLO, from their arrival to the alert."""

import pytest

from coe.ledger.report.live.overdue import GRACE_S, Overdue, describe_overdue, overdue_after_s
from coe.router.queries import Answers, Overloaded
from coe.serving.live_totals import LiveTotals
from coe.serving.open_requests import OpenRequests
from coe.types.records import Answer
from tests.support import report_case as case


def test_a_request_is_open_until_it_ends_in_any_way():
    now_s = [0.0]
    requests = OpenRequests(lambda: now_s[0])
    callbacks = []
    delivered = []

    def accept(_items, _timeout_s, callback):
        callbacks.append(callback)

    def reject(*_):
        raise Overloaded(1.0)

    for now_s[0] in (0.0, 1.0, 4.5):
        requests.submit(accept, {"a": 0, "b": 1}, 9.0, delivered.append)
    now_s[0] = 0.5
    with pytest.raises(Overloaded):
        requests.submit(reject, {}, 9.0, delivered.append)
    with pytest.raises(Overloaded), requests.one_more(1):
        reject()

    now_s[0] = 5.0
    assert requests.older_than(2.0) == Overdue(2, 4, 5.0)

    callbacks[0](Answers())
    assert requests.older_than(2.0) == Overdue(1, 2, 4.0)
    assert delivered == [[]]


def test_as_many_late_queries_as_the_slo_allows_raise_no_alert():
    plan = case.plan()

    assert not describe_overdue(plan, Overdue(), 0.0)
    assert not describe_overdue(plan, Overdue(19, 19, 2.0), 1000.0)
    assert describe_overdue(plan, Overdue(3, 21, 2.0), 1000.0) == (
        "3 requests are waiting beyond the SLO of 500 ms, for up to 2 s."
    )


def test_a_tier_that_is_exempt_from_the_slo_has_its_planned_time():
    plan = case.plan().model_copy(update={"tier_latency_s": (0.25, 8.0)})

    assert overdue_after_s(plan) == 8.25 + GRACE_S


def test_the_dashboard_the_report_and_the_metrics_warn_while_a_request_waits():
    now_s = [case.EPOCH_S]
    totals = LiveTotals(case.plan(), lambda: now_s[0], "r1")
    totals.record(Answer("q", case.EPOCH_S, case.EPOCH_S + 0.1, 0, 0, 1.0, False))

    with totals.open_requests.one_more(1):
        now_s[0] += 1
        assert not totals.view().alerts

        now_s[0] += 3
        (alert,) = totals.view().alerts
        assert alert.text.startswith("1 request is waiting beyond the SLO of 500 ms, for up to 4 s.")
        assert alert.text in totals.report().warnings
        assert b'coe_alerts{kind="overdue"' in totals.metrics()

    now_s[0] += 1
    assert not totals.view().alerts
