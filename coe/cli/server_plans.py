"""`coe check`, `coe plan` and `coe simulate` for projects with language-model servers of their own."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict
from pathlib import Path

from coe.cli.console import quiet_solver, say, show, steps, wrote
from coe.cli.request_traces import read_trace
from coe.cost.machines import is_here
from coe.errors import GateExceeded, Infeasible, InvalidInput, Problem
from coe.project.file import FILE
from coe.project.folder import ProjectFolder
from coe.project.project import Project
from coe.project.servers.plan import served_models, served_routes
from coe.project.servers.traffic import read_lengths
from coe.servers.planning.forecast import Forecast, basis_of, forecast
from coe.servers.planning.queueing import Lengths
from coe.servers.planning.report import difference_text, plan_text, verdict_text
from coe.storage import files

SIMULATED_REQUESTS, SIMULATED_S = 10_000, 600.0
"""A simulation has at least so many requests and seconds, unless told otherwise."""
_PROMISE = "`promise: {load: 20/s, p99: 10 s}`"


def check(project: ProjectFolder, *, as_json: bool) -> dict[str, object]:
    """Print whether the servers pay; or return it, for JSON."""
    if project.file.promise is None or not project.file.machines:
        served_models(project)
        say(f"To learn whether the servers pay, give `machines: [aws/g6e.xlarge]` and {_PROMISE}.\n")
        return {}
    found = _forecast(project)
    if not as_json:
        show(verdict_text(found))
        print()
    return {"forecast": found.model_dump(mode="json")}


def plan(
    project: Project,
    changes: Mapping[str, str],
    against: Path | None,
    at_most: float | None,
    write: Path | None,
    measure: str | None,
    *,
    as_json: bool,
) -> None:
    """Print the plan, or compare it, or write its cluster files."""
    _need_promise(project)
    if measure is not None:
        from coe.project.servers.measuring import measure_servers  # imports Ray

        with quiet_solver():
            measure_servers(project, measure, say)
    if write is not None:
        from coe.project.deployment import write_cluster_files

        for note in write_cluster_files(project, write):
            say(note)
        names = ", ".join(sorted(path.name for path in write.iterdir() if path.is_file()))
        wrote(write, f"{names}; each says how to use it")
        return
    found = _forecast(project, changes)
    if as_json:
        print(found.model_dump_json(indent=1))
    elif changes:
        try:
            show(difference_text(_forecast(project), found, ("now", ", ".join(map("=".join, changes.items())))))
        except Infeasible:  # the change is what makes a plan possible
            show(plan_text(found))
    elif against is not None:
        before = files.read(against, Forecast)
        show(difference_text(before, found, (str(against), "now")))
        old, new = (each.saving.usd / each.load_per_s for each in (before, found))
        if at_most is not None and new > old * (1 + at_most + 1e-9):
            more = f"{new / old - 1:.1%} more" if old else "money now"
            raise GateExceeded([f"a request costs {more}, allowed are {100 * at_most:g}%"])
    else:
        show(plan_text(found))
        is_timed = all(each.origin in ("measured", "imported") for each in found.now.plan.placements)
        say("\nnext: coe up" if is_timed else f"\nnext: {_measure(project)}")


def simulate(
    project: ProjectFolder, rate_per_s: float | None, trace: Path | None, seconds: float | None, *, as_json: bool
) -> None:
    """Print the plans' latencies and dollars on a virtual clock. Raises `GateExceeded` where they miss the promise."""
    from coe.servers.planning.simulation import check_requests, run_servers, runs_text, verdict_of
    from coe.simulator.arrivals import poisson, replay, stream

    _need_promise(project)
    routes, lengths = served_routes(project), None
    if routes.untimed:
        rule = "cannot be simulated while its speed is unknown"
        raise InvalidInput(Problem(f"{FILE}: models.{name}", rule, remedy=_measure(project)) for name in routes.untimed)
    if trace is None:
        rate_per_s = rate_per_s or routes.workload.rate_per_s
        seconds = seconds or max(SIMULATED_S, SIMULATED_REQUESTS / rate_per_s)
        check_requests(rate_per_s * seconds)
        arrival_s = poisson(stream(0, "arrivals"), rate_per_s, seconds)
    else:
        arrival_s = replay(read_trace(trace)[0])
        seconds = max(1.0, min(float(arrival_s[-1]), seconds or float("inf")))
        arrival_s = arrival_s[arrival_s <= seconds]
        if lengths := read_lengths(trace):
            lengths = Lengths(lengths.prompt[: len(arrival_s)], lengths.completion[: len(arrival_s)])
    check_requests(len(arrival_s))
    with steps() as progress:
        progress("simulate", 0, 1)
        placed = routes.place_all()
        runs = [run_servers(routes, phase, each, arrival_s, seconds, lengths) for phase, each in placed.items()]
    if as_json:
        print(json.dumps([asdict(run) for run in runs], indent=1))
    else:
        own = [f"The requests have the lengths in {trace}; the plan was made for those below."] if lengths else []
        show(runs_text(runs, routes.workload, [*own, *basis_of(routes, placed.values())]))
    is_kept, verdict = verdict_of(runs, routes.workload)
    if not is_kept:
        raise GateExceeded([verdict])


def refuse_options(**given: object) -> None:
    """Refuse the options that only classifiers have."""
    rule = "is for classifiers, and these are routes between language models"
    if problems := [Problem(f"--{name}", rule, remedy="leave it out") for name, value in given.items() if value]:
        raise InvalidInput(problems)


def _forecast(project: ProjectFolder, changes: Mapping[str, str] | None = None) -> Forecast:
    with steps() as progress:
        progress("place the servers", 0, 1)
        return forecast(served_routes(project, changes))


def _need_promise(project: ProjectFolder) -> None:
    if project.file.promise is None:
        raise InvalidInput(Problem(f"{FILE}: promise", "is needed for a plan", remedy=f"write {_PROMISE}"))


def _measure(project: ProjectFolder) -> str:
    return f"coe plan --measure {'here' if is_here(project.file.machines) else 'ADDRESS'}"
