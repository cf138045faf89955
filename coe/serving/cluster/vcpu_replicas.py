"""Scheduling constraints for CPU replicas on GPU nodes.

Ray sees all vCPUs of a GPU node as free, because GPU replicas reserve none. Left to itself, it could fill one node with
CPU replicas and starve its decoding, or leave a small replica on a worker that is then never released.
"""

from __future__ import annotations

import math

from coe.cost.node_room import vcpu_room
from coe.router.scaling import fits_beside_router, replica_bounds
from coe.types import Placement, Plan, Scaling

_MAX_PER_NODE = 100
"""The highest `max_replicas_per_node` that Ray Serve accepts."""


def stays_on_head(plan: Plan, placement: Placement, scaling: Scaling | None) -> bool:
    """Return whether an autoscaled placement belongs on a head of its type, because all CPU replicas fit there."""
    return scaling is not None and fits_beside_router(plan, placement, scaling)


def max_replicas_per_node(plan: Plan, placement: Placement, scaling: Scaling | None) -> int | None:
    """Return the limit that spreads a placement over the vCPUs of GPU nodes, or None if it needs none."""
    if not placement.on_vcpus:
        return None

    if scaling is None:
        nodes = next(planned.count for planned in plan.nodes if planned.node_type == placement.node_type)
        limit = math.ceil(placement.replicas / nodes)
    else:
        limit = int(vcpu_room(plan.offer(placement.node_type), placement.share) / placement.share)

    is_binding = limit < replica_bounds(plan, placement, scaling).maximum
    return limit if is_binding and limit <= _MAX_PER_NODE else None
