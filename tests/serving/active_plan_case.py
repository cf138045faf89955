"""A plan with models that answer at once, and its audit settings."""

from __future__ import annotations

import numpy as np

from coe.router.queries import MemberReply
from coe.serving.surroundings import ClusterView
from coe.types import Audits, Placement, Plan

AUDITS = Audits(share=1.0, usd_per_hour=1000.0, alarm_above=0.1)


async def member(where: Placement, batch: np.ndarray) -> MemberReply:
    """The two small ones agree on class 0, and the large one always says 1."""
    probs = np.zeros((len(batch), 3), dtype=np.float32)
    probs[:, int(where.member == "large")] = 1.0
    return MemberReply(probs, 0.0001, "node-1")


def quick(plan: Plan) -> Plan:
    """Without waits, and with members that the plan believes to be fast."""
    fast = tuple(p.model_copy(update={"expected_busy_s": 0.0001, "replicas": 4}) for p in plan.placements)
    work = plan.workload.model_copy(update={"batch_wait_s": 0.0, "latency_s": 5.0})
    return plan.model_copy(update={"placements": fast, "workload": work})


class FakeCluster(ClusterView):
    """A cluster whose replicas and other routers are given as functions."""

    def __init__(self, router_id, running, fetch_totals, node_id=""):
        super().__init__(router_id, router_id, node_id)
        self.running = running
        self.fetch_totals = fetch_totals
