"""The system's reserve of each node's memory, and the memory that replicas request from Ray."""

from __future__ import annotations

import itertools

import numpy as np
import pytest

from coe.cost.node_room import usable_gib
from coe.errors import InvalidInput
from coe.project.entries import Place
from coe.project.keys.placement_key import parse_placement
from coe.router.scaling import nodes_for_replicas
from coe.serving.cluster.labels import node_labels
from coe.serving.cluster.nodes import HEAD, Matching, Node
from coe.serving.cluster.replica_memory import MEMORY_LABEL, declared_bytes, requested_bytes
from coe.types import Plan, Prices, Profiles, Scaling
from tests.placement.solver.test_whole_nodes import CASCADE, LARGE, SMALL, cpu, make_plan, nodes, timed
from tests.support.fleet_case import aws_plan, snapshot

GIB = 2**30


@pytest.mark.parametrize(
    ("name", "allocatable_mib"), [("c7a.medium", 1451), ("c7i.large", 3114)], ids=["c7a.medium", "c7i.large"]
)
def test_usable_memory_is_what_eks_gives_to_pods(name, allocatable_mib):
    """The figures are those of Karpenter's table of instance types."""
    assert 0.97 * allocatable_mib < 1024 * usable_gib(snapshot(name)) < allocatable_mib + 1


def test_two_replicas_that_fit_only_the_nominal_memory_get_a_node_each():
    offer = snapshot("c7i.large")
    plan = make_plan(LARGE, (offer,), (timed("large", offer.accelerator, 0.02, memory_gib=1.65),), rate_per_s=150)

    assert plan.placements[0].replicas == 5
    assert nodes(plan) == {"c7i.large": 6}


def test_room_on_the_workers_does_not_make_up_for_the_head():
    """Four nodes have 8.8 GiB beside the head's reserve, but the head has none for a seventh replica."""
    plan = make_plan(LARGE, (cpu(2, memory_gib=3.1),), (timed("large", "CPU", 0.01, memory_gib=1.2),), rate_per_s=420)

    assert plan.placements[0].replicas == 7
    assert nodes(plan) == {"cpu": 5}


def written_plan(replica_gib, replicas, share):
    offer = snapshot("c7i.large")
    profiles = (timed("large", offer.accelerator, 0.001, memory_gib=replica_gib),)
    placement = {"large": (Place(replicas=replicas, share=share),)}
    pins = parse_placement(placement, Prices(offers=(offer,)), Profiles(profiles=profiles), "placement")
    return make_plan(LARGE, (offer,), profiles, rate_per_s=10, pins=pins)


@pytest.mark.parametrize(
    ("replica_gib", "replicas", "share", "expected"),
    [(0.45, 3, 0.25, 1), (0.45, 4, 0.25, 2), (0.45, 10, 0.25, 3), (1.6, 5, 1.0, 5), (1.9, 2, 1.0, 3)],
)
def test_a_written_share_is_tested_by_the_memory_of_the_whole_node(replica_gib, replicas, share, expected):
    """A worker has 3.0 GiB, the head 1.7 GiB, and a quarter of a vCPU only 0.38 GiB."""
    plan = written_plan(replica_gib, replicas, share)
    (placement,) = plan.placements

    assert (placement.replicas, placement.share) == (replicas, share)
    assert nodes(plan) == {"c7i.large": expected}
    assert nodes_for_replicas(plan, {placement.deployment: np.array(replicas)}) == nodes(plan)


def test_a_written_replica_must_fit_one_node():
    with pytest.raises(InvalidInput, match=r"needs 3.5 GiB per replica, which does not fit the 2.98 GiB beside"):
        written_plan(3.5, 1, 1.0)


def cluster_of(plan, memory_bytes=None):
    """Return the plan's nodes as the generated files start them, or else with this much memory."""
    (planned,) = plan.nodes
    offer = plan.offer(planned.node_type)

    cluster = []
    for number in range(planned.count):
        is_head = number == 0
        labels = node_labels(offer) | (MEMORY_LABEL if is_head and memory_bytes is None else {})
        resources = {"CPU": offer.vcpus, "memory": memory_bytes or declared_bytes(offer, is_head=is_head)}
        cluster.append(Node(str(number), "", labels, resources | ({HEAD: 1} if is_head else {})))
    return Matching(plan, cluster)


def test_a_replica_requests_its_memory_so_that_the_head_cannot_take_it():
    plan = make_plan(LARGE, (cpu(2, memory_gib=3.1),), (timed("large", "CPU", 0.01, memory_gib=1.2),), rate_per_s=420)
    cluster = cluster_of(plan)

    requested = requested_bytes(plan.placements[0], cluster, None)

    assert requested == pytest.approx(1.2 * GIB, rel=0.001)
    assert [int(node.resources["memory"] // requested) for node in cluster.all_nodes] == [0, 2, 2, 2, 2]


@pytest.mark.parametrize(("small_gib", "large_gib"), list(itertools.product([0.05, 1.1], [0.6, 1.2])))
def test_requests_never_leave_a_vcpu_unusable_if_models_mix_on_several_nodes(small_gib, large_gib):
    profiles = (timed(SMALL, "CPU", 0.01, memory_gib=small_gib), timed("large", "CPU", 0.05, memory_gib=large_gib))
    plan = make_plan(CASCADE, (cpu(2, memory_gib=3.1),), profiles, rate_per_s=100)
    cluster = cluster_of(plan)

    # A dedicated router takes all of the head's vCPUs.
    for node in cluster.all_nodes[0 if plan.router.shares_node else 1 :]:
        for placement in plan.placements:
            assert 0 < requested_bytes(placement, cluster, None) * 2 / placement.share <= node.resources["memory"]


def test_other_clusters_are_asked_only_for_memory_that_they_certainly_have():
    plan = make_plan(LARGE, (cpu(4),), (timed("large", "CPU", 0.01),), rate_per_s=100)
    (placement,) = plan.placements

    assert requested_bytes(placement, cluster_of(plan, 10 * GIB), None) == GIB
    assert requested_bytes(placement, cluster_of(plan, 2 * GIB), None) == 0
    assert requested_bytes(placement, cluster_of(plan, 10 * GIB), Scaling()) == 0


def test_a_stored_plan_keeps_its_fingerprint_and_requests_nothing():
    plan = Plan.model_validate_json(aws_plan().model_dump_json())

    assert "memory_gib" not in plan.placements[0].model_dump()
    assert requested_bytes(plan.placements[0], Matching(plan, ()), None) == 0
