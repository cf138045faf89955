"""Items that a replica computes again in float32 reach the router's metrics and alerts."""

import asyncio
from dataclasses import replace
from functools import partial
from pathlib import Path

import numpy as np
import pytest

from coe.members.base import Checked
from coe.router.queries import MemberReply
from coe.serving.active_plan import ActivePlan
from coe.serving.batch_executor import BatchExecutor
from coe.serving.replica_server import ReplicaServer
from coe.serving.router_config import RouterSettings
from coe.serving.surroundings import ModelAccess
from coe.serving.transport import ReplicaConnection
from tests.serving.moderation_case import changed
from tests.serving.test_shared_replicas import pipeline_of
from tests.serving.web_case import planned
from tests.support.shared_replica_case import ENSEMBLE, StepRunner, batch_of, step_pool


class Overflowing(StepRunner):
    """Overflows on the rows 5 and 6."""

    def classify(self, batch):
        return self.classify_preprocessed(batch[:, 0].astype(int).tolist())

    def classify_preprocessed(self, inputs):
        overflowed = [position for position, row in enumerate(inputs) if row in (5, 6)]
        return replace(super().classify_preprocessed(inputs), overflowed=overflowed)


@pytest.mark.parametrize("is_shared", [False, True])
def test_a_reply_counts_the_overflows_of_each_model(is_shared):
    pool = step_pool()
    runners = {name: StepRunner(pool.member(name), pool, Path()) for name in ENSEMBLE}
    name = ENSEMBLE[1]
    runners[name] = Overflowing(pool.member(name), pool, Path())

    def load():
        if is_shared:
            return pipeline_of(runners).submit
        return partial(BatchExecutor("node").run, Checked(runners[name], name, pool))

    async def ask():
        server = ReplicaServer("replica", "127.0.0.1", load)
        connection = ReplicaConnection(await server.address("127.0.0.1"))
        replies = [await connection.predict(batch_of(rows)) for rows in ([1, 5, 6], [1, 2])]
        connection.close()
        await server.close()
        return [reply.overflowed for reply in replies]

    assert asyncio.run(ask()) == [{name: 2}, None]


def test_the_alert_names_the_model_the_count_and_the_remedy():
    plan = changed(planned(), {"gpu_precision": "float16"})
    name = plan.cascade.members[0]

    async def call(placement, batch):
        probs = np.eye(len(plan.pool.classes), dtype=np.float32)[[0] * len(batch)]
        return MemberReply(probs, 0.001, overflowed={name: len(batch)} if placement.member == name else None)

    async def serve():
        active = ActivePlan(plan, ModelAccess(call), RouterSettings(), clock=asyncio.get_running_loop().time)
        before = active.totals.own_view().alerts
        await active.predict({f"item {number}": np.zeros(1) for number in range(3)}, 20.0)
        await active.close()
        return before, active.totals

    before, totals = asyncio.run(serve())

    (alert,) = (alert for alert in totals.own_view().alerts if alert.kind == "overflow")
    assert not before
    assert f"{name} overflowed in float16 on 3 of its items" in alert.text
    assert "`precision: bfloat16` or `precision: float32`" in alert.text
    assert f'coe_overflowed_items_total{{member="{name}",router="' in totals.metrics().decode()
