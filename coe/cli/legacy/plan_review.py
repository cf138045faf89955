"""The commands that review stored plans: `coe explain` and `coe diff`."""

from __future__ import annotations

import json
import math
from dataclasses import asdict
from pathlib import Path
from typing import Annotated, Literal

import typer

from coe.cli.console import today, wrote
from coe.cli.legacy.options import PlotFile
from coe.errors import GateExceeded, InvalidInput, Problem
from coe.storage import files
from coe.types import Plan, Profiles

_ROUNDING_TOLERANCE = 1e-12


def explain(
    plan_file: Annotated[Path, typer.Argument(metavar="PLAN")],
    profiles: Annotated[Path | None, typer.Option("--profiles")] = None,
    plot: PlotFile = None,
) -> None:
    """Explain a plan and its cost. Superseded by coe plan."""
    plan = files.read(plan_file, Plan)
    timings = None if profiles is None else files.read(profiles, Profiles)
    print(plan.explain(timings, today()), end="")

    if plot is not None:
        from coe.report.views.plan_plot import plan_plot

        files.write_text(plot, plan_plot(plan))
        wrote(plot, "a plot of the plan")


def diff(
    before: Annotated[Path, typer.Argument()],
    after: Annotated[Path, typer.Argument()],
    output_format: Annotated[Literal["text", "json", "markdown"], typer.Option("--format")] = "text",
    max_increase: Annotated[str | None, typer.Option("--fail-if-cost-increases", metavar="P%")] = None,
) -> None:
    """Compare two plans. Superseded by coe plan --against OLD."""
    from coe.cost.increase import invoice_exemption
    from coe.scheduler.diff import diff as compare_plans
    from coe.scheduler.diff import fleet_cost, format_diff

    allowed = math.inf if max_increase is None else _parse_increase(max_increase)
    old = files.read(before, Plan)
    new = files.read(after, Plan)
    changes = compare_plans(old, new, (str(before), str(after)))

    if output_format == "json":
        print(json.dumps(asdict(changes), indent=2))
    elif output_format == "markdown":
        print(f"```\n{format_diff(changes)}```")
    else:
        print(format_diff(changes), end="")

    if changes.cost_increase > allowed + _ROUNDING_TOLERANCE:
        if exemption := invoice_exemption(fleet_cost(old), fleet_cost(new), allowed):
            typer.echo(exemption, err=True)
            return

        message = f"the cost per query rose by {changes.cost_increase:.1%}, more than the allowed {allowed:.1%}"
        raise GateExceeded([message])


def _parse_increase(text: str) -> float:
    """Return ``10%`` or ``0.1`` as a fraction."""
    try:
        increase = float(text.removesuffix("%")) / (100 if text.endswith("%") else 1)
    except ValueError:
        increase = math.nan

    if math.isnan(increase):
        raise InvalidInput(Problem("--fail-if-cost-increases", "must be a percentage such as 10%", text))
    return increase
