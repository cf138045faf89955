"""A simulation of a plan on the router's own code: queues, early decisions, deadlines, retries, refusals and missing votes are
those of the service, and so is the ledger. Machines start late, fail or follow the load according to a scenario.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable, Coroutine, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from coe.errors import InvalidInput, Problem
from coe.placement.simulator.arrivals import check_warm_up
from coe.placement.simulator.auditing import simulated_audits
from coe.placement.simulator.autoscaling import ReplicaScaler
from coe.placement.simulator.figures import RunTotals, Simulated, figures, placements_of
from coe.placement.simulator.inputs import SimulationInputs
from coe.placement.simulator.network import items_of
from coe.placement.simulator.service import SimulatedService, scale_routers
from coe.placement.simulator.virtual_clock import run_virtually
from coe.types import Audits, FloatArray, IntArray, Plan, Profiles, Scenario
from coe.types.records import NodeSpan, Record
from coe.types.tables import PredictionTable

TOLD_AFTER = 1000
"""Queries from one word about the progress to the next."""


@dataclass(frozen=True)
class RouterRun:
    """One run: its figures, its ledger, the events of machines (virtual second, words), and the outcome of every query.

    latency_s: (queries,), NaN without an answer.    item: (queries,), the row of the sample that each replayed.
    """

    figures: Simulated
    records: tuple[Record, ...]
    events: tuple[tuple[float, str], ...]
    arrival_s: FloatArray
    latency_s: FloatArray
    item: IntArray


def run_routers(
    plan: Plan,
    profiles: Profiles,
    table: PredictionTable,
    arrival_s: FloatArray,
    scenario: Scenario | None = None,
    *,
    item: IntArray | None = None,
    audits: Audits | None = None,
    seed: int = 0,
    warm_up_s: float = 0.0,
    progress: Callable[[int, int], None] = lambda _done, _total: None,
) -> RouterRun:
    """Serve queries that arrive at `arrival_s` (rising seconds from 0) and replay the rows `item` of `table`, else random ones.

    With `audits` every router sends early answers to the last tier, as the service does, and gates may become stricter.
    progress: gets the number of queries that have arrived, and of all.

    Raises `InvalidInput` for no arrivals, for a warm-up that leaves none, for members without predictions or profiles, and for
    audits that do not fit this plan.
    """
    check_warm_up(arrival_s, warm_up_s)
    table.columns(plan.cascade.members)
    if scenario is not None:
        _check_names(plan, scenario)

    setting = SimulationInputs(
        plan=plan,
        profiles=profiles,
        table=table,
        arrival_s=arrival_s,
        item=items_of(table, len(arrival_s), item, seed),
        scenario=scenario or Scenario(),
        audits=audits,
        seed=seed,
        warm_up_s=warm_up_s,
    )
    return run_virtually(_served(setting, progress))


def _check_names(plan: Plan, scenario: Scenario) -> None:
    """Reject shortages and slowdowns that would silently have no effect."""
    node_types = [nodes.node_type for nodes in plan.rentable_nodes]
    named = [("shortages", shortage.node_type, node_types) for shortage in scenario.failures.shortages]
    named += [("slowdowns", slowdown.member, list(plan.cascade.members)) for slowdown in scenario.failures.slowdowns]

    for key, name, known in named:
        if name not in known:
            remedy = f"use one of {', '.join(known)}"
            raise InvalidInput(Problem(f"scenario: failures.{key}", "must name a part of the plan", name, remedy))


async def _served(setting: SimulationInputs, progress: Callable[[int, int], None]) -> RouterRun:
    """Serve every query to its end."""
    service = SimulatedService(setting)
    await service.open()
    meanwhile = [asyncio.ensure_future(happening) for happening in _happenings(service)]
    await _arrivals(service, progress)
    while waiting := [task for router in service.routers for task in router.open]:
        await asyncio.wait(waiting)
    await asyncio.sleep(0)
    end_s = asyncio.get_running_loop().time()
    for task in meanwhile:
        task.cancel()
    for router in service.routers:
        await router.close()
    service.machines.stop()
    journal, spans = service.journal, service.machines.spans(end_s)

    result = figures(_as_run(service), tally_of(service, spans, end_s), setting.seed)
    if setting.scenario.scaling is not None:
        result = replace(result, node_hours=_node_hours(setting, spans))

        # Reports bill the planned nodes for any time that no span covers.
        spans += [NodeSpan(nodes.node_type, 0, nodes.usd_per_hour, 0.0, end_s) for nodes in setting.plan.nodes]

    return RouterRun(
        figures=result,
        records=(*spans, *journal.records),
        events=tuple(journal.events),
        arrival_s=setting.arrival_s,
        latency_s=journal.done_s - setting.arrival_s,
        item=setting.item,
    )


def _happenings(service: SimulatedService) -> Iterator[Coroutine[Any, Any, None]]:
    """Processes of the scenario that run while queries arrive."""
    scenario = service.setting.scenario
    yield service.machines.lose_as_scheduled()
    yield service.slow_down_as_scheduled()
    if scenario.scaling is not None:
        yield ReplicaScaler(service, scenario.scaling).run()
        if scenario.scaling.max_routers is not None:
            yield scale_routers(service, scenario.scaling, scenario.scaling.max_routers)
    if scenario.router_mtbf_s is not None:
        for number in range(len(service.routers)):
            yield service.fail_now_and_then(number, scenario.router_mtbf_s)


async def _arrivals(service: SimulatedService, progress: Callable[[int, int], None]) -> None:
    """Send every query to one of the routers, in turn; it fails where all of them are down."""
    clock, turns = asyncio.get_running_loop().time, itertools.count()
    all_s = service.setting.arrival_s.tolist()
    for number, at in enumerate(all_s):
        if number % TOLD_AFTER == 0:
            progress(number, len(all_s))
        if at > (now := clock()):
            await asyncio.sleep(at - now)
        up = [router for router in service.routers if router.is_up]
        if up:
            up[next(turns) % len(up)].take(number)


def _as_run(service: SimulatedService) -> Plan:
    """Return the plan with the standbys that were called among its placements."""
    plan = service.setting.plan
    used = [p for p in plan.all_placements if not p.is_standby or service.members.sums[p.deployment].busy_s]
    return plan.model_copy(update={"placements": tuple(used)})


def tally_of(service: SimulatedService, spans: Sequence[NodeSpan], end_s: float) -> RunTotals:
    """The totals of a service that ended at `end_s`."""
    setting, journal, plan = service.setting, service.journal, _as_run(service)
    start_s = setting.warm_up_s
    counted = setting.arrival_s >= start_s
    placements = placements_of(plan)
    sums = [service.members.sums[p.deployment] for p in placements]
    there = [service.members.station(p) for p in placements]
    tiers = range(len(plan.cascade.tiers))
    fees_usd = [service.members.fee_usd[p.deployment] for p in placements]
    return RunTotals(
        duration_s=end_s - start_s,
        latency_s=(journal.done_s - setting.arrival_s)[counted],
        is_right=(journal.answer == setting.table.labels[setting.item])[counted],
        entered=np.array([journal.entered[t] for t in tiers]),
        waited_s=np.array([journal.waited_s.get(t, 0.0) for t in tiers]),
        calls=np.array([s.calls for s in sums]),
        items=np.array([s.items for s in sums]),
        busy_s=np.array([s.busy_s + s.audit_busy_s for s in sums]),
        replica_wait_s=np.array([s.waited_s for s in sums]),
        service_s=np.array([s.computed_s for s in sums]),
        network_s=np.array([s.round_trip_s for s in sums]),
        rented_usd=sum(_since_s(s, start_s) * s.usd_per_hour / 3600 for s in spans),
        replica_s=np.array([s.replica_s(start_s, end_s) for s in there]),
        router_busy_s=service.routers[0].time.busy(int(counted.sum()), sum(s.calls for s in sums)),
        fees_usd=sum((s.items + s.audit_items) * usd for s, usd in zip(sums, fees_usd, strict=True)),
        refused=int(journal.is_refused[counted].sum()),
        degraded=int(journal.is_degraded[counted].sum()),
        saved_items=journal.saved_items,
        audits=None
        if setting.audits is None
        else simulated_audits(setting.audits, plan, journal.records, journal.taken, end_s),
    )


def _node_hours(setting: SimulationInputs, spans: Sequence[NodeSpan]) -> dict[str, float]:
    hours = {nodes.node_type: 0.0 for nodes in setting.plan.nodes}
    for span in spans:
        hours[span.node_type] = hours.get(span.node_type, 0.0) + _since_s(span, setting.warm_up_s) / 3600
    return hours


def _since_s(span: NodeSpan, start_s: float) -> float:
    """Billed seconds after the warm-up; the last unit of a node that is gone counts in full."""
    return max(0.0, span.end_s - max(span.start_s, start_s))
