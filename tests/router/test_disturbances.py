"""Bursts, pauses, slow and hung models: what clients get, and the cause that every view gives."""

import asyncio
import logging
from collections import Counter
from functools import cache

import numpy as np
import pytest

from coe.ledger.report.summarise import summarise
from coe.ledger.report.views.text import render_text
from coe.ledger.summing import Tally
from coe.router.queries import Overloaded
from coe.serving.http.protocol import answer_headers, rejection_headers
from coe.types import Cascade, Tier
from coe.types.causes import Cause, losses
from tests.support import factories, plan_case
from tests.support.core_case import Service, placement
from tests.support.service.disturbances import TABLE, Disturbance, serve, with_workload

SLO_S = 0.5
STEADY_S = np.arange(0, 10, 1 / 15)
ALONE = Cascade(tiers=(Tier(members=("large",)),))


@cache
def planned(*, waits=True):
    profiles = factories.profiles({"small": 0.01, "large": 0.06})
    plan = plan_case.planned(factories.cascade(["small"]), table=TABLE, profiles=profiles, rate_per_s=30.0)
    return with_workload(plan, waits_for_slow_calls=waits)


def alone(*, waits=True, replicas=1, **options):
    service = Service(ALONE)
    large = placement("large").model_copy(update={"replicas": replicas})
    service.core = service.core_of(ALONE, [large], SLO_S, waits_for_slow_calls=waits, **options)
    return service


def test_a_burst_loses_nothing_and_does_not_delay_later_queries():
    arrival_s = np.sort([*STEADY_S, *[1.0] * 100])
    outcomes = np.array(serve(planned(), arrival_s, Disturbance()).outcomes)
    queued = np.array(serve(planned(), arrival_s, Disturbance(), queues_everything=True).outcomes)

    is_later = arrival_s > 1 + SLO_S
    assert set(outcomes) == {"in time", "late"}
    assert 3 * (outcomes[is_later] == "late").sum() < (queued[is_later] == "late").sum()


@pytest.mark.parametrize("waits", [False, True])
def test_a_pause_of_the_router_loses_nothing_and_blames_no_model(waits, caplog):
    run = serve(planned(waits=waits), STEADY_S, Disturbance("router pause", "", 1.007, 4.0))

    assert set(run.outcomes) == {"in time", "late"}
    assert {answer.cause for answer in run.results} == {"", "late:router_stalled"}
    assert "failed call" not in caplog.text


@pytest.mark.parametrize("waits", [False, True])
def test_a_pause_of_the_last_tier_loses_nothing_after_it_and_with_waiting_nothing_at_all(waits):
    run = serve(planned(waits=waits), STEADY_S, Disturbance("model pause", "large", 1.0, 4.0))

    lost_s = STEADY_S[np.array(run.outcomes) == "lost"]
    assert (len(lost_s) == 0) == waits
    assert (lost_s < 4.2).all()


def test_a_client_deadline_holds_while_the_last_tier_hangs():
    run = serve(planned(), STEADY_S, Disturbance("model pause", "large", 1.0, 60.0), timeout_s=1.0)
    assert max(run.latency_s) <= 1.0 + SLO_S


@pytest.mark.parametrize("waits", [False, True])
def test_queries_stop_waiting_for_a_model_that_stays_hung_and_none_is_rejected(waits):
    run = serve(planned(waits=waits), STEADY_S, Disturbance("model pause", "large", 1.0, 60.0))

    assert not any(isinstance(result, Exception) for result in run.results)
    assert max(np.array(run.latency_s)[STEADY_S > 7]) < 2 * SLO_S


@pytest.mark.parametrize(
    ("code", "arrival_s", "disturbance", "timeout_s"),
    [
        ("queue_full:", np.arange(0, 3.5, 1 / 150), Disturbance(), np.inf),
        ("router_stalled", np.arange(0, 31, 1 / 20), Disturbance("router pause", "", 1, 30), np.inf),
        ("model_slow:large", STEADY_S, Disturbance("slow model", "large", 0, 10, 7), np.inf),
        ("model_hung:large", STEADY_S, Disturbance("model pause", "large", 1, 60), np.inf),
        ("model_missing:large", STEADY_S, Disturbance("cold start", "large", 1, 3), np.inf),
        ("client_timeout", STEADY_S, Disturbance(), 0.01),
    ],
)
def test_every_view_gives_the_cause_of_each_lost_answer(code, arrival_s, disturbance, timeout_s, caplog):
    caplog.set_level(logging.WARNING, "coe.router")
    run = serve(planned(), arrival_s, disturbance, timeout_s=timeout_s)

    lost = [result for result, outcome in zip(run.results, run.outcomes, strict=True) if outcome == "lost"]
    headers = [rejection_headers(r) if isinstance(r, Overloaded) else answer_headers([r]) for r in lost]
    replied = Counter(Cause.parse(header["x-coe-cause"]) for header in headers)
    ((cause, count),) = replied.most_common(1)
    assert cause.code.startswith(code)

    report = summarise(planned(), run.router.records)
    tally = Tally()
    tally.add(run.router.records)
    assert losses(report.served.causes) == losses(tally.hours[0].causes) == replied
    assert f"{cause.description}. Next: {cause.remedy}" in " ".join(render_text(report).split())

    totals = run.router.totals
    assert f'subject="{cause.subject}"}} {count}.0' in totals.metrics().decode().partition("coe_lost_answers")[2]
    assert any(cause.description in alert.text for alert in totals.view().alerts)
    assert caplog.text.count(f"rejected or degraded ({cause.code})") == 1


def test_a_reply_after_its_timeout_is_used_while_the_retry_is_running():
    service = alone(waits=False, replicas=2, on_overdue=lambda _: False)
    delays_s = [1.2 * SLO_S, 0.0, 10.0]
    service.faults["large"] = lambda where, batch: service.slow(delays_s.pop(0))(where, batch)

    async def talk():
        first = asyncio.ensure_future(service.asked([0]))
        await asyncio.sleep(0.1)
        await service.asked([1])
        return await first

    (answer,) = service.during(talk())
    assert not delays_s
    assert answer.done_s == pytest.approx(1.2 * SLO_S, abs=0.01)
