"""Routes on their planned servers, on a virtual clock.

Cheap models are asked at once, and the expensive one after the slowest of them. Hosted models take the time that the plan
leaves them. The gateway's own time, its early start of the expensive model, and prompt caches are left out.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from coe.cost.formatting import percent, seconds, usd
from coe.cost.model import SECONDS_PER_HOUR
from coe.errors import InvalidInput, Problem
from coe.ledger.report.views.sections import Section, Table, TableRow
from coe.ledger.report.views.text import in_text
from coe.placement.servers.placement import PlacedServers
from coe.placement.servers.queueing import Lengths, finished_s
from coe.placement.servers.routes import Phase, ServedRoutes
from coe.placement.simulator.arrivals import stream
from coe.types import BoolArray, FloatArray, Workload

MAX_REQUESTS = 3_000_000
_TITLES = {"now": "now", "saving": "once cheap models answer", "alone": "without cheap models"}


@dataclass(frozen=True)
class ServerRun:
    """The figures of one simulated phase."""

    phase: Phase
    requests: int
    escalated: float
    """The share that an expensive model answered."""
    latency_p50_s: float
    latency_s: float
    """At the promised quantile."""
    in_time: float
    usd_per_hour: float


def check_requests(count: float) -> None:
    """Raise `InvalidInput` for a simulation of no requests, or of too many."""
    if not 1 <= count <= MAX_REQUESTS:
        rule = f"must have from 1 to {MAX_REQUESTS:,} requests"
        raise InvalidInput(Problem("a simulation", rule, f"{count:,.0f}", "change --seconds"))


def run_servers(
    routes: ServedRoutes,
    phase: Phase,
    placed: PlacedServers,
    arrival_s: FloatArray,
    duration_s: float,
    lengths: Lengths | None = None,
    disagree: BoolArray | None = None,
) -> ServerRun:
    """Simulate requests that arrive within `duration_s`.

    lengths, disagree: for each request its tokens, and whether the cheap models pass it on; by default drawn as planned.
    """
    count = len(arrival_s)
    rng = stream(0, "requests")
    ranks, chance, audit = rng.random((3, count))
    route_of = rng.choice(len(routes.routes), count, p=[route.share for route in routes.routes])
    names = list(routes.rates_per_s(phase))
    first, last, beside = ({name: np.zeros(count, dtype=bool) for name in names} for _ in range(3))
    for number, route in enumerate(routes.routes):
        own, early_share = route_of == number, 1 - route.answered_last(phase)
        # the tasks that save are asked first, those that are watched on the side
        is_first = chance < route.asked * early_share / max(1e-12, 1 - route.escalated)
        is_early = chance < early_share if disagree is None else is_first & ~disagree
        for member in route.members if phase != "alone" else ():
            first[member] |= own & is_first
            beside[member] |= own & ~is_first & (chance < route.asked)
        last[route.expensive] |= own & ~is_early
        beside[route.expensive] |= own & is_early & (audit < route.checked)

    voted_s, done_s, usd_per_hour = arrival_s.copy(), arrival_s.copy(), placed.plan.usd_per_hour
    for name in sorted(names, key=lambda name: (last[name].any(), not first[name].any())):
        usd_per_hour += routes.usd_per_hour.get(name, 0.0)
        if not (called := first[name] | last[name] | beside[name]).any():
            continue
        every = lengths or routes.lengths[name].at(ranks)
        tokens, ends_s = Lengths(every.prompt[called], every.completion[called]), np.zeros(count)
        begins_s = np.where(last[name], voted_s, arrival_s)[called]
        replicas = [
            (each.option.speed.slower(each.option.slowdown), each.rate_per_s)
            for each in placed.of(name)
            for _ in range(each.count)
            if each.option.speed
        ]
        ends_s[called] = finished_s(replicas, begins_s, tokens) if replicas else begins_s + routes.hosted_s
        voted_s = np.where(first[name], np.maximum(voted_s, ends_s), voted_s)
        done_s = np.where(first[name] | last[name], np.maximum(done_s, ends_s), done_s)
        if name in routes.prices:
            usd_per_hour += len(begins_s) * tokens.mean_usd(routes.prices[name]) * SECONDS_PER_HOUR / duration_s
    latency_s = done_s - arrival_s
    return ServerRun(
        phase=phase,
        requests=count,
        escalated=sum(float(each.mean()) for each in last.values()),
        latency_p50_s=float(np.median(latency_s)),
        latency_s=float(np.quantile(latency_s, routes.workload.latency_quantile)),
        in_time=float(np.mean(latency_s <= routes.workload.latency_s)),
        usd_per_hour=usd_per_hour,
    )


def verdict_of(runs: Sequence[ServerRun], workload: Workload) -> tuple[bool, str]:
    """Whether the routes keep the promise of latency, and that as a sentence."""
    worst_s = max(run.latency_s for run in runs if run.phase != "alone")
    is_kept = worst_s <= workload.latency_s
    figures = f"p{100 * workload.latency_quantile:g} is {seconds(worst_s)} (SLO: {seconds(workload.latency_s)})"
    return is_kept, f"Simulated: the latency SLO is {'met' if is_kept else 'missed'}; {figures}."


def runs_text(runs: Sequence[ServerRun], workload: Workload, basis: Sequence[str]) -> str:
    """The verdict, and a line for each run."""
    titles = ("", "escalated", "median", f"p{100 * workload.latency_quantile:g}", "within SLO", "per hour")
    rows = (
        (
            _TITLES[r.phase],
            percent(r.escalated),
            seconds(r.latency_p50_s),
            seconds(r.latency_s),
            percent(r.in_time),
            usd(r.usd_per_hour),
        )
        for r in runs
    )
    table = Section("runs", f"{runs[0].requests:,} requests", Table(titles, "lrrrrr", tuple(map(TableRow, rows))))
    return in_text([verdict_of(runs, workload)[1]], [table, Section("basis", "Basis", sentences=tuple(basis))])
