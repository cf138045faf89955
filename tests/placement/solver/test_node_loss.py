"""A lost node takes all of its replicas with it. The expected fleets come from an enumeration, not from the planner."""

from collections import Counter
from itertools import product

import pytest

from coe.placement.solver.packing import pack_nodes
from coe.types import BatchTiming, Prices, Profiles
from tests.placement.solver.shared_nodes_case import SINGLE_MODEL
from tests.support import factories, plan_case

GPU_PER_S = {"T4": 10.0, "A10G": 25.0, "L4": 20.0}
"""The throughput of `large` on one GPU."""

OFFERS = (
    factories.offer("one-t4", "T4", 0.53, quota=None),
    factories.offer("two-a10g", "A10G", 1.9, accelerators_per_node=2, vcpus=16, memory_gib=128, quota=None),
    factories.offer("four-l4", "L4", 2.3, accelerators_per_node=4, vcpus=32, memory_gib=256, quota=None),
)
NODE_PER_S = (10.0, 50.0, 80.0)
SAFE = {"survive_node_loss": True, "router_replicas": 2, "latency_s": 5.0}


def make_profiles(speedups, memory_gib):
    """Return profiles without batches, for models that are so many times as fast as `large`."""
    profiles = []
    for (member, speedup), (gpu, rate_per_s) in product(speedups.items(), GPU_PER_S.items()):
        item_s = 1 / (speedup * rate_per_s)
        timing = BatchTiming(batch_size=1, latency_p50_s=item_s, latency_p99_s=item_s)
        profile = factories.profile(member, gpu, item_s, memory_gib=memory_gib)
        profiles.append(profile.model_copy(update={"timings": (timing,)}))
    return Profiles(profiles=tuple(profiles))


def cheapest_nodes(rate_per_s):
    """Return the cheapest nodes that are at most 60% busy, and at most 90% without the fastest of them."""
    rents = {}
    for counts in product(range(12), repeat=len(OFFERS)):
        nodes_per_s = [per_s for per_s, count in zip(NODE_PER_S, counts, strict=True) for _ in range(count)]
        total_per_s = sum(nodes_per_s)
        holds_routers = max(counts) >= 2  # they take two nodes of one type

        if holds_routers and min(0.6 * total_per_s, 0.9 * (total_per_s - max(nodes_per_s))) >= rate_per_s:
            rents[counts] = sum(offer.usd_per_hour * count for offer, count in zip(OFFERS, counts, strict=True))

    cheapest = min(rents, key=rents.get)
    return {offer.node_type: count for offer, count in zip(OFFERS, cheapest, strict=True) if count}


@pytest.mark.parametrize("rate_per_s", [25, 44, 70, 88])
def test_the_fleet_is_the_cheapest_that_survives_the_loss_of_a_whole_node(rate_per_s):
    profiles = make_profiles({"large": 1}, memory_gib=12.0)

    plan = plan_case.planned(
        SINGLE_MODEL, prices=Prices(offers=OFFERS), profiles=profiles, rate_per_s=rate_per_s, **SAFE
    )

    assert plan.node_counts == cheapest_nodes(rate_per_s)


def test_each_model_of_a_cascade_keeps_up_without_any_one_node():
    speedups = {"small": 4, "large": 1}
    cascade = factories.cascade(first=("small",))
    profiles = make_profiles(speedups, memory_gib=5.0)

    plan = plan_case.planned(cascade, prices=Prices(offers=OFFERS[1:]), profiles=profiles, rate_per_s=150, **SAFE)

    nodes_per_s = []
    for node in pack_nodes(plan):
        nodes_per_s.append(Counter())
        for replica, _ in node.replicas:
            gpu_per_s = speedups[replica.member] * GPU_PER_S[node.offer.accelerator]
            nodes_per_s[-1][replica.member] += replica.share * gpu_per_s

    for member in speedups:
        *surviving_per_s, _ = sorted(node_per_s[member] for node_per_s in nodes_per_s)
        assert 0.9 * sum(surviving_per_s) >= 150 * plan.stats.calls[member]
