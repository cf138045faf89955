"""Compare the serving overhead of `coe` with an echo deployment and with a hand-written model composition on Ray Serve.

    python -m benchmarks.service.serving [--json OUT] [--seconds 8] [--clients 1,32,128] [--bodies]

echo         A Serve deployment that replies at once.
reader       An echo that also parses the numbers in the body, as every model server must.
relay        An echo that calls as many bare processes as the cascade has models: a lower bound, measured with one
             client.
composition  An ingress that calls three models per request through `@serve.batch`, and a fourth for the 30% where they
             disagree.
coe          The same cascade, served by `coe`.

The models are lookups, so only serving is measured. All applications run in one cluster, and the measurements alternate
in short rounds. They use Serve's throughput settings, which `coe` needs; the composition is also measured with Serve's
defaults. The load is a closed loop with several client counts and body sizes, then an open loop at half of the
throughput of `coe`. CPU time is counted per process. The last rows compare lists of 20 numbers with objects of 20 named
columns.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import cycle
from pathlib import Path
from statistics import mean
from typing import Any

import numpy as np

from benchmarks.closed_loop import closed_loop
from benchmarks.figures import publish
from coe.io.web.load import Load, Post, open_loop
from coe.serving.cluster import local_cluster
from coe.serving.cluster.connection import connect
from coe.serving.cluster.labels import SERVE_ENV
from coe.types import (
    Plan,
)
from coe.types.pool import Column
from tests.support.service.synthetic_model import MAX_PER_BATCH
from tests.support.service.synthetic_plan import (
    NUMBERS,
    PAYLOAD,
    fleet,
    plan_of,
    requests_of,
)

WARM_UP_S = 3.0
SETTLE_S = 2.0
"""The proxy takes over a new application a moment after Serve calls it ready."""
DEFAULTS = "at Serve's defaults"
TABLES = "rows of a table"
BODIES = "large bodies"
PHASES: dict[str, dict[str, str]] = {
    "throughput": dict(SERVE_ENV),
    DEFAULTS: {},
    TABLES: dict(SERVE_ENV),
    BODIES: dict(SERVE_ENV),
}
"""Serve's settings."""
COLUMNS = tuple(Column(name=f"column_{number}", type="float64", example=0.5) for number in range(20))
TURNS = 8
"""Parts of each measurement in a closed loop."""


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=8.0, help="duration of each measurement")
    parser.add_argument("--clients", default="1,32,128", help="comma-separated client counts")
    parser.add_argument("--bodies", action="store_true", help="measure only large bodies, against echo and reader")
    parser.add_argument("--json", metavar="OUT")
    parser.add_argument("--phase", choices=PHASES, help=argparse.SUPPRESS)
    args = parser.parse_args()
    clients = [int(c) for c in args.clients.split(",")]
    if args.phase is not None:
        rows = _phase(args.phase, clients, args.seconds)
        Path(args.json).write_text(json.dumps(rows))
        return
    rows = [row for phase in PHASES if (phase == BODIES) == args.bodies for row in _in_process(phase, args)]
    for row in rows:
        row |= _ratios(row, rows)
    publish("serving", rows, args.json)


def _in_process(phase: str, args: argparse.Namespace) -> list[dict[str, Any]]:
    """The rows of one phase, in a process of its own: Serve reads its settings when it is imported."""
    environment = {k: v for k, v in os.environ.items() if k not in SERVE_ENV} | PHASES[phase]
    with tempfile.TemporaryDirectory(prefix="coe-serving-") as folder:
        out = Path(folder) / "rows.json"
        asked = ["--phase", phase, "--seconds", str(args.seconds), "--clients", args.clients, "--json", str(out)]
        subprocess.run([sys.executable, "-m", "benchmarks.service.serving", *asked], env=environment, check=True)
        rows: list[dict[str, Any]] = json.loads(out.read_text())
        return rows


def _phase(phase: str, clients: list[int], seconds: float) -> list[dict[str, Any]]:
    rows = []
    with running(PHASES[phase], 2 if phase == TABLES else 1) as serve:
        if phase == TABLES:
            return _tables(serve, clients, seconds)
        if phase == DEFAULTS:
            with serve(_apps(NUMBERS[PAYLOAD])["composition"], "composition"):
                targets = {DEFAULTS: Target("composition", requests_of(PAYLOAD, "/composition"))}
                return measure_in_turns(targets, PAYLOAD, clients, seconds)
        for body in NUMBERS:
            apps = _apps(NUMBERS[body])
            if phase == BODIES:
                if body == PAYLOAD:
                    continue
                del apps["relay"], apps["composition"]
            with ExitStack() as serving:
                for name, app in apps.items():
                    serving.enter_context(serve(app, name))
                targets = {name: Target(name, requests_of(body, f"/{name}")) for name in apps}
                if body != PAYLOAD:
                    targets["coe, binary tensors"] = Target("coe", requests_of(body, "/coe", is_binary=True))
                rows += measure_in_turns(targets, body, clients if body == PAYLOAD else clients[1:2], seconds)
                if body == PAYLOAD:
                    reached = max(row["per s"] for row in rows if row["what"] == "coe")
                    rows.append(_open(targets["coe"], body, reached / 2, seconds))
    return rows


def _tables(serve: Callable[..., Any], clients: list[int], seconds: float) -> list[dict[str, Any]]:
    """Rows of numbers with and without the names of their columns."""
    rows = np.random.default_rng(1).random((64, len(COLUMNS))).tolist()
    names = [column.name for column in COLUMNS]
    items = {"numbers": rows, "records": [dict(zip(names, row, strict=True)) for row in rows]}
    with ExitStack() as serving:
        targets = {}
        for name, inputs in items.items():
            plan = plan_of(len(names), batch_size=MAX_PER_BATCH, columns=COLUMNS if name == "records" else ())
            serving.enter_context(serve(partial(_service, plan), name))
            bodies = [json.dumps({"items": [{"input": row}]}).encode() for row in inputs]
            targets[name] = Target(name, [Post(f"/{name}/predict", body) for body in bodies])
        return measure_in_turns(targets, "20 columns", clients, seconds)


def _ratios(row: Mapping[str, Any], rows: list[dict[str, Any]]) -> dict[str, Any]:
    """Requests per second over those of the others in the same circumstances."""
    alike = {
        r["what"]: r["per s"]
        for r in rows
        if (r["loop"], r["body"], r["clients"]) == (row["loop"], row["body"], row["clients"])
    }
    return {
        f"times {name}": row["per s"] / alike[name] if name in alike and row["loop"] == "closed" else ""
        for name in ("echo", "reader", "composition", DEFAULTS, "numbers")
    }


# --- The three applications ------------------------------------------------------------------------------------------------


def _service(plan: Plan) -> Any:
    from coe.serving.app import CascadeArgs, build

    return build(CascadeArgs(plan=plan, ledger_dir=tempfile.mkdtemp(prefix="coe-ledger-")))


def _apps(numbers: int) -> dict[str, Callable[[], Any]]:
    from benchmarks.service import serving_apps

    return {
        # the first, since it needs a whole node
        "coe": lambda: _service(plan_of(numbers, batch_size=MAX_PER_BATCH)),
        "echo": serving_apps.echo,
        "reader": serving_apps.reader,
        "relay": serving_apps.relay,
        "composition": serving_apps.naive,
    }


# --- Running and measuring ---------------------------------------------------------------------------------------------------


@contextmanager
def running(settings: Mapping[str, str], services: int = 1) -> Iterator[Callable[..., Any]]:
    """A local cluster with these settings and room for some services of `coe`; gives what serves an application, alone or under a
    name. With any settings, Serve's access log is off, as in the files that `coe up` writes."""
    import ray
    from ray import serve

    os.environ["RAY_USAGE_STATS_ENABLED"] = "0"
    with tempfile.TemporaryDirectory(prefix="coe-serving-") as folder, ExitStack() as ending:
        state = local_cluster.up(fleet(services), Path(folder), settings=settings)
        ending.callback(local_cluster.down, Path(folder))
        ending.callback(ray.shutdown)
        ending.callback(serve.shutdown)
        connect(state.address)
        serve.start(proxy_location="HeadOnly", http_options={"host": "127.0.0.1", "port": PORT})

        logging = {"enable_access_log": False, "log_level": "WARNING"} if settings else None

        @contextmanager
        def one(app: Callable[[], Any], name: str = "") -> Iterator[None]:
            serve.run(app(), name=name or "coe", route_prefix=f"/{name}", logging_config=logging)
            time.sleep(SETTLE_S)
            try:
                yield
            finally:
                serve.delete(name or "coe")

        yield one


PORT = local_cluster.free_port()
URL = f"http://127.0.0.1:{PORT}"


@dataclass(frozen=True)
class Target:
    """An application, and requests for it."""

    app: str
    requests: list[Post]


def measure_in_turns(
    targets: Mapping[str, Target], body: str, clients: list[int], seconds: float
) -> list[dict[str, Any]]:
    """A row per target and number of clients; the targets are asked in turns."""
    rows = []
    for target in targets.values():
        closed_loop(URL, cycle(target.requests), 8, WARM_UP_S)
    for count in clients:
        asked = {what: target for what, target in targets.items() if count == 1 or what != "relay"}
        loads: dict[str, list[Load]] = {what: [] for what in asked}
        spent_s: dict[str, dict[str, float]] = {what: {} for what in asked}
        for _ in range(TURNS):
            for what, target in asked.items():
                before = cpu_s(target.app)
                loads[what].append(closed_loop(URL, cycle(target.requests), count, seconds / TURNS))
                spent_s[what] = _since(before, target.app, spent_s[what])
        rows += [_row(what, "closed", body, count, _together(loads[what]), spent_s[what]) for what in asked]
    return rows


def _together(loads: Sequence[Load]) -> Load:
    """Loads of the same length as one."""
    statuses = sum((Counter(load.statuses) for load in loads), Counter[int]())
    latency_s = np.concatenate([load.latency_s for load in loads])
    return Load(mean(load.per_s for load in loads), latency_s, dict(statuses), np.empty(0))


def _open(target: Target, body: str, rate: float, seconds: float) -> dict[str, Any]:
    due = np.cumsum(np.random.default_rng(2).exponential(1 / rate, int(rate * seconds)))
    before = cpu_s(target.app)
    load = open_loop(URL, cycle(target.requests), due)
    return _row(target.app, "open", body, round(rate), load, _since(before, target.app))


def _row(what: str, loop: str, body: str, clients: int, load: Load, spent_s: Mapping[str, float]) -> dict[str, Any]:
    """clients: connections in a closed loop, requests per second in an open one.   spent_s: processor time."""
    each_ms = {kind: 1000 * seconds / max(1, load.statuses.get(200, 0)) for kind, seconds in spent_s.items()}
    row = {
        "what": what,
        "loop": loop,
        "body": body,
        "clients": clients,
        "per s": load.per_s,
        "p50 ms": 1000 * load.quantile(0.5),
        "p99 ms": 1000 * load.quantile(0.99),
        "other statuses": sum(n for s, n in load.statuses.items() if s != 200),
        "CPU ms per query: ingress": each_ms["ingress"],
        "members": each_ms["members"],
        "proxy": each_ms["proxy"],
        "other": each_ms["other"],
    }
    print({k: v if isinstance(v, str | int) else round(v, 2) for k, v in row.items()}, flush=True)
    return row


def _since(before: Mapping[str, float], app: str, spent_s: Mapping[str, float] | None = None) -> dict[str, float]:
    """The processor seconds since `before`, added to `spent_s`."""
    return {kind: seconds - before[kind] + (spent_s or {}).get(kind, 0.0) for kind, seconds in cpu_s(app).items()}


def cpu_s(app: str) -> dict[str, float]:
    """Processor seconds so far of the processes that serve an application, by what they are; the client is this process and not
    counted."""
    spent = {"ingress": 0.0, "members": 0.0, "proxy": 0.0, "other": 0.0}
    for process in Path("/proc").glob("[0-9]*"):
        try:
            line = (process / "cmdline").read_bytes().decode(errors="replace")
            fields = (process / "stat").read_text().rpartition(")")[2].split()
        except OSError:
            continue  # it has ended meanwhile
        seconds = (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
        if f"ServeReplica:{app}:" in line or (app == "relay" and "fileno=0" in line):
            ingresses = (":router", ":Naive", ":Echo", ":Reader", ":Relay")
            is_ingress = any(name in line for name in ingresses) and "NaiveMember" not in line
            spent["ingress" if is_ingress else "members"] += seconds
        elif "haproxy" in line or "Proxy" in line:
            spent["proxy"] += seconds
        elif "raylet" in line or "gcs_server" in line or "ServeController" in line:
            spent["other"] += seconds
    return spent


if __name__ == "__main__":
    main()
