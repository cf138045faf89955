"""The replicas and the free share of each GPU. Ray reports only the sum for each node, so the replicas are asked."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from coe.router.preemption import Gpu, Resident
from coe.serving.cluster.nodes import Node

_CALL_TIMEOUT_S = 15.0


class GpuReservation(NamedTuple):
    """The GPU that Ray has given a replica, and the replica's share of it. Commas separate several whole GPUs."""

    node_id: str
    gpu_id: str
    share: float


Reservations = Mapping[Resident, GpuReservation]


async def read_reservations(ids: Sequence[tuple[str, str]], ask: Callable[..., Awaitable[Any]]) -> Reservations | None:
    """Return the GPUs of running replicas, or None if any of them does not answer.

    Args:
        ids: The deployment and the ID of each replica.
        ask: `coe.serving.replica_discovery.Replicas.ask`.
    """
    replies = await asyncio.gather(*(ask(*replica, "gpu_reservation", timeout_s=_CALL_TIMEOUT_S) for replica in ids))
    if None in replies:
        return None
    return {Resident(*replica, reply.share): reply for replica, reply in zip(ids, replies, strict=True)}


def foreign_gpus(node: Node, free_gpus: float, reservations: Reservations) -> float:
    """Return the GPUs of a node that are reserved, but not by these replicas."""
    own_gpus = sum(reservation.share for reservation in reservations.values() if reservation.node_id == node.id)
    return node.gpus - free_gpus - own_gpus


def gpus_of(node: Node, free_gpus: float, reservations: Reservations) -> Iterator[Gpu]:
    """Yield a node's GPUs. Ray does not say which ones other jobs have, so they are assumed to fill the unused ones."""
    residents: dict[str, list[Resident]] = defaultdict(list)
    for resident, reservation in reservations.items():
        if reservation.node_id == node.id:
            for gpu_id in reservation.gpu_id.split(","):
                residents[gpu_id].append(resident)

    # Ray rounds each reservation to four decimals.
    foreign = max(0.0, round(foreign_gpus(node, free_gpus, reservations), 3))
    for _ in range(node.gpus - len(residents)):
        yield Gpu(max(0.0, 1 - foreign), node_id=node.id)
        foreign = max(0.0, foreign - 1)

    for gpu_id, group in sorted(residents.items()):
        free = max(0.0, 1 - foreign - sum(resident.share for resident in group))
        yield Gpu(free, tuple(group), node.id, gpu_id)
