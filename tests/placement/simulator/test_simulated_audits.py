"""Audits in the simulator: against what they should cost and show in theory, and against the service's own router."""

from __future__ import annotations

import asyncio
import contextlib
import math
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from coe.cascade.evaluate import route
from coe.errors import InvalidInput
from coe.ledger import read_ledger
from coe.ledger.report.summarise import summarise
from coe.placement.simulator.arrivals import poisson, stream
from coe.placement.simulator.auditing import SimulatedAudits
from coe.placement.simulator.members import replies_of
from coe.placement.simulator.router_run import RouterRun, run_routers
from coe.placement.simulator.shared_gpus import SharedGpu
from coe.placement.simulator.simulation import Simulation, Simulator
from coe.placement.simulator.stations import SimulatedReplica, station_of
from coe.placement.simulator.virtual_clock import run_virtually
from coe.placement.solver.packing import pack_nodes
from coe.router.audits import AuditSampler, usd_per_audit
from coe.router.queries import MemberReply, Overloaded
from coe.serving.active_plan import ActivePlan
from coe.serving.router_config import RouterSettings
from coe.serving.surroundings import ModelAccess
from coe.types import Audits, Cascade, Failures, Placement, Plan, Profiles, Scaling, Scenario
from coe.types.records import Answer, Audit, Auditing, BatchRun
from coe.types.tables import PredictionTable
from tests.support import factories, plan_case
from tests.support.calibration import certify_path

pytestmark = pytest.mark.slow

RATE_PER_S = 30.0
PROFILES = factories.profiles()
CASCADE = factories.cascade(threshold=0.5)
TABLE = factories.table(n=2000)
SAMPLE = TABLE.split("test")


def planned(cascade: Cascade, epsilon: float, **more: Any) -> Plan:
    """The plan of a cascade that is certified to lose at most `epsilon` against the large model."""
    certified = certify_path([cascade], TABLE.split("certification"), "large", epsilon, 0.05)
    return plan_case.planned(certified, table=TABLE, rate_per_s=RATE_PER_S, max_accuracy_loss=epsilon, **more)


PLAN = plan_case.at_fixed_shares(planned(CASCADE, 0.2, router_s_per_query=0.0))
RICH = Audits(share=0.5, usd_per_hour=1000.0, alarm_above=0.3)
LAST = PLAN.placements[-1].deployment
ROUTING = route(PLAN.cascade, SAMPLE)
EARLY = float((ROUTING.tier == 0).mean())
TRUTH = float((ROUTING.answer != SAMPLE.answers[:, SAMPLE.members.index("large")])[ROUTING.tier == 0].mean() * EARLY)
DRIFTED = SAMPLE.rows(ROUTING.answer != SAMPLE.answers[:, SAMPLE.members.index("large")])


def came(duration_s: float, seed: int = 0, rate: float = RATE_PER_S) -> np.ndarray:
    return poisson(stream(seed, "arrivals"), rate, duration_s)


def simulated(audits: Audits | None, duration_s: float = 20.0, seed: int = 0, **more: Any) -> RouterRun:
    return run_routers(PLAN, PROFILES, SAMPLE, came(duration_s, seed), audits=audits, seed=seed, **more)


def of(kind: type, run: RouterRun) -> list[Any]:
    return [r for r in run.records if isinstance(r, kind)]


def figures(run: RouterRun) -> SimulatedAudits:
    assert run.figures.audits is not None
    return run.figures.audits


@pytest.fixture(scope="module")
def rich() -> RouterRun:
    return simulated(RICH)


@pytest.fixture(scope="module")
def without() -> RouterRun:
    return simulated(None)


def test_as_many_are_chosen_as_the_share_says_and_each_costs_its_busy_time(rich: RouterRun) -> None:
    found, answers = figures(rich), [a for a in of(Answer, rich) if a.status != "refused"]
    early = sum(a.tier == 0 for a in answers)
    assert found.chosen == pytest.approx(RICH.share * early, abs=4 * math.sqrt(early * 0.25))
    assert found.planned == pytest.approx(RICH.share * sum(PLAN.stats.accepted[:-1]) * len(answers))
    assert found.planned_usd == pytest.approx(found.planned * usd_per_audit(PLAN))
    runs = [r for r in of(BatchRun, rich) if r.audit]
    price = {o.node_type: o.usd_per_hour / o.devices_per_node / 3600 for o in PLAN.offers}
    assert found.usd == pytest.approx(sum(r.busy_s * r.share * price[r.node_type] for r in runs))
    assert 0 <= sum(r.items for r in runs) - found.observed <= found.dropped
    assert found.observed + found.busy + found.dropped == found.chosen
    assert found.observed > 100
    assert found.usd == pytest.approx(found.observed * found.usd_each, rel=0.5)  # batches of audits fill otherwise
    assert (found.unpaid, found.failed) == (0, 0)


def test_what_audits_do_is_use_the_last_tier_and_delay_nothing_that_is_answered_early(
    rich: RouterRun, without: RouterRun
) -> None:
    mine, theirs = ({a.query_id: a for a in of(Answer, run)} for run in (rich, without))
    for query, answer in theirs.items():
        assert mine[query].tier == answer.tier
        if answer.tier == 0:
            assert mine[query].done_s == answer.done_s
    ends = [run.figures.duration_s for run in (rich, without)]
    replicas = PLAN.placements[-1].replicas
    for run, end_s in zip((rich, without), ends, strict=True):
        busy = sum(r.busy_s for r in of(BatchRun, run) if r.member == "large")
        assert run.figures.utilisation[LAST] == pytest.approx(busy / (end_s * replicas), rel=0.01)
    assert rich.figures.utilisation[LAST] > without.figures.utilisation[LAST]
    assert rich.figures.tiers[1].reach == without.figures.tiers[1].reach
    assert rich.figures.tiers[0] == without.figures.tiers[0]
    assert rich.figures.usd_per_1k_usage > without.figures.usd_per_1k_usage
    assert rich.figures.usd_per_1k_allocation == pytest.approx(without.figures.usd_per_1k_allocation, rel=0.02)
    assert without.figures.audits is None


def test_the_budget_is_kept_and_used() -> None:
    """Enough for one audit per second, of about nine that are chosen."""
    audits = RICH.model_copy(update={"usd_per_hour": 3600 * usd_per_audit(PLAN)})
    run = simulated(audits, 30.0)
    found = figures(run)
    hours = found.seconds / 3600
    assert found.unpaid > 0.4 * found.chosen
    assert found.planned_usd == pytest.approx(audits.usd_per_hour * hours)
    assert 0.3 * found.planned_usd < found.usd <= found.planned_usd


def test_report_and_simulator_say_the_same_of_one_ledger(rich: RouterRun) -> None:
    report = summarise(PLAN, rich.records)
    found = figures(rich)
    assert report.audits is not None
    assert report.audits.usd == pytest.approx(found.usd)
    assert (report.audits.low, report.audits.high, report.audits.verdict) == (found.low, found.high, found.verdict)
    assert (report.audits.observed, report.audits.differing) == (found.observed, found.differing)
    assert found.low <= TRUTH <= found.high


def test_bounds_hold_for_what_the_table_says() -> None:
    """Items are drawn anew, so every query is one of the same kind, and the truth is that of the table."""
    wrong = 0
    for seed in range(4):
        found = figures(simulated(RICH.model_copy(update={"share": 1.0}), 12.0, seed))
        assert found.observed > 50
        wrong += not found.low <= TRUTH <= found.high
    assert wrong <= 1


def test_drift_tightens_gates_as_in_the_service() -> None:
    audits = Audits(share=1.0, usd_per_hour=1000.0, alarm_above=0.0001, tighten=True)
    run = run_routers(PLAN, PROFILES, DRIFTED, came(15.0), audits=audits)

    assert [what for _, what in run.events] == ["drift detected", "gates tightened"]
    assert figures(run).strictness == of(Auditing, run)[-1].withheld_percent > 90
    assert sum(answer.tier == 0 and answer.status == "ok" for answer in of(Answer, run)) < 150


@pytest.mark.parametrize(
    "scenario",
    [
        Scenario(scaling=Scaling(downscale_delay_s=2.0, upscale_delay_s=1.0, look_back_s=3.0), node_start_s=2.0),
        Scenario(failures=Failures(replica_mtbf_s=8.0), node_start_s=1.0),
        Scenario(router_mtbf_s=6.0, node_start_s=1.0),
    ],
    ids=["scaled", "replicas crash", "routers fail"],
)
def test_whatever_happens_every_early_answer_has_one_audit_and_the_budget_holds(scenario: Scenario) -> None:
    """But for a router that fails: it takes its open audits with it, and begins again with an empty budget."""
    audits = Audits(share=1.0, usd_per_hour=3600 * 5 * usd_per_audit(PLAN), alarm_above=0.3)
    run = simulated(audits, 15.0, scenario=scenario)
    early = {a.query_id for a in of(Answer, run) if a.tier == 0 and a.status == "ok"}
    chosen = [a.query_id for a in of(Audit, run)]
    fails = scenario.router_mtbf_s is not None
    assert len(chosen) == len(set(chosen))
    assert set(chosen) <= early
    assert (set(chosen) == early) is not fails
    assert len(of(Auditing, run)) == (1 + sum("router 1 failed" in what for _, what in run.events) if fails else 1)
    found = figures(run)
    assert 0 < found.usd <= audits.usd_per_hour * found.seconds / 3600


# --- Against the service ------------------------------------------------------------------------------------------------


def exact(profiles: Profiles) -> Profiles:
    """Members whose times have no common multiple and no jitter."""
    odd = {"small": 1.0, "large": 1.0173, "middle": 0.9881, "other": 1.0057}
    found = []
    for p in profiles.profiles:
        timings = [
            t.model_copy(
                update={
                    "latency_p50_s": odd[p.member] * t.latency_p50_s,
                    "latency_p99_s": odd[p.member] * t.latency_p50_s,
                }
            )
            for t in p.timings
        ]
        found.append(p.model_copy(update={"timings": tuple(timings)}))
    return Profiles(profiles=tuple(found))


def in_service(
    plan: Plan,
    profiles: Profiles,
    sample: PredictionTable,
    arrival_s: np.ndarray,
    items: np.ndarray,
    audits: Audits,
    folder: Path,
) -> None:
    """The service's own plan, queues, sums and ledger on the virtual clock; members are the simulator's stations."""
    probs = {p.member: replies_of(sample, p.member) for p in plan.placements}

    async def work() -> None:
        loop = asyncio.get_running_loop()
        stations = {p.deployment: station_of(plan, p, profiles, np.random.default_rng(0)) for p in plan.placements}
        for node in pack_nodes(plan):
            gpus = [SharedGpu() for _ in node.devices]
            for p, device in node.replicas:
                station = stations[p.deployment]
                station.replicas.append(SimulatedReplica(station, device, is_up=True, gpu=gpus[device]))

        async def call(placement: Placement, batch: np.ndarray) -> MemberReply:
            station = stations[placement.deployment]
            _, _, busy_s = await station.call(batch[:, 0])
            await asyncio.sleep(station.hop_s)
            return MemberReply(probs[placement.member][batch[:, 0]], busy_s)

        sampler = AuditSampler(audits, plan, stream(0, "audits of router 0"), loop.time())
        service = ActivePlan(
            plan, ModelAccess(call), RouterSettings(ledger_dir=str(folder)), clock=loop.time, sampler=sampler
        )

        async def ask(number: int) -> None:
            with contextlib.suppress(Overloaded):
                await service.predict({f"q{number}": np.array([items[number]])}, math.inf)

        asked = []
        for number, at in enumerate(arrival_s.tolist()):
            if at > loop.time():
                await asyncio.sleep(at - loop.time())
            asked.append(asyncio.ensure_future(ask(number)))
        await asyncio.gather(*asked)
        await asyncio.sleep(0)
        await service.close()

    run_virtually(work())


@pytest.mark.parametrize("tighten", [False, True])
def test_simulator_and_service_write_the_same_ledger(tmp_path: Path, tighten: bool) -> None:
    profiles = exact(PROFILES)
    plan = planned(CASCADE, 0.2, profiles=profiles, batch_wait_s=0.00437, router_s_per_query=0.0)
    audits = Audits(share=0.6, usd_per_hour=3600 * 4 * usd_per_audit(plan), alarm_above=0.001, tighten=tighten)
    sample = DRIFTED if tighten else SAMPLE
    run = run_routers(plan, profiles, sample, came(15.0), audits=audits)
    in_service(plan, profiles, sample, came(15.0), run.item, audits, tmp_path)
    written = read_ledger(tmp_path).records
    for kind in (Answer, Auditing, Audit, BatchRun):
        ours, theirs = [r for r in run.records if type(r) is kind], [r for r in written if type(r) is kind]
        assert len(ours) == len(theirs) > 0
        for a, b in zip(ours, theirs, strict=True):
            for name in kind._fields:
                mine, other = getattr(a, name), getattr(b, name)
                assert mine == (pytest.approx(other, abs=2e-5) if isinstance(mine, float) else other), (name, a, b)
    outcomes = {a.outcome for a in of(Audit, run)}
    assert {"differs", "unpaid"} <= outcomes
    assert not tighten or figures(run).strictness >= 1


# --- In words ---------------------------------------------------------------------------------------------------------------


def test_a_trial_says_what_audits_cost_and_what_they_would_show() -> None:
    trial = Simulator(PLAN, PROFILES, SAMPLE, audits=RICH)
    found = Simulation(PLAN, (trial.run(came(10.0, 0)),))
    told = found.text()
    for part in (
        f"audits of {RICH.share:g} of the early answers, for at most ${RICH.usd_per_hour:g} per hour",
        "planned  ",
        "made  ",
        "disagreement rate",
        "% is detected after",
    ):
        assert part in told


def test_audits_that_cannot_be_are_refused_before_the_run() -> None:
    with pytest.raises(InvalidInput, match="alarm_above"):
        simulated(RICH.model_copy(update={"alarm_above": None}))
