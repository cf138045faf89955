"""The thread of a replica that runs its model, without Ray."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from functools import partial
from typing import Any

import numpy as np
import pytest

from coe.members.base import BatchReply
from coe.members.interface import ServerLost
from coe.router.queries import DeviceLost, Votes
from coe.serving.batch_executor import BatchExecutor
from coe.serving.full_batch import time_batch
from coe.serving.replica_server import ReplicaServer
from coe.serving.transport import MemberError, ReplicaConnection
from coe.types import MISSING_VOTE

HERE = "127.0.0.1"


class Fragile:
    """A runner that ends the process, or tries to, for an item of 0; and one that ran out of something for 1."""

    def ask(self, batch: np.ndarray) -> BatchReply:
        if batch[0, 0] == 0:
            sys.exit("the model has had enough")
        return next(iter([])) if batch[0, 0] == 1 else BatchReply(batch)


def served(runner: Any) -> ReplicaServer:
    return ReplicaServer("r1", HERE, lambda: partial(BatchExecutor("node").run, runner()))


@pytest.mark.parametrize(("item", "timed_items"), [(2, 16), (1, None)], ids=["timed", "fails on synthetic items"])
def test_replies_carry_the_time_of_a_full_batch(item: int, timed_items: int | None) -> None:
    runner: Any = Fragile()
    executor = BatchExecutor("node", simulated_s=lambda items: items / 16_000)
    executor.full_batch = time_batch(partial(executor.run, runner), np.full((16, 1), item))

    async def asked() -> None:
        server = ReplicaServer("r1", HERE, lambda: partial(executor.run, runner))
        router = ReplicaConnection(await server.address(HERE))
        timed = (await asyncio.wait_for(router.predict(np.full((1, 1), 2)), 60)).full_batch
        router.close()
        await server.close()

        assert (timed and timed.items) == timed_items
        assert timed is None or timed.busy_s >= 0.001

    asyncio.run(asked())


def test_a_model_that_wants_to_exit_fails_one_batch_and_answers_the_next() -> None:
    async def asked() -> None:
        server = served(Fragile)
        router = ReplicaConnection(await server.address(HERE))
        for ask, error in ((server.predict, RuntimeError), (router.predict, MemberError)):
            for item, told in ((0, "had enough"), (1, "StopIteration")):
                with pytest.raises(error, match=told):
                    await asyncio.wait_for(ask(np.full((1, 1), item)), 60)
            assert (await asyncio.wait_for(ask(np.full((1, 1), 2)), 60)).probs == 2
        router.close()
        await server.close()

    asyncio.run(asked())


def test_an_item_that_a_model_cannot_read_takes_no_vote_from_its_neighbours() -> None:
    class Picky:
        asked = 0

        def ask(self, batch: np.ndarray) -> BatchReply:
            Picky.asked += 1
            if (batch < 0).any():
                raise ValueError("unknown category")
            return BatchReply(np.tile([0.25, 0.75], (len(batch), 1)))

    answer = partial(BatchExecutor("node").run, Picky())
    votes = Votes.from_output(answer(np.array([[1], [-1], [2]])).probs)
    assert votes.answers.tolist() == [1, MISSING_VOTE, 1]
    with pytest.raises(ValueError, match="unknown category"):
        answer(np.full((64, 1), -1))
    assert Picky.asked == 1 + 3 + 1 + 3, "a broken model is not asked about every item"


def test_an_error_while_loading_is_the_replica_s() -> None:
    def load() -> Any:
        raise FileNotFoundError("weights.safetensors")

    with pytest.raises(FileNotFoundError, match="weights"):
        served(load)


def test_batches_of_serve_and_of_routers_wait_for_each_other() -> None:
    class Slow:
        at_once = most = 0

        def ask(self, batch: np.ndarray) -> BatchReply:
            self.at_once += 1
            self.most = max(self.most, self.at_once)
            asyncio.run(asyncio.sleep(0.002))  # a model may use an event loop of its own
            self.at_once -= 1
            return BatchReply(batch)

    async def asked() -> None:
        model = Slow()
        server = served(lambda: model)
        router = ReplicaConnection(await server.address(HERE))
        calls = [ask(np.full((1, 1), n)) for n in range(10) for ask in (server.predict, router.predict)]
        replies = await asyncio.wait_for(asyncio.gather(*calls), 10)
        assert [reply.probs[0, 0] for reply in replies] == [n for n in range(10) for _ in "ab"]
        assert model.most == 1
        router.close()
        await server.close()

    asyncio.run(asked())


@pytest.mark.parametrize(("computes_s", "took_s"), [(0.02, 0.2), (0.3, 0.3)], ids=["as-planned", "slow-machine"])
def test_a_simulated_accelerator_takes_the_planned_time(computes_s, took_s, monkeypatch):
    class Clock:
        now_s = 100.0

        def perf_counter(self):
            return self.now_s

        def sleep(self, seconds):
            self.now_s += seconds

    class Busy:
        def ask(self, batch):
            clock.sleep(computes_s)
            return BatchReply(batch)

    clock = Clock()
    monkeypatch.setattr("coe.serving.batch_executor.time", clock)

    reply = BatchExecutor("node", simulated_s=lambda items: 0.05 * items).run(Busy(), np.eye(4))

    np.testing.assert_array_equal(reply.probs, np.eye(4))
    assert reply.busy_s == clock.now_s - 100.0 == pytest.approx(took_s)
    assert reply.is_simulated


def test_a_lost_server_is_a_lost_device_and_gets_no_retries():
    batches = []

    class Down:
        def ask(self, batch):
            batches.append(batch)
            raise ServerLost("the server has exited")

    with pytest.raises(DeviceLost, match="has exited"):
        BatchExecutor("node").run(Down(), np.eye(4))
    assert len(batches) == 1


@pytest.mark.slow
def test_a_replica_starts_without_libraries_that_its_model_does_not_need():
    program = "import sys, ray.serve; old = {*sys.modules}; import coe.serving.member; print(*{*sys.modules} - old)"
    imported = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout

    assert {"httpx", "numba", "scipy.special", "sklearn", "torch"}.isdisjoint(imported.split())
