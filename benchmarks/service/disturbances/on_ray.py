"""Pause the processes of a cascade on Ray Serve and hang its last model, beside a plain Serve application.

    python -m benchmarks.service.disturbances.on_ray [--json OUT]

Both have one replica of each of three voters and of the last model, which are lookups. Both get 20 queries/s and the
same disturbance at the same time. The SLO is 0.5 s, `slow_calls` is `wait`, and clients give up after 10 s.
"""

# No `from __future__ import annotations` here: Ray Serve looks at the types of the application's signatures.

import argparse
import asyncio
import os
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Coroutine
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import numpy as np
from ray import serve

from benchmarks.figures import publish
from benchmarks.service.disturbances.virtual import with_workload
from benchmarks.service.serving import URL, plan_of, running
from benchmarks.service.serving_apps import Naive, NaiveMember, last_tier
from coe.serving.app import CascadeArgs, build
from coe.serving.cluster.labels import SERVE_ENV
from coe.serving.cluster.serve_state import deployment_details

MODULE = "benchmarks.service.disturbances.on_ray"
SLO_S = 0.5
RATE_PER_S = 20
DEPLOYMENTS = {
    "coe": {"router": "router", "voter": "first@box", "last model": "last@box"},
    "plain": {"router": "Naive", "voter": "member0", "last model": "last"},
}
PAUSES_S = {"router": (0.3, 1, 3), "voter": (0.3, 3), "last model": (0.3, 1, 3)}
HANG_S = 60.0


def last_model(batch: np.ndarray, trigger: str) -> np.ndarray:
    """Answer a batch, but hang once if the file `trigger` exists."""
    if Path(trigger).exists():
        Path(trigger).unlink()
        time.sleep(1e6)
    return last_tier(batch)


@serve.deployment(name="last", max_ongoing_requests=1000, graceful_shutdown_timeout_s=1)
class PlainLast:
    """The last model of the plain application."""

    def __init__(self, trigger: str) -> None:
        self._trigger = trigger

    @serve.batch(batch_wait_timeout_s=0.005)
    async def predict(self, items: list[list[float]]) -> list[int]:
        """Return the class of each item."""
        return [int(answer) for answer in last_model(np.array(items), self._trigger).argmax(axis=1)]


def plain_app(folder: Path) -> serve.Application:
    """Return the composition that Serve's documentation suggests."""
    voters = [NaiveMember.options(name=f"member{number}").bind(number) for number in range(3)]
    return Naive.bind(voters, PlainLast.bind(str(folder / "plain")))


def coe_app(folder: Path) -> serve.Application:
    """Return the cascade, planned for twice the load."""
    plan = plan_of(1, latency_s=SLO_S, batch_size=4)
    plan = with_workload(plan, waits_for_slow_calls=True, restarts_hung_replicas=True)
    placements = tuple(
        p.model_copy(update={"full_batch_s": 0.06, "expected_busy_s": 0.015, "expected_batch": 1.0})
        for p in plan.placements
    )

    *voters, last = plan.pool.members
    last = last.model_copy(update={"model": f"{MODULE}:last_model", "options": {"trigger": str(folder / "coe")}})
    pool = plan.pool.model_copy(update={"members": (*voters, last)})
    return build(CascadeArgs(plan=plan.model_copy(update={"pool": pool, "placements": placements})))


async def send(app: str, seconds: float) -> dict[str, object]:
    """Send steady traffic, and count its outcomes."""
    due_s = np.arange(0, seconds, 1 / RATE_PER_S)
    values = np.random.default_rng(0).random(len(due_s))

    async def ask(client: httpx.AsyncClient, at_s: float, value: float) -> str:
        await asyncio.sleep(at_s)
        try:
            response = await client.post(f"{URL}/{app}/predict", json={"items": [{"input": [value]}]})
        except httpx.HTTPError:
            return "no reply"
        if not response.is_success or response.headers.get("x-coe-degraded", "0") != "0":
            return f"{response.status_code} {response.headers.get('x-coe-cause', '')}"
        return "late" if response.elapsed.total_seconds() > SLO_S else "in time"

    async with httpx.AsyncClient(timeout=10, limits=httpx.Limits(), trust_env=False) as client:
        outcomes = await asyncio.gather(*map(partial(ask, client), due_s, values, strict=True))

    lost_s = due_s[~np.isin(outcomes, ["in time", "late"])]
    return {"app": app, **Counter(outcomes), "last loss, s": float(lost_s.max(initial=0))}


async def pause(pids: list[int], seconds: float) -> None:
    """Stop processes for some time, beginning in half a second."""
    await asyncio.sleep(0.5)
    try:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        await asyncio.sleep(seconds)
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


async def measure(name: str, seconds: float, event: Coroutine[Any, Any, None]) -> list[dict[str, object]]:
    """Return a row for each application."""
    rows, _ = await asyncio.gather(asyncio.gather(*(send(app, seconds) for app in DEPLOYMENTS)), event)
    print(name, rows, flush=True)
    return [{"disturbance": name, **row} for row in rows]


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()
    if not SERVE_ENV.items() <= os.environ.items():  # Serve reads its settings when it is imported
        os.execve(sys.executable, [sys.executable, "-m", MODULE, *sys.argv[1:]], {**os.environ, **SERVE_ENV})

    with (
        tempfile.TemporaryDirectory() as folder,
        running(SERVE_ENV) as served,
        served(partial(coe_app, Path(folder)), "coe"),
        served(partial(plain_app, Path(folder)), "plain"),
    ):
        rows = asyncio.run(measure("warm-up", 3, asyncio.sleep(0)))
        for part, lengths_s in PAUSES_S.items():
            pids = [deployment_details(app)[names[part]]["replicas"][0]["pid"] for app, names in DEPLOYMENTS.items()]
            for length_s in lengths_s:
                rows += asyncio.run(measure(f"{part}, {length_s} s", length_s + 3, pause(pids, length_s)))

        for app in DEPLOYMENTS:
            Path(folder, app).touch()
        rows += asyncio.run(measure("hang", HANG_S, asyncio.sleep(0)))
    publish("Pauses and a hang", rows, args.json)


if __name__ == "__main__":
    main()
