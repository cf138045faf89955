"""The forecasts of a project's servers, as `coe check` and `coe plan` show and compare them."""

from __future__ import annotations

from pathlib import Path

from coe.cost.increase import invoice_exemption
from coe.cost.machines import is_here
from coe.errors import Command, GateExceeded, Infeasible, InvalidInput, Problem
from coe.gateway.hosting.plan import served_models, served_routes
from coe.gateway.project.check import Savings
from coe.io.storage import files
from coe.placement.servers.forecast import Forecast, forecast
from coe.placement.servers.report import difference_text, plan_text, verdict_text
from coe.project.file import FILE
from coe.project.folder import ProjectFolder
from coe.project.kind import Load, Output, PlanOptions, WhatIf
from coe.project.offers import offer_warnings, offers_of
from coe.project.what_if.edits import describe


def estimate_savings(project: ProjectFolder, load: Load, what_if: WhatIf) -> Savings:
    """Estimate the savings from the self-hosted models, if the project has a load and instance types."""
    can_plan = project.file.promise is not None and bool(project.file.machines)
    if not can_plan and load is None and not what_if:
        served_models(project)  # validates their entries
        return Savings(notes=[f"\nTo estimate the savings from self-hosting, set {_missing_keys(project)}."])

    result = forecast_at(project, load, what_if)
    available = offers_of(project.file, FILE).offers
    planned = [rented.offer for rented in result.now.plan.machines]
    warnings = list(offer_warnings(project.file, available, planned))
    return Savings(verdict_text(result), {"forecast": result.model_dump(mode="json")}, warnings)


def forecast_at(project: ProjectFolder, load: Load = None, what_if: WhatIf = None) -> Forecast:
    """Plan the project's servers, for another load or with other settings if these are given."""
    require_promise(project)
    changes = {} if load is None else {"load": load}

    project.progress("optimizing the placement", 0, 1)
    return forecast(served_routes(project, {**changes, **(what_if or {})}))


def plan_output(project: ProjectFolder, options: PlanOptions) -> Output:
    """Return the plan, or its comparison with what-ifs or with an earlier plan."""
    if options.what_ifs:
        return _compare_what_ifs(project, options)

    result = forecast_at(project)
    if options.as_json:
        return Output(verbatim=result.model_dump_json(indent=1))
    if options.against is not None:
        return _compare_with_file(options.against, result, options.max_increase)

    is_timed = all(placement.origin in ("measured", "imported") for placement in result.now.plan.placements)
    return Output(plan_text(result), notes=[f"\nnext: {Command('up') if is_timed else measure_command(project)}"])


def require_promise(project: ProjectFolder) -> None:
    """Raise `InvalidInput` if the project has no `promise` to plan for."""
    if project.file.promise is None:
        remedy = f"write {_missing_keys(project)}"
        raise InvalidInput(Problem(f"{FILE}: promise", "is required for a plan", remedy=remedy))


def measure_command(project: ProjectFolder) -> str:
    """Return the command that times the project's servers."""
    return f"{Command('plan', '--measure')} {'here' if is_here(project.file.machines) else 'ADDRESS'}"


def _missing_keys(project: ProjectFolder) -> str:
    """Return examples of the keys that a plan needs and `coe.yaml` lacks."""
    file = project.file
    examples = {"`machines: [aws/g6e.xlarge]`": file.machines, "`promise: {load: 20/s, p99: 10 s}`": file.promise}
    return " and ".join(example for example, value in examples.items() if not value)


def _compare_what_ifs(project: ProjectFolder, options: PlanOptions) -> Output:
    """Show each what-if beside the project. As JSON, there is one forecast for each."""
    results = {describe(changes): forecast_at(project, what_if=changes) for changes in options.what_ifs}
    if options.as_json:
        return Output(verbatim="\n".join(result.model_dump_json(indent=1) for result in results.values()))

    try:
        now = forecast_at(project)
    except Infeasible:  # a change is what makes a plan possible
        return Output("\n\n".join(map(plan_text, results.values())))
    return Output("\n\n".join(difference_text(now, result, ("now", name)) for name, result in results.items()))


def _compare_with_file(path: Path, now: Forecast, max_increase: float | None) -> Output:
    """Show the differences from the forecast in a file, with a failure if a request costs more than allowed."""
    before = files.read(path, Forecast)
    text = difference_text(before, now, (str(path), "now"))

    old_usd, new_usd = (result.saving.usd / result.load_per_s for result in (before, now))
    if max_increase is None or new_usd <= old_usd * (1 + max_increase + 1e-9):
        return Output(text)
    if exemption := invoice_exemption(before.fleet_cost, now.fleet_cost, max_increase):
        return Output(text, notes=[exemption])

    more = f"{new_usd / old_usd - 1:.1%}" if old_usd else "an amount above zero"
    failure = GateExceeded([f"the cost per request rose by {more}, more than the allowed {100 * max_increase:g}%"])
    return Output(text, failure=failure)
