"""The verbs of release 0.1.0 that went from file to file, each a call or two of the library of today.

`coe` comes here for verbs that it has no more, and for arguments that only they took (`coe.releases.goes_by_files`). They take
the files and options that the guide of 0.1.0 named. New work begins with a `coe.yaml`.
"""

from __future__ import annotations

import math
import os
import shlex
from pathlib import Path
from typing import Annotated, Any, Literal

import typer

from coe.cli.console import Out, place, refuse_together, say, steps, today, with_common_flags, wrote
from coe.errors import GateExceeded, InvalidInput, Problem
from coe.project.traces import Unit
from coe.storage import files
from coe.types import (
    Access,
    Audits,
    Cascade,
    Claim,
    Costs,
    Fleet,
    FloatArray,
    Front,
    LedgerLimits,
    Plan,
    Pool,
    Profiles,
    Scaling,
    Scenario,
    Tracing,
    Workload,
)
from coe.types.records import Bench
from coe.types.tables import PredictionTable

INSTEAD = {
    "gears": "use autoscaling (in coe.yaml: `service: {scaling: {policy: reach}}`), or plan for the peak load",
    "rehearse": "write `machines: laptop` in coe.yaml, then run: coe up",
}
"""Verb that is gone -> its equivalent."""

PoolFile = Annotated[Path, typer.Option("--pool")]
Predictions = Annotated[Path, typer.Option("--predictions")]
ProfilesFile = Annotated[Path, typer.Option("--profiles")]
PricesFile = Annotated[Path, typer.Option("--prices")]
WorkloadFile = Annotated[Path, typer.Option("--workload")]
Reference = Annotated[str | None, typer.Option("--reference")]
Epsilon = Annotated[float | None, typer.Option("--epsilon")]
Delta = Annotated[float | None, typer.Option("--delta")]
ClaimName = Annotated[Claim, typer.Option("--claim")]
Picture = Annotated[Path | None, typer.Option("--plot", callback=place)]
FilePath = Path | None
State = Annotated[Path, typer.Option("--state")]


# --- Models -----------------------------------------------------------------------------------------------------------


def predict(
    pool: Annotated[Path, typer.Argument()],
    data: Annotated[Path, typer.Option("--data")],
    out: Out = Path("predictions.npz"),
) -> None:
    """Run every model on a data file. Superseded by coe check."""
    from coe.data.dataset import read_data
    from coe.members.predict import predict as ask

    table = ask(files.read(pool, Pool), pool.resolve().parent, read_data(data))
    files.write_predictions(out, table)
    wrote(out, f"{len(table.members)} models on {len(table)} items")


def profile(
    pool: Annotated[Path, typer.Argument()],
    prices: PricesFile,
    address: Annotated[str | None, typer.Option("--address", envvar="RAY_ADDRESS")] = None,
    data: Annotated[FilePath, typer.Option("--data")] = None,
    batch_sizes: Annotated[str, typer.Option("--batch-sizes")] = "1,2,4,8,16,32",
    min_runs: Annotated[int, typer.Option("--min-runs", min=3)] = 100,
    max_seconds: Annotated[float, typer.Option("--max-seconds", min=0.01)] = 2.0,
    out: Out = Path("profiles.yaml"),
) -> None:
    """Profile models on the nodes of a cluster. Superseded by coe plan --measure ADDRESS."""
    from coe.data.dataset import read_data
    from coe.deploy.local_cluster import current
    from coe.deploy.profile import profile_members

    sizes = _parse_batch_sizes(batch_sizes)
    if address is None and (cluster := current()) is not None:
        address = cluster.address
    if address is None:
        raise InvalidInput(
            Problem("--address", "no Ray cluster is specified", remedy="start one: coe cluster up FLEET")
        )
    found = profile_members(
        files.read(pool, Pool),
        pool.resolve().parent,
        files.read_prices(prices),
        address,
        batch_sizes=sizes,
        min_runs=min_runs,
        max_s=max_seconds,
        today=today(),
        sample=None if data is None else read_data(data).x,
    )
    files.write(out, found, f"Measured on {today()}.")
    wrote(out, f"{len(found.profiles)} profiles")


def _parse_batch_sizes(text: str) -> list[int]:
    """Return the distinct sizes of `--batch-sizes`, in ascending order."""
    sizes = [size.strip() for size in text.split(",")]
    if not all(size.isdecimal() and int(size) > 0 for size in sizes):
        raise InvalidInput(Problem("--batch-sizes", "must be positive integers, such as 1,8,32", text))
    return sorted({int(size) for size in sizes})


# --- Cascades ---------------------------------------------------------------------------------------------------------


def search(
    predictions: Annotated[Path, typer.Argument()],
    profiles: Annotated[FilePath, typer.Option("--profiles")] = None,
    prices: Annotated[FilePath, typer.Option("--prices")] = None,
    workload: Annotated[FilePath, typer.Option("--workload")] = None,
    costs: Annotated[FilePath, typer.Option("--costs")] = None,
    pool: Annotated[FilePath, typer.Option("--pool")] = None,
    reference: Reference = None,
    epsilon: Epsilon = None,
    delta: Delta = None,
    claim: ClaimName = "excess",
    out: Out = Path("front.json"),
    cascade: Annotated[FilePath, typer.Option("--cascade", callback=place)] = None,
    plot: Picture = None,
    tiers: Annotated[int, typer.Option("--tiers", min=2, max=3)] = 2,
    first: Annotated[int, typer.Option("--first", min=1, max=5)] = 3,
    last: Annotated[int, typer.Option("--last", min=1, max=3)] = 2,
) -> None:
    """Search the Pareto front of accuracy and cost. Superseded by coe check --svg."""
    from coe.cascade.search import search as find
    from coe.cascade.space import Space
    from coe.planner.call_prices import call_prices

    table, work = files.read_predictions(predictions), None if workload is None else files.read(workload, Workload)
    if costs is not None:
        unit: Any = files.read(costs, Costs)
    elif profiles is None or prices is None or work is None:
        raise InvalidInput(Problem("search", "pass --profiles, --prices and --workload, or --costs"))
    else:
        models = None if pool is None else files.read(pool, Pool)
        batch = max(1.0, 1 + work.rate_per_s * work.batch_wait_s)
        unit = call_prices(table, models, files.read(profiles, Profiles), files.read_prices(prices), work, batch)
    space = Space(tiers=3 if tiers == 3 else 2, first_members=first, last_members=last)
    with steps():
        front = find(table, unit, *_promise(work, reference, epsilon, delta), space, claim=claim)
    files.write(out, front)
    wrote(out, f"{front.evaluated} configurations, {len(front.points)} on the front")
    if plot is not None:
        from coe.report.front_plot import front_plot

        files.write_text(plot, front_plot(front))
    if cascade is not None:
        chosen = front.chosen.cascade.model_copy(update={"chosen_on": (front.chosen_on,)})
        files.write(cascade, chosen, front.verdict)
        wrote(cascade, chosen.in_words)
    print(front.verdict)


def calibrate(
    shape: Annotated[Path, typer.Argument(metavar="CASCADE")],
    predictions: Predictions,
    workload: Annotated[FilePath, typer.Option("--workload")] = None,
    reference: Reference = None,
    epsilon: Epsilon = None,
    delta: Delta = None,
    claim: ClaimName = "excess",
    out: Out = Path("cascade.calibrated.yaml"),
) -> None:
    """Calibrate thresholds and certify a cascade. Superseded by coe check."""
    from coe.cascade.calibrate import calibrate as choose
    from coe.cascade.certify import certify

    work = None if workload is None else files.read(workload, Workload)
    promise, table, found = (
        _promise(work, reference, epsilon, delta),
        files.read_predictions(predictions),
        files.read_any(shape),
    )
    if isinstance(found, Front):
        certified = certify(_front_to_certify(found, table, promise, claim), table)
    elif isinstance(found, Cascade):
        certified = choose(found, table, *promise, claim)
    else:
        raise InvalidInput(Problem(str(shape), "must be a cascade or a front"))
    files.write(out, certified, f"Certified on {today()}.")
    wrote(out, str(certified.certificate))


def _front_to_certify(front: Front, table: PredictionTable, promise: tuple[str, float, float], claim: Claim) -> Front:
    """Return the front, or search again if it is for another guarantee or does not record the rows that it used."""
    from coe.cascade.search import search as search_front
    from coe.cascade.space import Space

    is_same_guarantee = (front.reference, front.epsilon, front.delta, front.claim) == (*promise, claim)
    if is_same_guarantee and front.chosen_on is not None:
        return front

    costs = Costs(unit=front.cost_unit, source=front.cost_source, per_call=front.unit_cost)
    has_three_tiers = any(len(point.cascade.tiers) == 3 for point in front.points)
    return search_front(table, costs, *promise, Space(tiers=3 if has_three_tiers else 2), claim=claim)


def _promise(
    work: Workload | None, reference: str | None, epsilon: float | None, delta: float | None
) -> tuple[str, float, float]:
    """Reference, epsilon and delta: from options first, then from the workload."""
    if work is not None:
        reference = reference or work.reference
        epsilon = work.max_accuracy_loss if epsilon is None else epsilon
        delta = work.delta if delta is None else delta
    if reference is None or epsilon is None:
        raise InvalidInput(Problem("promise", "pass --workload, or --reference and --epsilon"))
    return reference, epsilon, 0.05 if delta is None else delta


def train_gate(
    shape: Annotated[Path, typer.Argument(metavar="CASCADE")],
    predictions: Predictions,
    out: Annotated[Path, typer.Option("--out", "-o")],
    method: Annotated[
        Literal["idk-cost-aware", "idk-cross-entropy", "policy-exact", "policy-reinforce"], typer.Option("--method")
    ] = "idk-cost-aware",
    trade: Annotated[float, typer.Option("--trade", min=0)] = 0.1,
    costs: Annotated[str | None, typer.Option("--costs", help="small=1,large=12.5")] = None,
    split: Annotated[Literal["train", "calibration"], typer.Option("--split")] = "train",
) -> None:
    """Train a gate for every tier but the last. Superseded by coe.methods; see docs/papers.md."""
    from coe.methods.idk_cascades import neural_gates
    from coe.methods.learned_selection import policy
    from coe.methods.stages import cascade_of, stages_of

    cascade, part = files.read(shape, Cascade), files.read_predictions(predictions).split(split)
    if costs is None and method != "idk-cross-entropy":
        raise InvalidInput(Problem("--costs", f"is required by method {method}", remedy="--costs small=1,large=12.5"))
    stages = stages_of(cascade, part, dict.fromkeys(cascade.members, 1.0) if costs is None else _parse_costs(costs))
    if method == "idk-cost-aware":
        trained = neural_gates.train(stages, trade, objective="cost_aware")
    elif method == "idk-cross-entropy":
        trained = neural_gates.train(stages, trade, objective="cross_entropy")
    else:
        trained = policy.train(stages, trade, trainer="exact" if method == "policy-exact" else "reinforce")
    out.mkdir(exist_ok=True)
    files.write(out / "cascade.yaml", cascade_of(trained, cascade, part, out), f"Gates trained on {today()}.")
    wrote(out / "cascade.yaml", "calibrate it next")


def _parse_costs(text: str) -> dict[str, float]:
    """Return the cost of a call by model, from the value of `--costs`."""
    pairs = [pair.partition("=") for pair in text.split(",")]
    try:
        return {name.strip(): float(cost) for name, _, cost in pairs}
    except ValueError:
        raise InvalidInput(Problem("--costs", "must look like small=1,large=12.5", text)) from None


# --- Plans ------------------------------------------------------------------------------------------------------------


def plan(
    cascades: Annotated[list[Path], typer.Argument(metavar="CASCADE...")],
    pool: PoolFile,
    predictions: Predictions,
    profiles: ProfilesFile,
    prices: PricesFile,
    workload: WorkloadFile,
    uncertified: Annotated[bool, typer.Option("--uncertified")] = False,
    what_if: Annotated[list[str] | None, typer.Option("--what-if", metavar="KEY=VALUE")] = None,
    rates: Annotated[str | None, typer.Option("--rates")] = None,
    out: Annotated[Path, typer.Option("--out", "-o", callback=place)] = Path("plan.yaml"),
) -> None:
    """Find the cheapest placement. Superseded by coe plan in a folder with a coe.yaml."""
    from coe.planner.diff import diff, format_diff
    from coe.planner.what_if import apply_changes, parse_changes
    from coe.simulator.planning import plan as place_models

    if rates is not None:
        raise _gone("gears")
    changes = {key.removeprefix("price."): value for key, value in parse_changes(what_if or ()).items()}
    table, models = files.read_predictions(predictions), files.read(pool, Pool)
    offers, work = files.read_prices(prices), files.read(workload, Workload)

    def found(prices: Any, workload: Workload) -> Plan:
        with steps():
            return place_models(
                [files.read(path, Cascade) for path in cascades],
                table,
                models,
                files.read(profiles, Profiles),
                prices,
                workload,
                uncertified=uncertified,
                python_path=str(pool.resolve().parent),
            )

    now = found(offers, work)
    if what_if:
        print(
            format_diff(diff(now, found(*apply_changes(changes, offers, work)), ("current", ", ".join(what_if)))),
            end="",
        )
        return
    files.write(out, now, f"Planned on {today()}.")
    wrote(out, f"${now.cost.usd_per_hour_allocation:.3f} per hour, {sum(n.count for n in now.nodes)} nodes")


def explain(
    plan: Annotated[Path, typer.Argument()],
    profiles: Annotated[FilePath, typer.Option("--profiles")] = None,
    plot: Picture = None,
) -> None:
    """Explain a plan and its cost. Superseded by coe plan."""
    found = files.read(plan, Plan)
    print(found.explain(None if profiles is None else files.read(profiles, Profiles), today()), end="")
    if plot is not None:
        from coe.report.plan_plot import plan_plot

        files.write_text(plot, plan_plot(found))
        wrote(plot, "a plot of the plan")


def diff(
    before: Annotated[Path, typer.Argument()],
    after: Annotated[Path, typer.Argument()],
    form: Annotated[Literal["text", "json", "markdown"], typer.Option("--format")] = "text",
    at_most: Annotated[str | None, typer.Option("--fail-if-cost-increases", metavar="P%")] = None,
) -> None:
    """Compare two plans. Superseded by coe plan --against OLD."""
    import json
    from dataclasses import asdict

    from coe.planner.diff import diff as compare
    from coe.planner.diff import format_diff

    allowed = None if at_most is None else _parse_increase(at_most)
    found = compare(files.read(before, Plan), files.read(after, Plan), (str(before), str(after)))
    text = format_diff(found)
    print(
        {"text": text, "json": json.dumps(asdict(found), indent=2) + "\n", "markdown": f"```\n{text}```\n"}[form],
        end="",
    )
    if allowed is not None and found.cost_increase > allowed + 1e-12:
        raise GateExceeded(
            [f"the cost per query rose by {found.cost_increase:.1%}, more than the allowed {allowed:.1%}"]
        )


def _parse_increase(text: str) -> float:
    """Return ``10%`` or ``0.1`` as a fraction."""
    try:
        increase = float(text.removesuffix("%")) / (100 if text.endswith("%") else 1)
    except ValueError:
        increase = math.nan

    if math.isnan(increase):
        raise InvalidInput(Problem("--fail-if-cost-increases", "must be a percentage such as 10%", text))
    return increase


def simulate(
    plan: Annotated[Path, typer.Argument()],
    predictions: Predictions,
    profiles: ProfilesFile,
    rate: Annotated[float | None, typer.Option("--rate", min=1e-6)] = None,
    arrivals: Annotated[Literal["poisson", "bursty"], typer.Option("--arrivals")] = "poisson",
    burstiness: Annotated[float, typer.Option("--burstiness", min=0.01)] = 2.0,
    trace: Annotated[FilePath, typer.Option("--trace")] = None,
    time_column: Annotated[str, typer.Option("--time-column")] = "t_s",
    time_unit: Annotated[Unit, typer.Option("--time-unit")] = Unit.s,
    scale: Annotated[float, typer.Option("--scale", min=1e-6)] = 1.0,
    duration: Annotated[float | None, typer.Option("--duration", min=0.001)] = None,
    scenario: Annotated[FilePath, typer.Option("--scenario")] = None,
    audits: Annotated[FilePath, typer.Option("--audits")] = None,
    breach: Annotated[float | None, typer.Option("--breach", min=1e-6, max=1)] = None,
    split: Annotated[str, typer.Option("--split")] = "test",
    seed: Annotated[int, typer.Option("--seed", min=0)] = 0,
    replications: Annotated[int, typer.Option("--replications", min=1)] = 1,
    parallel: Annotated[bool, typer.Option("--parallel", help="Has no effect.")] = False,  # noqa: ARG001
    ledger: Annotated[FilePath, typer.Option("--ledger", callback=place)] = None,
    gate: Annotated[bool, typer.Option("--gate")] = False,
) -> None:
    """Simulate a plan. Superseded by coe simulate in a folder with a coe.yaml."""
    from coe.ledger import write_ledger
    from coe.project.traces import read_trace
    from coe.router.audits import with_alert_threshold
    from coe.simulator.arrivals import gamma, replay, stream
    from coe.simulator.trial import DURATION_S, Simulation, Trial

    refuse_together(trace=trace, rate=rate)
    if breach is not None and audits is None:
        raise InvalidInput(Problem("--breach", "applies only to audits", remedy="add --audits FILE"))

    served = files.read(plan, Plan)
    table = files.read_predictions(predictions)
    trial = Trial(
        served,
        files.read(profiles, Profiles),
        table.split(split),
        scenario=None if scenario is None else files.read(scenario, Scenario),
        audits=None if audits is None else with_alert_threshold(files.read(audits, Audits), served, table),
    )
    trace_s = None if trace is None else replay(read_trace(trace, time_column, time_unit)[0], scale)

    def arrival_times(run_seed: int) -> FloatArray:
        if trace_s is not None:
            return trace_s if duration is None else trace_s[trace_s < duration]

        rate_per_s = rate or served.workload.rate_per_s
        variation = burstiness if arrivals == "bursty" else 1.0
        return gamma(stream(run_seed, "arrivals"), rate_per_s, duration or DURATION_S, variation)

    runs = [
        trial.run(arrival_times(run_seed), seed=run_seed, with_records=ledger is not None)
        for run_seed in range(seed, seed + replications)
    ]
    found = Simulation(served, tuple(runs))
    if ledger is not None:
        ledger.unlink(missing_ok=True)
        write_ledger(ledger, served.fingerprint(), 0.0, runs[0].records)
        wrote(ledger, f"{runs[0].figures.queries} queries")
    print(f"{found.text(breach)}{found.verdict}")
    if gate and not found.verdict.kept:
        raise GateExceeded([str(found.verdict)])


# --- The service ------------------------------------------------------------------------------------------------------


def build(
    plan: Annotated[Path, typer.Argument()],
    predictions: Annotated[FilePath, typer.Option("--predictions")] = None,
    uncertified: Annotated[bool, typer.Option("--uncertified")] = False,
    ledger: Annotated[str | None, typer.Option("--ledger")] = None,
    ledger_limits: Annotated[FilePath, typer.Option("--ledger-limits")] = None,
    access: Annotated[FilePath, typer.Option("--access")] = None,
    live: Annotated[FilePath, typer.Option("--live")] = None,
    scaling: Annotated[FilePath, typer.Option("--scaling")] = None,
    audits: Annotated[FilePath, typer.Option("--audits")] = None,
    tracing: Annotated[FilePath, typer.Option("--tracing")] = None,
    host: Annotated[str, typer.Option("--host")] = "127.0.0.1",
    port: Annotated[int, typer.Option("--port", min=1, max=65535)] = 8000,
    grpc_port: Annotated[int | None, typer.Option("--grpc-port", min=1, max=65535)] = None,
    image: Annotated[str | None, typer.Option("--image")] = None,
    machine_image: Annotated[str | None, typer.Option("--machine-image")] = None,
    zone: Annotated[str | None, typer.Option("--zone")] = None,
    project: Annotated[str | None, typer.Option("--project")] = None,
    out: Annotated[Path, typer.Option("--out", "-o")] = Path("serve.yaml"),
) -> None:
    """Write a plan's serve.yaml or cluster files. Superseded by coe up and coe plan --write DIR."""
    from coe.cascade.certificates import verify_certificate
    from coe.deploy.build import header, live_config, serve_config, setup_here, write_folder
    from coe.router.audits import with_alert_threshold

    found, table = files.read(plan, Plan), None if predictions is None else files.read_predictions(predictions)
    if not uncertified:
        verify_certificate(found.cascade, table)
    if live is not None:
        config = live_config(found, files.yaml_mapping(live))
    else:
        limits = None if access is None else files.read(access, Access)
        if access is not None and limits is not None and limits.tokens is not None:
            limits = limits.model_copy(update={"tokens": str((access.parent / limits.tokens).resolve())})
        config = serve_config(
            found,
            ledger_dir=ledger,
            ledger=None if ledger_limits is None else files.read(ledger_limits, LedgerLimits),
            access=limits,
            scaling=None if scaling is None else files.read(scaling, Scaling),
            audits=None if audits is None else with_alert_threshold(files.read(audits, Audits), found, _needed(table)),
            tracing=None if tracing is None else files.read(tracing, Tracing),
            host=host,
            port=port,
            grpc_port=grpc_port,
        )
    if out.suffix in (".yaml", ".yml"):
        comment = "".join(f"# {line}\n" for line in header(found).splitlines())
        files.write_text(out, comment + files.to_yaml(config))
        wrote(out, f"{len(found.placements)} deployments and the router; run it with: serve run {out}")
        return
    setup = setup_here(
        image=image, machine_image=machine_image, zone=zone, project=project, is_traced=tracing is not None
    )
    for note in write_folder(found, config, out, setup):
        say(note)
    wrote(out, ", ".join(sorted(path.name for path in out.glob("*.yaml"))))


def _needed(table: PredictionTable | None) -> PredictionTable:
    if table is None:
        raise InvalidInput(Problem("--predictions", "is required to set the alert threshold of audits"))
    return table


def bench(
    url: Annotated[str, typer.Argument()],
    data: Annotated[Path, typer.Option("--data")],
    split: Annotated[str, typer.Option("--split")] = "test",
    workload: Annotated[FilePath, typer.Option("--workload")] = None,
    rate: Annotated[float | None, typer.Option("--rate", min=0.001)] = None,
    seed: Annotated[int, typer.Option("--seed")] = 0,
    token: Annotated[str | None, typer.Option("--token", envvar="COE_TOKEN")] = None,
    out: Out = Path("bench.json"),
) -> None:
    """Send a labeled split to a service. Superseded by coe bench in a folder with a coe.yaml."""
    from coe.data.dataset import read_data
    from coe.project.classifiers.load_test import drive

    if rate is None and workload is None:
        raise InvalidInput(Problem("--rate", "is missing", remedy="pass it, or --workload"))
    rate_per_s = files.read(workload, Workload).rate_per_s if rate is None and workload is not None else rate or 0.0
    source = f"{data.name}:{split}"
    found = drive(url, read_data(data).split(split), rate_per_s=rate_per_s, seed=seed, source=source, token=token)
    files.write(out, found)
    wrote(out, f"{len(found.answers)} queries")


def report(
    plan: Annotated[Path, typer.Option("--plan")],
    ledger: Annotated[Path, typer.Option("--ledger")],
    bench: Annotated[FilePath, typer.Option("--bench")] = None,
    predictions: Annotated[FilePath, typer.Option("--predictions")] = None,
    form: Annotated[Literal["text", "json", "markdown", "html"], typer.Option("--format")] = "text",
    gate: Annotated[bool, typer.Option("--gate")] = False,
    out: Annotated[FilePath, typer.Option("--out", "-o", callback=place)] = None,
) -> None:
    """Report the costs in a ledger. Superseded by coe report in a folder with a coe.yaml."""
    from coe.ledger import LedgerReader
    from coe.releases.files import plan_fingerprint
    from coe.report.summarise import gather, summarised
    from coe.report.text import render_text

    found = files.read(plan, Plan)
    own = (found.fingerprint(), plan_fingerprint(found, files.parsed(plan)))
    written = LedgerReader(ledger, own[1])
    if written.plan_fingerprint not in own:
        rule, remedy = f"is the ledger of a different plan than {plan}", "pass the plan that was served"
        raise InvalidInput(Problem(str(ledger), rule, written.plan_fingerprint[:12], remedy))
    run = None if bench is None else files.read(bench, Bench)
    table = None if predictions is None else files.read_predictions(predictions)
    totals = gather(found, written, bench=run, table=table)
    bill = summarised(
        found, totals, bench=run, table=table, unaccounted=written.unaccounted, ledger_notes=written.notes
    )
    if form == "html":
        from coe.report.html import render_html

        text = render_html(bill)
    else:
        text = bill.model_dump_json(indent=1) + "\n" if form == "json" else render_text(bill)
        text = f"```\n{text}```\n" if form == "markdown" else text
    if out is None:
        print(text, end="")
    else:
        files.write_text(out, text)
        wrote(out, f"report on {bill.served.answered} answers")
    if gate and bill.missed:
        raise GateExceeded(bill.missed)


# --- Files and machines -----------------------------------------------------------------------------------------------


def validate(paths: Annotated[list[Path], typer.Argument(metavar="FILE...")]) -> None:
    """Validate coe files individually. Every command now validates coe.yaml."""
    problems: list[Problem] = []
    for path in paths:
        try:
            found = files.read_any(path)
        except InvalidInput as error:
            problems += error.problems
        else:
            print(f"{path}: ok ({getattr(found, 'kind', 'predictions')})")
    if problems:
        raise InvalidInput(problems)


def prices(
    path: Annotated[Path, typer.Argument(metavar="PRICES")],
    accelerator: Annotated[list[str] | None, typer.Option("--accelerator")] = None,
    sort: Annotated[Literal["price", "name"], typer.Option("--sort")] = "price",
) -> None:
    """List the offers of a price list or fleet. Superseded by coe.machines."""
    from coe.cost.sources.options import PriceOptions
    from coe.cost.sources.plain import rental

    selection = PriceOptions(accelerators=tuple(accelerator or ()))
    offers = [offer for offer in files.read_prices(path).offers if selection.keeps(rental(offer))]
    if accelerator and not offers:
        raise InvalidInput(selection.nothing_left([path]))

    for offer in sorted(offers, key=lambda o: (o.usd_per_hour if sort == "price" else 0.0, o.node_type)):
        what = (
            f"{offer.accelerators_per_node} x {offer.accelerator}" if offer.accelerators_per_node else "no accelerator"
        )
        print(f"{offer.node_type:<24} ${offer.usd_per_hour:.4f} per hour  {what}, {offer.vcpus:g} vCPUs, {offer.date}")


def cluster_up(fleet: Annotated[Path, typer.Argument()], state: State = Path(".coe")) -> None:
    """Start a local cluster that simulates a fleet. Superseded by coe up with `machines: laptop`."""
    from coe.deploy import local_cluster

    running = local_cluster.up(files.read(fleet, Fleet), state)
    say(f"{len(running.nodes)} nodes are up. To use them:")
    print(f"export RAY_ADDRESS={running.address}")
    if (token := local_cluster.token_of(running.address)) is not None:
        print(f"export RAY_AUTH_MODE=token RAY_AUTH_TOKEN_PATH={shlex.quote(str(token))}")


def cluster_down(state: State = Path(".coe")) -> None:
    """Stop the cluster that `up` started. Superseded by coe down."""
    from coe.deploy import local_cluster

    count = local_cluster.down(state)
    say(f"stopped {count} nodes" if count else "no cluster was running")


def _gone(verb: str) -> InvalidInput:
    return InvalidInput(Problem(f"coe {verb}", "was removed in release 0.2.0", remedy=INSTEAD[verb]))


OPTIONS: dict[str, Any] = {"rich_markup_mode": None, "pretty_exceptions_enable": False, "add_completion": False}
app = typer.Typer(help=__doc__, **OPTIONS)
for verb in (
    *(predict, profile, search, calibrate, plan, explain, diff, simulate, build, bench, report, validate, prices),
    train_gate,
):
    app.command()(with_common_flags(verb))
cluster = typer.Typer(help="Manage a local Ray cluster that simulates a fleet.", **OPTIONS)
cluster.command("up")(with_common_flags(cluster_up))
cluster.command("down")(with_common_flags(cluster_down))
app.add_typer(cluster, name="cluster")


def run(arguments: list[str]) -> object:
    """Run a verb of 0.1.0. Raises `InvalidInput` with today's equivalent for one that is gone."""
    verb = next(word for word in arguments if not word.startswith("-"))
    if verb in INSTEAD:
        raise _gone(verb)
    os.environ.setdefault("RAY_USAGE_STATS_ENABLED", "0")
    return app(arguments, prog_name="coe", standalone_mode=False)
