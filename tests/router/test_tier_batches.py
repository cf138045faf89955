"""A tier's batches on a scripted clock: when they leave, which votes they hold, and what their end tells the tier."""

import asyncio
import math
from unittest import mock

import pytest

from coe.router import admission
from coe.router.demand import DemandMeter
from coe.router.voting import TierRule
from coe.types import ABSTAINED, MISSING_VOTE, Cascade, Tier
from coe.types.outages import VoterOutage
from coe.types.sizes import SizeCurve
from tests.router.scripted_case import (
    ABSTAINS,
    LARGE,
    LOST,
    ONE_TIER,
    START_S,
    THREE_TIERS,
    TWO_TIERS,
    ScriptedService,
    gate,
    now_s,
    query_about,
    sure,
    unsure,
)

VOTERS = ("small", "middle", "other")
VOTES = {"small": [unsure(0)], "middle": [unsure(1)], "large": [sure(2)]}
DOCUMENTS = {"item_length": lambda _item: 10_000, "mean_length": 100.0}


def singles(service, count, **options):
    return [service.request([row], **options) for row in range(count)]


def starts_of(service):
    """Return the start and the rows of each call."""
    return [(start_s, rows) for _, start_s, rows in service.calls]


# --- Forming batches --------------------------------------------------------------------------------------------------


def test_a_batch_waits_from_the_arrival_of_its_oldest_query():
    waits = []
    service = ScriptedService(ONE_TIER, VOTES, wait_s=0.25, on_batch_start=lambda *batch: waits.append(batch))

    service.run_together(
        service.request([0]), service.request([1], after_s=0.125), service.request([2], after_s=0.1875)
    )

    assert starts_of(service) == [(10.25, [0, 1, 2])]
    assert waits == [(0, [0.25, 0.125, 0.0625])]


def test_an_escalated_query_waits_again_from_its_escalation():
    service = ScriptedService(TWO_TIERS, VOTES, wait_s=0.25)

    service.ask(0)

    assert starts_of(service) == [(10.25, [0]), (10.625, [0])]


@pytest.mark.parametrize(("count", "rest"), [(4, []), (5, [(10.25, [4])]), (7, [(10.25, [4, 5, 6])])])
def test_a_full_batch_does_not_wait_but_the_rest_does(count, rest):
    service = ScriptedService(ONE_TIER, VOTES, wait_s=0.25)

    service.run_together(*singles(service, count))

    assert starts_of(service) == [(START_S, [0, 1, 2, 3]), *rest]


@pytest.mark.parametrize(("waiting", "start_s"), [(1, 10.5), (2, 10.125), (3, 10.125)])
def test_less_than_half_a_batch_waits_for_the_busy_replica(waiting, start_s):
    service = ScriptedService(ONE_TIER, VOTES, call_s={"large": 0.5})

    service.run_together(service.request([9]), *singles(service, waiting, after_s=0.125))

    assert starts_of(service) == [(START_S, [9]), (start_s, list(range(waiting)))]


def test_a_query_that_expires_in_the_queue_is_not_sent_and_frees_its_room():
    service = ScriptedService(ONE_TIER, VOTES, wait_s=0.25)
    (tier,) = service.core.tiers

    service.run_together(*singles(service, 2, timeout_s=0.125), service.request([2]))

    assert starts_of(service) == [(10.25, [2])]
    assert [answer.cause for answer in service.answers] == ["client_timeout", "client_timeout", ""]
    assert (tier.intake.held, tier.has_spare_capacity) == (0, True)


def test_queued_queries_expire_while_long_calls_block_the_tier():
    service = ScriptedService(ONE_TIER, VOTES, call_s={"large": 4.0}, waits_for_slow_calls=True)
    ordinary = service.request([8], after_s=0.125, timeout_s=0.25)
    bulk = service.request(range(9, 29), after_s=0.125, timeout_s=0.25)

    service.run_together(*singles(service, 8), ordinary, bulk)

    expired, slow = service.answers[:21], service.answers[21:]
    assert starts_of(service) == [(START_S, [0, 1, 2, 3]), (START_S, [4, 5, 6, 7])]
    assert {(answer.status, answer.done_s < 12) for answer in expired} == {("failed", True)}
    assert [(answer.status, answer.done_s) for answer in slow] == [("ok", 14)] * 8


def test_an_error_while_forming_a_batch_ends_the_router():
    service = ScriptedService(ONE_TIER, VOTES, on_batch_start=mock.Mock(side_effect=KeyError("a bug")))
    (tier,) = service.core.tiers

    async def talk():
        await asyncio.sleep(0.125)
        running = asyncio.ensure_future(tier.run())
        tier.offer([query_about(0)])
        await running

    with pytest.raises(KeyError, match="a bug"):
        service.run(talk())


# --- Limits -----------------------------------------------------------------------------------------------------------


def test_each_tier_takes_its_own_backlog_and_slo_from_the_plan():
    planned = ScriptedService(THREE_TIERS, {}, backlog_s=(0.5, 1.5, 2.5), slow_tiers={2: 8.0}).core.tiers
    unplanned = ScriptedService(THREE_TIERS, {}).core.tiers

    assert [(tier.admission.backlog_s, tier.slo_s) for tier in planned] == [(0.5, 1.0), (1.5, 1.0), (2.5, 8.0)]
    assert [tier.admission.backlog_s for tier in unplanned] == [0, 0, 0]


@pytest.mark.parametrize(("held", "arriving"), [(0, 12), (5, 7), (11, 1), (12, 0)])
def test_arriving_queries_count_toward_the_headroom_like_those_in_the_tier(held, arriving):
    (tier,) = ScriptedService(ONE_TIER, {}).core.tiers
    tier.admission.is_adapting = True
    admission.set_limit(tier.admission, 24)
    tier.intake.held = held

    assert (tier.has_headroom_after(arriving), tier.has_headroom_after(arriving + 1)) == (True, False)


@pytest.mark.parametrize(("held", "has_headroom"), [(12, True), (13, False)])
def test_a_tier_has_headroom_until_it_is_more_than_half_full(held, has_headroom):
    (tier,) = ScriptedService(ONE_TIER, {}).core.tiers
    tier.admission.is_adapting = True
    admission.set_limit(tier.admission, 24)
    tier.intake.held = held

    assert tier.has_headroom == has_headroom


@pytest.mark.parametrize(("dispatch", "in_flight"), [("parallel", 2), ("staged", 4)])
def test_a_staged_tier_has_batches_in_flight_for_each_of_its_models(dispatch, in_flight):
    """A router keeps two batches at each replica."""
    starts_s = []
    cascade = Cascade(tiers=(Tier(members=("small", "middle"), rule="vote", quorum=2, dispatch=dispatch), LARGE))
    service = ScriptedService(cascade, VOTES, latency_s=4.0, on_batch_start=lambda *_: starts_s.append(now_s()))

    service.run_together(*singles(service, 20))

    assert starts_s.count(START_S) == in_flight


@pytest.mark.parametrize(
    ("tier", "waits", "expected_s"),
    [(0, True, (2, 2, 2)), (1, True, (2, 2, 2)), (2, True, (5, 9, 10)), (2, False, (2, 2, 2))],
)
def test_only_the_last_tier_waits_for_slow_calls(tier, waits, expected_s):
    service = ScriptedService(THREE_TIERS, {}, waits_for_slow_calls=waits)
    queries = [mock.Mock(deadline_s=START_S + timeout_s) for timeout_s in (math.inf, 9, 90)]

    assert service.core.tiers[tier]._votes_due_s(queries, START_S) == [START_S + due_s for due_s in expected_s]


def test_each_remaining_tier_gets_an_equal_part_of_the_time_that_is_left():
    service = ScriptedService(THREE_TIERS, VOTES, call_s=dict.fromkeys(THREE_TIERS.members, 0.875))

    (error,) = service.ask(0, timeout_s=0.75)

    assert [start_s for start_s, _ in starts_of(service)] == pytest.approx([10, 10.25, 10.5], abs=0.01)
    assert (service.answers[0].done_s, error.cause) == (pytest.approx(10.75, abs=0.01), "client_timeout")


@pytest.mark.parametrize(
    ("count", "settings", "expected"),
    [
        (8, {}, [(4, False), (4, False)]),
        (9, {}, [(4, True), (4, False), (1, False)]),
        (
            9,
            {"planned": {"work_by_length": SizeCurve(sizes=(1, 9), work=(0.5, 0.5))}},
            [(2, True), (4, False), (1, False)],
        ),
    ],
)
def test_only_a_full_batch_with_queries_behind_it_shows_the_throughput(count, settings, expected):
    service = ScriptedService(ONE_TIER, VOTES, item_length=lambda _item: 5, **settings)

    with mock.patch.object(admission, "observe_throughput") as observe:
        service.run_together(*singles(service, count))

    assert [call.args[2:] for call in observe.call_args_list] == expected


def test_a_partial_batch_does_not_show_the_throughput_even_with_queries_behind_it():
    service = ScriptedService(ONE_TIER, VOTES)

    with mock.patch.object(admission, "observe_throughput") as observe:
        service.run_together(service.request([9]), *singles(service, 8, after_s=0.0625))

    assert observe.call_args_list[0].args[1:] == (10.125, 1, False)


def test_the_queue_length_counts_queued_and_deferred_queries():
    service = ScriptedService(ONE_TIER, VOTES)
    (tier,) = service.core.tiers
    tier.admission.is_adapting = True
    tier.admission.last_excess_s = START_S
    admission.set_limit(tier.admission, 6)

    async def offer():
        tier.offer([query_about(row) for row in range(9)])
        return len(tier.queue), tier.queue_length

    assert service.run(offer()) == (6, 9)


def test_the_limit_adapts_to_the_latency_of_the_oldest_query_without_its_deferral():
    service = ScriptedService(ONE_TIER, VOTES)

    async def talk():
        oldest, newest = query_about(0, deferred_s=0.75), query_about(1)
        oldest.arrival_s -= 3
        service.core.tiers[0].offer([oldest, newest])
        await newest.result

    with mock.patch.object(admission, "adapt_limit") as adapt:
        service.run(talk())

    assert adapt.call_args.args[1:] == (2, 3 + 0.125 - 0.75, 0)


# --- Bulk requests and audits -----------------------------------------------------------------------------------------


@pytest.mark.parametrize(("votes", "duration_s"), [([sure(0)], 0.125), ([LOST, sure(0)], math.inf)])
def test_a_bulk_turn_is_timed_unless_it_lost_a_vote(votes, duration_s):
    service = ScriptedService(ONE_TIER, {"large": votes}, planned={"expected_busy_s": 0.25 / 4})
    (tier,) = service.core.tiers

    with mock.patch.object(tier._turn_size, "on_batch_end") as on_batch_end:
        service.ask(*range(12))

    assert on_batch_end.call_args_list == [mock.call(4, 4.0, duration_s)] * 3
    assert tier.has_spare_capacity


@pytest.mark.parametrize(("call_s", "timeouts"), [(0.125, 0), (1.5, 1)])
def test_the_queue_learns_of_a_bulk_turn_that_timed_out(call_s, timeouts):
    service = ScriptedService(ONE_TIER, VOTES, call_s={"large": call_s}, **DOCUMENTS)

    with mock.patch.object(service.core.tiers[0].queue, "on_timeout") as on_timeout:
        service.ask(0)

    assert on_timeout.call_count == timeouts


@pytest.mark.parametrize(
    ("slo_s", "starts_s"),
    [(0.9, [10, 10.125, 10.25, 10.375]), (1.0, [10, 10, 10.125, 10.125]), (1.25, [10, 10, 10.125, 10.125])],
)
def test_a_bulk_batch_waits_at_a_busy_replica_only_if_both_fit_into_a_quarter_of_the_slo(slo_s, starts_s):
    service = ScriptedService(ONE_TIER, VOTES, latency_s=slo_s)

    service.ask(*range(16))

    assert [start_s for start_s, _ in starts_of(service)] == starts_s


@pytest.mark.parametrize(("reach", "is_bulk"), [((), False), ((1.0, 0.5), False), ((1.0, 0.625), True)])
def test_the_first_escalation_of_a_request_is_bulk_if_the_plan_expects_many_more(reach, is_bulk):
    """A tier answers 8 queries in a quarter of the SLO."""
    listener = mock.Mock()
    votes = VOTES | {"small": [unsure(0)] + 15 * [sure(0)]}

    ScriptedService(TWO_TIERS, votes, reach=reach, listener=listener).ask(*range(16))

    (escalated,) = listener.on_escalation.call_args.args[1]
    assert (escalated.flow is not None) == is_bulk


@pytest.mark.parametrize("has_large_items", [False, True])
@pytest.mark.parametrize("has_bulk", [False, True])
def test_a_batch_of_audits_must_fit_into_a_turn_only_if_it_is_large_or_beside_bulk_requests(has_large_items, has_bulk):
    service = ScriptedService(ONE_TIER, VOTES, **DOCUMENTS)
    (tier,) = service.core.tiers

    async def talk():
        if has_bulk:
            tier.offer([query_about(0, length=10_000)])
        return [tier.fits_audit_batch(4, work, has_large_items=has_large_items) for work in (4.0, 400.0)]

    assert service.run(talk()) == [True, not (has_large_items or has_bulk)]


def test_audits_wait_for_an_idle_replica():
    service = ScriptedService(ONE_TIER, VOTES)

    async def audit():
        await asyncio.sleep(0.0625)
        await service.core.tiers[0].audit([query_about(1)])

    service.run_together(service.request([0]), audit())

    assert starts_of(service) == [(START_S, [0]), (10.125, [1])]


@pytest.mark.parametrize(("batches", "start_s"), [(1, 10.0625), (2, 10.125), (3, 10.125)])
def test_audits_wait_while_there_are_at_least_as_many_batches_as_replicas(batches, start_s):
    service = ScriptedService(ONE_TIER, VOTES, planned={"replicas": 2})

    async def audit():
        await asyncio.sleep(0.0625)
        await service.core.tiers[0].audit([query_about(99)])

    service.run_together(*singles(service, 4 * batches), audit())

    assert starts_of(service)[batches:] == [(start_s, [99])]


def test_the_queries_of_a_bulk_request_that_expire_before_their_turn_fail_without_a_call():
    service = ScriptedService(ONE_TIER, VOTES)
    bulk = service.request(range(8, 28), after_s=0.0625, timeout_s=0.03125)

    errors, *_ = service.run_together(bulk, *singles(service, 8))

    assert [error.cause for error in errors] == ["client_timeout"] * 20
    assert starts_of(service) == [(START_S, [0, 1, 2, 3]), (START_S, [4, 5, 6, 7])]


def test_an_internal_error_reaches_the_audit_and_frees_its_slot():
    service = ScriptedService(ONE_TIER, VOTES)
    (tier,) = service.core.tiers

    async def audit():
        query = query_about(0)
        query.result.cancel()
        await tier.audit([query])

    with mock.patch.object(TierRule, "decide", side_effect=KeyError("a bug")), pytest.raises(KeyError, match="a bug"):
        service.run(audit())

    assert (tier.has_spare_capacity, tier.has_waiting_audits) == (True, False)


# --- Votes ------------------------------------------------------------------------------------------------------------


def test_a_carried_vote_keeps_its_class_and_probabilities_or_stays_lost():
    cascade = Cascade(tiers=(gate("small"), Tier(members=("middle", "large"), carry=1)))
    votes = {"small": [unsure(0), unsure(2), LOST, ABSTAINS], "middle": [sure(0)], "large": [unsure(2)]}

    answers = ScriptedService(cascade, votes).ask(0, 1, 2, 3)

    batch = answers.deciding_votes[0]
    assert batch.answers.tolist() == [[0, 2, 0], [0, 2, 2], [0, 2, MISSING_VOTE], [0, 2, ABSTAINED]]
    assert batch.probs[:, 2].tolist() == [[0.5, 0.25, 0.25], [0.25, 0.25, 0.5], [0, 0, 0], [0, 0, 0]]
    assert [answer.degraded for answer in answers] == [False, False, True, False]
    assert [answer.votes.partition("|")[2] for answer in answers] == ["0:88,2:50"] * 4


@pytest.mark.parametrize(("dispatch", "carried", "escalated_s"), [("staged", ABSTAINED, 10.25), ("parallel", 2, 10.5)])
def test_a_staged_tier_carries_only_the_votes_that_it_needed(dispatch, carried, escalated_s):
    first = Tier(members=VOTERS, rule="vote", quorum=3, dispatch=dispatch)
    cascade = Cascade(tiers=(first, Tier(members=("large",), rule="pool:1,0.1,0.1,0.1", carry=1)))
    service = ScriptedService(cascade, VOTES | {"other": [unsure(2)]}, call_s={"other": 0.5})

    answers = service.ask(0)

    assert answers.deciding_votes[0].answers.tolist() == [[2, 0, 1, carried]]
    assert service.calls[-1] == ("large", escalated_s, [0])
    assert not answers[0].degraded


@pytest.mark.parametrize("position", [0, 1, 2, 3])
@pytest.mark.parametrize(("carry", "wait_s"), [(0, 0.125), (1, 0.5)])
def test_an_escalation_waits_for_a_slow_vote_only_if_a_later_tier_carries_it(position, carry, wait_s):
    gates = [gate(f"gate-{number}") for number in range(position)]
    voting = Tier(members=VOTERS, rule="vote", quorum=3)
    cascade = Cascade(tiers=(*gates, voting, Tier(members=("large",), carry=carry)))
    votes = dict.fromkeys(cascade.members, (unsure(0),)) | VOTES
    service = ScriptedService(cascade, votes, call_s={"other": 0.5})

    service.ask(0)

    assert service.calls[-1] == ("large", START_S + position * 0.125 + wait_s, [0])


def test_a_tier_that_only_receives_carried_votes_escalates_without_its_slow_vote():
    voting = Tier(members=VOTERS, rule="vote", quorum=4, carry=1)
    votes = VOTES | {"first": [unsure(0)], "other": [unsure(0)]}
    service = ScriptedService(Cascade(tiers=(gate("first"), voting, LARGE)), votes, call_s={"other": 0.5})

    service.ask(0)

    assert service.calls[-1] == ("large", 10.25, [0])


def test_a_staged_tier_asks_one_model_after_another_about_the_undecided_queries():
    cascade = Cascade(tiers=(Tier(members=VOTERS, rule="vote", quorum=2, dispatch="staged"), LARGE))
    service = ScriptedService(cascade, {"small": [sure(0)], "middle": [sure(0), sure(1)], "other": [sure(1)]})

    answers = service.ask(0, 1)

    assert service.calls == [("small", 10, [0, 1]), ("middle", 10.125, [0, 1]), ("other", 10.25, [1])]
    assert [(answer.answer, answer.votes) for answer in answers] == [(0, "0:88,0:88,?"), (1, "0:88,1:88,1:88")]


def test_only_the_query_whose_vote_was_lost_is_degraded_and_names_that_model():
    cascade = Cascade(tiers=(Tier(members=VOTERS, rule="vote", quorum=2), LARGE))
    votes = {"small": [sure(1), sure(1), LOST], "middle": [sure(1), LOST, sure(1)], "other": [sure(1)]}

    answers = ScriptedService(cascade, votes, call_s={"other": 0.25}).ask(0, 1, 2)

    assert [(answer.degraded, answer.cause, answer.done_s) for answer in answers] == [
        (False, "", 10.125),
        (True, "model_failed:middle", 10.25),
        (True, "model_failed:small", 10.25),
    ]


def test_an_escalated_query_is_in_doubt_only_if_its_lost_vote_could_have_kept_it():
    listener = mock.Mock()
    cascade = Cascade(tiers=(Tier(members=VOTERS, rule="vote", quorum=3), LARGE))
    votes = VOTES | {"middle": [sure(0), sure(1), sure(1)], "other": [LOST, LOST, sure(1)]}

    ScriptedService(cascade, votes, listener=listener).ask(0, 1, 2)

    escalated = listener.on_escalation.call_args.args[1]
    assert [(query.lacks_vote, query.is_in_doubt) for query in escalated] == [
        (True, True),
        (True, False),
        (False, False),
    ]


def test_a_deadline_decides_only_its_own_query_of_a_batch():
    service = ScriptedService(ONE_TIER, VOTES, call_s={"large": 0.5})

    service.run_together(service.request([0]), service.request([1], timeout_s=0.25), service.request([2]))

    outcomes = [(answer.query_id, answer.status, answer.cause) for answer in service.answers]
    assert outcomes == [("q1", "failed", "client_timeout"), ("q0", "ok", ""), ("q2", "ok", "")]


@pytest.mark.parametrize(("timeout_s", "cause"), [(2.0, "client_timeout"), (math.inf, "model_slow:other")])
def test_a_vote_that_is_overdue_is_blamed_on_the_client_only_if_it_has_set_a_deadline(timeout_s, cause):
    cascade = Cascade(tiers=(Tier(members=VOTERS, dispatch="staged"),))
    call_s = dict.fromkeys(VOTERS, 0.75)
    service = ScriptedService(cascade, VOTES | {"other": [sure(1)]}, call_s, planned={"expected_busy_s": 0.75 / 4})

    (answer,) = service.ask(0, timeout_s=timeout_s)

    assert (answer.done_s, answer.voted, answer.cause) == (pytest.approx(12, abs=0.01), 2, cause)


@pytest.mark.parametrize("dispatch", ["parallel", "staged"])
@pytest.mark.parametrize("reduced_row", [0, 1, 2])
def test_each_query_of_a_batch_follows_its_own_cascade_when_an_outage_begins(dispatch, reduced_row):
    def cascade_of(*members):
        voting = Tier(members=members, rule="vote", quorum=len(members), dispatch=dispatch)
        return Cascade(tiers=(gate("first"), voting, LARGE))

    outage = VoterOutage(without=("other",), cascade=cascade_of("small", "middle"), escalated=0.3)
    votes = {"small": [sure(1)], "middle": [sure(1)], "other": [sure(0)], "large": [sure(2)]}
    service = ScriptedService(cascade_of(*VOTERS), votes, outages=[outage])

    async def talk():
        queries = [query_about(row, outage=outage if row == reduced_row else None) for row in range(3)]
        service.core.tiers[1].offer(queries)
        return [await query.result for query in queries]

    outcomes = [(answer.answer, answer.without, answer.degraded) for answer in service.run(talk())]

    assert outcomes == [(1, "other", False) if row == reduced_row else (2, "", False) for row in range(3)]


@pytest.mark.parametrize("reduced_row", [0, 1])
def test_a_voter_is_called_if_any_query_of_the_batch_still_follows_the_full_cascade(reduced_row):
    def cascade_of(*members):
        return Cascade(tiers=(gate("first"), Tier(members=members, rule="vote", quorum=len(members)), LARGE))

    outage = VoterOutage(without=("other",), cascade=cascade_of("small", "middle"), escalated=0.3)
    service = ScriptedService(cascade_of(*VOTERS), VOTES | dict.fromkeys(VOTERS, (sure(1),)), outages=[outage])

    async def talk():
        queries = [query_about(row, outage=outage if row == reduced_row else None) for row in range(2)]
        service.core.tiers[1].offer(queries)
        return [await query.result for query in queries]

    outcomes = [(answer.tier, answer.agreed) for answer in service.run(talk())]

    assert outcomes == [(1, 2) if row == reduced_row else (1, 3) for row in range(2)]


@pytest.mark.parametrize(("settings", "probes"), [({}, [("small", START_S, [0])]), (DOCUMENTS, [])])
def test_a_voter_that_is_down_is_probed_with_the_first_item_unless_that_is_large(settings, probes):
    outage = VoterOutage(without=("small",), cascade=ONE_TIER, escalated=1.0)
    service = ScriptedService(TWO_TIERS, VOTES, outages=[outage], **settings)
    service.core.outages.on_failure(["small"], START_S, is_conclusive=True)

    answers = service.ask(0, 1)

    assert [call for call in service.calls if call[0] == "small"] == probes
    assert [(answer.answer, answer.without, answer.votes) for answer in answers] == [(2, "small", "!>0|2:88")] * 2


def test_each_voter_is_called_and_counted_once_while_one_of_them_is_down():
    def cascade_of(*members):
        return Cascade(tiers=(Tier(members=members, rule="vote", quorum=len(members)), LARGE))

    demand = mock.Mock(spec=DemandMeter)
    outage = VoterOutage(without=("middle",), cascade=cascade_of("small", "other"), escalated=0.3)
    service = ScriptedService(cascade_of(*VOTERS), dict.fromkeys(VOTERS, (sure(1),)), outages=[outage], demand=demand)
    service.core.outages.on_failure(["middle"], START_S, is_conclusive=True)

    service.ask(0, 1)

    assert sorted(service.calls) == [("middle", START_S, [0]), ("other", START_S, [0, 1]), ("small", START_S, [0, 1])]
    assert sorted(call.args for call in demand.on_votes_requested.call_args_list) == [
        (member, 2, 2.0) for member in sorted(VOTERS)
    ]


def test_a_tier_without_voters_escalates_at_once_although_the_next_would_carry_its_votes():
    cascade = Cascade(tiers=(gate("small"), Tier(members=("large",), carry=1)))
    outage = VoterOutage(without=("small",), cascade=ONE_TIER, escalated=1.0)
    service = ScriptedService(cascade, VOTES, outages=[outage])
    service.core.outages.on_failure(["small"], START_S, is_conclusive=True)

    (answer,) = service.ask(0)

    assert (answer.answer, answer.without, answer.degraded, answer.done_s) == (2, "small", False, 10.125)


def test_a_query_keeps_its_cascade_if_a_voter_goes_down_after_its_first_tier():
    outage = VoterOutage(without=("middle",), cascade=TWO_TIERS, escalated=0.5)
    service = ScriptedService(THREE_TIERS, VOTES | {"middle": [sure(1)]}, outages=[outage])

    async def fail():
        await asyncio.sleep(0.0625)
        service.core.outages.on_failure(["middle"], now_s(), is_conclusive=True)

    (answer,), _ = service.run_together(service.request([0]), fail())

    assert (answer.tier, answer.answer, answer.without) == (1, 1, "")
