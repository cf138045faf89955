"""The file-based form of `coe simulate`."""

from __future__ import annotations

import json
import multiprocessing
import os
from concurrent.futures import ProcessPoolExecutor
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal, NamedTuple

import numpy as np
import typer

from coe.cli.console import place, refuse_together, say, wrote
from coe.cli.legacy.options import PredictionsFile, ProfilesFile, refuse_gears
from coe.errors import GateExceeded, InvalidInput, Problem
from coe.project.traces import Unit, read_trace
from coe.storage import files
from coe.types import Audits, FloatArray, IntArray, Plan, Profiles, Scenario
from coe.types.tables import PredictionTable

if TYPE_CHECKING:
    from coe.simulator.trial import Trial, TrialRun


class _Traffic(NamedTuple):
    """The arrival time of each query, and the row that it replays. Without rows, they are drawn at random."""

    arrival_s: FloatArray
    rows: IntArray | None = None


class _Replication(NamedTuple):
    """The arguments of one independent run."""

    trial: Trial
    traffic: _Traffic
    seed: int
    with_records: bool

    def run(self) -> TrialRun:
        return self.trial.run(*self.traffic, seed=self.seed, with_records=self.with_records)


def simulate(
    plan_file: Annotated[Path, typer.Argument(metavar="PLAN")],
    predictions: PredictionsFile,
    profiles: ProfilesFile,
    rate: Annotated[float | None, typer.Option("--rate", min=1e-6)] = None,
    arrivals: Annotated[Literal["poisson", "bursty", "on-off", "diurnal"], typer.Option("--arrivals")] = "poisson",
    burstiness: Annotated[float, typer.Option("--burstiness", min=0.01)] = 2.0,
    on_s: Annotated[float, typer.Option("--on", min=0.001, help="on-off: mean seconds of traffic.")] = 10.0,
    off_s: Annotated[float, typer.Option("--off", min=0, help="on-off: mean seconds of silence.")] = 10.0,
    period_s: Annotated[float, typer.Option("--period", min=0.001, help="diurnal: seconds per cycle.")] = 86_400.0,
    swing: Annotated[float, typer.Option("--swing", min=0, max=1, help="diurnal: relative amplitude.")] = 0.5,
    trace: Annotated[Path | None, typer.Option("--trace")] = None,
    time_column: Annotated[str, typer.Option("--time-column")] = "t_s",
    item_column: Annotated[str | None, typer.Option("--item-column", help="The item that a request replays.")] = None,
    time_unit: Annotated[Unit, typer.Option("--time-unit")] = Unit.s,
    scale: Annotated[float, typer.Option("--scale", min=1e-6)] = 1.0,
    duration: Annotated[float | None, typer.Option("--duration", min=0.001)] = None,
    warm_up_s: Annotated[float, typer.Option("--warm-up", min=0, help="Seconds to exclude from the figures.")] = 0.0,
    scenario: Annotated[Path | None, typer.Option("--scenario")] = None,
    gears: Annotated[Path | None, typer.Option("--gears", hidden=True)] = None,
    deployed: Annotated[bool, typer.Option("--deployed", hidden=True)] = False,
    audits: Annotated[Path | None, typer.Option("--audits")] = None,
    breach: Annotated[float | None, typer.Option("--breach", min=1e-6, max=1)] = None,
    engine: Annotated[Literal["auto", "compiled", "router"], typer.Option("--engine")] = "auto",
    split: Annotated[str, typer.Option("--split")] = "test",
    seed: Annotated[int, typer.Option("--seed", min=0)] = 0,
    replications: Annotated[int, typer.Option("--replications", min=1)] = 1,
    parallel: Annotated[bool, typer.Option("--parallel", help="Run the replications in several processes.")] = False,
    ledger: Annotated[Path | None, typer.Option("--ledger", callback=place)] = None,
    compare: Annotated[Path | None, typer.Option("--compare", help="A service's ledger to compare with.")] = None,
    output_format: Annotated[Literal["text", "json"], typer.Option("--format")] = "text",
    gate: Annotated[bool, typer.Option("--gate")] = False,
) -> None:
    """Simulate a plan. Superseded by coe simulate in a folder with a coe.yaml."""
    from coe.cli.legacy.ledgers import open_ledger
    from coe.ledger import write_ledger
    from coe.router.audits import with_alert_threshold
    from coe.simulator.arrivals import diurnal, gamma, on_off, stream
    from coe.simulator.observed import format_comparison, observed
    from coe.simulator.trial import DURATION_S, Simulation, Trial

    if gears is not None or deployed:
        refuse_gears()
    refuse_together(trace=trace, rate=rate)
    if item_column is not None and trace is None:
        raise InvalidInput(Problem("--item-column", "applies only to a trace", remedy="add --trace FILE"))
    if breach is not None and audits is None:
        raise InvalidInput(Problem("--breach", "applies only to audits", remedy="add --audits FILE"))
    if output_format == "json" and (compare is not None or breach is not None):
        option = "--breach" if compare is None else "--compare"
        raise InvalidInput(Problem(option, "prints only text", remedy="leave out --format json"))

    plan = files.read(plan_file, Plan)
    table = files.read_predictions(predictions)
    measured = None if compare is None else observed(plan, open_ledger(compare, plan_file))
    trial = Trial(
        plan,
        files.read(profiles, Profiles),
        table.split(split),
        scenario=None if scenario is None else files.read(scenario, Scenario),
        audits=None if audits is None else with_alert_threshold(files.read(audits, Audits), plan, table),
        engine=engine,
        warm_up_s=warm_up_s,
    )

    def draw_traffic(run_seed: int) -> _Traffic:
        rng = stream(run_seed, "arrivals")
        rate_per_s = rate or plan.workload.rate_per_s
        duration_s = duration or DURATION_S

        if arrivals == "on-off":
            return _Traffic(on_off(rng, rate_per_s, duration_s, on_s, off_s))
        if arrivals == "diurnal":
            return _Traffic(diurnal(rng, rate_per_s, duration_s, swing, period_s))
        return _Traffic(gamma(rng, rate_per_s, duration_s, burstiness if arrivals == "bursty" else 1.0))

    recorded = None
    if trace is not None:
        recorded = _read_traffic(trace, time_column, time_unit, item_column, trial.predictions, scale, duration)

    jobs = [
        _Replication(trial, recorded or draw_traffic(run_seed), run_seed, ledger is not None and run_seed == seed)
        for run_seed in range(seed, seed + replications)
    ]
    simulation = Simulation(plan, _run_replications(jobs, in_parallel=parallel))

    if ledger is not None:
        first_run = simulation.runs[0]
        ledger.unlink(missing_ok=True)
        write_ledger(ledger, plan.fingerprint(), 0.0, first_run.records)
        wrote(ledger, f"{first_run.figures.queries} queries")

    if output_format == "json":
        print(json.dumps([asdict(figures) for figures in simulation.figures], indent=2))
        say("\n".join([*simulation.runs[0].warnings, str(simulation.verdict)]))
    else:
        comparison = "" if measured is None else format_comparison(simulation.figures, measured)
        print(f"{simulation.text(breach)}{comparison}{simulation.verdict}")

    if gate and not simulation.verdict.kept:
        raise GateExceeded([str(simulation.verdict)])


def _run_replications(jobs: list[_Replication], *, in_parallel: bool) -> tuple[TrialRun, ...]:
    workers = min(len(jobs), os.cpu_count() or 1)
    if not in_parallel or workers == 1:
        return tuple(job.run() for job in jobs)

    # Forking is unsafe, because NumPy may have started threads.
    with ProcessPoolExecutor(workers, mp_context=multiprocessing.get_context("spawn")) as executor:
        return tuple(executor.map(_Replication.run, jobs))


def _read_traffic(
    trace: Path,
    time_column: str,
    time_unit: Unit,
    item_column: str | None,
    table: PredictionTable,
    scale: float,
    duration_s: float | None,
) -> _Traffic:
    """Return the traffic of a trace at `scale` times its speed, up to `duration_s`."""
    from coe.simulator.arrivals import replay

    times_s, items = read_trace(trace, time_column, time_unit, item_column)
    arrival_s = replay(times_s, scale)
    is_included = arrival_s < (duration_s or np.inf)
    if items is None:
        return _Traffic(arrival_s[is_included])

    row_of_item = {item: row for row, item in enumerate(table.items.tolist())}
    missing = [item for item in items if item not in row_of_item]
    if missing:
        rule = f"{len(missing)} requests name items that are not in the split"
        remedy = "select their split with --split, or leave out --item-column"
        raise InvalidInput(Problem(str(trace), rule, f"'{missing[0]}'", remedy))

    rows = np.array([row_of_item[item] for item in items], dtype=np.int64)
    return _Traffic(arrival_s[is_included], rows[is_included])
