"""Chooses the replicas that must leave a GPU so that a larger one can start. The service and the simulator share it.

Ray puts a replica on any GPU with room for its share, and never moves it. Small replicas can therefore scatter until no
GPU has room for a large one, although all of them fit together. The large one then preempts smaller ones, which restart
in the remaining gaps.

Shares are powers of two, or eighths above one half. If they fit together (`coe.cost.node_room.gpus_for`), some GPU has
room for a replica beside those that are at least as large. Each step displaces only smaller replicas, so the steps end
with all replicas running, wherever Ray puts them. Colocated replicas reserve other fractions, but all fit on one GPU.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import combinations
from typing import NamedTuple

_ROUNDING = 1e-6


class Resident(NamedTuple):
    """A replica that may be moved, with its share of a GPU."""

    deployment: str
    replica_id: str
    share: float


class Gpu(NamedTuple):
    """A GPU's free share, and the replicas that may leave it."""

    free: float
    residents: tuple[Resident, ...] = ()


def replicas_to_preempt(gpus: Sequence[Gpu], share: float) -> tuple[Resident, ...]:
    """Return the replicas of one GPU that must restart so that a pending replica fits.

    The result is empty if the replica fits already, or if the displaced replicas would find no room.

    Args:
        gpus: All GPUs of one instance type.
        share: The smallest share among the pending replicas of that type.
    """
    remaining = list(gpus)
    preempted = _take_room(remaining, share) or ()

    displaced = list(preempted)
    while displaced:
        displaced.sort(key=lambda resident: resident.share)
        others = _take_room(remaining, displaced.pop().share)
        if others is None:
            return ()
        displaced += others
    return preempted


def _take_room(gpus: list[Gpu], share: float) -> tuple[Resident, ...] | None:
    """Reserve a share where that disrupts the least. Return the displaced replicas, or None if no GPU can hold it."""
    replicas = Counter(resident.deployment for gpu in gpus for resident in gpu.residents)

    def disruption(option: tuple[int, tuple[Resident, ...]]) -> tuple[int, int, float]:
        number, leaving = option
        counts = Counter(resident.deployment for resident in leaving)
        outages = sum(count == replicas[deployment] for deployment, count in counts.items())
        return outages, len(leaving), _free_without(gpus[number], leaving)

    options = [(number, leaving) for number, gpu in enumerate(gpus) for leaving in _ways_to_free(gpu, share)]
    if not options:
        return None

    number, leaving = min(options, key=disruption)
    staying = tuple(resident for resident in gpus[number].residents if resident not in leaving)
    gpus[number] = Gpu(_free_without(gpus[number], leaving) - share, staying)
    return leaving


def _ways_to_free(gpu: Gpu, share: float) -> Iterator[tuple[Resident, ...]]:
    # A share above one half would only need another GPU without one.
    smaller = [resident for resident in gpu.residents if resident.share < share and resident.share <= 0.5]
    for count in range(len(smaller) + 1):
        for leaving in combinations(smaller, count):
            if _free_without(gpu, leaving) >= share - _ROUNDING:
                yield leaving


def _free_without(gpu: Gpu, leaving: Sequence[Resident]) -> float:
    return gpu.free + sum(resident.share for resident in leaving)
