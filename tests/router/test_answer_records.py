"""What the client and the ledger learn about a query, for each way in which it can end."""

import asyncio
from unittest import mock

import pytest

from coe.router.context import QueryListener
from coe.router.demand import DemandMeter
from coe.router.queries import CLIENT_IS_GONE, CostTracker, LoadTestItems, Overloaded, TooMuchWork, Unanswered
from coe.router.recall_audits import RecallAudits
from coe.types import ABSTAINED, MISSING_VOTE, Audits, Cascade, Tier
from coe.types.causes import MODEL_FAILED, MODEL_HUNG, MODEL_MISSING, MODEL_SLOW
from coe.types.records import Answer, Audit, BatchRun
from tests.router.scripted_case import (
    ABSTAINS,
    CLASSES,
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
from tests.support.core_case import items, until_idle

VOTERS = ("small", "middle", "other")
ESCALATING = {"small": [unsure(0)], "middle": [unsure(1)], "large": [sure(2)]}


def without_answer(query_id, done_s, status, **fields):
    return Answer(query_id, START_S, done_s, -1, MISSING_VOTE, 0.0, True, status, **fields)


def tightened(votes, cascade=THREE_TIERS, **settings):
    """Return a service that withholds every answer of the first tier."""
    service = ScriptedService(cascade, votes, **settings)
    service.core.audits = mock.Mock(withholds=lambda _query, answer: answer.tier == 0)
    return service


# --- Answers ----------------------------------------------------------------------------------------------------------


def test_an_answer_has_the_class_the_score_and_the_time_of_the_tier_that_gave_it():
    service = ScriptedService(THREE_TIERS, {"small": [sure(0), unsure(0)], "middle": [sure(1)], "large": [sure(2)]})

    answers = service.ask(0, 1)

    assert answers == service.answers
    assert answers == [
        Answer("q0", START_S, 10.125, 0, 0, 0.875, False, agreed=1, voted=1, votes="0:88"),
        Answer("q1", START_S, 10.25, 1, 1, 0.875, False, agreed=1, voted=1, votes="0:50>0.5|1:88"),
    ]


@pytest.mark.parametrize(
    ("votes", "expected"),
    [
        ([sure(0), sure(0), sure(0), sure(0), sure(1)], (0, 4, 5, False)),
        ([sure(1), sure(1), sure(2), LOST, ABSTAINS], (1, 2, 3, True)),
        ([sure(2), sure(2), LOST, LOST, ABSTAINS], (2, 2, 2, True)),
        ([sure(2), ABSTAINS, ABSTAINS, ABSTAINS, ABSTAINS], (2, 1, 1, False)),
    ],
)
def test_only_models_that_named_a_class_have_voted(votes, expected):
    members = (*VOTERS, "large", "huge")
    by_member = {member: [vote, sure(0)] for member, vote in zip(members, votes, strict=True)}
    service = ScriptedService(Cascade(tiers=(Tier(members=members),)), by_member)

    answer, _ = service.ask(0, 1)

    assert (answer.answer, answer.agreed, answer.voted, answer.degraded) == expected


@pytest.mark.parametrize(("call_s", "cause"), [(0.25, ""), (0.5, ""), (0.625, "late:router_stalled")])
def test_an_answer_is_late_only_after_the_slo(call_s, cause):
    service = ScriptedService(TWO_TIERS, ESCALATING, call_s={"small": 0.5, "large": call_s})
    service.core.diagnosis.on_timer(START_S, delay_s=5.0)

    (answer,) = service.ask(0)

    assert (answer.done_s, answer.degraded, answer.cause) == (10.5 + call_s, False, cause)


def test_a_late_answer_has_no_cause_if_nothing_is_at_fault():
    call_s = {"small": 0.75, "large": 0.75}
    service = ScriptedService(TWO_TIERS, ESCALATING, call_s, planned={"expected_busy_s": 0.75 / 4})

    (answer,) = service.ask(0)

    assert (answer.done_s, answer.cause) == (11.5, "")


def test_a_late_answer_names_the_model_whose_vote_was_lost_on_its_way():
    votes = {"small": [LOST, sure(0)], "large": [sure(2)]}
    service = ScriptedService(TWO_TIERS, votes, {"small": 0.75, "large": 0.75}, planned={"expected_busy_s": 0.75 / 4})

    answer, _ = service.ask(0, 1)

    assert (answer.degraded, answer.cause) == (False, "late:model_failed:small")


def test_the_client_is_told_the_cost_so_far_which_a_call_in_flight_does_not_change():
    cascade = Cascade(tiers=(Tier(members=VOTERS, rule="vote", quorum=2), LARGE))
    costs = CostTracker({f"{member}@t4-node": 8.0 for member in cascade.members})
    service = ScriptedService(cascade, dict.fromkeys(VOTERS, (sure(1),)), call_s={"other": 0.5}, costs=costs)

    async def talk():
        answers = await service.request([0])
        await until_idle(service.core)
        return answers

    (spent,) = service.run(talk()).spent

    assert (spent.usd, spent.calls_in_flight) == (2 * 0.125 * 8, 1)


def test_a_router_that_tracks_no_costs_reports_none():
    assert ScriptedService(ONE_TIER, ESCALATING).ask(0).spent == ()


# --- Fallbacks and failures -------------------------------------------------------------------------------------------


@pytest.mark.parametrize("label", [0, 1, 2])
def test_a_fallback_is_the_latest_answer_with_its_votes_and_the_time_of_its_delivery(label):
    votes = {"small": [unsure(1)], "middle": [unsure(label)], "large": [LOST, sure(0)]}
    service = ScriptedService(THREE_TIERS, votes)

    answers = service.ask(0, 1)

    text = f"1:50>0.5|{label}:50>0.5|!"
    assert answers[0] == Answer(
        "q0", START_S, 10.375, 1, label, 0.5, True, "fallback", 1, 1, text, "", "model_failed:large"
    )
    assert [votes.voters for votes in answers.deciding_votes] == [("middle",), ("large",)]


@pytest.mark.parametrize(("middle", "expected"), [(LOST, (0, 1)), (ABSTAINS, (1, ABSTAINED))])
def test_an_abstention_replaces_an_earlier_fallback_but_a_lost_vote_does_not(middle, expected):
    votes = {"small": [unsure(1)], "middle": [middle, unsure(0)], "large": [LOST, sure(0)]}

    answer, _ = ScriptedService(THREE_TIERS, votes).ask(0, 1)

    assert (answer.tier, answer.answer, answer.status) == (*expected, "fallback")


def test_a_query_without_any_vote_fails_with_the_cause_of_the_last_loss():
    service = ScriptedService(TWO_TIERS, {"small": [LOST, unsure(0)], "large": [LOST, sure(0)]})

    error, _ = service.ask(0, 1)

    assert (type(error), error.args, error.cause) == (Unanswered, ("q0",), "model_failed:large")
    assert service.answers[0]._replace(votes="") == without_answer("q0", 10.25, "failed", cause="model_failed:large")


def test_a_last_tier_that_answers_nothing_although_all_have_voted_blames_its_first_model():
    cascade = Cascade(tiers=(gate("small"), gate("middle"), Tier(members=("large", "other"))))
    service = ScriptedService(cascade, {})

    async def talk():
        return service.core._cause_of_loss(query_about(0))

    assert service.run(talk()) == "model_failed:large"


@pytest.mark.parametrize("rejects_degraded", [False, True])
def test_a_degraded_answer_is_withheld_only_if_the_lost_vote_could_have_changed_it(rejects_degraded):
    votes = {
        "small": [sure(1), sure(1), sure(1), sure(1)],
        "middle": [sure(1), unsure(2), unsure(2), LOST],
        "other": [LOST, LOST, unsure(0), LOST],
    }
    service = ScriptedService(Cascade(tiers=(Tier(members=VOTERS),)), votes, rejects_degraded=rejects_degraded)

    service.ask(0, 1, 2, 3)

    in_doubt = "failed" if rejects_degraded else "ok"
    assert [answer.status for answer in sorted(service.answers)] == ["ok", in_doubt, "ok", in_doubt]


@pytest.mark.parametrize(("last_tier_s", "expected_s"), [(None, 1.0), (0.25, 1.0), (3.0, 3.0)])
def test_a_withheld_degraded_answer_is_worth_a_retry_after_a_second_or_the_last_tiers_probe(last_tier_s, expected_s):
    service = ScriptedService(THREE_TIERS, ESCALATING | {"large": [LOST, sure(0)]}, rejects_degraded=True)
    for tier, retry_in_s in zip(service.core.tiers, (7.0, 8.0, last_tier_s), strict=True):
        tier.retry_in_s = mock.Mock(return_value=retry_in_s)

    assert service.ask(0, 1).retry_after_s == expected_s


# --- Rejections -------------------------------------------------------------------------------------------------------


def test_a_query_that_is_rejected_at_the_entrance_ends_when_it_arrives():
    service = ScriptedService(TWO_TIERS, ESCALATING)
    service.core.tiers[0].offer = list

    with pytest.raises(Overloaded):
        service.ask(0)

    assert service.answers == [without_answer("q0", START_S, "refused", cause="queue_full:1")]


@pytest.mark.parametrize("rejected", [1, 2])
def test_a_request_keeps_the_answers_that_a_full_tier_leaves_it(rejected):
    demand = mock.Mock(spec=DemandMeter)
    service = ScriptedService(THREE_TIERS, ESCALATING, demand=demand)
    last_tier = service.core.tiers[2]
    offer = last_tier.offer
    last_tier.offer = lambda queries: offer(queries[rejected:]) + queries[:rejected]
    last_tier.intake.retry_after_s = lambda _query: 4.0

    answers = service.ask(0, 1, 2)

    assert [(type(answer), answer.cause) for answer in answers[:rejected]] == [(Unanswered, "queue_full:3")] * rejected
    assert [answer.answer for answer in answers[rejected:]] == [2] * (3 - rejected)
    assert answers.retry_after_s == 4
    assert service.answers[0] == without_answer("q0", 10.25, "refused", votes="0:50>0.5|1:50>0.5", cause="queue_full:3")
    assert demand.on_arrival.call_args_list == [mock.call(3)]
    assert demand.on_shed.call_args_list == [mock.call(2, rejected)]


def test_a_large_request_without_any_answer_is_rejected_as_a_whole():
    service = ScriptedService(TWO_TIERS, ESCALATING, planned={"batch_size": 512})
    service.core.tiers[1].offer = list

    with pytest.raises(Overloaded):
        service.ask(*range(300))


@pytest.mark.parametrize(
    ("fault", "status"),
    [(MODEL_HUNG, "fallback"), (MODEL_MISSING, "fallback"), (MODEL_SLOW, "refused"), (MODEL_FAILED, "refused")],
)
def test_a_full_tier_gives_a_fallback_only_if_its_model_is_down(fault, status):
    service = ScriptedService(TWO_TIERS, ESCALATING)
    service.core.tiers[1].offer = list
    service.core.diagnosis.models["large"].ailment = lambda *_: fault

    service.run_together(service.request([0]))

    assert [(answer.status, answer.cause) for answer in service.answers] == [(status, f"{fault}:large")]


def test_a_full_tier_rejects_a_query_that_lost_its_only_vote():
    service = ScriptedService(TWO_TIERS, {"small": [LOST, sure(0)]})
    service.core.tiers[1].offer = list

    service.ask(0, 1)

    assert {answer.query_id: answer.status for answer in service.answers} == {"q0": "refused", "q1": "ok"}


def test_an_image_must_be_decoded_within_the_slo_although_later_tiers_are_exempt():
    service = ScriptedService(THREE_TIERS, ESCALATING, slow_tiers={1: 8.0, 2: 8.0}, decoding_s=lambda _item: 1.5)

    with pytest.raises(TooMuchWork, match="SLO of 1 s"):
        service.ask(0)

    assert service.calls == []


# --- Clients that leave -----------------------------------------------------------------------------------------------


def test_the_answer_to_a_closed_connection_is_lost_but_its_call_is_billed():
    service = ScriptedService(ONE_TIER, ESCALATING)

    async def talk():
        CLIENT_IS_GONE.set(lambda: now_s() > START_S)
        await service.request([0])

    service.run(talk())

    assert service.answers == [without_answer("q0", 10.125, "failed", votes="2:88", cause="client_gone")]
    assert [record.busy_s for record in service.records if isinstance(record, BatchRun)] == [0.125]


def test_a_canceled_request_loses_all_its_open_queries():
    service = ScriptedService(TWO_TIERS, ESCALATING | {"small": [unsure(0), sure(0), unsure(0)]})

    async def talk():
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(service.request([0, 1, 2]), 0.2)
        await until_idle(service.core)

    service.run(talk())

    outcomes = {answer.query_id: (answer.status, answer.cause) for answer in service.answers}
    assert outcomes == {"q0": ("failed", "client_gone"), "q1": ("ok", ""), "q2": ("failed", "client_gone")}


def test_a_canceled_request_leaves_no_unread_error_for_asyncio_to_log():
    listener = mock.Mock(spec=QueryListener)
    service = ScriptedService(TWO_TIERS, ESCALATING, listener=listener)
    offer = service.core.tiers[1].offer
    service.core.tiers[1].offer = lambda queries: offer(queries[:1]) + queries[1:]
    log = mock.Mock()

    async def talk():
        asyncio.get_running_loop().set_exception_handler(log)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(service.request([0, 1]), 0.2)

        _, rejected = listener.on_arrival.call_args.args[0]
        rejected.result.__del__()  # A future logs its unread error when it is collected.

    service.run(talk())

    assert service.answers[0].status == "refused"
    log.assert_not_called()


@pytest.mark.parametrize(
    ("timeout_s", "is_gone", "fault", "cause"),
    [
        (0.5, False, "", "client_timeout"),
        (1.0, False, "", "queue_full:1"),
        (2.0, False, "", "queue_full:1"),
        (10.5, False, "", "queue_full:1"),
        (0.5, True, "", "client_gone"),
        (2.0, True, "", "client_gone"),
        (0.5, True, MODEL_HUNG, "model_hung:large"),
        (0.5, True, "router_stalled", "router_stalled"),
    ],
)
def test_a_client_is_blamed_for_a_deadline_only_if_the_service_has_no_fault(timeout_s, is_gone, fault, cause):
    service = ScriptedService(ONE_TIER, {})
    if fault == MODEL_HUNG:
        service.core.diagnosis.models["large"].on_fault(START_S, fault)
    elif fault:
        service.core.diagnosis.on_timer(START_S, delay_s=5.0)

    async def expire():
        query = query_about(0, deadline_s=START_S + timeout_s, client_is_gone=lambda: is_gone)
        service.core.on_deadline(0, query)
        return query.result.exception()

    assert service.run(expire()).cause == cause


# --- Answers that `tighten` withholds ---------------------------------------------------------------------------------


def test_a_withheld_answer_is_marked_as_overruled_and_waits_from_its_decision():
    waits = []
    service = tightened({"small": [sure(0)], "large": [sure(2)]}, on_batch_start=lambda *batch: waits.append(batch))

    (answer,) = service.ask(0)

    assert (answer.tier, answer.answer, answer.votes) == (2, 2, "0:88*0.875||2:88")
    assert waits == [(0, [0.0]), (2, [0.0])]


def test_a_withheld_answer_of_a_later_tier_leaves_the_earlier_escalation_as_it_was():
    service = ScriptedService(THREE_TIERS, ESCALATING | {"middle": [sure(1)]})
    service.core.audits = mock.Mock(withholds=lambda _query, answer: answer.tier == 1)

    (answer,) = service.ask(0)

    assert answer.votes == "0:50>0.5|1:88*0.875|2:88"


def test_the_last_tier_decides_a_withheld_query_without_the_carried_votes():
    cascade = Cascade(tiers=(gate("small"), Tier(members=("large",), rule="pool:0.5,0.5", carry=1)))
    service = tightened({"small": [sure(0)], "large": [unsure(2)]}, cascade)

    (answer,) = service.ask(0)

    assert (answer.answer, answer.voted, answer.degraded) == (2, 1, False)


@pytest.mark.parametrize(("obstacle", "cause"), [("down", "model_missing:large"), ("full", "queue_full:2")])
def test_a_withheld_answer_that_is_given_after_all_names_the_obstacle(obstacle, cause):
    service = tightened({"small": [sure(1)]}, Cascade(tiers=(gate("small"), Tier(members=("large", "other")))))
    last_tier = service.core.tiers[1]
    if obstacle == "down":
        last_tier.is_unresponsive = lambda: True
        service.core.diagnosis.models["large"].on_fault(START_S, MODEL_MISSING)
    else:
        last_tier.offer = list

    answers = service.ask(0)

    assert [(answer.answer, answer.status, answer.cause) for answer in answers] == [(1, "fallback", cause)]
    assert answers.deciding_votes[0].voters == ("small",)


def test_a_withheld_answer_is_a_fallback_if_the_last_tier_sheds_its_query_later():
    service = tightened({"small": [sure(1)]})
    deferred = []
    service.core.tiers[2].offer = deferred.extend

    async def shed():
        await asyncio.sleep(0.5)
        service.core.on_shed(2, deferred)

    (answer,), _ = service.run_together(service.request([0]), shed())

    assert (answer.answer, answer.status, answer.done_s) == (1, "fallback", 10.5)


# --- Observers --------------------------------------------------------------------------------------------------------


def events_of(listener):
    """Return a listener's calls, with the IDs of queries in their place."""

    def describe(value):
        return [query.query_id for query in value] if isinstance(value, list) else getattr(value, "query_id", value)

    return [(name, *map(describe, arguments)) for name, arguments, _ in listener.method_calls]


@pytest.mark.parametrize("admitted", [0, 1, 2])
def test_a_listener_sees_only_admitted_queries_escalate_but_all_finish(admitted):
    listener = mock.Mock(spec=QueryListener)
    service = ScriptedService(THREE_TIERS, ESCALATING, listener=listener)
    offer = service.core.tiers[2].offer
    service.core.tiers[2].offer = lambda queries: offer(queries[:admitted]) + queries[admitted:]

    service.run_together(service.request([0, 1]))

    both = ["q0", "q1"]
    last_tier = [("on_escalation", 1, both[:admitted]), ("on_batch", 2, both[:admitted])] if admitted else []
    assert events_of(listener) == [
        ("on_arrival", both),
        ("on_batch", 0, both),
        ("on_escalation", 0, both),
        ("on_batch", 1, both),
        *[("on_finish", query_id, query_id) for query_id in both[admitted:]],
        *last_tier,
        *[("on_finish", query_id, query_id) for query_id in both[:admitted]],
    ]


def test_a_listener_sees_a_withheld_query_move_to_the_last_tier():
    listener = mock.Mock(spec=QueryListener)

    tightened({"small": [sure(0)], "large": [sure(2)]}, listener=listener).ask(0)

    assert events_of(listener)[2:4] == [("on_withheld", "q0", 2), ("on_batch", 2, ["q0"])]


def test_test_traffic_is_counted_once_in_each_of_three_tiers():
    counts = []
    votes = ESCALATING | {"small": [sure(0), unsure(0), unsure(0)], "middle": [sure(1), sure(1), unsure(1)]}
    service = ScriptedService(THREE_TIERS, votes, on_test_queries=lambda *count: counts.append(count))

    service.run(service.core.predict(LoadTestItems(items([0, 1, 2]))))

    assert counts == [(0, 3), (1, 2), (2, 1)]


def test_only_the_first_tiers_decision_is_reported_as_the_first():
    labels = []
    service = ScriptedService(
        THREE_TIERS, ESCALATING, on_first_decision=lambda _queries, decision: labels.extend(decision.answer)
    )

    service.ask(0)

    assert labels == [0]


def test_the_samples_own_queries_are_not_recorded_as_answers():
    service = ScriptedService(ONE_TIER, ESCALATING)
    service.core.sample_answers = mock.Mock(on_decision=lambda _tier, queries: queries[0].query_id == "q0")

    async def talk():
        await service.core.tiers[0].audit([query_about(0)])
        await service.request([1])

    service.run(talk())

    assert [answer.query_id for answer in service.answers] == ["q1"]


@pytest.mark.parametrize(
    ("vote", "label", "outcome"), [(sure(0), 0, "same"), (sure(2), 2, "differs"), (LOST, MISSING_VOTE, "failed")]
)
def test_an_audit_asks_only_the_last_tier_and_is_no_second_answer(vote, label, outcome):
    audits = Audits(share=1.0, usd_per_hour=1.0)
    sampler = mock.Mock(audits=audits, recall=RecallAudits(CLASSES, []), batch_size=lambda _slo_s: 2)
    service = ScriptedService(THREE_TIERS, {"small": [sure(0)], "large": [vote, sure(0)]}, sampler=sampler)

    async def talk():
        await service.request([0, 1])
        await until_idle(service.core)

    service.run(talk())

    assert service.calls == [("small", START_S, [0, 1]), ("large", 10.125, [0, 1])]
    assert [(answer.query_id, answer.tier) for answer in service.answers] == [("q0", 0), ("q1", 0)]
    assert service.audits == [
        Audit("q0", 0, 0, label, 10.125, 10.25, outcome),
        Audit("q1", 0, 0, 0, 10.125, 10.25, "same"),
    ]


@pytest.mark.parametrize("is_paused", [False, True])
def test_a_call_is_charged_to_the_audit_budget_unless_audits_are_paused(is_paused):
    core = ScriptedService(ONE_TIER, {}).core
    core.on_audit_call(mock.sentinel.without_audits)
    core.audits = mock.Mock(is_paused=is_paused)

    core.on_audit_call(mock.sentinel.run)

    assert core.audits.sampler.charge.call_args_list == ([] if is_paused else [mock.call(mock.sentinel.run)])


@pytest.mark.parametrize("rows", [[1], [0, 1], [0, 2, 1], [1, 0, 2]])
def test_submit_calls_back_once_after_the_last_answer(rows):
    service = ScriptedService(TWO_TIERS, ESCALATING | {"small": [sure(0), unsure(0)]})
    deliveries = []

    async def talk():
        service.core.submit(items(rows), 5.0, lambda answers: deliveries.append((now_s(), answers)))
        await asyncio.sleep(1)

    service.run(talk())

    ((delivered_s, answers),) = deliveries
    assert (delivered_s, [answer.tier for answer in answers]) == (10.25, [row % 2 for row in rows])


def test_submit_still_waits_for_the_other_answers_after_a_rejection():
    service = ScriptedService(TWO_TIERS, ESCALATING)
    offer = service.core.tiers[1].offer
    service.core.tiers[1].offer = lambda queries: offer(queries[1:]) + queries[:1]
    deliveries = []

    async def talk():
        service.core.submit(items([0, 1]), 5.0, deliveries.append)
        await asyncio.sleep(1)

    service.run(talk())

    ((rejected, answered),) = deliveries
    assert (rejected.cause, answered.answer) == ("queue_full:2", 2)


@pytest.mark.parametrize("tiers", [2, 3, 4, 5])
def test_a_long_text_skips_to_the_last_of_any_number_of_tiers(tiers):
    cascade = Cascade(tiers=(*(gate(f"model-{number}") for number in range(tiers - 1)), LARGE))
    service = ScriptedService(
        cascade, ESCALATING, item_length=lambda _item: 9, certified_length=8, skips_early_tiers=True
    )

    (answer,) = service.ask(0)

    assert (answer.tier, answer.votes) == (tiers - 1, "|" * (tiers - 1) + "2:88")
    assert service.calls == [("large", START_S, [0])]


def test_a_router_is_idle_only_without_queued_queries_and_calls():
    service = ScriptedService(ONE_TIER, ESCALATING, wait_s=0.25)

    async def watch():
        states = []
        for _ in range(3):
            await asyncio.sleep(0.15)
            states.append((len(service.calls), service.core.is_idle))
        return states

    _, states = service.run_together(service.request([0]), watch())

    assert states == [(0, False), (1, False), (1, True)]


@pytest.mark.parametrize(("stop", "status"), [("close", "ok"), ("abort", "cancelled")])
def test_only_a_router_that_closes_lets_a_short_call_finish(stop, status):
    service = ScriptedService(ONE_TIER, ESCALATING)

    async def talk():
        service.core.tiers[0].offer([query_about(0)])
        await asyncio.sleep(0.0625)
        await getattr(service.core, stop)()

    service.run(talk())

    assert [record.status for record in service.records if isinstance(record, BatchRun)] == [status]


@pytest.mark.parametrize(("rows", "expected"), [([3], None), ([1, 2], (2, 0.003)), ([1, 2, 4], (3, 0.007))])
def test_the_queries_of_a_request_share_its_size_and_its_decoding_time(rows, expected):
    listener = mock.Mock(spec=QueryListener)

    ScriptedService(ONE_TIER, ESCALATING, listener=listener, decoding_s=lambda item: float(item[0]) / 1000).ask(*rows)

    (queries,) = listener.on_arrival.call_args.args
    (request,) = {query.request for query in queries}
    assert [query.decoding_s for query in queries] == [row / 1000 for row in rows]
    assert (request and (request.items, round(request.decoding_s, 9))) == expected
