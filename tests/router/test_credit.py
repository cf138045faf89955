"""Borderline queries: the credit holds whatever the traffic does, in the router and in the compiled engine."""

from collections import Counter
from types import SimpleNamespace

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from coe.cascade.evaluate import route
from coe.ledger.report.decisions import decisions_of
from coe.ledger.report.sums.audits import AuditSums, audited, audited_by_hour
from coe.ledger.summing import Tally
from coe.placement.simulator.arrivals import poisson, stream
from coe.placement.simulator.compiled_run import records_of, run_compiled
from coe.placement.simulator.router_run import run_routers
from coe.router.audit_queue import AuditQueue
from coe.router.credit import Credit, can_afford, count_answer
from coe.router.queries import LoadTestItems
from coe.router.tightening import GateController
from coe.serving.http.protocol import answer_headers, marks
from coe.types import Audits, Cascade
from coe.types.cascades import Borderline
from coe.types.decisions import borderline_key
from coe.types.records import Answer, Audit, Auditing
from tests.router.scripted_case import LARGE, LOST, TWO_TIERS, ScriptedService, gate, sure, unsure
from tests.support import factories
from tests.support.core_case import Service, items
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


def answers_early(credit, is_full):
    is_early = is_full and can_afford(credit)
    count_answer(credit, is_early)
    return is_early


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


def test_a_borderline_query_that_falls_back_neither_uses_nor_earns_credit():
    votes = {"small": [(1, 0.75)], "large": [LOST, sure(2)]}
    service = ScriptedService(with_credit(0.25, TWO_TIERS, bar=0.7), votes)

    answer, _ = service.ask(0, 1)

    assert (answer.tier, answer.status, answer.borderline) == (0, "fallback", "escalated")
    assert service.core.credit.balance == 0.25


def test_test_traffic_earns_and_spends_its_own_credit():
    service = ScriptedService(with_credit(0.5, TWO_TIERS, bar=0.7), {"small": [(1, 0.75)], "large": [sure(2)]})

    async def talk():
        await service.core.predict(LoadTestItems(items(range(4))))
        service.core.tiers[-1].has_headroom_after = lambda _arriving: False
        return await service.core.predict(items([0])), await service.core.predict(LoadTestItems(items([0])))

    (of_client,), (of_test,) = service.run(talk())

    assert (of_client.borderline, of_test.borderline) == ("escalated", "answered")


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


@pytest.mark.slow
def test_an_endless_peak_is_rejected_instead_of_exceeding_the_credit(plan):
    run = run_routers(plan, factories.profiles(), TABLE, traffic(plan, (5, 2)))
    compiled = run_compiled(plan, factories.profiles(), TABLE, traffic(plan, (5, 2)), sheds_load=True)

    for records in (run.records, records_of(plan, TABLE, compiled)):
        served = [answer.borderline for answer in answers_in(records) if answer.borderline and answer.status == "ok"]
        assert 0.25 < served.count("answered") / len(served) <= 0.4
    assert run.figures.refused > 0


def test_a_quorum_waits_for_the_vote_that_decides_whether_a_query_is_borderline():
    unanimous = factories.cascade(rule="vote", quorum=3)
    cascade = with_credit(1.0, unanimous, bar=2)
    service = Service(cascade, latency_s=5.0)
    service.faults["small"] = service.slow(0.01)

    expected = route(unanimous, service.table).tier > route(cascade, service.table).tier
    assert [bool(answer.borderline) for answer in service.ask()] == expected.tolist()


def figures_of(cascade, records):
    """Return the audits' figures from the records, and from their hourly sums."""
    tally = Tally()
    tally.add(records)
    return audited(cascade, records, 0.0), audited_by_hour(cascade, tally.hours, 0.0)


@pytest.mark.slow
def test_audits_measure_the_answers_that_clients_got_and_a_peak_raises_no_alert(plan):
    reference = TABLE.answers[:, TABLE.members.index("large")]
    strict, loose = ((route(cascade, TABLE).answer != reference).mean() for cascade in (STRICT, plan.cascade))
    audits = Audits(share=0.5, usd_per_hour=100, alarm_above=1.1 * (0.6 * strict + 0.4 * loose))

    run = run_routers(plan, factories.profiles(), TABLE, traffic(plan, (60, 0.2), (8, 1)), audits=audits)
    answers = answers_in(run.records)
    differing = np.mean([answer.answer != reference[run.item[int(answer.query_id[1:])]] for answer in answers])
    early = {answer.query_id for answer in answers if answer.tier == 0}

    assert all(record.query_id in early for record in run.records if isinstance(record, Audit))
    for figures in figures_of(plan.cascade, run.records):
        assert figures.early == pytest.approx(len(early) / len(answers))
        assert figures.low <= differing <= figures.high
        assert figures.drift_since_s is None


@pytest.mark.parametrize(("follows_peaks", "early"), [(True, 0.5), (False, 0.25 + 0.4 * 0.5)])
def test_borderline_queries_count_as_early_as_the_ledgers_audits_have_sampled_them(plan, follows_peaks, early):
    kinds = [(0, "", ""), (1, "", ""), (0, "answered", ""), (1, "escalated", ""), (0, "answered", "test")]
    records = [Auditing(0.0, 1.0, 1.0, 0.05, 0.5, follows_peaks=follows_peaks)]
    for at_s, (tier, borderline, side) in enumerate(kinds * 26):
        records.append(Answer(f"q{at_s}", at_s, at_s + 0.1, tier, 0, 1.0, False, borderline=borderline, side=side))
    records.append(Audit("q0", 0, 0, 0, 0.1, 200.0, "same"))

    assert [figures.early for figures in figures_of(plan.cascade, records)] == pytest.approx([early] * 2, abs=0.01)


def audited_phases(*phases):
    """Return the figures of phases with answers, the share of them that differ, and whether they are a peak.

    The limits are 5% and 15%. Half of the queries are borderline, and the credit is 0.25.
    """
    certificate = SimpleNamespace(claim="disagreement", reference="large", epsilon=0.05, groups=None, classes=())
    borderline = Borderline(bar=0.5, credit=0.25, peak_epsilon=0.15, peak_upper_bound=0.15, share=0.5, accuracy=0.9)
    sums = AuditSums(STRICT.model_copy(update={"certificate": certificate, "borderline": borderline}))
    sums.add(Auditing(0.0, 1.0, 1.0, 0.05, 0.05, follows_peaks=True))

    for answers, differing, is_peak in phases:
        for _ in range(answers // 200):
            sums.add_answers(100, 0, escalated=0 if is_peak else 100, answered=100 if is_peak else 0)
            different = round(200 * differing)
            sums.add_outcomes({("differs", 0): different, ("same", 0): 100 * (1 + is_peak) - different}, 1.0)
    return sums.figures(0.0)


@pytest.mark.parametrize(
    ("phases", "verdict", "is_broken", "rate", "limit"),
    [
        pytest.param([(30_000, 0.01, False), (10_000, 0.11, True)], "kept", False, 0.035, 0.05, id="as certified"),
        pytest.param([(30_000, 0.04, False), (10_000, 0.14, True)], "open", True, 0.065, 0.05, id="above the mean"),
        pytest.param([(90_000, 0.0, False), (10_000, 0.25, True)], "drift", True, 0.25, 0.15, id="above the peak"),
        pytest.param([(90_000, 0.0, False), (10_000, 0.1, False)], "drift", True, 0.1, 0.05, id="drift at night"),
        pytest.param([(10_000, 0.11, True)], "kept", False, 0.11, 0.15, id="a report of the peak alone"),
    ],
)
def test_the_mean_and_the_peak_are_judged_by_their_own_limits(phases, verdict, is_broken, rate, limit):
    figures = audited_phases(*phases)

    assert (figures.verdict, figures.is_broken) == (verdict, is_broken)
    assert (figures.rate, figures.promised) == pytest.approx((rate, limit))


@pytest.mark.parametrize(("quiet_answers", "withholds"), [(5000, False), (0, True)])
def test_tighten_allows_at_a_peak_what_the_quiet_hours_have_saved(quiet_answers, withholds):
    controller = GateController(0.05, np.random.default_rng(0), lambda _percent: None, borderline_allowance=0.2)
    for _ in range(quiet_answers):
        controller.count_answer()

    for number in range(1000):
        controller.count_answer(has_used_credit=number % 2 == 0)
        if number % 10 == 0:
            controller.count_difference(1.0)

    assert (controller.withheld_percent > 0) == withholds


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
