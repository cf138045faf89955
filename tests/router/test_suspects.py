"""An input that hangs or crashes a model costs others little, and a spare replica covers another's own fault."""

import asyncio
import itertools

import pytest

from coe.placement.simulator.virtual_clock import run_virtually
from coe.router.queries import DeviceLost, NodeLost, ReplicaLost
from coe.router.suspects import LOSS_NOTICE_S, MEMORY_S
from coe.types import Cascade, Tier
from tests.support.core_case import Service, placement, running

SLO_S = 0.5
REPLACED_AFTER_S = 36.0
ALONE = Cascade(tiers=(Tier(members=("large",)),))
STUCK = 0


def alone(replicas, **options):
    service = Service(ALONE)
    large = placement("large").model_copy(update={"replicas": replicas})
    service.core = service.core_of(ALONE, [large], SLO_S, waits_for_slow_calls=True, **options)
    return service


def hang_on_stuck(service):
    """Make `large` hang on one row until its replica is replaced, and return the times of the hangs."""
    hangs_s = []

    async def model(where, batch):
        if STUCK in batch:
            hangs_s.append(asyncio.get_running_loop().time())
            await asyncio.sleep(REPLACED_AFTER_S)
            raise ConnectionResetError
        return service.honest(where, batch)

    service.faults["large"] = model
    return hangs_s


def hang_once(service):
    delays_s = itertools.chain([60.0], itertools.repeat(0.0))
    service.faults["large"] = lambda where, batch: service.slow(next(delays_s))(where, batch)


def test_a_call_that_its_replica_has_not_started_moves_to_another():
    service = alone(2, on_overdue=lambda _: False)
    hang_once(service)

    answers = service.ask([0, 1, 2])

    assert [answer.done_s for answer in answers] == pytest.approx([SLO_S] * 3, abs=0.01)
    assert service.batches == [("large", 3)] * 2


def test_it_moves_even_if_it_holds_its_routers_only_slot():
    service = alone(2, on_overdue=lambda _: False, routers=4)
    hang_once(service)

    (answer,) = service.ask([0])

    assert answer.done_s == pytest.approx(SLO_S, abs=0.01)


@pytest.mark.parametrize("replicas", [3, 4])
def test_the_items_of_a_started_call_go_alone_if_half_of_the_replicas_stay_free(replicas):
    service = alone(replicas)
    hang_once(service)

    answers = service.ask([0, 1, 2])

    assert [answer.status for answer in answers] == ["ok"] * 3
    assert max(answer.done_s for answer in answers) < SLO_S + 0.02
    assert service.batches == [("large", 3), *[("large", 1)] * 3]


@pytest.mark.parametrize(("replicas", "at_once"), [(1, 1), (2, 1), (3, 2), (4, 2), (16, 2)])
def test_a_retried_input_hangs_two_replicas_and_its_neighbors_are_answered(replicas, at_once):
    service = alone(replicas, bars_items=True)
    hangs_s = hang_on_stuck(service)

    async def talk():
        async with running(service.core):
            for _ in range(30):
                await service.asked([1, STUCK, 2])
                await service.asked([3])
                await asyncio.sleep(4)

            answers = await service.asked([1, STUCK, 2])
            assert [answer.cause for answer in answers] == ["", "model_hung:large", ""]
            assert len(hangs_s) == 2
            assert (hangs_s[1] - hangs_s[0] < REPLACED_AFTER_S) == (at_once == 2)

            await asyncio.sleep(MEMORY_S)
            await service.asked([STUCK])
            assert len(hangs_s) == 2 + at_once

    run_virtually(talk())


def crash_on_stuck(service, error=ReplicaLost, member="large"):
    """Make one row end its replica of a model, and return the times of the crashes."""
    crashes_s = []

    async def model(where, batch):
        if STUCK in batch:
            crashes_s.append(asyncio.get_running_loop().time())
            raise error
        return service.honest(where, batch)

    service.faults[member] = model
    return crashes_s


def retry(service, rows, tries=20):
    async def talk():
        async with running(service.core):
            for _ in range(tries):
                answers = await service.asked(rows)
                await asyncio.sleep(LOSS_NOTICE_S / 2)
            return answers

    return run_virtually(talk())


@pytest.mark.parametrize(
    ("harm", "replicas", "cost"),
    [
        (hang_on_stuck, 1, 1),
        (hang_on_stuck, 2, 1),
        (crash_on_stuck, 1, 1),
        (crash_on_stuck, 2, 1),
        (crash_on_stuck, 3, 2),
        (lambda service: crash_on_stuck(service, DeviceLost), 3, 1),
    ],
)
def test_an_input_that_is_alone_in_its_call_gets_a_trial_only_on_a_spare_replica(harm, replicas, cost):
    service = alone(replicas, bars_items=True)
    losses_s = harm(service)

    retry(service, [STUCK])

    assert len(losses_s) == cost


@pytest.mark.parametrize(("replicas", "error"), [(3, ReplicaLost), (2, ConnectionResetError)])
def test_a_killed_replica_costs_no_answer_if_one_is_spare_or_it_had_not_started_the_call(replicas, error):
    service = alone(replicas)

    async def dies_once(_where, _batch):
        del service.faults["large"]
        raise error

    service.faults["large"] = dies_once

    assert [answer.status for answer in service.ask([0, 1, 2])] == ["ok"] * 3


def test_the_items_of_an_overdue_call_are_cleared_if_its_whole_node_was_lost():
    service = alone(2, bars_items=True)

    async def goes_silent(_where, _batch):
        del service.faults["large"]
        await asyncio.sleep(20)
        raise NodeLost

    service.faults["large"] = goes_silent

    assert [answer.status for answer in retry(service, [0], tries=3)] == ["ok"]


def test_without_restarts_no_item_is_barred():
    service = alone(1)
    hangs_s = hang_on_stuck(service)

    async def talk():
        async with running(service.core):
            for _ in range(4):
                await service.asked([STUCK])
                await asyncio.sleep(2 * REPLACED_AFTER_S)

    run_virtually(talk())
    assert len(hangs_s) == 4


def test_a_voter_does_not_retry_a_suspect_and_its_query_escalates():
    cascade = Cascade(tiers=(Tier(members=("small",), rule="margin", threshold=0.01), Tier(members=("large",))))
    service = Service(cascade)
    service.faults["small"] = service.slow(60.0)

    (answer,) = service.ask([0])

    assert answer.tier == 1
    assert service.batches == [("small", 1), ("large", 1)]


@pytest.mark.parametrize(("carry", "cost"), [(0, 1), (1, 2)])
def test_a_voter_gives_a_suspect_a_trial_only_if_the_last_tier_needs_its_vote(carry, cost):
    cascade = Cascade(tiers=(Tier(members=("small",), rule="margin", threshold=0.01), Tier(members=("large",))))
    if carry:
        cascade = Cascade(tiers=(cascade.tiers[0], Tier(members=("large",), rule="pool:0.9,0.1", carry=1)))

    service = Service(cascade)
    small = placement("small").model_copy(update={"replicas": 4})
    service.core = service.core_of(cascade, [small, placement("large")], SLO_S)
    crashes_s = crash_on_stuck(service, member="small")

    (answer,) = retry(service, [STUCK])

    assert (len(crashes_s), answer.tier) == (cost, 1)
