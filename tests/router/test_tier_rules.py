"""When a tier sends a batch, counts its votes and stops waiting, and what it reports about its load."""

import asyncio
import math
from types import SimpleNamespace
from unittest import mock

import numpy as np
import pytest

from coe.cascade.evaluate import route
from coe.router import admission
from coe.router.queries import Overloaded, Query
from coe.router.voting import TierRule
from coe.types import Cascade, Tier
from tests.support.core_case import CASCADE, TABLE, Service, placement

LARGE = Tier(members=("large",))
ALONE = Cascade(tiers=(LARGE,))


def busy_service(cascade=ALONE, batch_s=0.05, slo_s=0.2, **options):
    """A service whose large model answers one batch of up to eight at a time."""
    service = Service(cascade)
    service.core = service.core_of(cascade, list(map(placement, cascade.members)), slo_s, **options)
    replica = asyncio.Lock()

    async def answer(where, batch):
        async with replica:
            return await service.slow(batch_s)(where, batch)

    service.faults["large"] = answer
    return service


async def all_at_once(service, rows, **how):
    return [answer for (answer,) in await asyncio.gather(*(service.asked([row], **how) for row in rows))]


# --- Batches ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("queries", "sizes"), [(3, [3]), (8, [8]), (11, [8, 3]), (12, [8, 4]), (20, [8, 8, 4])])
def test_only_a_batch_that_is_half_full_goes_to_a_busy_replica(queries, sizes):
    service = busy_service()

    async def talk():
        answers = asyncio.ensure_future(all_at_once(service, range(queries)))
        await asyncio.sleep(0.02)
        early = [size for _, size in service.batches]
        await answers
        return early

    assert service.during(talk()) == [size for size in sizes[:2] if size >= 4 or len(sizes) == 1]
    assert [size for _, size in service.batches] == sizes


def test_a_full_batch_leaves_at_once_and_a_smaller_one_waits_for_more_queries():
    def latency_s(queries):
        service = Service(ALONE)
        first, *_ = service.during(all_at_once(service, range(queries)))
        return first.done_s - first.arrival_s

    assert latency_s(8) == pytest.approx(0.001)
    assert 0.001 <= latency_s(7) <= 0.003 + 1e-9


# --- Votes ------------------------------------------------------------------------------------------------------------


def test_votes_are_not_counted_before_they_can_decide_a_query():
    service = Service(CASCADE, latency_s=2.0)
    service.faults.update(other=service.slow(0.1), small=service.slow(0.2))
    row = np.flatnonzero(route(CASCADE, TABLE).tier == 0)[:1]

    with mock.patch.object(TierRule, "decide", autospec=True, side_effect=TierRule.decide) as decide:
        service.ask(row)

    assert decide.call_count == 2, "after the second vote and the third"


def test_a_tier_that_carries_votes_does_not_wait_for_its_own_if_no_later_one_reads_them():
    first = Tier(members=("small",), rule="score", threshold=0.99)
    cascade = Cascade(tiers=(first, Tier(members=("middle", "other"), rule="vote", quorum=3, carry=1), LARGE))
    small, middle = TABLE.outputs(("small", "middle")).answers.T
    rows = np.flatnonzero((route(cascade, TABLE).tier == 2) & (small != middle))[:4]
    service = Service(cascade, latency_s=2.0)
    service.faults["other"] = service.slow(0.5)

    answers = service.ask(rows)

    assert [(answer.tier, answer.done_s - answer.arrival_s < 0.1) for answer in answers] == [(2, True)] * 4


@pytest.mark.parametrize(
    ("tier", "waits", "timeout_s", "due_s"),
    [(0, False, math.inf, 0.4), (0, False, 0.3, 0.15), (0, False, 9, 0.4), (1, False, 0.3, 0.3), (1, True, 3, 3)],
)
def test_the_remaining_tiers_share_a_deadline_and_wait_at_most_twice_the_slo(tier, waits, timeout_s, due_s):
    queue = busy_service(CASCADE, waits_for_slow_calls=waits).core.tiers[tier]

    assert queue._votes_due_s([SimpleNamespace(deadline_s=7 + timeout_s)], 7.0) == [pytest.approx(7 + due_s)]


# --- Load -------------------------------------------------------------------------------------------------------------


def test_a_tier_has_headroom_until_it_is_half_full_or_defers():
    (tier,) = Service(ALONE).core.tiers
    half = int(admission.limit(tier.admission) / 2)

    def has_headroom(held):
        tier.intake.held = held
        return tier.has_headroom

    assert [has_headroom(held) for held in (0, half, half + 1)] == [True, True, False]
    tier.intake.deferred["query"] = None
    assert not has_headroom(0)


def test_the_limit_adapts_to_all_queries_that_are_still_in_the_tier_and_the_queue_has_those_that_wait():
    service = busy_service(batch_s=0.01, slo_s=0.02)
    (tier,) = service.core.tiers
    admission.set_limit(tier.admission, 24)

    async def talk():
        answers = asyncio.ensure_future(all_at_once(service, range(64)))
        await asyncio.sleep(0.005)
        assert tier.intake.deferred
        assert tier.queue_length == 64 - sum(size for _, size in service.batches)
        return await answers

    with mock.patch.object(admission, "adapt_limit", wraps=admission.adapt_limit) as adapt:
        service.during(talk())

    sizes, present = zip(*((call.args[1], call.args[3]) for call in adapt.call_args_list), strict=True)
    assert list(present) == (64 - np.cumsum(sizes)).tolist()
    assert (tier.intake.held, tier.queue_length, service.core.is_idle) == (0, 0, True)


def test_replicas_and_routers_change_a_tiers_throughput_in_proportion():
    service = Service(ALONE)
    (tier,) = service.core.tiers
    planned_per_s = tier.throughput_per_s

    service.core.resize("large@t4-node", 6)
    assert tier.admission.planned_per_s == pytest.approx(6 * planned_per_s)

    service.core.set_router_count(2)
    assert tier.admission.planned_per_s == pytest.approx(3 * planned_per_s)


def test_each_tier_leaves_time_for_the_batches_of_the_later_ones_unless_they_are_slow():
    first = Tier(members=("small",), rule="score", threshold=0.8)
    cascade = Cascade(tiers=(first, first.model_copy(update={"members": ("middle",)}), LARGE))

    for slow_tiers, batches in (({}, [2, 1, 0]), ({2: 5.0}, [1, 0, 0])):
        tiers = busy_service(cascade, slow_tiers=slow_tiers).core.tiers
        assert [tier.admission.later_batches_s / tier.full_batch_s for tier in tiers] == pytest.approx(batches)


# --- Causes -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("full", [0, 1])
def test_a_rejection_names_the_tier_that_is_full_and_the_time_that_it_needs(full):
    service = Service(CASCADE)
    tier = service.core.tiers[full]
    tier.offer = list
    tier.intake.held = 50

    with pytest.raises(Overloaded) as error:
        service.ask(np.flatnonzero(route(CASCADE, TABLE).tier == 1)[:1])

    assert error.value.cause == f"queue_full:{full + 1}"
    assert error.value.retry_after_s == pytest.approx(50 / tier.throughput_per_s)


@pytest.mark.parametrize(
    ("timeout_s", "has_deferred", "cause"),
    [(0.1, False, "client_timeout"), (0.2, False, "queue_full:1"), (0.1, True, "queue_full:1")],
)
def test_a_deadline_is_the_clients_fault_only_if_it_is_below_the_slo_and_nothing_is_deferred(
    timeout_s, has_deferred, cause
):
    service = Service(ALONE)
    service.core._finish = lambda *_: None
    if has_deferred:
        service.core.tiers[0].intake.deferred["another"] = None
    query = SimpleNamespace(arrival_s=0.0, deadline_s=timeout_s, fallback=None, is_abandoned=False)

    async def expire():
        service.core.on_deadline(0, query)

    asyncio.run(expire())

    assert query.cause.code == cause


def test_a_batch_of_audits_returns_without_an_error_and_frees_its_slot():
    service = Service(ALONE)
    (tier,) = service.core.tiers

    async def audit():
        query = Query("audit", np.zeros(1, np.float32), 0.0, 0.0, asyncio.get_running_loop().create_future(), math.inf)
        await tier.audit([query])
        return query.result.result()

    assert service.during(audit()).answer == TABLE.outputs(("large",)).answers[0, 0]
    assert tier.has_spare_capacity
