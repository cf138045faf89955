"""The live page of a plan that nobody has deployed."""

from __future__ import annotations

import asyncio
import contextlib
import re

import httpx
import pytest
import uvicorn

from coe.cli.main import run
from coe.deploy.up import simulated_page
from coe.deploy.up.simulated_page import CHUNK_S, SimulatedTraffic
from coe.placement.simulator.simulation import Simulator
from tests.support import factories
from tests.support.plan_case import planned

CHUNKS, RATE_PER_S = 12, 40.0


def stop_clock(monkeypatch):
    """Keep the time that the simulation takes out of the dashboard's figures."""
    stopped_s = simulated_page.now_s()
    monkeypatch.setattr(simulated_page, "now_s", lambda: stopped_s)


@pytest.mark.slow
def test_simulated_traffic_has_history_and_continues_in_real_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(simulated_page, "MAX_HISTORY_CHUNKS", CHUNKS)
    trial = Simulator(planned(rate_per_s=RATE_PER_S), factories.profiles(), factories.table(n=400))
    with monkeypatch.context() as patch:
        stop_clock(patch)
        simulated = SimulatedTraffic(trial, RATE_PER_S)
        hour = simulated.totals.view().window("hour")
    assert hour.seconds == pytest.approx(CHUNKS * CHUNK_S, rel=0.1)
    assert hour.requests == pytest.approx(CHUNKS * CHUNK_S * RATE_PER_S, rel=0.1)
    assert hour.month.usd == pytest.approx(730 * trial.plan.cost.usd_per_hour_allocation, rel=0.01)

    async def follow() -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(60):
                task = asyncio.ensure_future(simulated.run())
                while simulated.totals.running.total().answers <= hour.answers:
                    await asyncio.sleep(0.02)
                task.cancel()

    asyncio.run(follow())
    assert simulated.totals.running.total().answers > hour.answers


@pytest.mark.slow
def test_a_simulation_that_starts_late_catches_up_without_a_burst(monkeypatch):
    monkeypatch.setattr(simulated_page, "MAX_HISTORY_CHUNKS", 6)
    simulator = Simulator(planned(rate_per_s=RATE_PER_S), factories.profiles(), factories.table(n=400))
    simulated = SimulatedTraffic(simulator, RATE_PER_S)
    late_s = simulated_page.now_s() + 45
    monkeypatch.setattr(simulated_page, "now_s", lambda: late_s)

    async def catch_up():
        async with asyncio.timeout(60):
            task = asyncio.create_task(simulated.run())
            while simulated.totals.running.end_s < late_s - 2:
                await asyncio.sleep(0.02)
            task.cancel()

    asyncio.run(catch_up())

    view = simulated.totals.view()
    assert max(step.rate_per_s for step in view.window("minute").course) < 1.5 * RATE_PER_S
    assert not view.alarms


def test_the_command_serves_the_dashboard_at_the_printed_address(starter, monkeypatch, capsys):
    monkeypatch.setattr(simulated_page, "MAX_HISTORY_CHUNKS", 2)
    monkeypatch.setattr(simulated_page, "PORT", 0)
    stop_clock(monkeypatch)
    responses = {}

    async def visit_and_stop(_server):
        url = re.search(r"http://\S+", capsys.readouterr().err)[0]
        async with httpx.AsyncClient(base_url=url, timeout=60, trust_env=False) as client:
            responses["page"] = await client.get("/")
            responses["figures"] = await client.get("/live.json")

    monkeypatch.setattr(uvicorn.Server, "main_loop", visit_and_stop)

    assert run(["simulate", str(starter), "--page", "--load", "20/s"]) == 0

    assert "<html" in responses["page"].text
    assert "not monitored" not in responses["figures"].text
    total = next(window for window in responses["figures"].json()["windows"] if window["name"] == "all")
    assert total["requests"] == pytest.approx(20 * 2 * CHUNK_S, rel=0.3)
