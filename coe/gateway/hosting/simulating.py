"""`coe simulate` for a project's servers, under random arrivals or those of a trace."""

from __future__ import annotations

from dataclasses import asdict
from pathlib import Path
from typing import NamedTuple

from coe.errors import GateExceeded, InvalidInput, Problem
from coe.gateway.hosting.forecasts import measure_command, require_promise
from coe.gateway.hosting.plan import served_routes
from coe.gateway.hosting.traffic import read_lengths
from coe.placement.servers.forecast import basis_of
from coe.placement.servers.queueing import Lengths
from coe.placement.servers.simulation import check_requests, run_servers, runs_text, verdict_of
from coe.placement.simulator.arrivals import poisson, replay, stream
from coe.project.file import FILE
from coe.project.folder import ProjectFolder
from coe.project.kind import Output, SimulateOptions, json_text
from coe.project.traces import read_trace
from coe.types import FloatArray

SIMULATED_REQUESTS, SIMULATED_S = 10_000, 600.0
"""A simulation has at least so many requests and seconds, unless told otherwise."""


class _Requests(NamedTuple):
    """The requests of a simulation. Without `lengths`, they have those that the plan was made for."""

    arrival_s: FloatArray
    duration_s: float
    lengths: Lengths | None = None


def simulate_servers(project: ProjectFolder, options: SimulateOptions) -> Output:
    """Simulate the plan of each phase of the routes, with a failure if one misses its latency objective."""
    require_promise(project)
    routes = served_routes(project)
    if routes.untimed:
        rule = "cannot be simulated until its throughput is known"
        remedy = measure_command(project)
        raise InvalidInput(Problem(f"{FILE}: models.{name}", rule, remedy=remedy) for name in routes.untimed)

    if options.trace is None:
        requests = _random_requests(options.load_per_s or routes.workload.rate_per_s, options.seconds)
    else:
        requests = _traced_requests(options.trace, options.seconds)
    check_requests(len(requests.arrival_s))

    project.progress("simulating", 0, 1)
    by_phase = routes.place_all()
    runs = [run_servers(routes, phase, placed, *requests) for phase, placed in by_phase.items()]

    is_kept, verdict = verdict_of(runs, routes.workload)
    failure = None if is_kept else GateExceeded([verdict])
    if options.as_json:
        return Output(verbatim=json_text([asdict(run) for run in runs]), failure=failure)

    notes = [*basis_of(routes, by_phase.values())]
    if requests.lengths:
        notes.insert(0, f"Request lengths come from {options.trace}; the plan was made for the lengths below.")
    return Output(runs_text(runs, routes.workload, notes), failure=failure)


def _random_requests(rate_per_s: float, duration_s: float | None) -> _Requests:
    duration_s = duration_s or max(SIMULATED_S, SIMULATED_REQUESTS / rate_per_s)
    check_requests(rate_per_s * duration_s)  # before they take up memory
    return _Requests(poisson(stream(0, "arrivals"), rate_per_s, duration_s), duration_s)


def _traced_requests(trace: Path, max_s: float | None) -> _Requests:
    arrival_s = replay(read_trace(trace)[0])
    duration_s = max(1.0, min(float(arrival_s[-1]), max_s or float("inf")))
    arrival_s = arrival_s[arrival_s <= duration_s]

    if lengths := read_lengths(trace):
        lengths = Lengths(lengths.prompt[: len(arrival_s)], lengths.completion[: len(arrival_s)])
    return _Requests(arrival_s, duration_s, lengths)
