"""Borderline queries: the credit holds whatever the traffic does, in the router and in the compiled engine."""

from collections import Counter

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from coe.cascade.evaluate import route
from coe.ledger.report.decisions import decisions_of
from coe.ledger.report.sums.audits import audited, audited_by_hour
from coe.ledger.summing import Tally
from coe.placement.simulator.arrivals import poisson, stream
from coe.placement.simulator.compiled_run import records_of, run_compiled
from coe.placement.simulator.router_run import run_routers
from coe.router.audit_queue import AuditQueue
from coe.router.credit import Credit, answers_early
from coe.serving.http.protocol import answer_headers, marks
from coe.types import Audits, Cascade
from coe.types.cascades import Borderline
from coe.types.decisions import borderline_key
from coe.types.records import Answer, Audit, Auditing
from tests.router.scripted_case import LARGE, LOST, TWO_TIERS, ScriptedService, gate, sure, unsure
from tests.support import factories
from tests.support.core_case import Service
from tests.support.plan_case import planned

TABLE = factories.table(n=1600)
STRICT = factories.cascade(first=("middle",), threshold=0.65)


def with_credit(credit, cascade=STRICT, bar=0.5):
    figures = {"peak_epsilon": 0.2, "peak_upper_bound": 0.1, "share": 0.3, "accuracy": 0.9}
    return cascade.with_borderline(Borderline(bar=bar, credit=credit, **figures))


@pytest.fixture(scope="module")
def plan():
    return planned(with_credit(0.4), table=TABLE, rate_per_s=600)


def traffic(plan, *phases):
    """Return arrivals for pairs of seconds and multiples of the planned load."""
    parts, start_s = [], 0.0
    for seconds, multiple in phases:
        parts.append(start_s + poisson(stream(len(parts), "arrivals"), multiple * plan.workload.rate_per_s, seconds))
        start_s += seconds
    return np.concatenate(parts)


def answers_in(records):
    return [record for record in records if isinstance(record, Answer)]


@given(st.floats(0, 1), st.lists(st.booleans()))
def test_no_prefix_of_any_traffic_exceeds_the_credit(share, is_full):
    credit = Credit(share)
    answered = np.cumsum([answers_early(credit, full) for full in is_full])
    assert (answered <= share * np.arange(1, len(is_full) + 1) + 1e-9).all()


@pytest.mark.parametrize(
    ("share", "is_full", "expected"),
    [
        (0.25, "11111111", "00010001"),
        (0.75, "11111111", "01110111"),
        (0.5, "00000011111111", "00000011111101"),
        (1.0, "101", "101"),
        (0.0, "111", "000"),
    ],
)
def test_each_whole_credit_buys_one_answer_and_unused_credit_is_saved(share, is_full, expected):
    credit = Credit(share)

    assert "".join(str(int(answers_early(credit, full == "1"))) for full in is_full) == expected


@pytest.mark.parametrize("room", [0, 1, 2, 4])
def test_borderline_queries_escalate_until_they_have_used_the_last_tiers_room(room):
    votes = {"small": [unsure(0), (1, 0.75), (1, 0.75), sure(0)], "large": [sure(2)]}
    service = ScriptedService(with_credit(1.0, TWO_TIERS, bar=0.7), votes)
    service.core.tiers[-1].has_headroom_after = lambda arriving: arriving < room

    hard, *borderline, easy = [(answer.answer, answer.borderline) for answer in service.ask(0, 1, 2, 3)]

    assert (hard, easy) == ((2, ""), (0, ""))
    assert borderline == [(2, "escalated") if position < room else (1, "answered") for position in (1, 2)]


@pytest.mark.parametrize("full", range(4))
def test_only_a_full_last_tier_lets_a_borderline_query_use_credit(full):
    cascade = Cascade(tiers=(gate("first"), gate("second"), gate("third"), LARGE))
    votes = {"first": [unsure(0)], "second": [unsure(0)], "third": [(1, 0.75)], "large": [sure(2)]}
    service = ScriptedService(with_credit(1.0, cascade, bar=0.7), votes)
    service.core.tiers[full].has_headroom_after = lambda _arriving: False

    (answer,) = service.ask(0)

    assert (answer.answer, answer.borderline) == ((1, "answered") if full == 3 else (2, "escalated"))


def test_a_borderline_query_that_falls_back_has_used_no_credit():
    votes = {"small": [(1, 0.75)], "large": [LOST, sure(2)]}
    service = ScriptedService(with_credit(0.25, TWO_TIERS, bar=0.7), votes)

    answer, _ = service.ask(0, 1)

    assert (answer.tier, answer.status, answer.borderline) == (0, "fallback", "escalated")
    assert service.core.credit.balance == 0.5


def test_with_room_every_borderline_query_escalates(plan):
    run = run_routers(plan, factories.profiles(), TABLE, traffic(plan, (10, 0.1)))
    answers = sorted(answers_in(run.records), key=lambda answer: int(answer.query_id[1:]))
    strict, loose = route(STRICT, TABLE).tier[run.item], route(plan.cascade, TABLE).tier[run.item]

    assert [answer.tier for answer in answers] == strict.tolist()
    assert [answer.borderline for answer in answers] == np.where(strict > loose, "escalated", "").tolist()


@pytest.mark.slow
def test_saved_credit_carries_a_peak_that_one_threshold_cannot(plan):
    arrival_s = traffic(plan, (40, 0.2), (5, 1))
    routed = run_routers(plan, factories.profiles(), TABLE, arrival_s)
    compiled = run_compiled(plan, factories.profiles(), TABLE, arrival_s, sheds_load=True)
    one_threshold = plan.model_copy(update={"cascade": STRICT})

    assert run_compiled(one_threshold, factories.profiles(), TABLE, arrival_s, sheds_load=True).figures.refused > 0.01
    assert routed.figures.refused == compiled.figures.refused == 0
    assert routed.figures.latency_p99_s <= plan.workload.latency_s

    by_engine = [answers_in(routed.records), answers_in(records_of(plan, TABLE, compiled))]
    counts = [Counter(answer.borderline for answer in answers) for answers in by_engine]
    assert counts[0][""] == counts[1][""]
    assert counts[0]["answered"] == pytest.approx(counts[1]["answered"], rel=0.1)
    assert routed.figures.accuracy == pytest.approx(compiled.figures.accuracy, abs=0.005)

    early = next(answer for answer in by_engine[0] if answer.borderline == "answered")
    assert (early.tier, early.degraded, early.status, marks(early)) == (0, False, "ok", {"borderline": True})
    assert answer_headers([early])["x-coe-borderline"] == "1"


def test_an_endless_peak_is_rejected_instead_of_exceeding_the_credit(plan):
    run = run_routers(plan, factories.profiles(), TABLE, traffic(plan, (5, 2)))
    is_borderline = (route(STRICT, TABLE).tier > route(plan.cascade, TABLE).tier)[run.item]
    answered = sum(answer.borderline == "answered" for answer in answers_in(run.records))

    assert 0.25 * is_borderline.sum() < answered <= 0.4 * is_borderline.sum()
    assert run.figures.refused > 0


def test_a_quorum_waits_for_the_vote_that_decides_whether_a_query_is_borderline():
    unanimous = factories.cascade(rule="vote", quorum=3)
    cascade = with_credit(1.0, unanimous, bar=2)
    service = Service(cascade, latency_s=5.0)
    service.faults["small"] = service.slow(0.01)

    expected = route(unanimous, service.table).tier > route(cascade, service.table).tier
    assert [bool(answer.borderline) for answer in service.ask()] == expected.tolist()


def audits_of(plan, *phases):
    """Return the audits' figures from records and from hourly sums, and the true rate of the certified mixture."""
    reference = TABLE.answers[:, TABLE.members.index("large")]
    strict, loose = ((route(cascade, TABLE).answer != reference).mean() for cascade in (STRICT, plan.cascade))
    mixture = 0.6 * strict + 0.4 * loose

    audits = Audits(share=0.5, usd_per_hour=100, alarm_above=1.1 * mixture)
    records = run_routers(plan, factories.profiles(), TABLE, traffic(plan, *phases), audits=audits).records
    tally = Tally()
    tally.add(records)
    return [audited(plan.cascade, records, 0.0), audited_by_hour(plan.cascade, tally.hours, 0.0)], mixture


@pytest.mark.slow
def test_audits_measure_the_certified_mixture_although_no_credit_is_used(plan):
    results, mixture = audits_of(plan, (200, 0.1))
    assert [figures.rate for figures in results] == pytest.approx([mixture] * 2, rel=0.1)


@pytest.mark.slow
def test_a_peak_raises_no_drift_alert(plan):
    results, mixture = audits_of(plan, (60, 0.2), (8, 1))
    assert all(figures.drift_since_s is None and figures.low <= mixture <= figures.high for figures in results)


def test_borderline_queries_are_audited_at_the_credit_although_all_escalate(plan):
    audits = Audits(share=1.0, usd_per_hour=100, alarm_above=0.5)
    records = run_routers(plan, factories.profiles(), TABLE, traffic(plan, (10, 0.1)), audits=audits).records
    escalated = {answer.query_id for answer in answers_in(records) if answer.borderline == "escalated"}
    compared = {record.query_id for record in records if isinstance(record, Audit)}

    assert len(escalated & compared) / len(escalated) == pytest.approx(0.4, abs=0.12)


def test_borderline_queries_count_as_early_at_the_credit_whatever_became_of_them(plan):
    kinds = [(0, ""), (1, ""), (0, "answered"), (1, "escalated")]
    records = [Auditing(0.0, 1.0, 1.0, 0.05, 0.5)]
    for at_s, (tier, borderline) in enumerate(kinds * 26):
        records.append(Answer(f"q{at_s}", at_s, at_s + 0.1, tier, 0, 1.0, False, borderline=borderline))
    records.append(Audit("q0", 0, 0, 0, 0.1, 200.0, "same"))
    tally = Tally()
    tally.add(records)

    for figures in (audited(plan.cascade, records, 0.0), audited_by_hour(plan.cascade, tally.hours, 0.0)):
        assert figures.early == pytest.approx(0.25 + 0.4 * 0.5, abs=0.01)


def test_every_borderline_query_earns_credit_in_the_report(plan):
    counts = Counter({borderline_key("answered"): 10, borderline_key("escalated"): 40})
    credit = decisions_of(plan, counts).credit

    assert (credit.borderline, credit.answered, credit.earned) == (50, 10, 20)


def test_no_credit_is_used_while_tighten_withholds_answers(plan, monkeypatch):
    def answered():
        audits = Audits(share=0.01, usd_per_hour=100, alarm_above=0.5)
        records = run_routers(plan, factories.profiles(), TABLE, traffic(plan, (0.5, 2)), audits=audits).records
        return sum(answer.borderline == "answered" for answer in answers_in(records))

    assert answered() > 0

    monkeypatch.setattr(AuditQueue, "is_withholding", True)
    assert answered() == 0
