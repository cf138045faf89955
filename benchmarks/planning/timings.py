"""Compare planned and measured CPU time per query, for six projects that are planned for this machine and served on it.

    python -m benchmarks.planning.timings [--seconds 20] [--only NAME ...] [--once] [--folder DIR] [--out FILE]

Each project is planned twice from scratch, with its rows sorted by class and shuffled. The first plan is served at its
load.

planned   `cpu_time` of the solver: the models, their replicas' work per call, the router, the proxy and the audits.
measured  The CPU time of these processes under load, minus their CPU time while idle.

A forest takes about as long for a batch as for one row, so its CPU time per query depends on the batch size, which
grows when other work delays a replica. Plans assume that a replica has its vCPU to itself, so run this on an idle
machine.
"""

from __future__ import annotations

import argparse
import shutil
import socket
import tempfile
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from statistics import fmean

import numpy as np
import psutil
import yaml

import coe
from benchmarks.figures import publish
from benchmarks.planning.timing_projects import PROJECTS
from coe.deploy.up.load_test import drive
from coe.ledger import read_ledger
from coe.placement.solver.cpu_time import planned_cpu_time
from coe.project.store_entries import LEDGER
from coe.types import FloatArray, Plan
from coe.types.records import BatchRun

IDLE_S = 2.0
WARM_UP_S = 1.5


def compare(name: str, folder: Path, seconds: float, *, plans_twice: bool = True) -> dict[str, object]:
    """Return the figures of one project. A project that `folder` already has is reused, with its timings."""
    write, rate_per_s = PROJECTS[name]
    first = folder / name
    if not (first / "coe.yaml").exists():
        first.mkdir(parents=True)
        models, data = write(first)
        promise = {"accuracy": "within 2% of large", "p99": "2 s", "load": f"{rate_per_s}/s"}
        file = {"name": name, "models": models, "data": data, "machines": "here", "promise": promise}
        (first / "coe.yaml").write_text(yaml.safe_dump(file | {"service": {"port": _free_port()}}))

    project = coe.open(first)
    plan = project.plan()
    planned = planned_cpu_time(plan, project.profiles(), project.audits())
    assert planned is not None

    measured_s, calls = _serve(project, rate_per_s, seconds)
    total_s = sum(measured_s.values())
    largest = max(plan.placements, key=lambda p: p.expected_batch)
    figures: dict[str, object] = {
        "project": name,
        "queries/s": rate_per_s,
        "planned ms": 1000 * planned.total_s,
        "measured ms": 1000 * total_s,
        "error": f"{planned.total_s / total_s - 1:+.0%}",
        "replicas": _both_ms(planned.models_s + planned.calls_s + planned.audits_s, measured_s["replicas"]),
        "router": _both_ms(planned.router_s, measured_s["router"]),
        "proxy": _both_ms(planned.proxy_s, measured_s["proxy"]),
        "planned batch": largest.expected_batch,
        "served batch": fmean(call.items for call in calls if call.member == largest.member),
    }
    if plans_twice:
        figures["same tiers and nodes"] = _choices(plan) == _choices(_plan_shuffled(project))
    return figures


def _both_ms(planned_s: float, measured_s: float) -> str:
    return f"{1000 * planned_s:.2f} / {1000 * measured_s:.2f}"


def _plan_shuffled(project: coe.Project) -> Plan:
    """Plan a copy of the project from scratch, with its rows in another order."""
    assert project.file.data is not None
    with tempfile.TemporaryDirectory() as scratch:
        copy = Path(shutil.copytree(project.folder, Path(scratch, "shuffled"), ignore=shutil.ignore_patterns(".coe")))
        _shuffle(copy / project.file.data.file)
        return coe.open(copy).plan()


def _choices(plan: Plan) -> object:
    """The tiers and the rented nodes, which set the dollars."""
    return [set(tier.members) for tier in plan.cascade.tiers], plan.nodes


def _serve(project: coe.Project, rate_per_s: float, seconds: float) -> tuple[dict[str, float], list[BatchRun]]:
    """Serve a project. Return the CPU seconds per query of its replicas, router and proxy, and the ledger's calls."""
    rows = project.data.rows(np.random.default_rng(0).permutation(len(project.data)))
    try:
        url = project.up().url
        groups = service_processes(project)
        drive(url, rows, rate_per_s=rate_per_s, seconds=WARM_UP_S)

        before_s = _cpu_s(groups)
        time.sleep(IDLE_S)
        idle_shares = (_cpu_s(groups) - before_s) / IDLE_S

        before_s = _cpu_s(groups)
        started_s = time.perf_counter()
        answers = drive(url, rows, rate_per_s=rate_per_s, seconds=seconds).answers
        used_s = _cpu_s(groups) - before_s - idle_shares * (time.perf_counter() - started_s)
    finally:
        project.down()

    records = read_ledger(project.cache.path(LEDGER)).records
    calls = [record for record in records if isinstance(record, BatchRun) and record.busy_s]
    queries = sum(answer.http_status == 200 for answer in answers)
    return dict(zip(groups, (used_s / queries).tolist(), strict=True)), calls


def service_processes(project: coe.Project) -> dict[str, list[psutil.Process]]:
    """Return the processes of a running project's replicas, router and proxy, as its own cluster lists them."""
    import ray

    from coe.project.running import running
    from coe.serving.cluster.connection import connected

    service = running(project)
    assert service is not None
    with connected(service.address):
        actors = [actor for actor in ray._private.state.actors().values() if actor["State"] == "ALIVE"]

    def processes(name_part: str) -> list[psutil.Process]:
        return [psutil.Process(actor["Pid"]) for actor in actors if name_part in actor["Name"]]

    proxies = processes("SERVE_PROXY_ACTOR")
    haproxies = [child for proxy in proxies for child in proxy.children(recursive=True)]
    return {"replicas": processes("@"), "router": processes("#router#"), "proxy": proxies + haproxies}


def _cpu_s(groups: Mapping[str, Sequence[psutil.Process]]) -> FloatArray:
    return np.array([sum(sum(process.cpu_times()[:2]) for process in group) for group in groups.values()])


def _shuffle(data: Path) -> None:
    """Give the rows of a file, or the images of a folder, another order."""
    rng = np.random.default_rng(0)
    if data.is_dir():
        for path in sorted(data.rglob("*.png")):
            path.rename(path.with_name(f"{rng.integers(10**9)}-{path.name}"))
    else:
        header, *lines = data.read_text().splitlines(keepends=True)
        data.write_text(header + "".join(lines[number] for number in rng.permutation(len(lines))))


def _free_port() -> int:
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return int(listener.getsockname()[1])


def main() -> None:
    """Plan and serve the projects one after the other, and print the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=20.0, help="duration of the load on each project")
    parser.add_argument("--only", nargs="+", choices=PROJECTS, default=list(PROJECTS))
    parser.add_argument("--once", action="store_true", help="skip the second plan, on shuffled rows")
    parser.add_argument("--folder", type=Path, help="keep the projects here, and reuse them in later runs")
    parser.add_argument("--out")
    options = parser.parse_args()

    with tempfile.TemporaryDirectory() as scratch:
        folder = options.folder or Path(scratch)
        rows = [compare(name, folder, options.seconds, plans_twice=not options.once) for name in options.only]
    publish("CPU time per query, planned and measured", rows, options.out)


if __name__ == "__main__":
    main()
