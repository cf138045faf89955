"""DESIGN.md tells the way of a query function by function: one is followed from the socket to the ledger."""

from __future__ import annotations

import asyncio
import json
import re
import socket
import sys
import threading
from collections.abc import Collection
from functools import partial
from importlib import import_module
from operator import attrgetter
from pathlib import Path
from types import FrameType

import numpy as np
import uvicorn

from coe.router.queries import MemberReply
from coe.serving.active_plan import ActivePlan
from coe.serving.http.direct import DirectProtocol
from coe.serving.http.protocol import Service
from coe.serving.http.web import application
from coe.serving.replica_server import ReplicaServer
from coe.serving.router_config import RouterSettings
from coe.serving.surroundings import ModelAccess
from coe.serving.transport import Address, ConnectionPool
from coe.types import Access, Placement
from tests.serving.web_case import FakeRouter, item, planned

ROOT = Path(__file__).parent.parent.parent
HERE = "127.0.0.1"
RAY_ONLY = ("coe/serving/router.py",)
"""Files that need a replica of Ray Serve: this test only checks that their functions exist."""


def design() -> list[tuple[str, str]]:
    """File and function of every step, in order."""
    text = (ROOT / "DESIGN.md").read_text(encoding="utf-8")
    section = text.partition("## Query path")[2].partition("\n## ")[0]
    return re.findall(r"─► (coe/\S+\.py) +(\w+\.\w+)", section)


def followed(folder: Path) -> list[tuple[str, str]]:
    """File and function of every call that one request causes, after a first one that has opened all connections."""
    plan, calls = planned(), list[tuple[str, str]]()
    members = FakeRouter(plan)

    def note(frame: FrameType, event: str, _: object) -> None:
        path = Path(frame.f_code.co_filename)
        if event == "call" and path.is_relative_to(ROOT):
            calls.append((path.relative_to(ROOT).as_posix(), frame.f_code.co_qualname))

    def replica(placement: Placement, batch: np.ndarray) -> MemberReply:
        return asyncio.run(members.call(placement, batch))

    async def run() -> None:
        threading.setprofile(note)  # for the threads of the models
        servers = {p.deployment: ReplicaServer("replica", HERE, partial(partial, replica, p)) for p in plan.placements}

        async def addresses(deployment: str) -> Collection[Address]:
            return [await servers[deployment].address(HERE)]

        pool = ConnectionPool(list(servers), lambda: {d: ["replica"] for d in servers}, addresses, members.call)
        active = ActivePlan(plan, ModelAccess(pool.call), RouterSettings(ledger_dir=str(folder)))
        api = application(
            Service(plan, Access(), active.predict, lambda: True, list, active.totals), submit=active.submit
        )
        api.direct_routes.loop = asyncio.get_running_loop()

        class Protocol(DirectProtocol):
            routes = api.direct_routes

        listener = socket.create_server((HERE, 0))
        web = uvicorn.Server(uvicorn.Config(api, http=Protocol, log_level="critical", lifespan="off"))
        serving = asyncio.ensure_future(web.serve([listener]))

        async def ask(row: int) -> None:
            body = json.dumps({"items": [{"input": item(row)}]})
            reader, writer = await asyncio.open_connection(*listener.getsockname())
            head = f"POST /predict HTTP/1.1\r\nhost: {HERE}\r\ncontent-type: application/json\r\ncontent-length: {len(body)}"
            writer.write(f"{head}\r\n\r\n{body}".encode())
            assert b" 200 " in await reader.readline()
            writer.close()

        following = asyncio.ensure_future(pool.maintain_connections())
        while not all(pool._balancers.values()):
            await asyncio.sleep(0.01)
        await ask(0)
        calls.clear()
        sys.setprofile(note)
        try:
            await ask(1)
        finally:
            sys.setprofile(None)
            threading.setprofile(None)  # type: ignore[arg-type]
        following.cancel()
        web.should_exit = True
        await serving
        await active.close()
        pool.close()
        for server in servers.values():
            await server.close()

    asyncio.run(run())
    return calls


def test_query_follows_the_path_in_the_design_document(tmp_path: Path) -> None:
    steps = design()
    assert len(steps) > 10
    for path, name in steps:
        assert callable(attrgetter(name)(import_module(path.removesuffix(".py").replace("/", "."))))
    calls = iter(followed(tmp_path))
    for step in steps:
        if step[0] not in RAY_ONLY:
            assert step in calls, (
                f"{step} does not come after the steps before it"
            )  # looks on from where the last one was
