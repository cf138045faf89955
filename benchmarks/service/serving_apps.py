"""The applications for `benchmarks.service.serving`: an echo, echoes that also read the numbers or ask other processes, the
composition that a Ray Serve user would write, and members."""

# No `from __future__ import annotations` here: Ray Serve looks at the types of the application's signatures.

import asyncio
import socket
import subprocess
import sys
from typing import Any

import numpy as np
from fastapi import FastAPI, Request
from ray import serve
from ray.serve import Application
from ray.serve.handle import DeploymentHandle

from coe.serving.http.number_arrays import loads
from tests.support.service.synthetic_model import ESCALATED, MAX_PER_BATCH, first_tier


def last_tier(batch: np.ndarray) -> np.ndarray:
    """Probabilities of the member that answers what is left."""
    return first_tier(batch, 0)


@serve.deployment(num_replicas=1, max_ongoing_requests=1000)
class Echo:
    """The least that Serve does."""

    async def __call__(self, request: Request) -> Any:
        body = await request.body()
        return {"bytes": len(body)}


@serve.deployment(num_replicas=1, max_ongoing_requests=1000)
class Reader:
    """The least that any service of a model does: it reads the numbers, with the parser that `coe` uses."""

    async def __call__(self, request: Request) -> Any:
        numbers = np.asarray(loads(await request.body())["items"][0]["input"], dtype=np.float32)
        return {"numbers": len(numbers)}


ANSWER_SHORTLY = """
import socket
router = socket.socket(fileno=0)
while body := router.recv(1 << 20):
    router.sendall(body[:64])
"""


class Waiting(asyncio.Protocol):
    """A connection to a process that answers one request at a time."""

    reply: asyncio.Future[bytes]

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport

    def ask(self, body: bytes) -> asyncio.Future[bytes]:
        """The reply to this body."""
        self.reply = asyncio.get_running_loop().create_future()
        self.transport.write(body)  # type: ignore[attr-defined]
        return self.reply

    def data_received(self, data: bytes) -> None:
        self.reply.set_result(data)


@serve.deployment(num_replicas=1, max_ongoing_requests=1000)
class Relay:
    """The least that it takes to ask three other processes, and a fourth about three requests of ten: nothing is read, checked,
    decided, batched or billed, and one request at a time is answered."""

    def __init__(self) -> None:
        self._others: list[Waiting] = []
        self._turn = asyncio.Lock()
        self._count = 0

    async def _start(self) -> None:
        for _ in range(4):
            here, there = socket.socketpair()
            subprocess.Popen([sys.executable, "-S", "-c", ANSWER_SHORTLY], stdin=there)
            there.close()
            _, other = await asyncio.get_running_loop().create_connection(Waiting, sock=here)
            self._others.append(other)

    async def __call__(self, request: Request) -> Any:
        body = await request.body()
        async with self._turn:
            if not self._others:
                await self._start()
            await asyncio.gather(*[other.ask(body) for other in self._others[:3]])
            self._count += 1
            if self._count % 10 < 10 * ESCALATED:
                await self._others[3].ask(body)
        return {"bytes": len(body)}


@serve.deployment(max_ongoing_requests=1000)
class NaiveMember:
    """A member as Ray Serve's documentation batches it."""

    def __init__(self, member: int) -> None:
        self._member = member

    @serve.batch(max_batch_size=MAX_PER_BATCH, batch_wait_timeout_s=0.005)
    async def predict(self, items: list[list[float]]) -> list[int]:
        """The class of each item."""
        answers = first_tier(np.array(items), self._member) if self._member >= 0 else last_tier(np.array(items))
        return [int(a) for a in answers.argmax(axis=1)]


naive_api = FastAPI()


@serve.deployment(max_ongoing_requests=1000)
@serve.ingress(naive_api)
class Naive:
    """Every request asks three members; where they disagree, the fourth."""

    def __init__(self, first: list[DeploymentHandle], last: DeploymentHandle) -> None:
        self._first, self._last = first, last

    @naive_api.post("/predict")
    async def predict(self, request: Request) -> dict[str, Any]:
        """The answer to one item."""
        item = (await request.json())["items"][0]["input"]
        answers = await asyncio.gather(*(member.predict.remote(item) for member in self._first))
        if len(set(answers)) == 1:
            return {"answer": answers[0], "tier": 0}
        return {"answer": await self._last.predict.remote(item), "tier": 1}


def echo() -> Application:
    """The least that Serve does."""
    return Echo.bind()


def reader() -> Application:
    """An echo that reads the numbers in the body."""
    return Reader.bind()


def relay() -> Application:
    """An echo that asks other processes first."""
    return Relay.bind()


def naive() -> Application:
    """The composition that Serve's documentation suggests."""
    first = [NaiveMember.options(name=f"member{n}").bind(n) for n in range(3)]
    return Naive.bind(first, NaiveMember.options(name="last").bind(-1))
