"""Queries that leave the usual path: test traffic, long texts, cold tiers, `tighten`, and those of `submit`."""

import asyncio
from collections import Counter
from contextlib import nullcontext
from itertools import combinations, product
from types import SimpleNamespace
from unittest import mock

import numpy as np
import pytest

from coe.cascade.evaluate import route
from coe.router.cold_start import ColdStart
from coe.router.demand import DemandMeter
from coe.router.queries import LoadTestItems, MemberReply, Overloaded, Unanswered
from coe.types import ABSTAINED, Cascade, Tier
from coe.types.label_sets import checksum_classes, label_sets
from coe.types.records import Answer
from tests.support import factories
from tests.support.core_case import CASCADE, TABLE, Service, fails, items, placement

ROUTING = route(CASCADE, TABLE)
EASY = np.flatnonzero(ROUTING.tier == 0).tolist()
HARD = np.flatnonzero(ROUTING.tier == 1).tolist()
THREE_TIERS = Cascade(
    tiers=(
        Tier(members=("small",), rule="score", threshold=0.8),
        Tier(members=("middle",), rule="score", threshold=0.8),
        Tier(members=("large",)),
    )
)


def service_with(cascade=CASCADE, **options):
    service = Service(cascade)
    service.core = service.core_of(cascade, list(map(placement, cascade.members)), 0.2, **options)
    return service


def recorded_answers(service):
    return [record for record in service.records if isinstance(record, Answer)]


def test_submit_gives_the_answers_of_predict():
    service = service_with()

    async def submit(rows):
        answers = asyncio.get_running_loop().create_future()
        service.core.submit(items(rows), 10.0, answers.set_result)
        return [(answer.tier, answer.answer) for answer in await answers]

    async def talk():
        return await submit(HARD[:1]) + await submit([EASY[0], HARD[1]])

    assert service.during(talk()) == [(ROUTING.tier[row], ROUTING.answer[row]) for row in (HARD[0], EASY[0], HARD[1])]


@pytest.mark.parametrize(("kind", "expected"), [(LoadTestItems, {0: 5, 1: 2}), (dict, {})])
def test_test_traffic_is_counted_in_each_tier_that_it_reaches(kind, expected):
    counts = Counter()
    service = service_with(on_test_queries=lambda tier, count: counts.update({tier: count}))
    service.core.audits = mock.Mock(**{"withholds.return_value": False})

    service.during(service.core.predict(kind(items(EASY[:3] + HARD[:2]))))

    assert counts == expected
    assert service.core.audits.sample.call_count == (0 if expected else 5)


@pytest.mark.parametrize("skips", [False, True])
def test_texts_beyond_the_certified_length_are_counted_and_may_skip_to_the_last_tier(skips):
    counts = []
    routing = route(THREE_TIERS, TABLE)
    rows = np.flatnonzero(routing.tier == 0)[:5].tolist()
    service = service_with(
        THREE_TIERS,
        item_length=lambda item: int(item[0]),
        certified_length=rows[2],
        skips_early_tiers=skips,
        on_long_texts=counts.append,
    )

    async def talk():
        return await service.asked(rows[:2]) + await service.asked(rows[2:])

    assert [answer.tier for answer in service.during(talk())] == [0, 0, 0] + 2 * [2 if skips else 0]
    assert counts == [2]
    assert sum(size for member, size in service.batches if member == "small") == (3 if skips else 5)


def cold(tier):
    return SimpleNamespace(
        cold_member=lambda number: "cold" if number == tier else None,
        start_from=lambda _tier, member: ColdStart(member, 7.0),
    )


@pytest.mark.parametrize("tier", [0, 1, 2])
@pytest.mark.parametrize("demand", [None, mock.Mock(spec=DemandMeter)], ids=["fixed", "autoscaled"])
def test_a_cold_tier_rejects_the_requests_that_need_it_and_counts_as_demand(tier, demand):
    routing = route(THREE_TIERS, TABLE)
    rows = [*np.flatnonzero(routing.tier == 0)[:1], *np.flatnonzero(routing.tier == 2)[:2]]
    service = service_with(THREE_TIERS, cold_tiers=cold(tier), demand=demand)

    with pytest.raises(ColdStart) as error:
        service.ask(rows)

    refused = [answer for answer in recorded_answers(service) if answer.status == "refused"]
    assert error.value.retry_after_s == 7
    assert [(answer.tier, answer.score, answer.degraded) for answer in refused] == [(-1, 0, True)] * (2 if tier else 3)
    assert {member for member, _ in service.batches} == set(THREE_TIERS.members[:tier])
    assert demand is None or demand.on_cold_tier.call_args == mock.call(tier, len(refused))


def tightened(**options):
    """Return a service that withholds every early answer."""
    service = service_with(THREE_TIERS, **options)
    service.core.audits = mock.Mock(withholds=lambda _query, answer: answer.tier < 2)
    return service, np.flatnonzero(route(THREE_TIERS, TABLE).tier == 0)[:1]


def test_a_withheld_answer_goes_straight_to_the_last_tier():
    service, rows = tightened()

    (answer,) = service.ask(rows)

    assert (answer.tier, answer.degraded) == (2, False)
    assert service.batches == [("small", 1), ("large", 1)]


@pytest.mark.parametrize("obstacle", ["cold", "down", "busy"])
@pytest.mark.parametrize("rejects_degraded", [False, True])
def test_a_withheld_answer_is_a_fallback_if_the_last_tier_cannot_take_it(obstacle, rejects_degraded):
    demand = mock.Mock(spec=DemandMeter)
    cold_tiers = cold(2) if obstacle == "cold" else None
    service, rows = tightened(cold_tiers=cold_tiers, demand=demand, rejects_degraded=rejects_degraded)
    last_tier = service.core.tiers[-1]
    last_tier.offer = mock.Mock(wraps=last_tier.offer)
    if obstacle == "down":
        (breaker,) = last_tier._caller._health.pickers["large"].breakers
        breaker.on_timeout(now_s=1e12, sent_s=0.0)
    if obstacle == "busy":
        last_tier.intake.held = 150

    (answer,) = service.ask(rows)

    assert isinstance(answer, Unanswered) if rejects_degraded else (answer.tier, answer.status) == (0, "fallback")
    assert service.batches == [("small", 1)]
    assert not last_tier.offer.called
    assert demand.on_shed.call_args_list == [mock.call(2, 1)] * (obstacle == "busy")
    assert demand.on_cold_tier.call_args_list == [mock.call(2, 1)] * (obstacle == "cold")


def test_a_useless_reply_of_the_last_tier_is_blamed_on_its_model():
    service = service_with(THREE_TIERS)
    service.faults["large"] = fails

    (answer,) = service.ask(np.flatnonzero(route(THREE_TIERS, TABLE).tier == 2)[:1])

    assert (answer.tier, answer.status) == (1, "fallback")
    assert "large" in answer.cause


def test_abstentions_are_no_votes_for_an_answer():
    service = service_with(Cascade(tiers=(Tier(members=("large",)),)))

    async def abstain(_placement, batch):
        return MemberReply(np.zeros((len(batch), 5), np.float32), 0.001, answers=np.full(len(batch), ABSTAINED))

    service.faults["large"] = abstain
    (answer,) = service.ask([0])

    assert (answer.answer, answer.agreed, answer.voted) == (ABSTAINED, 0, 0)


def test_rejections_at_the_entrance_count_as_demand():
    demand = mock.Mock(spec=DemandMeter)
    service = service_with(demand=demand)
    service.core.tiers[0].offer = list

    with pytest.raises(Overloaded):
        service.ask(EASY[:2])

    assert demand.method_calls == [mock.call.on_rejection(2)]
    assert [answer.status for answer in recorded_answers(service)] == ["refused"] * 2


def test_a_tier_knows_whether_it_has_spare_capacity_and_audits_wait():
    service = service_with(Cascade(tiers=(Tier(members=("large",)),)))
    service.faults["large"] = service.slow(0.05)
    (tier,) = service.core.tiers

    async def talk():
        assert (tier.has_spare_capacity, tier.has_waiting_audits) == (True, False)

        requests = asyncio.gather(*(service.asked([row]) for row in range(40)))
        await asyncio.sleep(0.01)
        audit = asyncio.ensure_future(tier.audit([]))
        await asyncio.sleep(0)
        assert (tier.has_spare_capacity, tier.has_waiting_audits) == (False, True)

        audit.cancel()
        await requests
        assert (tier.has_spare_capacity, tier.has_waiting_audits) == (True, False)

    service.during(talk())


def test_equal_checksums_of_different_label_sets_are_no_agreement():
    classes = checksum_classes([f"label-{number}" for number in range(32)])
    sets = label_sets(classes)
    quadruples = np.eye(32, dtype=bool)[np.array(list(combinations(range(12), 4)))].any(axis=1)
    numbers = sets.classes_of(quadruples)
    first, second, *_ = quadruples[numbers == np.bincount(numbers).argmax()]
    outputs = {"small": [first, first], "other": [first, second], "large": [second, second]}

    async def call(where, batch):
        margins = np.where(outputs[where.member], 3.0, -3.0)[batch[:, 0].astype(int)]
        return MemberReply(sets.encode(margins, margins > 0), 0.001, answers=sets.classes_of(margins > 0))

    service = Service(CASCADE)
    service.table = SimpleNamespace(classes=classes)
    service.call = call
    cascade = factories.cascade(first=("small", "other"), rule="vote")
    service.core = service.core_of(cascade, list(map(placement, cascade.members)), 0.2)

    assert [answer.tier for answer in service.ask([0, 1])] == [0, 1]


@pytest.mark.parametrize("has_lost_vote", [False, True])
def test_a_full_tier_rejects_a_query_unless_a_lost_vote_has_sent_it_there(has_lost_vote):
    service = service_with(THREE_TIERS)
    service.core.tiers[2].offer = list
    if has_lost_vote:
        service.faults["small"] = fails
    rows = np.flatnonzero(route(THREE_TIERS, TABLE).tier == 2)[:1]

    with nullcontext() if has_lost_vote else pytest.raises(Overloaded):
        service.ask(rows)

    assert [answer.status for answer in recorded_answers(service)] == ["fallback" if has_lost_vote else "refused"]


def test_an_internal_error_reaches_the_callback_of_submit():
    service = service_with()
    service.core.tiers[0].offer = lambda queries: queries[0].result.set_exception(KeyError("a bug"))

    async def talk():
        result = asyncio.get_running_loop().create_future()
        service.core.submit(items([0]), 10.0, result.set_result)
        return await result

    assert isinstance(service.during(talk()), KeyError)


def test_each_waiting_kind_of_query_and_busy_replicas_leave_no_spare_capacity():
    (tier,) = service_with(Cascade(tiers=(Tier(members=("large",)),))).core.tiers

    for ordinary, has_bulk, has_spare_replica in product([False, True], repeat=3):
        tier.queue = SimpleNamespace(ordinary=[0] * ordinary, has_bulk=has_bulk)
        tier._capacity = SimpleNamespace(has_spare_replica=has_spare_replica)
        assert tier.has_spare_capacity == ((ordinary, has_bulk, has_spare_replica) == (False, False, True))


def test_the_sample_and_the_audits_learn_the_number_of_routers():
    service = service_with()
    service.core.sample_answers = SimpleNamespace(routers=1)
    service.core.audits = mock.Mock()

    async def talk():
        service.core.set_router_count(3)

    service.during(talk())

    assert service.core.sample_answers.routers == 3
    assert service.core.audits.sampler.set_router_count.call_args.args[0] == 3
