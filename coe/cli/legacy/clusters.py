"""The commands that run a fleet on this machine: `coe cluster up`, `coe cluster down` and `coe rehearse`."""

from __future__ import annotations

import shlex
from pathlib import Path
from typing import Annotated

import typer

from coe.cli.console import say
from coe.errors import GateExceeded
from coe.storage import files
from coe.types import Fleet, Plan

StateFolder = Annotated[Path, typer.Option("--state")]


def cluster_up(fleet: Annotated[Path, typer.Argument()], state: StateFolder = Path(".coe")) -> None:
    """Start a local cluster that simulates a fleet. Superseded by coe up with `machines: laptop`."""
    from coe.deploy import local_cluster

    cluster = local_cluster.up(files.read(fleet, Fleet), state)

    say(f"{len(cluster.nodes)} nodes are up. To use them:")
    print(f"export RAY_ADDRESS={cluster.address}")
    if (token := local_cluster.token_of(cluster.address)) is not None:
        print(f"export RAY_AUTH_MODE=token RAY_AUTH_TOKEN_PATH={shlex.quote(str(token))}")


def cluster_down(state: StateFolder = Path(".coe")) -> None:
    """Stop the cluster that `up` started. Superseded by coe down."""
    from coe.deploy import local_cluster

    count = local_cluster.down(state)
    say(f"stopped {count} nodes" if count else "no cluster was running")


def rehearse(
    plan_file: Annotated[Path, typer.Argument(metavar="PLAN")],
    max_processes: Annotated[
        int, typer.Option("--max-processes", min=2, help="Maximum number of nodes and replicas together.")
    ] = 24,
    time_limit: Annotated[float, typer.Option("--time-limit", min=1.0, help="Seconds to wait for replicas.")] = 300.0,
) -> None:
    """Deploy a plan locally with stand-in models, and check its placement. Superseded by `machines: laptop`."""
    from coe.deploy.rehearsal import format_checks, rehearse_plan

    plan = files.read(plan_file, Plan)
    checks = rehearse_plan(plan, max_processes=max_processes, time_limit_s=time_limit, notify=say)

    print(format_checks(checks), end="")
    if failures := [str(check) for check in checks if not check.passed]:
        raise GateExceeded(failures)
