"""Measure a router's resident memory after 10,000, 100,000 and a million queries.

    python -m benchmarks.service.router_memory [--queries 1000000] [--items 1] [--without-ray] [--json OUT]

The router runs on Ray Serve, with its ledger and audits, in front of the lookup models of `benchmarks.service.serving`.
Clients send requests of `--items` queries over HTTP in a closed loop.

--without-ray runs only the queues, audits, totals and ledger, in this process, which is much faster.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import tempfile
from collections.abc import Iterator
from itertools import count, cycle

import numpy as np
import psutil

from benchmarks.closed_loop import closed_loop
from benchmarks.figures import publish
from benchmarks.service import serving
from benchmarks.service.serving_apps import MAX_PER_BATCH, first_tier
from coe.io.web.clock import now_s
from coe.io.web.load import Post
from coe.router.audits import AuditSampler
from coe.router.balancing import ROUTER
from coe.router.queries import MemberReply
from coe.serving.active_plan import ActivePlan
from coe.serving.app import CascadeArgs, build
from coe.serving.cluster.applications import serve_details
from coe.serving.cluster.labels import SERVE_ENV
from coe.serving.surroundings import ModelAccess
from coe.types import Audits, Placement
from coe.types.records import Answer

APPLICATION = "memory"
AUDITS = Audits(share=0.01, usd_per_hour=1.0, alarm_above=0.1)
TIMEOUT_S = 60.0
FEATURES = 8
CLIENTS = 32
ROUND_S = 1.0
CHECKPOINTS = (0.01, 0.1, 0.25, 0.5, 0.75, 1.0)
"""The shares of the queries after which the memory is read."""


def main() -> None:
    """Print the memory at each checkpoint."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--queries", type=int, default=1_000_000)
    parser.add_argument("--items", type=int, default=1)
    parser.add_argument("--without-ray", action="store_true")
    parser.add_argument("--json")
    args = parser.parse_args()

    with tempfile.TemporaryDirectory() as ledger_dir:
        plan = serving.plan_of(FEATURES, batch_size=MAX_PER_BATCH)
        cascade = CascadeArgs(plan=plan, ledger_dir=ledger_dir, audits=AUDITS)

        if args.without_ray:
            rows = asyncio.run(measure_here(cascade, args.queries, args.items))
        else:
            with serving.running(SERVE_ENV) as served, served(lambda: build(cascade), APPLICATION):
                rows = list(measure(args.queries, args.items))

    publish("The router's memory", rows, args.json)


async def measure_here(cascade: CascadeArgs, queries: int, items: int) -> list[dict[str, float]]:
    """Answer queries with an active plan in this process, and return a row for each checkpoint."""

    async def call(placement: Placement, batch: np.ndarray) -> MemberReply:
        return MemberReply(first_tier(batch, serving.OPTIONS[placement.member]), busy_s=1e-5, node="node")

    rng = np.random.default_rng(0)
    sampler = AuditSampler(AUDITS, cascade.plan, rng, now_s())
    active = ActivePlan(cascade.plan, ModelAccess(call), cascade.router_settings, sampler=sampler)

    rows = []
    answered = 0
    ids = map(str, count())
    for share in CHECKPOINTS:
        while answered < share * queries:
            answers = await active.predict({next(ids): row for row in rng.random((items, FEATURES))}, TIMEOUT_S)
            answered += sum(isinstance(answer, Answer) for answer in answers)
        rows.append(_checkpoint(psutil.Process(), answered))

    await active.close()
    return rows


def measure(queries: int, items: int) -> Iterator[dict[str, float]]:
    """Send queries to the running application, and yield a row for each checkpoint."""
    [replica] = serve_details()["applications"][APPLICATION]["deployments"][ROUTER]["replicas"]
    router = psutil.Process(replica["pid"])

    inputs = np.random.default_rng(0).random((1000, items, FEATURES)).round(4).tolist()
    bodies = [json.dumps({"items": [{"input": row} for row in rows]}) for rows in inputs]
    requests = cycle(Post(f"/{APPLICATION}/predict", body.encode()) for body in bodies)

    answered = 0
    for share in CHECKPOINTS:
        while answered < share * queries:
            statuses = closed_loop(serving.URL, requests, CLIENTS, ROUND_S).statuses
            if 200 not in statuses:
                raise RuntimeError(f"no request was answered; the statuses were {statuses}")
            answered += items * statuses[200]

        yield _checkpoint(router, answered)


def _checkpoint(router: psutil.Process, answered: int) -> dict[str, float]:
    row = {"queries": answered, "resident MiB": router.memory_info().rss / 2**20, "open files": router.num_fds()}
    print(row, flush=True)
    return row


if __name__ == "__main__":
    main()
