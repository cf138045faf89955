"""The service's side of a model that is a Ray Serve deployment: the replica that calls it, and its replica count."""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from pathlib import Path

import numpy as np
from ray import serve

from coe.cost.fees import deployment_placements
from coe.errors import Unavailable
from coe.members.base import BatchReply, make_runner
from coe.members.fees import item_fees_usd
from coe.members.runners.deployment_runner import DeploymentRunner
from coe.router.queries import MemberReply
from coe.serving.cluster.deployment_client import CallFailed, DeploymentClient, Target
from coe.serving.cluster.deployment_names import prefix_of
from coe.serving.cluster.own_applications import name_prefix, own_name, start_application, wait_until_running
from coe.serving.logs import write_to_serves_log
from coe.serving.recorder import Recorder
from coe.types import ApiPrice, Placement, Plan, Pool

log = logging.getLogger("coe.member")

COUNT_INTERVAL_S = 5.0
"""The time between two counts of a deployment's replicas."""
DELETE_S = 5.0
"""The time for which a stopping replica waits for the end of its bound deployment. Serve completes it anyway."""


class DeploymentReplica:
    """A replica that passes batches on to a user's deployment. It also starts and ends a bound one.

    Args:
        pool: The plan's pool.
        placement: The model's placement.
        price: The price of the deployment's replicas.
        base_dir: The folder of the project's code.
        timeout_s: The time after which no query waits for a call, so that it is canceled.
    """

    def __init__(self, pool: Pool, placement: Placement, price: ApiPrice, base_dir: str, timeout_s: float) -> None:
        self._has_bound = False  # Serve calls `__del__` even if this method fails.
        write_to_serves_log()
        self._price = price
        self._timeout_s = timeout_s
        self._classes = len(pool.classes)

        member = pool.member(placement.member)
        self._checked = make_runner(member, pool, Path(base_dir or "."))
        assert isinstance(self._checked.inner, DeploymentRunner)
        self._runner = self._checked.inner

        context = serve.get_replica_context()
        self._application: str = context.app_name
        self._deployment: str = context.deployment
        self._target = Target.from_options(member.options, own_name(self._application, self._deployment, member.sha256))
        self._client = DeploymentClient(self._target, self._runner.load_call())

        self._has_bound = self._runner.options.bound is not None
        if self._has_bound:
            self._start_bound()

    async def predict(self, batch: np.ndarray) -> MemberReply:
        """Return the answers to a batch, with NaN for each item whose call has failed.

        The busy time is that of the slowest call. It is not billed, because the placement takes no share of a node.
        """
        items = self._runner.to_items(self._checked.inputs(batch))
        outputs, seconds = await self._client.call(items, len(batch), self._timeout_s)

        rows = [row for row, output in enumerate(outputs) if not isinstance(output, CallFailed)]
        if not rows:
            raise Unavailable(f"the application '{self._target.application}' failed: {outputs[0]}")

        converted = self._runner.to_probabilities([outputs[row] for row in rows])
        reply = self._checked.validate(BatchReply(converted), len(rows))

        probs = np.full((len(batch), self._classes), np.nan, dtype=np.float32)
        probs[rows] = reply.probs
        answers = np.zeros(len(batch), dtype=np.int64)
        answers[rows] = reply.probs.argmax(axis=1) if reply.answers is None else reply.answers

        fees_usd, _ = item_fees_usd(self._price, BatchReply(probs))
        return MemberReply(probs, max(seconds), fee_usd=float(fees_usd.sum()), item_fees_usd=fees_usd, answers=answers)

    async def __del__(self) -> None:
        """End the bound deployment with the cascade. It keeps running if this replica is only being replaced."""
        if self._has_bound:
            with suppress(Exception):  # Serve may be shutting down
                await asyncio.wait_for(asyncio.to_thread(self._end_bound_if_unused), DELETE_S)

    def _start_bound(self) -> None:
        name = self._target.application
        applications = serve.status().applications

        # The running version ends first, since it may hold the only GPUs.
        for other in applications:
            if other != name and other.startswith(name_prefix(self._application, self._deployment)):
                serve.delete(other)

        if name in applications and applications[name].status in ("RUNNING", "DEPLOYING"):
            wait_until_running(name)
        else:
            start_application(self._runner.load_bound(), name)

    def _end_bound_if_unused(self) -> None:
        own = serve.status().applications.get(self._application)
        if own is None or own.status == "DELETING" or self._deployment not in own.deployments:
            serve.delete(self._target.application)


async def count_deployment_replicas(plan: Plan, recorder: Recorder) -> None:
    """Tell a router's recorder how many replicas the plan's deployments have, until canceled."""
    context = serve.get_replica_context()

    targets = {}
    for placement in deployment_placements(plan):
        member = plan.pool.member(placement.member)
        caller = prefix_of(context.deployment) + placement.deployment
        targets[str(placement.api)] = Target.from_options(
            member.options, own_name(context.app_name, caller, member.sha256)
        )

    failing: set[str] = set()
    while True:
        for api, target in targets.items():
            try:
                recorder.deployment_replicas[api] = await asyncio.to_thread(target.count_replicas)
                failing.discard(api)
            except Exception as error:  # a restarting controller does not respond for a while
                recorder.deployment_replicas.pop(api, None)
                if api not in failing:
                    log.warning("cannot count replicas, so the planned number is billed: %s", error)
                failing.add(api)

        await asyncio.sleep(COUNT_INTERVAL_S)
