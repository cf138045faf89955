"""Queueing networks and their loads, for the compiled engine."""

from __future__ import annotations

import numpy as np

from coe.cascade.evaluate import Routing
from coe.placement.simulator.arrivals import stream
from coe.placement.simulator.network import Network, QueryLoad

UNLIMITED = 10**6


def network(
    tiers: list[list[list[tuple[int, float]]]],
    batch_size: int = 1,
    wait_s: float = 0.0,
    in_flight: int = UNLIMITED,
    at_work: int | None = None,
    per_item: bool = False,
    staged: bool = False,
    hop_s: float = 0.0,
) -> Network:
    """Tiers -> members -> placements as (replicas, mean service time).

    A batch takes as long as an item, or n times as long.
    """
    members = [m for tier in tiers for m in tier]
    placements = [p for m in members for p in m]
    grows = np.arange(batch_size + 1) if per_item else np.ones(batch_size + 1)
    return Network(
        batch_size=np.full(len(tiers), batch_size),
        in_flight=np.full(len(tiers), in_flight),
        at_work=np.full(len(tiers), in_flight if at_work is None else at_work),
        wait_s=wait_s,
        staged=np.full(len(tiers), staged),
        member_tier=np.array([t for t, tier in enumerate(tiers) for _ in tier]),
        first_placement=np.cumsum([0, *(len(m) for m in members)]),
        replicas=np.array([r for r, _ in placements]),
        traffic=np.array([r / sum(x for x, _ in m) for m in members for r, _ in m]),
        hop_s=np.full(len(placements), hop_s),
        sigma=np.zeros(len(placements)),
        service_s=np.array([s * grows for _, s in placements]),
    )


def load(arrival_s: np.ndarray, tiers: int = 1, reach: float = 0.0, seed: int = 0, members: int = 1) -> QueryLoad:
    """Items of which a share goes on from tier to tier; staged members are asked at random."""
    rng = stream(seed, "items")
    items = 5000
    end = np.zeros(items, dtype=np.int64)
    for t in range(tiers - 1):
        end[(end == t) & (rng.random(items) < reach)] = t + 1
    asked = rng.random((items, members)) < 0.7
    routing = Routing(end, end, np.zeros(items, dtype=np.bool_), asked)
    return QueryLoad(arrival_s, rng.integers(0, items, len(arrival_s)), routing)


def alike(net: Network, factors: np.ndarray) -> np.ndarray:
    """The same factors for every placement."""
    return np.tile(factors, (len(net.replicas), 1))
