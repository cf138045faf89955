"""The file-based commands of release 0.1.0, built on the current library.

`coe.cli.main` sends a command line here if `coe.releases.goes_by_files` recognizes it, and imports this package only
then. Each module implements one command, or a few that read the same files. New projects start with a `coe.yaml`.
"""

from __future__ import annotations

import os

import typer

from coe.cli.console import with_common_flags
from coe.cli.legacy.building import build
from coe.cli.legacy.calibration import calibrate
from coe.cli.legacy.clusters import cluster_down, cluster_up, rehearse
from coe.cli.legacy.gate_training import train_gate
from coe.cli.legacy.options import refuse_gears
from coe.cli.legacy.plan_review import diff, explain
from coe.cli.legacy.planning import plan
from coe.cli.legacy.prediction import predict
from coe.cli.legacy.price_lists import prices
from coe.cli.legacy.profiling import profile
from coe.cli.legacy.reporting import bench, report
from coe.cli.legacy.searching import search
from coe.cli.legacy.simulation import simulate
from coe.cli.legacy.validation import validate
from coe.cli.main import OPTIONS, common

_COMMANDS = (
    predict,
    profile,
    search,
    train_gate,
    calibrate,
    plan,
    explain,
    diff,
    simulate,
    build,
    rehearse,
    bench,
    report,
    validate,
    prices,
)


def _build_app() -> typer.Typer:
    commands = typer.Typer(help="The file-based commands of release 0.1.0.", **OPTIONS)
    commands.callback()(common)
    for command in _COMMANDS:
        commands.command()(with_common_flags(command))

    cluster = typer.Typer(help="Manage a local Ray cluster that simulates a fleet.", **OPTIONS)
    cluster.command("up")(with_common_flags(cluster_up))
    cluster.command("down")(with_common_flags(cluster_down))
    commands.add_typer(cluster, name="cluster")
    return commands


app = _build_app()


def run(arguments: list[str]) -> object:
    """Run a command line of release 0.1.0."""
    command = next(word for word in arguments if not word.startswith("-"))
    if command == "gears":
        refuse_gears()

    os.environ.setdefault("RAY_USAGE_STATS_ENABLED", "0")
    return app(arguments, prog_name="coe", standalone_mode=False)
