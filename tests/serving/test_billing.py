"""Bills worked out by hand, for days on which something goes wrong: machines replaced, clocks set, calls cut off."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterable
from pathlib import Path

import numpy as np
import pytest

from coe.io.web.clock import steady
from coe.ledger import read_ledger
from coe.ledger.report.summarise import summarise
from coe.ledger.report.views.text import render_text
from coe.placement.simulator.virtual_clock import run_virtually
from coe.router.queries import MemberReply
from coe.serving.active_plan import ActivePlan
from coe.serving.recorder import Recorder, drop_dead_nodes
from coe.serving.router_config import RouterSettings
from coe.serving.surroundings import ModelAccess
from coe.types import Placement, Plan
from coe.types.records import NodeSpan, Record
from tests.support import hosted_case
from tests.support import report_case as case
from tests.support.skips import needs_linux

HOUR_S = 3600.0
ROOT = Path(__file__).parent.parent.parent


def rented_usd(records: Iterable[Record], node_type: str | None = None) -> float:
    """The cost of the spans of node time."""
    spans = [r for r in records if isinstance(r, NodeSpan) and node_type in (None, r.node_type)]
    return sum(s.count * s.usd_per_hour * (s.end_s - s.start_s) / HOUR_S for s in spans)


def test_a_replaced_node_is_billed_until_it_is_gone() -> None:
    """One A100 at $3.60 an hour costs $86.40 a day, also where it is another machine every six hours."""
    now, records = [0.0], list[Record]()
    meter = Recorder(case.plan(), None, lambda: now[0], records.append)

    async def day() -> None:
        alive = set[str]()
        following = asyncio.ensure_future(drop_dead_nodes(meter, lambda: alive, every_s=0.001))
        for hour in range(24):
            machine = f"machine-{hour // 6}"
            alive.clear()
            alive.add(machine)
            meter.note_node("large@a100-node", machine)
            async with asyncio.timeout(10):
                while meter.has_unplanned_nodes:
                    await asyncio.sleep(0.001)
            now[0] += HOUR_S
            meter.flush()
        following.cancel()

    asyncio.run(day())
    assert rented_usd(records, "a100-node") == pytest.approx(86.40)


def test_two_nodes_at_once_are_billed_as_two() -> None:
    """A second A100 for one hour of two: $3.60 x 3."""
    now, records = [0.0], list[Record]()
    meter = Recorder(case.plan(), None, lambda: now[0], records.append)
    for alive in ({"one", "two"}, {"two"}):
        for machine in alive:
            meter.note_node("large@a100-node", machine)
        meter.retain_nodes(alive)
        now[0] += HOUR_S
        meter.flush()
    assert rented_usd(records, "a100-node") == pytest.approx(10.80)


@pytest.mark.parametrize("step_s", [HOUR_S, -HOUR_S, -6.0])
def test_wall_clock_jump_affects_neither_bills_nor_queries(step_s: float) -> None:
    """Ten minutes of $4.68 an hour are $0.78; and a batch is sent after 50 ms."""
    records = list[Record]()

    async def member(_: Placement, batch: np.ndarray) -> MemberReply:
        return MemberReply(np.tile(np.float32([1, 0, 0]), (len(batch), 1)), 0.0)

    async def ten_minutes() -> float:
        loop, set_by = asyncio.get_running_loop(), [0.0]
        clock = steady(lambda: case.EPOCH_S + loop.time() + set_by[0], loop.time)
        plan = case.plan()
        work = plan.workload.model_copy(update={"batch_wait_s": 0.05})
        service = ActivePlan(plan.model_copy(update={"workload": work}), ModelAccess(member), clock=clock)
        meter = Recorder(plan, None, clock, records.append)
        first = asyncio.ensure_future(service.predict({"first": np.zeros(1)}, 20.0))
        await asyncio.sleep(0.01)
        set_by[0] = step_s
        await asyncio.gather(first, service.predict({"second": np.zeros(1)}, 20.0))
        took_s = loop.time()
        await asyncio.sleep(600 - took_s)
        meter.flush()
        await service.close()
        return took_s

    assert run_virtually(ten_minutes()) == pytest.approx(0.05)
    assert rented_usd(records) == pytest.approx(0.78)


@needs_linux("CLOCK_BOOTTIME")
def test_suspended_node_is_still_billed(monkeypatch: pytest.MonkeyPatch) -> None:
    passed_s = {time.CLOCK_BOOTTIME: 0.0, time.CLOCK_MONOTONIC: 0.0}
    monkeypatch.setattr(time, "clock_gettime", passed_s.__getitem__)
    monkeypatch.setattr(time, "monotonic", lambda: passed_s[time.CLOCK_MONOTONIC])
    clock = steady(lambda: case.EPOCH_S)
    passed_s[time.CLOCK_BOOTTIME] += HOUR_S
    assert clock() == case.EPOCH_S + HOUR_S


def test_interrupted_hosted_calls_count_as_neither_free_nor_saved(tmp_path: Path) -> None:
    """Three queries to a model at a cent a call: one is answered, two are under way when the router closes.

    The bill is one cent and two requests of unknown price, wherever it is shown.
    """

    async def member(placement: Placement, batch: np.ndarray) -> MemberReply:
        if placement.api is None:  # the two small ones never agree
            return MemberReply(np.tile(np.eye(3, dtype=np.float32)[placement.member == "small"], (len(batch), 1)), 0.0)
        if batch[0, 0] > 0:
            await asyncio.sleep(1000)
        return MemberReply(np.tile(np.float32([1, 0, 0]), (len(batch), 1)), 0.0, fee_usd=0.01)

    async def closed_early() -> ActivePlan:
        clock = steady(lambda: case.EPOCH_S, asyncio.get_running_loop().time)
        service = ActivePlan(hosted_plan(), ModelAccess(member), RouterSettings(ledger_dir=str(tmp_path)), clock=clock)
        await service.predict({"answered": np.zeros(1)}, 20.0)
        waiting = [asyncio.ensure_future(service.predict({name: np.ones(1)}, 20.0)) for name in ("cut", "off")]
        await asyncio.sleep(0.1)
        await service.close()
        for request in waiting:
            request.cancel()
        return service

    service = run_virtually(closed_early())
    report = summarise(hosted_plan(), read_ledger(tmp_path).records)
    (calls,) = (row for row in report.calls if row.member == "large")
    assert (calls.usd_fees, calls.unpriced, calls.saved_items) == (pytest.approx(0.01), 2, 0)
    (seen,) = (row for row in service.totals.view().window("all").calls if row.member == "large")
    assert (seen.usd, seen.unpriced, seen.saved_items) == (pytest.approx(0.01), 2, 0)
    unknown = "2 requests to large timed out or were interrupted. The provider may have billed them"
    assert unknown in " ".join(render_text(report).split())
    assert any(unknown in alarm for alarm in service.totals.view().alarms)
    assert "fees of large + 2 requests of unknown price" in report.model_dump_json()
    assert 'coe_unpriced_requests_total{member="large"' in service.totals.metrics().decode()


def hosted_plan() -> Plan:
    """The plan of `report_case`, whose large model is hosted at a cent a call."""
    plan = case.plan()
    placements = (*plan.placements[:2], plan.placements[2].model_copy(update={"api": "big-1", "node_type": "cpu-node"}))
    work = plan.workload.model_copy(update={"batch_wait_s": 0.0, "latency_s": 5.0})
    return plan.model_copy(update={"placements": placements, "apis": (hosted_case.per_call(0.01),), "workload": work})


def test_only_logs_and_clients_see_the_wall_clock() -> None:
    """Whatever is measured or billed goes by `coe.io.web.clock`."""
    shown = {"io/web/clock.py", "io/web/access_log.py", "serving/http/openai_api.py"}
    paths = [path for package in ("serving", "io/web") for path in (ROOT / "coe" / package).rglob("*.py")]
    paths = [path for path in paths if "cluster" not in path.parts]
    found = {str(p.relative_to(ROOT / "coe")) for p in paths if "time.time" in p.read_text(encoding="utf-8")}
    assert found == shown
