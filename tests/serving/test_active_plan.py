"""A plan in service, without Ray: the effect of drift on its gates, its page, its metrics and its ledger."""

from __future__ import annotations

import asyncio
import itertools
from pathlib import Path

import numpy as np
import pytest

from coe.errors import InvalidInput
from coe.ledger import read_ledger
from coe.ledger.report.summarise import summarise
from coe.ledger.report.sums.running_totals import HOUR_S
from coe.ledger.report.views.html import render_html
from coe.ledger.report.views.text import render_text
from coe.placement.simulator.virtual_clock import run_virtually
from coe.router.audits import AuditSampler
from coe.router.queries import MemberReply, Overloaded
from coe.serving.active_plan import ActivePlan
from coe.serving.router_config import RouterSettings
from coe.serving.surroundings import ClusterView, ModelAccess
from coe.serving.transport import MemberError
from coe.types import Audits, Placement, Plan
from coe.types.records import Answer, Audit, Auditing, BatchRun, NodeSpan
from tests.serving.active_plan_case import AUDITS, member, quick
from tests.support import report_case as case


def served(audits: Audits | None, ledger: Path, queries: int = 160) -> ActivePlan:
    """So many queries, a few at a time, and the end of the service."""

    async def run() -> ActivePlan:
        plan = quick(case.plan())
        loop, readings = asyncio.get_running_loop(), itertools.count()

        def clock() -> float:  # no two instants are the same, as on a real clock
            return loop.time() + 1e-7 * next(readings)

        sampler = None if audits is None else AuditSampler(audits, plan, np.random.default_rng(0), clock())
        service = ActivePlan(
            plan,
            ModelAccess(member),
            RouterSettings(ledger_dir=str(ledger)),
            ClusterView("replica-1"),
            sampler=sampler,
            clock=clock,
        )
        await asyncio.sleep(0.01)  # the budget of audits begins at zero
        for start in range(0, queries, 4):
            await service.predict({f"q{n}": np.array([float(n)]) for n in range(start, start + 4)}, 20.0)
            await asyncio.sleep(0.002)
        await asyncio.sleep(1.2)
        await service.close()
        return service

    return run_virtually(run())


def test_drift_only_raises_an_alert_by_default(tmp_path: Path) -> None:
    service = served(AUDITS, tmp_path)
    view = service.totals.view()
    assert view.audits is not None
    assert view.audits.verdict == "drift"
    assert view.audits.observed == view.audits.differing == 160
    assert view.audits.usd == pytest.approx(view.window("all").calls[-1].usd)
    assert view.alarms[0].startswith("Drift: The planned cascade's disagreement")
    assert view.window("all").tiers[1].answers == 0
    metrics = service.totals.metrics().decode()
    assert 'coe_certificate_drift{router="replica-1"} 1.0' in metrics
    assert 'coe_audit_strictness{router="replica-1"} 0.0' in metrics


@pytest.mark.parametrize("tighten", [False, True])
def test_ledger_report_matches_the_dashboard(tmp_path: Path, tighten: bool) -> None:
    service = served(AUDITS.model_copy(update={"tighten": tighten}), tmp_path)
    records = read_ledger(tmp_path).records
    assert any(isinstance(r, Auditing) and r.withheld_percent for r in records) == tighten
    assert sum(isinstance(r, Audit) for r in records) > 4
    report = summarise(quick(case.plan()), records)
    live = service.totals.view().audits
    assert live is not None
    assert report.audits is not None
    assert report.audits.model_dump(exclude={"usd"}) == live.model_dump(exclude={"usd"})
    assert report.audits.usd == pytest.approx(live.usd)
    so_far = service.totals.report().audits
    assert so_far is not None
    assert so_far.says == report.audits.says
    text = render_text(report)
    assert "Audits" in text
    assert '<section id="audits"' in render_html(report)
    assert report.audits.says.split(" with ")[0] in " ".join(text.split())
    usage = sum(line.usd for line in report.usage_lines if "large" in line.name)
    assert report.audits.usd <= usage


def test_repeated_audit_settings_do_not_change_the_report(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coe.serving.active_plan.AUDIT_SETTINGS_INTERVAL_S", 0.1)
    service = served(AUDITS, tmp_path)
    settings = [r for r in read_ledger(tmp_path).records if isinstance(r, Auditing)]
    assert len(settings) > 1
    seen = service.totals.view().audits
    assert seen is not None
    assert seen.observed == 160
    assert seen.drift_since_s is not None
    assert seen.drift_since_s < settings[-1].at_s


def test_each_plan_answers_and_bills_its_queries_after_a_live_change(tmp_path: Path) -> None:
    """A query every 2 ms, and another plan halfway: nothing is lost, no node is billed twice, the old plan's audits end."""
    plans = [quick(case.plan())]
    longer = plans[0].workload.model_copy(update={"latency_s": 6.0})
    plans.append(plans[0].model_copy(update={"workload": longer}))
    change_s: list[float] = []

    async def slowly(where: Placement, batch: np.ndarray) -> MemberReply:
        await asyncio.sleep(0.005)
        return await member(where, batch)

    async def run() -> None:
        clock, asked = asyncio.get_running_loop().time, []

        def fresh(plan: Plan) -> ActivePlan:
            sampler = AuditSampler(AUDITS, plan, np.random.default_rng(0), clock())
            return ActivePlan(
                plan, ModelAccess(slowly), RouterSettings(ledger_dir=str(tmp_path)), sampler=sampler, clock=clock
            )

        active = fresh(plans[0])
        retiring = None
        for number in range(200):
            if number == 100:
                before, active = active, fresh(plans[1])
                change_s.append(active.started_s)
                before.hand_over(active.started_s)
                retiring = asyncio.ensure_future(before.retire())
            asked.append(asyncio.ensure_future(active.predict({f"q{number}": np.array([float(number)])}, 5.0)))
            await asyncio.sleep(0.002)
        answers = [answer for answered in await asyncio.gather(*asked) for answer in answered]
        assert [answer.status for answer in answers] == ["ok"] * 200
        assert retiring is not None
        await retiring
        await active.close()

    run_virtually(run())
    held = [read_ledger(tmp_path, plan.fingerprint()).records for plan in plans]
    for records, first in zip(held, (0, 100), strict=True):
        assert {r.query_id for r in records if isinstance(r, Answer)} == {f"q{n}" for n in range(first, first + 100)}
        audited = [r.query_id for r in records if isinstance(r, Audit)]
        assert len(audited) == len(set(audited)) == 100, "each early answer has one audit"
    old = [r for r in held[0] if isinstance(r, Audit)]
    assert {r.outcome for r in old if r.done_s > change_s[0]} <= {"differs", "dropped"}
    assert "dropped" in {r.outcome for r in old}
    assert not [r for r in held[0] if isinstance(r, BatchRun) and r.audit and r.start_s > change_s[0]]
    for node in plans[0].nodes:
        spans = [r for records in held for r in records if isinstance(r, NodeSpan) and r.node_type == node.node_type]
        spans.sort(key=lambda s: s.start_s)
        assert [s.end_s for s in spans[:-1]] == [s.start_s for s in spans[1:]]
        assert change_s[0] in {s.start_s for s in spans}


def test_rejected_queries_violate_the_availability_slo(tmp_path: Path) -> None:
    """Ten queries are more than the plan answers in time, so the next ten are refused."""

    async def run() -> ActivePlan:
        service = ActivePlan(
            case.plan(),
            ModelAccess(member),
            RouterSettings(ledger_dir=str(tmp_path)),
            ClusterView("replica-1"),
            clock=asyncio.get_running_loop().time,
        )
        first = asyncio.ensure_future(service.predict({f"q{n}": np.array([float(n)]) for n in range(10)}, 20.0))
        await asyncio.sleep(0)
        with pytest.raises(Overloaded):
            await service.predict({name: np.array([0.0]) for name in "abcdefghij"}, 20.0)
        await first
        await service.close()
        return service

    service = run_virtually(run())
    everything = service.totals.view().window("all")
    assert (everything.requests, everything.failed) == (20, 10)
    assert 'coe_requests_total{router="replica-1",status="failed"} 10.0' in service.totals.metrics().decode()
    written = read_ledger(tmp_path).records
    assert [a.query_id for a in written if isinstance(a, Answer) and a.status == "refused"] == list("abcdefghij")
    promises = {p.name: (p.kept, p.observed) for p in summarise(case.plan(), written).promises}
    assert promises["answers"] == (False, "10 of 20")


def test_model_exception_is_shown_if_its_calls_fail() -> None:
    """The other two carry on; an operator reads why the third does not, and after an hour without it no more."""

    async def breaks(where: Placement, batch: np.ndarray) -> MemberReply:
        if where.member == "small":
            raise MemberError("KeyError: 'age'")
        return await member(where, batch)

    async def run() -> tuple[str, str]:
        service = ActivePlan(
            quick(case.plan()),
            ModelAccess(breaks),
            cluster=ClusterView("replica-1"),
            clock=asyncio.get_running_loop().time,
        )
        await service.predict({"q": np.array([0.0])}, 20.0)
        alarms = service.totals.view().alarms
        await asyncio.sleep(HOUR_S + 60)
        later = service.totals.view().alarms
        await service.close()
        return "\n".join(alarms), "\n".join(later)

    alarms, later = run_virtually(run())
    assert "calls to small on t4-node failed or were late; last exception: KeyError: 'age'." in alarms
    assert "KeyError" not in later


def test_disabled_audits_leave_no_records(tmp_path: Path) -> None:
    service = served(None, tmp_path, queries=8)
    assert service.totals.view().audits is None
    assert "audit" not in service.totals.metrics().decode()
    report = summarise(quick(case.plan()), read_ledger(tmp_path).records)
    assert report.audits is None
    assert "none were audited" in render_text(report)


def test_audits_without_an_alert_are_rejected_before_startup() -> None:
    with pytest.raises(InvalidInput, match="alarm_above"):
        AuditSampler(AUDITS.model_copy(update={"alarm_above": None}), case.plan(), np.random.default_rng(0), 0.0)
