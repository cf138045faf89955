"""The shift alert in routers on a virtual clock: where it shows, restarts, several routers, and a missing voter."""

from __future__ import annotations

import asyncio
import logging
from pathlib import Path

import numpy as np
import pytest

from coe.cascade.answer_profile import answer_profile
from coe.deploy.doctor import _findings_of_dashboard
from coe.ledger import LedgerReader
from coe.ledger.report.summarise import summarise
from coe.ledger.report.views.text import render_text
from coe.placement.simulator.virtual_clock import run_virtually
from coe.router.balancing import ROUTER
from coe.router.queries import MemberReply
from coe.serving.active_plan import ActivePlan
from coe.serving.router_config import RouterSettings
from coe.serving.surroundings import ModelAccess
from coe.types import Cascade, IntArray, Placement, Plan, Tier
from coe.types.outages import VoterOutage
from tests.serving.active_plan_case import FakeCluster, quick
from tests.support import factories, report_case

pytestmark = pytest.mark.slow

TABLE = factories.table(4000, report_case.MEMBERS, classes=3)
ALL_ROWS = np.arange(len(TABLE))
UNSURE_ROWS = np.flatnonzero(TABLE.probs[:, 0].max(axis=1) < 0.7)
DISPUTED_ROWS = np.flatnonzero(TABLE.answers[:, 0] != TABLE.answers[:, 1])
REQUEST_ITEMS = 15


def plan_of(cascade: Cascade | None = None, split: str = "certification") -> Plan:
    plan = quick(report_case.plan())
    if cascade is not None:
        stats = {"reach": (1.0,), "accepted": (1.0,), "accuracy_accepted": (0.9,), "calls": {"small": 1.0}}
        changes = {"cascade": cascade, "placements": plan.placements[:1], "stats": plan.stats.model_copy(update=stats)}
        plan = plan.model_copy(update={**changes, "tier_latency_s": plan.tier_latency_s[:1]})
    return plan.model_copy(update={"answer_profile": answer_profile(plan.cascade, TABLE.split(split))})


STUDENT = Cascade(tiers=(Tier(members=("small",)),))


class Service:
    """Routers whose models replay `TABLE`."""

    def __init__(self, plan: Plan, ledger: Path | None = None, routers: int = 1) -> None:
        self.failing = ""
        self._rng = np.random.default_rng(0)

        names = [str(number) for number in range(routers)]
        self.routers = [
            ActivePlan(
                plan,
                ModelAccess(self._call),
                RouterSettings(ledger_dir=None if ledger is None else str(ledger), has_peers=routers > 1),
                FakeCluster(name, lambda: {ROUTER: dict.fromkeys(names, "")}, self._fetch_totals),
                clock=asyncio.get_running_loop().time,
            )
            for name in names
        ]

    async def _fetch_totals(self, router, request):
        return self.routers[int(router)].totals.tell(request)

    async def _call(self, placement: Placement, batch: np.ndarray) -> MemberReply:
        if placement.member == self.failing:
            raise ConnectionResetError("the replica has stopped")
        return MemberReply(TABLE.probs[batch[:, 0], TABLE.members.index(placement.member)], 0.0001)

    async def send(self, rows: IntArray, seconds: int, router: int = 0) -> None:
        """Send a request of some of these rows every second."""
        for _ in range(seconds):
            items = self._rng.choice(rows, (REQUEST_ITEMS, 1))
            await self.routers[router].predict({str(number): item for number, item in enumerate(items)}, 30.0)
            await asyncio.sleep(1)

    @property
    def alerts(self) -> list[str]:
        return [router.totals.view().shift_alert for router in self.routers]

    async def close(self) -> None:
        for router in self.routers:
            await router.close()


def test_a_student_alone_alerts_everywhere_and_fails_no_status(tmp_path: Path, caplog) -> None:
    plan = plan_of(STUDENT)

    async def story() -> None:
        service = Service(plan, tmp_path)
        totals = service.routers[0].totals
        await service.send(ALL_ROWS, 300)
        assert service.alerts == [""]
        assert b'coe_traffic_shift{router="0",signal="confidence"} 0.0' in totals.metrics()
        healthy = totals.view()

        await service.send(UNSURE_ROWS, 90)
        view = totals.view()
        assert "confidence below" in view.shift_alert
        assert "This proves no loss" in view.shift_alert
        assert b'coe_traffic_shift{router="0",signal="confidence"} 1.0' in totals.metrics()
        assert [alert.kind for alert in view.alerts] == [alert.kind for alert in healthy.alerts]

        findings = _findings_of_dashboard(view.model_dump(mode="json"), "logs", None)
        assert [finding.level for finding in findings if "Shift" in finding.text] == ["hint"]
        await service.close()

    with caplog.at_level(logging.WARNING, "coe.router"):
        run_virtually(story())

    assert sum(message.startswith("Shift: ") for message in caplog.messages) == 1
    report = summarise(plan, LedgerReader(tmp_path))
    assert report.shift.signals == ("confidence",)
    assert "This proves no loss" in " ".join(render_text(report).split())
    assert not report.missed


def test_evidence_and_alert_survive_restarts_until_the_rows_are_new(tmp_path: Path) -> None:
    async def story() -> None:
        for _ in range(4):  # Each router sees too few queries for an alert.
            service = Service(plan_of(), tmp_path)
            await service.send(DISPUTED_ROWS, 25)
            await service.close()

        service = Service(plan_of(), tmp_path)
        assert "it escalates for about" in service.alerts[0]
        await service.close()

        service = Service(plan_of(split="test"), tmp_path)
        assert service.alerts == [""]
        await service.close()

    run_virtually(story())


def test_a_report_mentions_an_alert_that_has_cleared(tmp_path: Path) -> None:
    async def story() -> None:
        service = Service(plan_of(), tmp_path)
        await service.send(DISPUTED_ROWS, 80)
        await service.send(ALL_ROWS, 400)
        assert service.alerts == [""]
        await service.close()

    run_virtually(story())
    assert "A shift alert fired and cleared" in " ".join(summarise(plan_of(), LedgerReader(tmp_path)).notes)


@pytest.mark.parametrize("has_shifted", [False, True])
def test_routers_judge_the_traffic_of_the_whole_service(monkeypatch, has_shifted: bool) -> None:
    async def without_thread(function):  # A virtual clock cannot wait for one.
        return function()

    monkeypatch.setattr(asyncio, "to_thread", without_thread)

    # A load balancer with sticky sessions gives each router traffic that would raise an alert on its own.
    is_first = TABLE.labels == 0
    rows = DISPUTED_ROWS if has_shifted else np.flatnonzero(~is_first)

    async def story() -> None:
        service = Service(plan_of(), routers=3)
        await asyncio.gather(
            service.send(np.flatnonzero(is_first), 150), service.send(rows, 150, 1), service.send(rows, 150, 2)
        )
        assert [bool(alert) for alert in service.alerts] == [has_shifted] * 3
        assert service.routers[0].totals.view().shift.queries > 2 * 150 * REQUEST_ITEMS
        await service.close()

    run_virtually(story())


@pytest.mark.parametrize("has_reduced_cascade", [False, True])
def test_a_missing_voter_raises_no_alert(has_reduced_cascade: bool) -> None:
    reduced = Cascade(tiers=(Tier(members=("small",), rule="score", threshold=0.95), Tier(members=("large",))))
    outage = VoterOutage(without=("other",), cascade=reduced if has_reduced_cascade else None, escalated=0.7)

    async def story() -> None:
        service = Service(plan_of().model_copy(update={"outages": (outage,)}))
        await service.send(ALL_ROWS, 30)
        service.failing = "other"
        await service.send(ALL_ROWS, 200)
        first_tier, last_tier = service.routers[0].totals.view().window("minute").tiers
        assert bool(first_tier.answers) == has_reduced_cascade
        assert last_tier.answers > first_tier.answers
        assert service.alerts == [""]
        await service.close()

    run_virtually(story())
