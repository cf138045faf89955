"""The replicas of members: with a loaded model, for one batch at a time; or as a client of a hosted model.

The first kind reports its busy time, the second the fees of its calls.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import numpy as np
import ray
from ray import serve

from coe.cluster.labels import is_encrypted, simulated_device
from coe.members.base import BatchReply, Checked, blank_batch, make_runner
from coe.members.fees import item_fees_usd
from coe.members.paced import Paced
from coe.router.queries import MemberReply
from coe.serving.logs import write_to_serves_log
from coe.serving.replica_server import Answer, ReplicaServer
from coe.serving.transport import Address
from coe.types import ApiPrice, Placement, Pool

log = logging.getLogger("coe.member")

MAX_FAILURES = 3
"""Items that may fail alone, one after the other, before the model counts as broken."""
COLD = frozenset({"table", "openai", "endpoint"})
"""Runners whose first call is no slower than the others; for some of them a trial call would also be billed."""


class MemberReplica:
    """A replica that loads a placement's member and answers batches. On a simulated accelerator it is as slow as planned."""

    def __init__(self, pool: Pool, placement: Placement, base_dir: str) -> None:
        write_to_serves_log()
        replica = serve.get_replica_context().replica_id.unique_id
        node = ray.get_runtime_context().get_node_id()
        load = partial(answering, partial(loaded, pool, placement, base_dir), node)
        self._server = ReplicaServer(replica, ray.util.get_node_ip_address(), load)

    async def address(self, router_host: str) -> Address | None:
        """The address for routers on that node, without Serve; None where connections between processes are encrypted."""
        return None if is_encrypted() else await self._server.address(router_host)

    async def __del__(self) -> None:
        """Called by Serve on shutdown, when it sends no more batches."""
        await self._server.close()

    async def predict(self, batch: np.ndarray) -> MemberReply:
        """Probabilities of a batch (items, *input_shape), and the busy time, without the wait for earlier batches."""
        return await self._server.ask(batch)


def answering(load: Callable[[], Checked | Paced], node: str) -> Answer:
    """Load a runner; the function that answers batches with it, and times them."""
    runner = load()

    def answer(batch: np.ndarray) -> MemberReply:
        started = time.perf_counter()
        try:
            reply = runner.ask(batch)
        except Exception as error:
            if len(batch) == 1:
                raise
            log.warning("a batch failed, so its items are asked alone", exc_info=error)
            reply = _one_by_one(runner, batch)
        return MemberReply(reply.probs, time.perf_counter() - started, node, answers=reply.answers)

    return answer


def _one_by_one(runner: Checked | Paced, batch: np.ndarray) -> BatchReply:
    """The answers to a batch on which a model failed, perhaps for one item with a value that it does not know: that one has NaN.

    Raises the model's error where the first items fail alone, too.
    """
    replies: list[BatchReply | None] = []
    for item in range(len(batch)):
        try:
            replies.append(runner.ask(batch[item : item + 1]))
        except Exception:
            replies.append(None)
            if len(replies) == min(MAX_FAILURES, len(batch)) and not any(replies):
                raise
    failed = BatchReply(np.full_like(next(filter(None, replies)).probs, np.nan))
    whole = [reply or failed for reply in replies]
    answers = [reply.probs.argmax(axis=1) if reply.answers is None else reply.answers for reply in whole]
    return BatchReply(np.concatenate([reply.probs for reply in whole]), answers=np.concatenate(answers))


class HostedReplica:
    """A replica that calls the hosted model behind `member`: batches run at the same time, and occupy no machine of ours."""

    def __init__(self, pool: Pool, placement: Placement, price: ApiPrice, base_dir: str) -> None:
        """The requests of all batches are sent at once, unless the member has a limit of its own."""
        write_to_serves_log()
        self._price = price
        calls_at_once = placement.calls_at_once or 1
        requests = calls_at_once * placement.batch_size
        self._runner = make_runner(pool.member(placement.member), pool, Path(base_dir or "."), requests=requests)
        self._runner.load()
        self._threads = ThreadPoolExecutor(calls_at_once, thread_name_prefix=placement.member)

    async def predict(self, batch: np.ndarray) -> MemberReply:
        """Answers to a batch (items, *input_shape) and its fee; items whose request failed have NaN."""
        reply = await asyncio.get_running_loop().run_in_executor(self._threads, self._runner.ask, batch)
        fees_usd, unpriced = item_fees_usd(self._price, reply)
        return MemberReply(
            reply.probs,
            0.0,
            fee_usd=float(fees_usd.sum()),
            item_fees_usd=fees_usd,
            tokens=reply.tokens,
            item_unpriced=unpriced,
        )


def loaded(pool: Pool, placement: Placement, base_dir: str) -> Checked | Paced:
    """The member's runner, loaded, slowed down where the accelerator is simulated, and after its slow first call."""
    entry = pool.member(placement.member)
    model = make_runner(entry, pool, Path(base_dir or "."))
    runner: Checked | Paced = model
    if simulated_device() is not None:
        runner = Paced(model, placement.batch_s)
    runner.load()
    if result := model.compare():  # this machine may have another device, engine or library
        log.info("%s %s", placement.member, result)
    if entry.runner not in COLD:
        try:
            runner.predict(blank_batch(pool, 1))
        except Exception as error:  # a function may read JSON, say, which the made-up item is not
            log.warning("%s is not warmed up, since it fails on a made-up item: %s", placement.member, error)
    return runner
