"""One three-tier cascade, as a network for the simulator and as a program for SimPy."""

from __future__ import annotations

from collections.abc import Generator
from typing import Any

import numpy as np
import simpy

from coe.cascade.evaluate import Routing
from coe.placement.simulator.arrivals import poisson, stream
from coe.placement.simulator.network import Network, QueryLoad
from coe.router.capacity import ArrivalGaps

MEMBERS = ((0.004, 0.005, 0.006), (0.012, 0.015), (0.03,))
"""Seconds of a batch of 16, by tier and member; a batch of one takes a quarter."""
BATCH, WAIT_S, REACH, ITEMS = 16, 0.005, 0.4, 10_000


def network(rate_per_s: float, slower: float = 1.0) -> Network:
    """Replicas for 60% of capacity at this load, of members so many times as slow."""
    members = [m for tier in MEMBERS for m in tier]
    tier_of = [t for t, tier in enumerate(MEMBERS) for _ in tier]
    replicas = [
        max(1, round(rate_per_s * REACH**t * slower * s / BATCH / 0.6)) for s, t in zip(members, tier_of, strict=True)
    ]
    size = np.arange(BATCH + 1)
    by_tier = [[r for r, t in zip(replicas, tier_of, strict=True) if t == k] for k in range(3)]
    return Network(
        batch_size=np.full(3, BATCH),
        in_flight=2 * np.array([max(own) for own in by_tier]),
        at_work=np.array([min(own) for own in by_tier]),
        wait_s=WAIT_S,
        staged=np.zeros(3, dtype=np.bool_),
        member_tier=np.array(tier_of),
        first_placement=np.arange(len(members) + 1),
        replicas=np.array(replicas),
        traffic=np.ones(len(members)),
        hop_s=np.zeros(len(members)),
        sigma=np.zeros(len(members)),
        service_s=np.array([slower * s * (0.2 + 0.8 * size / BATCH) for s in members]),
    )


def load(rate_per_s: float, queries: int) -> QueryLoad:
    """Poisson arrivals; items end at random tiers."""
    rng = stream(0, "items")
    end = np.zeros(ITEMS, dtype=np.int64)
    for t in range(2):
        end[(end == t) & (rng.random(ITEMS) < REACH)] = t + 1
    routing = Routing(end, end, np.zeros(ITEMS, dtype=np.bool_), np.ones((ITEMS, 6), dtype=np.bool_))
    arrivals = poisson(stream(0, "arrivals"), rate_per_s, 1.02 * queries / rate_per_s + 1)[:queries]
    return QueryLoad(arrivals, rng.integers(0, ITEMS, len(arrivals), dtype=np.int32), routing)


def in_simpy(net: Network, queries: QueryLoad) -> np.ndarray:
    """The same model as SimPy processes; when each query was done."""
    world = simpy.Environment()
    waiting = [simpy.Store(world) for _ in range(net.tiers)]
    replicas = [simpy.Resource(world, int(r)) for r in net.replicas]
    slots = [simpy.Resource(world, int(n)) for n in net.in_flight]
    ended = [world.event() for _ in range(net.tiers)]
    gaps = [ArrivalGaps(net.wait_s) for _ in range(net.tiers)]
    present = [0] * net.tiers
    done = np.zeros(len(queries.arrival_s))

    def put(query: int, tier: int) -> None:
        gaps[tier].record_arrival(world.now, is_first=not present[tier])
        present[tier] += 1
        waiting[tier].put(query)

    def arrive() -> Generator[Any, Any]:
        for query, at in enumerate(queries.arrival_s):
            yield world.timeout(at - world.now)
            put(query, 0)

    def serve(tier: int) -> Generator[Any, Any]:
        while True:
            batch = [(yield waiting[tier].get())]
            deadline = world.timeout(net.wait_s)
            while len(batch) < net.batch_size[tier]:
                is_half = 2 * len(batch) >= net.batch_size[tier] and slots[tier].count < net.in_flight[tier]
                is_idling = slots[tier].count < net.at_work[tier]
                if deadline.processed and (is_half or is_idling):
                    break
                if gaps[tier].are_long and is_idling and not waiting[tier].items:
                    break
                get = waiting[tier].get()
                yield get | ended[tier] if deadline.processed else get | ended[tier] | deadline
                if get.triggered:
                    batch.append(get.value)
                else:
                    get.cancel()
            slot = slots[tier].request()
            yield slot
            world.process(run(tier, batch, slot))

    def call(member: int, items: int) -> Generator[Any, Any]:
        with replicas[member].request() as turn:
            yield turn
            yield world.timeout(net.service_s[member, items])

    def run(tier: int, batch: list[int], slot: Any) -> Generator[Any, Any]:
        members = np.flatnonzero(net.member_tier == tier)
        yield world.all_of([world.process(call(int(m), len(batch))) for m in members])
        slots[tier].release(slot)
        ended[tier].succeed()
        ended[tier] = world.event()
        present[tier] -= len(batch)
        for query in batch:
            if queries.routing.tier[queries.item[query]] == tier:
                done[query] = world.now
            else:
                put(query, tier + 1)

    world.process(arrive())
    for tier in range(net.tiers):
        world.process(serve(tier))
    world.run(until=float(queries.arrival_s[-1]) + 60)
    return done
