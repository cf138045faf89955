"""The router while a voter is down: reduced cascades, probes, and degraded answers in place of rejections."""

import asyncio
from collections import Counter
from unittest import mock

import numpy as np
import pytest

from coe.cascade.evaluate import route
from coe.cascade.reduced import reduced_path
from coe.placement.simulator.virtual_clock import run_virtually
from coe.router.demand import DemandMeter
from coe.router.outages import MEMORY_S
from coe.router.queries import Overloaded, Unanswered
from coe.types import Cascade, Tier
from coe.types.outages import VoterOutage
from tests.support import factories
from tests.support.core_case import Service, fails, placement, running

TABLE = factories.table(n=600)
SLO_S = 0.5
UNANIMOUS = factories.cascade(rule="vote")
LARGE = Tier(members=("large",))
CASCADES = {
    "unanimous": UNANIMOUS,
    "staged": Cascade(tiers=(UNANIMOUS.tiers[0].model_copy(update={"dispatch": "staged"}), LARGE)),
    "pooled": Cascade(
        tiers=(
            Tier(members=("small",), rule="pool:1", threshold=0.8),
            Tier(members=("middle", "other"), rule="pool:0.7,0.4,0.5", threshold=0.9, carry=1),
            Tier(members=("large",), rule="pool:0.9,0.2,0.1,0.1", carry=2),
        )
    ),
}
VOTERS = ("small", "middle", "other")


async def hangs(_placement, _batch):
    await asyncio.sleep(3600)


def outages_of(cascade):
    return {
        voter: VoterOutage(without=(voter,), cascade=reduced_path(cascade, [voter], TABLE)[-3], escalated=0.3)
        for voter in VOTERS
    }


def service_of(cascade, outages=(), large_s=0.0, **options):
    """A service whose large model takes `large_s` per item, one batch at a time."""
    service = Service(cascade, TABLE)
    large = placement("large", 1 if large_s else 8).model_copy(update={"expected_busy_s": large_s or 0.001})
    placements = [*map(placement, VOTERS), large]
    service.core = service.core_of(cascade, placements, SLO_S, outages=list(outages), **options)

    replica = asyncio.Lock()

    async def busy(where, batch):
        async with replica:
            return await service.slow(large_s * len(batch))(where, batch)

    service.faults["large"] = busy
    return service


def send(service, events, rate_per_s=100, queries=600):
    """Send one query after another, and return each row's answer or error. `events` change the faults at some rows."""

    async def ask(row):
        await asyncio.sleep(row / rate_per_s)
        for member, fault in events.get(row, {}).items():
            service.faults[member] = fault or service.slow(0)
        try:
            return (await service.asked([row]))[0]
        except Overloaded as error:
            return error

    async def traffic():
        async with running(service.core):
            return await asyncio.gather(*map(ask, range(queries)))

    return run_virtually(traffic())


@pytest.mark.parametrize(("voter", "fault"), [("small", fails), ("middle", hangs), ("other", fails), ("small", hangs)])
@pytest.mark.parametrize("name", CASCADES)
def test_answers_are_those_of_the_cascade_that_they_name(name, voter, fault):
    cascade = CASCADES[name]
    outages = outages_of(cascade)
    service = service_of(cascade, outages.values())
    events = {50: {voter: fault}, 250: {voter: None}}

    answers = send(service, events)

    reduced = outages[voter].cascade
    served, offline = route(cascade, TABLE), route(reduced, TABLE)
    for row, answer in enumerate(answers):
        if answer.without:
            assert (answer.without, answer.degraded, answer.answer) == (voter, False, offline.answer[row])
            assert answer.tier == cascade.tier_of(reduced.tiers[offline.tier[row]].members[0])
        elif not 50 <= row < 250:
            assert (answer.degraded, answer.answer) == (False, served.answer[row])

    assert all(answer.without and answer.done_s - answer.arrival_s < 0.05 for answer in answers[160:250])
    assert not any(answer.without for answer in (*answers[:50], *answers[-20:]))


def test_a_voter_that_is_down_gets_few_calls_of_one_item():
    service = service_of(UNANIMOUS, outages_of(UNANIMOUS).values())
    send(service, {0: {"small": fails}})

    sizes = [size for member, size in service.batches if member == "small"]
    assert len(sizes) < 30
    assert set(sizes[4:]) == {1}


@pytest.mark.parametrize("name", ["unanimous", "staged"])
def test_the_demand_of_a_voter_that_is_down_is_counted_like_that_of_the_others(name):
    demand = mock.Mock(spec=DemandMeter)
    service = service_of(CASCADES[name], outages_of(CASCADES[name]).values(), demand=demand)
    send(service, {0: {"middle": fails}}, queries=60)

    requested = Counter(call.args[0] for call in demand.on_votes_requested.call_args_list)
    assert requested["middle"] == max(requested[voter] for voter in VOTERS) == 60


def test_a_lost_connection_to_the_only_replica_is_an_outage_at_once():
    """Ray Serve would queue further calls until the replacement has loaded."""
    errors = [ConnectionResetError()]

    async def is_killed(where, batch):
        if errors:
            raise errors.pop()
        await hangs(where, batch)

    service = service_of(UNANIMOUS, outages_of(UNANIMOUS).values())
    answers = send(service, {50: {"small": is_killed}}, queries=200)

    assert all(answer.without for answer in answers[51:])
    assert max(answer.done_s - answer.arrival_s for answer in answers) < 0.05


def test_one_failed_batch_is_no_outage():
    service = service_of(UNANIMOUS, outages_of(UNANIMOUS).values())
    answers = send(service, {50: {"small": fails}, 51: {"small": None}}, queries=100)

    assert service.failures
    assert not any(answer.without for answer in answers)


def test_an_outage_is_forgotten_without_traffic():
    service = service_of(UNANIMOUS, outages_of(UNANIMOUS).values())

    async def talk():
        service.faults["small"] = fails
        during = [(await service.asked([row]))[0] for row in range(5)]
        del service.faults["small"]
        await asyncio.sleep(MEMORY_S + 1)
        return during[-1], (await service.asked([5]))[0]

    during, later = service.during(talk())
    assert (during.without, later.without) == ("small", "")


def test_a_model_that_is_still_loading_has_no_outage():
    service = service_of(UNANIMOUS, outages_of(UNANIMOUS).values(), is_starting=lambda: True)
    assert not any(answer.without for answer in send(service, {0: {"small": fails}}, queries=50))


def test_two_absent_voters_have_no_reduced_cascade():
    service = service_of(UNANIMOUS, outages_of(UNANIMOUS).values())
    answers = send(service, {0: {"small": fails}, 20: {"other": fails}}, queries=100)

    assert {(answer.without, answer.tier) for answer in answers[30:]} == {("", 1)}


class TestLastTierSizedForTheEscalations:
    """The large model takes 25 of 50 queries a second. The voters disagree on about 13."""

    def outcomes(self, outages=(), **options):
        service = service_of(UNANIMOUS, outages, large_s=0.04, **options)
        return send(service, {50: {"small": fails}}, rate_per_s=50)[55:]

    def test_a_reduced_cascade_answers_all_in_time(self):
        answers = self.outcomes(outages_of(UNANIMOUS).values())

        assert not any(answer.degraded for answer in answers)
        assert np.mean([answer.done_s - answer.arrival_s <= SLO_S for answer in answers]) >= 0.99

    def test_an_old_plan_flags_the_excess_and_prefers_the_disagreements(self):
        answers = self.outcomes()

        others = TABLE.outputs(["middle", "other"]).answers[55:]
        agree = others[:, 0] == others[:, 1]
        is_flagged = np.array([answer.status == "fallback" for answer in answers])
        assert all(answer.degraded == (answer.status == "fallback") for answer in answers)
        assert 0.4 < is_flagged.mean() < 0.7
        assert is_flagged[~agree].mean() < 0.5 * is_flagged[agree].mean()
        assert all(answers[row].answer == others[row, 0] for row in np.flatnonzero(is_flagged & agree))

    def test_with_degraded_reject_the_excess_is_rejected(self):
        kinds = Counter(type(answer) for answer in self.outcomes(rejects_degraded=True))
        assert kinds[Overloaded] + kinds[Unanswered] > 200

    def test_an_overload_without_an_outage_is_still_rejected(self):
        service = service_of(UNANIMOUS, outages_of(UNANIMOUS).values(), large_s=0.04)
        answers = send(service, {}, rate_per_s=300)

        assert any(isinstance(answer, Overloaded) for answer in answers)
