"""Operate an ensemble as production and as staging on one cluster, under traffic and from fresh clones.

    python -m benchmarks.service.two_services [--json OUT]

The project and its clients are those of `benchmarks.service.fresh_clones`, with one voter on each GPU type. The nightly
job is read from the guide, and needs jq. The machine must be idle.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import yaml

from benchmarks.figures import publish
from benchmarks.service.fresh_clones import SERVE_RUN, Team, add_noise, write_project
from coe.ledger.report.reach import MIN_QUERIES
from coe.serving.cluster.local_cluster import free_port
from tests.support.stock_cluster import BIN, LEAN, StockCluster, stock_cluster

GUIDE = Path(__file__).parents[2] / "docs/operation/replanning.md"
STAGING = ("--name", "staging")


def write_commit(commit: Path, port: int) -> None:
    """Write the project, with a whole GPU for each replica, so that the services share no GPU."""
    commit.mkdir()
    write_project(commit, port)

    settings = yaml.safe_load((commit / "coe.yaml").read_text())
    settings["timings"]["recurrent"]["L4"] = settings["timings"]["recurrent"]["T4"]
    settings["placement"] = {
        "conv": {"machine": "T4", "share": 1},
        "recurrent": {"machine": "L4", "share": 1},
        "large": {"machine": "L4", "share": 1},
    }
    (commit / "coe.yaml").write_text(yaml.safe_dump(settings, sort_keys=False))


def run_nightly_job(cluster: StockCluster, commit: Path) -> None:
    """Run the guide's crontab line in a new checkout of a commit."""
    (job,) = re.findall(r"^0 3 \* \* \* +(.+)$", GUIDE.read_text(), re.MULTILINE)
    checkout = Path(cluster.environment["HOME"], "shop")
    shutil.rmtree(checkout, ignore_errors=True)
    shutil.copytree(commit, checkout)

    print(f"\n$ {job}", flush=True)
    environment = cluster.environment | {"PATH": f"{BIN}:{os.environ['PATH']}"}
    subprocess.run(["sh", "-c", job], env=environment, stdin=subprocess.DEVNULL, check=False)


def observe(services: dict[str, Team], step: str, action: Callable[[], None]) -> dict[str, object]:
    """Take a step, and describe what it did to each service."""
    before = {name: (len(team.is_answered), team.replicas()) for name, team in services.items()}
    action()

    is_answered = [value for name, team in services.items() for value in team.is_answered[before[name][0] :]]
    row: dict[str, object] = {"step": step, "queries": len(is_answered), "failed": is_answered.count(False)}
    for name, team in services.items():
        old, new = before[name][1], team.replicas()
        changes = [f"{key}: {len(new[key] - old[key])} new of {len(new[key])}" for key in new if new[key] != old[key]]
        row[name] = ", ".join(changes) or "unchanged"

    print(row, flush=True)
    return row


def operate(cluster: StockCluster, commit: Path, port: int) -> Iterator[dict[str, object]]:
    """Take the steps, and yield the figures of each."""
    production = Team(cluster, commit, port, route="/shop")
    staging = Team(cluster, commit, port, application="staging", route="/staging")
    step = partial(observe, {"production": production, "staging": staging})

    with ExitStack() as traffic:
        production.run(*SERVE_RUN, "--route-prefix", "/shop")
        traffic.enter_context(production.traffic())
        staging.run(*SERVE_RUN, *STAGING, "--route-prefix", "/staging")
        traffic.enter_context(staging.traffic())

        behind = shutil.copytree(commit, commit.with_name("behind"))
        add_noise(commit / "large.safetensors", scale=0.05)
        yield step("update production", lambda: production.run(*SERVE_RUN))
        enough = len(production.is_answered) + MIN_QUERIES + 50

        yield step("update staging", lambda: staging.run(*SERVE_RUN, *STAGING))
        yield step("roll staging back", lambda: staging.run("coe", "up", "--rollback", *STAGING))
        yield step("wait for evidence", lambda: production.wait_for_queries(enough - len(production.is_answered)))
        yield step("nightly job, a commit behind", lambda: run_nightly_job(cluster, behind))
        yield step("nightly job", lambda: run_nightly_job(cluster, commit))
        yield step("report on production", lambda: production.run("coe", "report"))
        yield step("report on staging", lambda: staging.run("coe", "report", *STAGING))

    is_answered = production.is_answered + staging.is_answered
    print(f"In all, {is_answered.count(False)} of {len(is_answered)} queries failed.")


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()

    port = free_port()
    with tempfile.TemporaryDirectory() as folder:
        commit = Path(folder, "commit")
        write_commit(commit, port)

        with stock_cluster("T4", "T4", *5 * ["L4"], settings=LEAN) as cluster:
            rows = list(operate(cluster, commit, port))
    publish("production and staging on one cluster", rows, args.json)


if __name__ == "__main__":
    main()
