"""A GPU's time and its memory are separate constraints, and Ray's reservations always cover the memory."""

import itertools

import numpy as np
import pytest
import yaml

import coe
from coe.cost.capacity import CONTEXT_GIB
from coe.cost.node_room import gpus_for
from coe.members.devices.assignment import GIB, Device
from coe.placement.solver.packing import pack_nodes
from coe.project.keys.placement_key import plan_as_yaml
from coe.types import Cascade, Prices, Profiles, Tier
from tests.support import factories
from tests.support.plan_case import planned
from tests.support.planning.timed_starter import encoder_timings, write_project

pytestmark = pytest.mark.slow

MODELS = ("small", "middle", "large")
GPU_GIB = 16


def plan_for(memory_gib, time_shares):
    """Plan three models that need these shares of a GPU's time at the target utilization, in batches of 16."""
    profiles = (
        factories.profile(name, "T4", 0.6 * share / 100 * 16 / 18, memory_gib=gib - CONTEXT_GIB)
        for name, gib, share in zip(MODELS, memory_gib, time_shares, strict=True)
    )
    cascade = Cascade(tiers=(Tier(members=MODELS),))
    prices = Prices(offers=(factories.offer(),))
    return planned(cascade, profiles=Profiles(profiles=tuple(profiles)), prices=prices, latency_s=100.0)


@pytest.mark.parametrize(
    ("memory_gib", "time_shares", "gpus"),
    [
        pytest.param((5, 5, 5), (0.1, 0.1, 0.1), 1, id="thirds of the memory"),
        pytest.param((3.5, 3.5, 6.5), (0.1, 0.1, 0.7), 1, id="one model takes the time that the others leave"),
        pytest.param((6, 6, 6), (0.1, 0.1, 0.1), 2, id="too little memory"),
        pytest.param((5, 5, 5), (0.4, 0.4, 0.4), 2, id="too little time"),
    ],
)
def test_models_share_a_gpu_if_both_its_time_and_its_memory_suffice(memory_gib, time_shares, gpus):
    assert len(pack_nodes(plan_for(memory_gib, time_shares))) == gpus


@pytest.mark.parametrize("seed", range(12))
def test_no_arrangement_that_ray_allows_overfills_a_gpu(seed):
    rng = np.random.default_rng(seed)
    memory_gib = dict(zip(MODELS, rng.uniform(1, 9, 3), strict=True))
    plan = plan_for(memory_gib.values(), rng.choice([0.05, 0.1, 0.2, 0.55, 1.7], 3))

    for counts in itertools.product(*(range(p.replicas + 1) for p in plan.placements)):
        on_gpu = list(zip(counts, plan.placements, strict=True))
        if sum(count * p.reserved_share for count, p in on_gpu) <= 1 + 1e-9:
            assert sum(count * memory_gib[p.member] for count, p in on_gpu) <= GPU_GIB
            assert sum(count * p.share for count, p in on_gpu) <= 1

    for p in plan.placements:
        limit_bytes = Device("T4", p.share, GPU_GIB, memory_share=p.memory_share).limit_bytes
        assert limit_bytes is None or limit_bytes >= (memory_gib[p.member] - CONTEXT_GIB) * GIB
    assert gpus_for([(p.reserved_share, p.replicas) for p in plan.placements]) <= len(pack_nodes(plan)) + 1e-9


def test_a_colocated_plan_can_be_kept_as_a_written_placement(tmp_path):
    write_project(
        tmp_path,
        {"first": 0.3, "second": 0.3, "large": 0.05},
        timings={
            name: {"T4": encoder_timings(6, 2, 400)["T4"], "core": {1: "9 s"}} for name in ("first", "second", "large")
        },
        memory_gib={"first": 4, "second": 4, "large": 4},
        cascade=[{"ask": ["first", "second"], "answer_if": "all agree and confidence >= 0.9"}, "large"],
        machines=["aws/g4dn.xlarge"],
        promise={"accuracy": "within 2% of large", "p99": "2 s", "load": "10/s"},
    )
    plan = coe.open(tmp_path).plan()

    file = tmp_path / "coe.yaml"
    placement = yaml.safe_load(plan_as_yaml(plan))["placement"]
    file.write_text(file.read_text() + yaml.safe_dump({"placement": placement}))

    assert [nodes.count for nodes in plan.nodes] == [1]
    assert coe.open(tmp_path).plan().placements == plan.placements
