"""Replicas that fit together all start, wherever Ray puts each of them."""

from __future__ import annotations

import asyncio
import random

from coe.router.preemption import Gpu, Resident, replicas_to_preempt
from coe.simulator.machines import Machines
from coe.simulator.stations import Station
from coe.simulator.virtual_clock import run_virtually
from coe.types import Scenario
from tests import factories
from tests.planner.shared_nodes_case import make_plan

SHARES = (1.0, 0.875, 0.75, 0.625, 0.5, 0.25, 0.125)


def free(residents):
    return 1 - sum(resident.share for resident in residents)


def full_gpu(rng, number):
    residents = []
    while fitting := [share for share in SHARES if share <= free(residents)]:
        share = rng.choice(fitting)
        residents.append(Resident(f"model {share} {rng.randrange(2)}", f"{number}.{len(residents)}", share))
    return residents


def start_anywhere(gpus, replicas, rng):
    """Start replicas in a random order, each on a random GPU with room. Return the others."""
    pending = []
    for replica in rng.sample(replicas, len(replicas)):
        rng.choice([gpu for gpu in gpus if free(gpu) >= replica.share] or [pending]).append(replica)
    return pending


def settle(gpus, replicas, rng):
    """Start replicas with preemption. Return those that stay pending, and the number of restarts."""
    pending = start_anywhere(gpus, replicas, rng)
    restarts = 0
    while pending:
        share = min(replica.share for replica in pending)
        preempted = replicas_to_preempt([Gpu(free(gpu), tuple(gpu)) for gpu in gpus], share)
        if not preempted:
            break

        restarts += len(preempted)
        assert restarts < 200
        gpus[:] = [[resident for resident in gpu if resident not in preempted] for gpu in gpus]
        pending = start_anywhere(gpus, pending, rng) + start_anywhere(gpus, preempted, rng)
    return pending, restarts


def test_full_gpus_fill_in_500_start_orders_and_after_a_loss():
    blocked_orders = 0
    for seed in range(500):
        rng = random.Random(seed)
        gpus = [[] for _ in range(rng.randint(2, 8))]
        replicas = [replica for number in range(len(gpus)) for replica in full_gpu(rng, number)]

        pending, restarts = settle(gpus, replicas, rng)
        assert not pending, seed
        blocked_orders += restarts > 0

        # One GPU and a third of the other replicas are lost. The GPU returns later.
        lost = gpus.pop() + [replica for gpu in gpus for replica in gpu if rng.random() < 1 / 3]
        gpus = [[replica for replica in gpu if replica not in lost] for gpu in gpus]
        pending, _ = settle(gpus, lost, rng)
        gpus.append([])
        settle(gpus, pending, rng)
        assert [free(gpu) for gpu in gpus] == [0] * len(gpus), seed

    assert blocked_orders > 250


def test_no_replica_is_preempted_if_it_would_find_no_room():
    small = Resident("small", "1", 0.25)

    assert replicas_to_preempt([Gpu(0.75, (small,)), Gpu(0.125)], 1.0) == ()
    assert replicas_to_preempt([Gpu(0.75, (small,)), Gpu(0.25)], 1.0) == (small,)


def test_only_replica_of_a_model_stays_if_another_can_move():
    replicas = [Resident("alone", "1", 0.25), Resident("twin", "2", 0.25), Resident("twin", "3", 0.25)]

    (preempted,) = replicas_to_preempt([Gpu(0.75, (replica,)) for replica in replicas], 1.0)

    assert preempted.deployment == "twin"


def test_simulated_service_preempts_like_the_real_one():
    server = factories.offer("server", "T4", 1.0, accelerators_per_node=2, quota=1)
    plan = make_plan(server, rate_per_s=1)
    large = plan.placements[0].model_copy(update={"share": 0.75, "on_vcpus": False})
    small = large.model_copy(update={"member": "small", "share": 0.25, "replicas": 2})
    floor = plan.model_copy(update={"placements": (small,)})

    async def shares_after_scaling():
        stations = [Station(placement, lambda _rows: [], 0.0, 1.0) for placement in (small, large)]
        machines = Machines(Scenario(), 0, lambda _message: None)
        machines.rent(floor, stations, is_running=True)
        for _ in range(3):
            machines.add_replica(floor, stations[1])

        await asyncio.sleep(10)
        return sorted((r.device, r.station.placement.share) for r in machines.nodes[0].replicas if r.is_up)

    assert run_virtually(shares_after_scaling()) == [(0, 0.25), (0, 0.75), (1, 0.25), (1, 0.75)]
