"""Measure the CPU time and memory of each part of a service, and extrapolate to 100,000 queries/s.

    python -m benchmarks.scale [--only routers replicas gateway ledger] [--turns 9] [--json OUT]

routers   CPU time per query, compared with HAProxy forwarding it. Then the throughput of one and two routers, each
          throttled to the same small share of a core, in front of models that compute nothing. The simulator predicts
          both from two other runs with smaller batches, which are also throttled, since throttling raises the CPU time
          per query. If it is within 15%, its simulation of a plan for 100,000 queries/s is taken as valid. Routers run
          without Ray, and measurements alternate.
replicas  The time to choose a replica, and a router's memory per replica, compared with HAProxy's per server.
gateway   See `benchmarks.scale_gateway`.
ledger    See `benchmarks.scale_ledger`.
"""

from __future__ import annotations

import argparse
import asyncio
import multiprocessing
import random
import subprocess
import sys
import tempfile
import time
import tracemalloc
from collections.abc import Iterator
from contextlib import ExitStack
from multiprocessing.connection import Connection
from pathlib import Path
from timeit import repeat
from typing import Any
from unittest.mock import patch

import numpy as np
import psutil

import coe
from benchmarks import serving
from benchmarks.figures import publish
from benchmarks.router_time import HERE, RouterSetup, in_turns, proxy, started
from coe.cost import capacity
from coe.router.balancing import Balancer
from coe.router.queries import MemberReply
from coe.serving.replica_server import ReplicaServer
from coe.serving.transport import ReplicaConnection
from coe.simulator.arrivals import poisson, stream
from coe.simulator.compiled_run import run_compiled
from coe.web.open_files import allow_open_files

Row = dict[str, Any]
SHARE = 0.2
WITHIN = 0.15
LOAD_PER_S = 100_000
REPLICAS = 1000
MODELS = """
import numpy as np
def answers(x, right): return np.eye(2)[((x[:, 0] > 0.5) == right).astype(int)] * 0.9 + 0.05
def small(x): return answers(x, x[:, 1] < 0.95)
def other(x): return answers(x, x[:, 2] < 0.95)
def large(x): return answers(x, True)
"""
PROJECT = f"""
models: {{small: "models:small", other: "models:other", large: "models:large"}}
data: rows.csv
machines: [aws/c7i.xlarge, aws/c7i.8xlarge]
timings:
  small: {{core: {{1: 0.1 ms, 64: 1 ms}}}}
  other: {{core: {{1: 0.1 ms, 64: 1 ms}}}}
  large: {{core: {{1: 1 ms, 64: 50 ms}}}}
promise: {{accuracy: within 1% of large, p99: 200 ms, load: {LOAD_PER_S}/s}}
"""


def main() -> None:
    """Measure and publish."""
    parts = ("routers", "replicas", "gateway", "ledger")
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=parts, default=parts)
    parser.add_argument("--turns", type=int, default=9)
    parser.add_argument("--json", metavar="OUT", type=Path, help="write one file per part, named after this one")
    args = parser.parse_args()
    for part in args.only:
        out = args.json and str(args.json.with_stem(f"{args.json.stem}_{part}"))
        if part in ("routers", "replicas"):
            publish(f"scale_{part}", list(routers(args.turns)) if part == "routers" else [replicas()], out)
        else:
            subprocess.run(
                [sys.executable, "-m", f"benchmarks.scale_{part}", *(["--json", out] if out else [])], check=True
            )


def routers(turns: int) -> Iterator[Row]:
    """A free router, held ones, and those of a large plan."""
    setups = [RouterSetup(), *(RouterSetup(batch_size=size, share=SHARE) for size in (32, 4))]
    setups += [RouterSetup(routers=count, share=SHARE) for count in (1, 2)]
    with ExitStack() as stack:
        free, large, small, *held = in_turns([stack.enter_context(started(setup)) for setup in setups], turns, 3.0, 128)
    query_s, call_s = np.linalg.solve([[1, large.calls], [1, small.calls]], [large.router_s, small.router_s]).tolist()
    yield {
        "what": "one core",
        "measured per s": round(free.per_s),
        "µs/query": 1e6 * free.router_s,
        "HAProxy, µs": 1e6 * free.proxy_s,
    }
    yield {"what": "for the simulator", "µs/query": 1e6 * query_s, "µs/call": 1e6 * call_s}
    errors = []
    for count, seen in enumerate(held, start=1):
        with patch.multiple(capacity, ROUTER_QUERY_S=query_s / SHARE, ROUTER_CALL_S=call_s / SHARE):
            simulated = swamped_per_s(count, count * SHARE / query_s)
        errors.append(abs(simulated / seen.per_s - 1))
        yield {
            "what": f"{count} x {SHARE} core",
            "measured per s": round(seen.per_s),
            "µs/query": 1e6 * seen.router_s,
            "times one": seen.per_s / held[0].per_s,
            "simulated per s": round(simulated),
            "off by": f"{errors[-1]:.1%}",
        }
    with patch.multiple(capacity, ROUTER_QUERY_S=query_s, ROUTER_CALL_S=call_s):
        yield large_plan() | {"counts": "yes" if max(errors) <= WITHIN else "NO"}


def swamped_per_s(count: int, offered_per_s: float) -> float:
    """The simulated answers per second of so many routers, which are offered more."""
    plan = RouterSetup(routers=count).plan
    arrival_s = poisson(stream(0, "arrivals"), offered_per_s, 20.0)
    figures = run_compiled(plan, serving.profiles(), serving.predictions(), arrival_s).figures
    return figures.queries / figures.duration_s


def large_plan() -> Row:
    """A project that is planned for the load, and ten simulated seconds of it."""
    with tempfile.TemporaryDirectory(prefix="coe-scale-") as name:
        rows = np.random.default_rng(0).random((6000, 3))
        lines = [f"{a},{b},{c},{'yes' if a > 0.5 else 'no'}\n" for a, b, c in rows]
        for file, text in {
            "models.py": MODELS,
            "coe.yaml": PROJECT,
            "rows.csv": "a,b,c,label\n" + "".join(lines),
        }.items():
            Path(name, file).write_text(text)
        project = coe.open(name)
        plan, arrival_s = project.plan(), poisson(stream(1, "arrivals"), LOAD_PER_S, 10.0)
        figures = run_compiled(plan, project.profiles(), project.predictions(), arrival_s, warm_up_s=1.0).figures
    return {
        "what": f"{plan.router.replicas} routers",
        "simulated per s": LOAD_PER_S,
        "p99 ms": 1000 * figures.latency_p99_s,
        "within 200 ms": f"{figures.goodput:.2%}",
        "routers busy": f"{figures.router_busy:.0%}",
    }


def replicas() -> Row:
    """Time and memory for a thousand replicas, which here are connections to one."""
    allow_open_files()
    new = multiprocessing.get_context("spawn")
    ours, theirs = new.Pipe()
    process = new.Process(target=_replica, args=(theirs,), daemon=True)
    process.start()
    address = ours.recv()

    async def connected() -> tuple[list[ReplicaConnection], int]:
        tracemalloc.start()
        found = [ReplicaConnection(address) for _ in range(REPLICAS)]
        for each in found:
            await asyncio.gather(each.open(), each.open())
        size = tracemalloc.get_traced_memory()[0]
        tracemalloc.stop()
        for each in found:
            each.close()
        return found, size

    connections, size = asyncio.run(connected())
    process.terminate()
    sizes = []
    for count in (1, 1 + REPLICAS):
        with proxy([address.port] * count) as (pid, _):
            sizes.append(psutil.Process(pid).memory_info().rss)
    balancer = Balancer(connections, (), random.random)  # none is idle: the slower case
    choices = {
        "µs to choose": lambda: balancer.choose(0.0),
        "comparing all": lambda: min(connections, key=lambda each: (each.ahead(0.0), each.last_call)),
    }
    return {
        "replicas": REPLICAS,
        **{name: 1000 * min(repeat(way, timer=time.process_time, number=1000)) for name, way in choices.items()},
        "KiB each": size / REPLICAS / 1024,
        "HAProxy, KiB": (sizes[1] - sizes[0]) / REPLICAS / 1024,
    }


def _replica(pipe: Connection) -> None:
    async def serve() -> None:
        pipe.send(await ReplicaServer("one", HERE, lambda: lambda batch: MemberReply(batch, 0.0)).address(HERE))
        await asyncio.Event().wait()

    asyncio.run(serve())


if __name__ == "__main__":
    main()
