"""Replicas that fit together all start, wherever Ray puts each of them."""

from __future__ import annotations

import asyncio
import random

from coe.placement.simulator.machines import Machines
from coe.placement.simulator.stations import Station
from coe.placement.simulator.virtual_clock import run_virtually
from coe.router.preemption import Gpu, Resident, competing_gaps, misleading_gaps, moves_to_fit
from coe.types import Scenario
from tests.placement.solver.shared_nodes_case import make_plan
from tests.support import factories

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
    """Start replicas, and plan again after each move. Return those that stay pending, and the number of moves."""
    pending = start_anywhere(gpus, replicas, rng)
    count = 0
    while pending:
        moves = moves_to_fit([Gpu(free(gpu), tuple(gpu)) for gpu in gpus], min(replica.share for replica in pending))
        if not moves:
            break

        resident, source, target = moves[0]
        gpus[target].append(resident)
        assert free(gpus[target]) >= 0, "the successor must fit while the replica still runs"
        gpus[source].remove(resident)

        count += 1
        assert count < 200
        pending = start_anywhere(gpus, pending, rng)
    return pending, count


def test_full_gpus_fill_in_500_start_orders_and_after_a_loss():
    blocked_orders = 0
    for seed in range(500):
        rng = random.Random(seed)
        gpus = [[] for _ in range(rng.randint(2, 8))]
        replicas = [replica for number in range(len(gpus)) for replica in full_gpu(rng, number)]

        pending, moves = settle(gpus, replicas, rng)
        assert not pending, seed
        blocked_orders += moves > 0

        # One GPU and a third of the other replicas are lost. The GPU returns later.
        lost = gpus.pop() + [replica for gpu in gpus for replica in gpu if rng.random() < 1 / 3]
        gpus = [[replica for replica in gpu if replica not in lost] for gpu in gpus]
        pending, _ = settle(gpus, lost, rng)
        gpus.append([])
        settle(gpus, pending, rng)
        assert [free(gpu) for gpu in gpus] == [0] * len(gpus), seed

    assert blocked_orders > 250


def test_no_replica_moves_if_it_would_find_no_room():
    small = Resident("small", "1", 0.25)

    assert moves_to_fit([Gpu(0.75, (small,)), Gpu(0.125)], 1.0) is None
    assert moves_to_fit([Gpu(0.75, (small,)), Gpu(0.25)], 1.0) == [(small, 0, 1)]
    assert moves_to_fit([Gpu(0.75, (small,)), Gpu(0.25)], 0.75) == []


def test_a_replica_may_move_to_the_gpu_that_is_being_cleared():
    half = Resident("half", "1", 0.5)
    quarter = Resident("quarter", "2", 0.25)

    assert moves_to_fit([Gpu(0.5, (half,)), Gpu(0.25, (quarter,))], 0.75) == [(quarter, 1, 0), (half, 0, 1)]


def test_a_replica_of_two_gpus_gets_them_on_one_node():
    small = Resident("small", "1", 0.25)
    gpus = [Gpu(1.0, (), "first"), Gpu(0.75, (small,), "first"), Gpu(1.0, (), "second"), Gpu(0.25, (), "second")]

    assert moves_to_fit(gpus, 2.0) == [(small, 1, 3)]
    assert moves_to_fit(gpus, 4.0) is None
    assert misleading_gaps([Gpu(1.0), Gpu(1.0), Gpu(0.5)], 2.0) == []
    assert misleading_gaps([Gpu(1.0), Gpu(0.5), Gpu(0.5)], 2.0)


def test_only_gaps_that_ray_would_add_up_to_a_share_are_misleading():
    gaps = {"two gaps": (0.375, 0.375), "small sum": (0.375, 0.125), "has room": (0.375, 0.375, 1.0)}
    gpus = [Gpu(gap, node_id=node) for node, shares in gaps.items() for gap in shares]

    assert misleading_gaps(gpus, 0.625) == [Gpu(0.375, node_id="two gaps")]


def test_gaps_compete_unless_ray_prefers_the_target_to_them():
    gpus = [Gpu(gap, (), "target", str(number)) for number, gap in enumerate((0.125, 0.25, 0.5, 0.5, 0.75))]
    gpus += [Gpu(0.125, (), "other", "0"), Gpu(0.75, (), "other", "1")]

    assert competing_gaps(gpus, 0.25, gpus[3]) == [gpus[1], gpus[2], gpus[6]]


def test_simulated_service_moves_replicas_like_the_real_one():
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

        for _ in range(40):
            await asyncio.sleep(0.25)
            assert sum(r.is_up and not r.is_leaving for r in stations[0].replicas) == 2
        assert machines.nodes[0].devices[:2] == [0, 0]
        return sorted((r.device, r.station.placement.share) for r in machines.nodes[0].replicas if r.is_up)

    assert run_virtually(shares_after_scaling()) == [(0, 0.25), (0, 0.75), (1, 0.25), (1, 0.75)]
