"""One simulation of a plan whose machines never fail, on the compiled engine: its figures and its ledger."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import cached_property, lru_cache

import numpy as np

from coe.cascade.evaluate import Routing, deciding_scores, route
from coe.cost.fees import call_fee_usd
from coe.placement.simulator import compiled_engine
from coe.placement.simulator.arrivals import check_warm_up, stream
from coe.placement.simulator.compiled_engine import Outcome
from coe.placement.simulator.compiled_intake import initial_admissions
from coe.placement.simulator.figures import RunTotals, Simulated, figures, placements_of
from coe.placement.simulator.network import Network, QueryLoad, as_evaluated, items_of, load_of, network_of
from coe.router.shared_calls import split_call
from coe.types import MISSING_VOTE, BoolArray, FloatArray, IntArray, Plan, Profiles
from coe.types.causes import QUEUE_FULL, Cause
from coe.types.records import Answer, BatchRun, NodeSpan, Record
from coe.types.tables import PredictionTable

_JITTERS = 20_011
"""Number of random factors for service times; a prime, so that their cycle coincides with no other."""


@dataclass(frozen=True)
class CompiledRun:
    """A simulation: its figures and its inputs."""

    figures: Simulated
    network: Network
    load: QueryLoad
    jitter: FloatArray
    is_escalated_borderline: BoolArray

    @cached_property
    def outcome(self) -> Outcome:
        """The full record of the run, computed again on demand: it needs far more memory than the figures."""
        return compiled_engine.run(self.network, self.load, self.jitter)


def run_compiled(
    plan: Plan,
    profiles: Profiles,
    table: PredictionTable,
    arrival_s: FloatArray,
    *,
    item: IntArray | None = None,
    seed: int = 0,
    warm_up_s: float = 0.0,
    sheds_load: bool = False,
) -> CompiledRun:
    """Serve queries that arrive at `arrival_s` (rising seconds from 0) and replay items of `table`: the rows `item` (queries,),
    else random ones.

    Answers and tiers are those of evaluation, item by item; service times are the profiles' medians with lognormal jitter that
    reaches their p99. Raises `InvalidInput` for no arrivals, for a warm-up that leaves none, and for members without predictions
    or profiles.

    With `sheds_load`, a full tier defers and rejects queries as the service does. Plans are sized without that, since they must
    meet their SLO with every query.

    >>> project = coe.open(".")
    >>> arrivals = np.arange(0, 10, 0.01)               # 100 queries per second for 10 s
    >>> run = coe.simulate(project.plan(), project.profiles(), project.predictions(), arrivals)
    >>> run.figures.queries
    1000
    """
    load = load_of(plan, table, arrival_s, items_of(table, len(arrival_s), item, seed))
    return run_compiled_load(plan, profiles, table, load, seed=seed, warm_up_s=warm_up_s, sheds_load=sheds_load)


def run_compiled_load(
    plan: Plan,
    profiles: Profiles,
    table: PredictionTable,
    load: QueryLoad,
    *,
    seed: int = 0,
    warm_up_s: float = 0.0,
    sheds_load: bool = False,
) -> CompiledRun:
    """As `run_compiled`, for queries whose items are known."""
    check_warm_up(load.arrival_s, warm_up_s)
    network = network_of(plan, profiles, table)
    if sheds_load:
        network = replace(network, admissions=initial_admissions(plan))
    jitter = service_jitter(network, seed)
    totals = compiled_engine.run_totals(network, load, jitter, warm_up_s)
    tally = _tally(plan, table, network, load, totals, warm_up_s)
    return CompiledRun(figures(plan, tally, seed), network, load, jitter, totals.is_escalated_borderline)


def with_saved_credit(plan: Plan) -> Plan:
    """Return the plan for a simulation of its peak alone, for which the quiet hours before it have earned the credit."""
    borderline = plan.cascade.borderline
    if borderline is None:
        return plan
    return plan.model_copy(
        update={"cascade": plan.cascade.with_borderline(borderline.model_copy(update={"credit": 1.0}))}
    )


def _by_query(plan: Plan, table: PredictionTable, load: QueryLoad, is_escalated_borderline: BoolArray) -> Routing:
    """Return the answer and the tier of each query, as opposed to those of each row. `asked` stays that of the rows."""
    routing = load.routing
    strict = route(plan.cascade.off_peak, table) if is_escalated_borderline.any() else routing
    return replace(
        routing,
        answer=np.where(is_escalated_borderline, strict.answer[load.item], routing.answer[load.item]),
        tier=np.where(is_escalated_borderline, strict.tier[load.item], routing.tier[load.item]),
        degraded=np.where(is_escalated_borderline, strict.degraded[load.item], routing.degraded[load.item]),
    )


def service_jitter(network: Network, seed: int) -> FloatArray:
    """Return a cycle of random factors for the service times, with one row per placement."""
    factors: FloatArray = np.exp(np.outer(network.sigma, _standard_normals(seed)))
    return factors


@lru_cache(maxsize=40)
def _standard_normals(seed: int) -> FloatArray:
    return stream(seed, "service").normal(0.0, 1.0, _JITTERS)


def _tally(
    plan: Plan,
    table: PredictionTable,
    network: Network,
    load: QueryLoad,
    totals: compiled_engine.EngineTotals,
    warm_up_s: float,
) -> RunTotals:
    counted = load.arrival_s >= warm_up_s
    items = load.item[counted]
    is_rejected = np.isnan(totals.done_s[counted])
    routes = _by_query(plan, table, load, totals.is_escalated_borderline)
    is_answered = (routes.answer[counted] != MISSING_VOTE) & ~is_rejected
    duration_s = float(np.nanmax(totals.done_s)) - warm_up_s
    return RunTotals(
        duration_s=duration_s,
        latency_s=np.where(is_answered, (totals.done_s - load.arrival_s)[counted], np.nan),
        is_right=routes.answer[counted] == table.labels[items],
        entered=totals.entered,
        waited_s=totals.waited_s,
        calls=totals.calls,
        items=totals.items,
        busy_s=totals.busy_s,
        replica_wait_s=totals.replica_wait_s,
        service_s=totals.service_s,
        network_s=totals.items * network.hop_s + totals.link_s,
        rented_usd=sum(n.count * n.usd_per_hour for n in plan.nodes) * duration_s / 3600,
        refused=int(is_rejected.sum()),
        degraded=int((routes.degraded[counted] & is_answered).sum()),
        replica_s=duration_s * network.replicas.astype(np.float64),
        router_busy_s=len(items) * network.router_query_s + float(totals.calls.sum()) * network.router_call_s,
        fees_usd=float(sum(n * call_fee_usd(plan, p) for n, p in zip(totals.items, placements_of(plan), strict=True))),
    )


def records_of(plan: Plan, table: PredictionTable, run: CompiledRun) -> Iterator[Record]:
    """The ledger of a run that started at second 0, in the service's form. A query that the last tier cannot answer has failed,
    without a fallback to the earlier tier."""
    end_s = float(np.nanmax(run.outcome.done_s))
    for node in plan.nodes:
        yield NodeSpan(node.node_type, node.count, node.usd_per_hour, 0.0, end_s)
    placements, calls = placements_of(plan), run.outcome.calls
    fees = [call_fee_usd(plan, p) for p in placements]
    for i in range(len(calls.member)):
        p = placements[calls.placement[i]]
        call = BatchRun(
            tier=int(run.network.member_tier[calls.member[i]]),
            member=p.member,
            node_type=p.node_type,
            share=p.billed_share,
            items=int(calls.items[i]),
            start_s=float(calls.asked_s[i]),
            busy_s=0.0 if p.calls_api else float(calls.busy_s[i]),
            fee_usd=int(calls.items[i]) * fees[calls.placement[i]],
        )
        yield from split_call(call, p)

    load = run.load
    routes = _by_query(plan, table, load, run.is_escalated_borderline)
    scores = deciding_scores(plan.cascade, table, as_evaluated(plan, load.routing))[load.item]
    borderline = np.full(len(scores), "", dtype=object)
    if load.is_borderline is not None:
        strict_scores = deciding_scores(plan.cascade, table, route(plan.cascade.off_peak, table))[load.item]
        scores = np.where(run.is_escalated_borderline, strict_scores, scores)
        borderline[load.is_borderline[load.item]] = "answered"
        borderline[run.is_escalated_borderline] = "escalated"

    outcome = run.outcome
    ended_s = np.fmin(outcome.done_s, outcome.rejected_s) if len(outcome.rejected_s) else outcome.done_s
    for q in np.argsort(ended_s, kind="stable"):
        if np.isnan(outcome.done_s[q]):
            cause = Cause(QUEUE_FULL, str(np.isfinite(outcome.entered_s[q]).sum()))
            times_s = float(load.arrival_s[q]), float(ended_s[q])
            yield Answer(f"q{q}", *times_s, -1, MISSING_VOTE, 0.0, True, "refused", cause=cause.code)
            continue

        failed = routes.answer[q] == MISSING_VOTE
        yield Answer(
            query_id=f"q{q}",
            arrival_s=float(load.arrival_s[q]),
            done_s=float(run.outcome.done_s[q]),
            tier=-1 if failed else int(routes.tier[q]),
            answer=int(routes.answer[q]),
            score=0.0 if failed else float(scores[q]),
            degraded=bool(failed or routes.degraded[q]),
            status="failed" if failed else "ok",
            borderline=borderline[q],
        )
