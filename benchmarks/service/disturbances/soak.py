"""Serve a cascade with two routers while one client misbehaves, replicas are killed, and the models are updated.

    python -m benchmarks.service.disturbances.soak [--minutes 20] [--replicas 2] [--json OUT]

Three voters and the last model are lookups with `--replicas` replicas each. Ordinary clients send 20 queries/s, and
only their outcomes count. The events of `EVENTS` follow in turn, one every minute. Each router may allocate the 512 MiB
that a plan reserves for it, beyond what it has at the start.
"""

# No `from __future__ import annotations` here: Ray Serve looks at the types of the application's signatures.

import argparse
import asyncio
import itertools
import json
import os
import sys
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

import httpx
import numpy as np
import psutil
from ray import serve

from benchmarks.figures import publish
from benchmarks.service.serving import URL, running
from benchmarks.service.serving_apps import first_tier, last_tier
from coe.cost.node_room import ROUTER_GIB
from coe.ledger import plans_in, read_ledger
from coe.serving.app import CascadeArgs, build
from coe.serving.cluster.labels import SERVE_ENV
from coe.serving.cluster.serve_state import deployment_details
from coe.types.records import Answer
from tests.support.service.disturbances import with_workload
from tests.support.service.synthetic_plan import plan_of

MODULE = "benchmarks.service.disturbances.soak"
NUMBERS = 784
SLO_S = 1.0
RATE_PER_S = 20
EVENT_S = 60.0
SLOW_S = 20.0
MIB = 2**20

SLOW_FOR_LAST, SLOW_FOR_VOTER, HANGS_LAST = 1.0, 2.0, 3.0
"""The second number of an item says what it does to the models."""


def model(batch: np.ndarray, member: int, is_last: bool, version: int) -> np.ndarray:  # noqa: ARG001
    """Answer a batch, after the time that its items take."""
    marks = set(batch[:, 1].tolist())
    if is_last and HANGS_LAST in marks:
        time.sleep(1e6)
    if (is_last and SLOW_FOR_LAST in marks) or (member == 1 and SLOW_FOR_VOTER in marks):
        time.sleep(SLOW_S)
    return last_tier(batch) if is_last else first_tier(batch, member)


def application(ledger: Path, replicas: int, version: int) -> serve.Application:
    """Return the cascade. Another version restarts the last model."""
    plan = plan_of(NUMBERS, latency_s=SLO_S, batch_size=16)
    plan = with_workload(plan, waits_for_slow_calls=True, restarts_hung_replicas=True)

    members = []
    for number, member in enumerate(plan.pool.members):
        is_last = member.name == "last"
        options = {"member": number, "is_last": is_last, "version": version if is_last else 0}
        members.append(member.model_copy(update={"model": f"{MODULE}:model", "options": options}))

    changes = {
        "pool": plan.pool.model_copy(update={"members": tuple(members)}),
        "placements": tuple(p.model_copy(update={"replicas": replicas, "share": 0.2}) for p in plan.placements),
        "router": plan.router.model_copy(update={"replicas": 2, "per_node": 2, "vcpus": 1.0}),
    }
    return build(CascadeArgs(plan=plan.model_copy(update=changes), ledger_dir=str(ledger)))


def body(*heads: tuple[float, float]) -> bytes:
    """Return a request whose items begin with these two numbers."""
    return json.dumps({"items": [{"input": [*head, *[0.123456] * (NUMBERS - 2)]} for head in heads]}).encode()


def processes(deployment: str) -> list[psutil.Process]:
    """Return the running replicas of a deployment."""
    replicas = deployment_details("coe")[deployment]["replicas"]
    return [psutil.Process(replica["pid"]) for replica in replicas if replica["state"] == "RUNNING"]


class Soak:
    """The events, and the outcomes of the ordinary queries by the event during which they were sent."""

    def __init__(self, client: httpx.AsyncClient, build_version: Callable[[int], serve.Application]) -> None:
        self._client = client
        self._build_version = build_version
        self._rng = np.random.default_rng(0)
        self._versions = itertools.count(1)

        self.event = "none"
        self.outcomes: dict[str, Counter[str]] = defaultdict(Counter)
        self.peak_mib: dict[str, float] = defaultdict(float)

    async def ask(self) -> None:
        """Send one ordinary query."""
        outcomes = self.outcomes[self.event]
        value = float(np.float32(self._rng.random()))
        response = await self._post(body((value, 0.0)))

        if response is None or not response.is_success:
            outcomes["no reply" if response is None else response.headers.get("x-coe-cause", "no cause")] += 1
        else:
            is_right = response.json()["answers"][0]["class"] == last_tier(np.array([[value]])).argmax()
            outcomes["right" if is_right else "wrong"] += 1

    async def watch_routers(self) -> None:
        """Cap the routers' memory, and follow it together with that of their parsers."""
        routers = processes("router")
        for router in routers:
            limit = router.memory_info().data + int(ROUTER_GIB * 2**30)
            router.rlimit(psutil.RLIMIT_DATA, (limit, limit))

        while True:
            for router in routers:
                with suppress(psutil.NoSuchProcess):
                    mib = sum(process.memory_info().rss for process in (router, *router.children())) / MIB
                    self.peak_mib[self.event] = max(self.peak_mib[self.event], mib)
            await asyncio.sleep(0.2)

    async def send_marked(self, mark: float, seconds: float = 0.0) -> None:
        """Send a new marked item among 15 healthy ones, and repeat that request after each failure for some time."""
        healthy = [(0.25 * value, 0.0) for value in self._rng.random(15)]
        request = body(*healthy, (0.25 * self._rng.random(), mark))

        end_s = time.monotonic() + seconds
        while (response := await self._post(request)) is None or not response.is_success:
            if time.monotonic() > end_s:
                return
            await asyncio.sleep(2)

    async def send_large_bodies(self) -> None:
        """Send 100 requests of 7 MB at once."""
        request = body(*[(0.9, 0.0)] * 1000)
        await asyncio.gather(*(self._post(request) for _ in range(100)))

    async def kill(self, *deployments: str) -> None:
        """Kill one replica of each deployment."""
        for deployment in deployments:
            for replica in (await asyncio.to_thread(processes, deployment))[:1]:
                replica.kill()

    async def pause(self, deployment: str) -> None:
        """Stop one replica for ten seconds."""
        for replica in (await asyncio.to_thread(processes, deployment))[:1]:
            replica.suspend()
            await asyncio.sleep(10)
            replica.resume()

    async def update(self) -> None:
        """Deploy a new version of the last model."""
        await asyncio.to_thread(lambda: serve.run(self._build_version(next(self._versions)), name="coe"))

    async def _post(self, content: bytes) -> httpx.Response | None:
        with suppress(httpx.HTTPError):
            return await self._client.post(f"{URL}/predict", content=content)
        return None


EVENTS: dict[str, Callable[[Soak], Awaitable[None]]] = {
    "none": lambda _: asyncio.sleep(0),
    "an input of 20 s": lambda soak: soak.send_marked(SLOW_FOR_LAST),
    "the same for a voter": lambda soak: soak.send_marked(SLOW_FOR_VOTER),
    "large bodies": Soak.send_large_bodies,
    "killed replicas": lambda soak: soak.kill("first@box", "last@box"),
    "a paused replica": lambda soak: soak.pause("last@box"),
    "an update": Soak.update,
    "an input that hangs": lambda soak: soak.send_marked(HANGS_LAST),
    "the same, retried": lambda soak: soak.send_marked(HANGS_LAST, seconds=EVENT_S / 2),
    "the minute after": lambda _: asyncio.sleep(0),
}


async def run(minutes: int, build_version: Callable[[int], serve.Application]) -> Soak:
    """Send the ordinary queries and the events."""
    limits = httpx.Limits(max_keepalive_connections=0)
    async with httpx.AsyncClient(timeout=60, limits=limits, trust_env=False) as client, asyncio.TaskGroup() as tasks:
        soak = Soak(client, build_version)
        watching = tasks.create_task(soak.watch_routers())

        for soak.event, event in itertools.islice(itertools.cycle(EVENTS.items()), minutes):
            tasks.create_task(event(soak))
            for _ in range(round(RATE_PER_S * EVENT_S)):
                tasks.create_task(soak.ask())
                await asyncio.sleep(1 / RATE_PER_S)
            print(soak.event, dict(soak.outcomes[soak.event]), flush=True)

        watching.cancel()
    return soak


def main() -> None:
    """Measure and publish."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=int, default=20)
    parser.add_argument("--replicas", type=int, default=2)
    parser.add_argument("--json", metavar="OUT")
    args = parser.parse_args()
    if not SERVE_ENV.items() <= os.environ.items():  # Serve reads its settings when it is imported
        os.execve(sys.executable, [sys.executable, "-m", MODULE, *sys.argv[1:]], {**os.environ, **SERVE_ENV})

    with tempfile.TemporaryDirectory() as folder, running(SERVE_ENV) as served:
        build_version = partial(application, Path(folder), args.replicas)
        with served(partial(build_version, 0)):
            soak = asyncio.run(run(args.minutes, build_version))

        rows = [{"event": name, **counts, "router MiB": soak.peak_mib[name]} for name, counts in soak.outcomes.items()]
        publish("A soak with one misbehaving client", rows, args.json)

        records = (record for plan in plans_in(folder) for record in read_ledger(folder, plan).records)
        causes = Counter(record.cause or "none" for record in records if isinstance(record, Answer))
        print("Causes in the ledger, for all clients:", dict(causes))


if __name__ == "__main__":
    main()
