"""The file-based form of `coe plan`."""

from __future__ import annotations

import math
import time
from pathlib import Path
from typing import Annotated, Literal

import pydantic
import typer

from coe.cli.console import place, steps, today, wrote
from coe.cli.legacy.options import (
    MaxPriceAge,
    PoolFile,
    PredictionsFile,
    PricesFile,
    ProfilesFile,
    WorkloadFile,
    read_recent_prices,
    refuse_gears,
)
from coe.errors import InvalidInput, Problem
from coe.storage import files
from coe.types import Cascade, Plan, Pool, Prices, Profiles, Workload

_GUARANTEE_KEYS = ("reference", "max_accuracy_loss", "delta")


def plan(
    cascades: Annotated[list[Path], typer.Argument(metavar="CASCADE...")],
    pool: PoolFile,
    predictions: PredictionsFile,
    profiles: ProfilesFile,
    prices: PricesFile,
    workload: WorkloadFile,
    uncertified: Annotated[bool, typer.Option("--uncertified")] = False,
    max_price_age: MaxPriceAge = None,
    dispatch: Annotated[
        Literal["given", "either"], typer.Option("--dispatch", help="either: parallel or staged, whichever is cheaper.")
    ] = "given",
    rates: Annotated[str | None, typer.Option("--rates", hidden=True)] = None,
    what_if: Annotated[list[str] | None, typer.Option("--what-if", metavar="KEY=VALUE")] = None,
    time_limit: Annotated[
        float | None, typer.Option("--time-limit", min=0.1, help="Seconds until the best plan so far is accepted.")
    ] = None,
    reasons: Annotated[bool, typer.Option("--reasons/--no-reasons", help="Add a sensitivity analysis.")] = True,
    simulated: Annotated[bool, typer.Option("--simulate/--no-simulate", help="Simulate the latency SLO.")] = True,
    out: Annotated[
        Path | None, typer.Option("--out", "-o", callback=place, help="Defaults to plan.yaml, or none with --what-if.")
    ] = None,
) -> None:
    """Find the cheapest placement. Superseded by coe plan in a folder with a coe.yaml."""
    from coe.scheduler.api import plan as find_plan
    from coe.scheduler.diff import diff, format_diff

    if rates is not None:
        refuse_gears()

    candidates = [files.read(path, Cascade) for path in cascades]
    table = files.read_predictions(predictions)
    models = files.read(pool, Pool)
    timings = files.read(profiles, Profiles)
    price_list = read_recent_prices(prices, max_price_age)
    load = files.read(workload, Workload)
    deadline_s = time.monotonic() + (time_limit or math.inf)

    def solve(price_list: Prices, load: Workload) -> Plan:
        with steps():
            return find_plan(
                candidates,
                table,
                models,
                timings,
                price_list,
                load,
                uncertified=uncertified,
                any_dispatch=dispatch == "either",
                reasons=reasons,
                simulated=simulated,
                python_path=str(pool.resolve().parent),
                remaining=None if time_limit is None else lambda: deadline_s - time.monotonic(),
            )

    if not what_if:
        _write_plan(solve(price_list, load), out or Path("plan.yaml"))
        return

    changed_inputs = _apply_what_if(what_if, price_list, load)
    current = solve(price_list, load)
    changed = solve(*changed_inputs)

    print(format_diff(diff(current, changed, ("current", ", ".join(what_if)))), end="")
    if out is not None:
        _write_plan(changed, out)


def _apply_what_if(settings: list[str], prices: Prices, workload: Workload) -> tuple[Prices, Workload]:
    """Return the prices and the workload after the changes of `--what-if`."""
    from coe.scheduler.what_if import apply_changes, parse_changes

    changes = {key.removeprefix("price."): value for key, value in parse_changes(settings).items()}

    # `apply_changes` rejects these keys. Here the planner checks the given certificates against the new guarantee.
    guarantee = {key: changes.pop(key) for key in _GUARANTEE_KEYS if key in changes}
    try:
        workload = Workload.model_validate(workload.model_dump() | guarantee, strict=False)
    except pydantic.ValidationError as error:
        rule = "; ".join(detail["msg"] for detail in error.errors())
        raise InvalidInput(Problem(f"--what-if {', '.join(guarantee)}", rule)) from None

    return apply_changes(changes, prices, workload)


def _write_plan(plan: Plan, path: Path) -> None:
    summary = f"${plan.cost.usd_per_hour_allocation:.3f} per hour, {sum(node.count for node in plan.nodes)} nodes"
    if plan.solver.status != "proved":
        summary += f"; not proven optimal, the lower bound is ${plan.solver.bound_usd_per_hour:.3f}"

    files.write(path, plan, f"Planned on {today()}.")
    wrote(path, summary)
