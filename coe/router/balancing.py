"""Load balancing: the choice of a replica for each batch, in constant time.

Routers know little about each other's batches. Each router is therefore assigned an equal share of the replicas, and
prefers an idle one of those. If there is none, it compares two random replicas among all that it is connected to (the
power of two choices).
"""

from __future__ import annotations

import math
from collections import OrderedDict
from collections.abc import Callable, Collection, Sequence
from typing import NamedTuple, Protocol

ROUTER = "router"
"""The name of the routers' deployment."""
TARGET_CONNECTIONS = 50
"""The replicas per deployment that a router connects to. It takes more if some would otherwise have no router."""
MAX_FULL_SCAN = 8
"""Up to this many replicas, the balancer compares all of them instead of two."""


class ReplicaSubset(NamedTuple):
    """The replicas of a deployment that one router uses."""

    assigned: frozenset[str]
    """The replicas that this router prefers. No two routers share one."""
    connected: frozenset[str]
    """The assigned replicas, plus those of the next routers on the ring."""


def replica_subset(replicas: Collection[str], routers: Collection[str], router: str) -> ReplicaSubset:
    """Return the replicas that `router` should use.

    The sorted replicas form a ring with one arc per router. If all routers see the same IDs, every replica has the same
    number of routers connected to it.
    """
    ring = sorted(replicas)
    peers = sorted({*routers, router})
    position = peers.index(router)

    arcs_for_target = math.ceil(TARGET_CONNECTIONS * len(peers) / max(1, len(ring)))
    connected_arcs = min(len(peers), arcs_for_target)

    start = position * len(ring) // len(peers)
    assigned_end = (position + 1) * len(ring) // len(peers)
    connected_end = (position + connected_arcs) * len(ring) // len(peers)
    return ReplicaSubset(
        assigned=frozenset(ring[start:assigned_end]),
        connected=frozenset((ring + ring)[start:connected_end]),  # The arcs may wrap around.
    )


class Replica(Protocol):
    """One router's view of a replica."""

    last_call: int
    """The sequence number of the router's latest call to this replica."""

    def ahead(self, now_s: float) -> int:
        """Return the number of batches that a new one would have to wait for."""


class Balancer[R: Replica]:
    """Chooses among the replicas of one deployment.

    Args:
        replicas: All replicas that the router is connected to.
        assigned: Those of them that are assigned to this router.
        random: Returns random numbers in [0, 1).
    """

    def __init__(self, replicas: Sequence[R], assigned: Sequence[R], random: Callable[[], float]) -> None:
        self.replicas = replicas
        self._assigned = frozenset(assigned)
        self._random = random
        self._maybe_idle = OrderedDict.fromkeys(assigned)
        """Assigned replicas without a batch from this router, longest idle first. Other routers may be using them."""

    def __len__(self) -> int:
        return len(self.replicas)

    def mark_idle(self, replica: R) -> None:
        """Record that a replica has finished all batches from this router."""
        if replica in self._assigned:
            self._maybe_idle[replica] = None

    def choose(self, now_s: float) -> R:
        """Choose the replica for the next batch."""
        while self._maybe_idle:
            replica, _ = self._maybe_idle.popitem(last=False)
            if not replica.ahead(now_s):
                return replica

        replicas = self.replicas
        count = len(replicas)
        if count <= MAX_FULL_SCAN:
            return min(replicas, key=lambda replica: (replica.ahead(now_s), replica.last_call))

        # Draw two distinct replicas. A negative index wraps around.
        first_index = int(self._random() * count)
        offset = 1 + int(self._random() * (count - 1))
        first = replicas[first_index]
        second = replicas[first_index - offset]
        return first if first.ahead(now_s) <= second.ahead(now_s) else second
