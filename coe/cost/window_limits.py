"""The longest text that a plan can score in windows within its latency SLO.

A call that outlasts the SLO fails, and keeps its replica from other clients. A service therefore rejects such a text at
once, as it does an image that takes too long to decode. The time is extrapolated from the planned time per token.
"""

from __future__ import annotations

import math

from coe.types import Plan
from coe.types.token_limits import TokenLimit

SLO_SHARE = 1 / 3
"""The share of the SLO that one text may take. The rest allows for the windows' overlap, and for queues."""


def served_token_limits(plan: Plan) -> tuple[TokenLimit, ...]:
    """Return the pool's token limits. Those of windows are lowered to what the plan's replicas can score in time."""
    affordable = _affordable_tokens(plan)

    def lowered(limit: TokenLimit) -> TokenLimit:
        if not limit.window_tokens or limit.max_tokens <= affordable:
            return limit
        return limit.model_copy(update={"max_tokens": max(limit.window_tokens, int(affordable))})

    return tuple(map(lowered, plan.pool.token_limits))


def _affordable_tokens(plan: Plan) -> float:
    payload = plan.workload.payload
    windowed = {member.name for member in plan.pool.members if member.options.get("long_texts") == "windows"}
    placements = [placement for placement in plan.all_placements if windowed.intersection(placement.members)]
    item_s = max((placement.full_s / placement.batch_size for placement in placements), default=0.0)
    if payload is None or not payload.mean_tokens or not item_s:
        return math.inf

    # The plan itself meets the SLO for all but the longest percent of the texts.
    in_time = SLO_SHARE * plan.workload.latency_s / item_s * payload.mean_tokens
    return max(in_time, payload.p99_tokens)
