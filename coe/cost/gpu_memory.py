"""A GPU's memory, as a constraint that is separate from its time.

Ray packs replicas by one fraction of a GPU, and may put any of them together. That fraction, the *reservation*, always
covers a replica's memory. The plan's time shares then hold in every arrangement if either of these is true:

1. Each replica's memory fits in its time share, which is then also its reservation.
   `coe.placement.solver.fitted_shares` chooses shares that waste little of it.
2. All replicas with less than a whole GPU of their instance type fit on one GPU together, by time and by memory. They
   are *colocated*, and divide that GPU's memory by need.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import NamedTuple

from coe.cost.capacity import replica_gib
from coe.types import Offer, Profile

MIN_RESERVED_TIME = 2 / 3
"""The part of its time share that a replica reserves at least.

Replicas beyond the plan may fill a GPU by their reservations alone. At a target of 60%, it is then at most 90% busy.
"""

_UNITS = 1000
"""Reservations are multiples of one such part of a GPU, which Ray represents exactly."""
_ROUNDING = 1e-6


class GpuUse(NamedTuple):
    """The replicas of one deployment, each with its share of a GPU's time and its least reservation."""

    share: float
    min_reservation: float
    replicas: int


def min_reservation(profile: Profile, offer: Offer, share: float, batch_size: int = 1) -> float:
    """Return the smallest fraction of a GPU that a replica can reserve."""
    memory_share = replica_gib(profile, offer, batch_size) / offer.device_memory_gib
    return math.ceil(_UNITS * max(memory_share, MIN_RESERVED_TIME * share) - _ROUNDING) / _UNITS


def fit_on_one_gpu(uses: Sequence[GpuUse]) -> bool:
    """Return whether one GPU has both the time and the memory for these replicas."""
    time = sum(use.replicas * use.share for use in uses)
    memory = sum(use.replicas * use.min_reservation for use in uses)
    return max(time, memory) <= 1 + _ROUNDING


def reservation(use: GpuUse, colocated: Sequence[GpuUse]) -> float:
    """Return the reservation of one of the colocated replicas. Spare memory is divided in proportion to their time."""
    spare = 1 - sum(other.replicas * other.min_reservation for other in colocated)
    time = sum(other.replicas * other.share for other in colocated)
    return math.floor(_UNITS * (use.min_reservation + spare * use.share / time) + _ROUNDING) / _UNITS
