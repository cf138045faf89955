"""Running sums against the report of the same records, sketches against sorted values, and what a view says."""

from __future__ import annotations

import math
import pickle

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from coe.cost import formatting
from coe.errors import InvalidInput
from coe.ledger.report.live.view import live_view
from coe.ledger.report.summarise import report_so_far, summarise
from coe.ledger.report.sums.quantile_sketch import ACCURACY, QuantileSketch
from coe.ledger.report.sums.running_totals import HOUR_S, MINUTE_S, RunningTotals
from coe.types import MISSING_VOTE, RouterPlacement
from coe.types.records import Answer, BatchRun, NodeSpan, Record
from tests.ledger.report.records_case import counted, drawn
from tests.support import report_case as case


def test_the_report_so_far_is_the_report_of_the_same_records() -> None:
    records = drawn(np.random.default_rng(7))
    sums = report_so_far(counted(records, case.EPOCH_S)).model_dump()
    whole = summarise(case.plan(), records).model_dump()
    exact = ("window", "verdict", "served", "costs", "against", "usage_lines", "other_lines", "tiers", "calls", "nodes")
    for part in exact:
        assert_close(sums[part], whole[part], part)
    assert_close(sums["comparisons"], whole["comparisons"], "comparisons")
    rest = {note for note in whole["notes"] if "latency was" not in note}  # which quotes a quantile
    assert rest < set(sums["notes"])
    latency, exactly = sums["latency"], whole["latency"]
    for name in ("p50_s", "p95_s", "p99_s"):
        assert latency[name] == pytest.approx(exactly[name], rel=ACCURACY), name
    assert latency["in_time"] == exactly["in_time"]
    kept = [p["kept"] for p in sums["promises"]]
    assert kept == [p["kept"] for p in whole["promises"]]


def assert_close(a: object, b: object, where: str) -> None:
    """Equal, but for the last digits of numbers."""
    if isinstance(a, dict) and isinstance(b, dict):
        assert a.keys() == b.keys(), where
        for key in a:
            assert_close(a[key], b[key], f"{where}.{key}")
    elif isinstance(a, tuple | list) and isinstance(b, tuple | list):
        assert len(a) == len(b), where
        for number, (x, y) in enumerate(zip(a, b, strict=True)):
            assert_close(x, y, f"{where}[{number}]")
    elif isinstance(a, float) and isinstance(b, float):
        assert a == pytest.approx(b, rel=1e-9, abs=1e-9), where
    else:
        assert a == b, where


@given(st.integers(0, 10_000), st.sampled_from([0.5, 0.9, 0.99]))
def test_the_promise_is_judged_exactly_though_quantiles_are_not(seed: int, quantile: float) -> None:
    rng = np.random.default_rng(seed)
    plan = case.plan()
    work = plan.workload.model_copy(update={"latency_quantile": quantile, "latency_s": 0.5})
    plan = plan.model_copy(update={"workload": work})
    took = np.round(rng.normal(0.5, 0.004, 200), 4).clip(0.4)
    t0 = case.EPOCH_S
    answers: list[Record] = [Answer(str(i), t0, t0 + float(s), 0, 0, 1.0, False) for i, s in enumerate(took)]
    mine, whole = report_so_far(counted(answers, t0, plan)), summarise(plan, answers)
    assert mine.promises[0].kept == whole.promises[0].kept


@given(st.lists(st.floats(1e-4, 1e3), min_size=1, max_size=300), st.floats(0.01, 1.0), st.integers(0, 5))
def test_a_quantile_is_within_the_stated_share(values: list[float], share: float, lost: int) -> None:
    sketch = QuantileSketch()
    for value in values:
        sketch.add(value)
    rank = max(1, math.ceil(share * (len(values) + lost) - 1e-9))
    found = sketch.quantile(share, len(values) + lost)
    if rank > len(values):
        assert found is None
    else:
        assert found == pytest.approx(sorted(values)[rank - 1], rel=1.0001 * ACCURACY)


def test_sketches_add_up() -> None:
    rng = np.random.default_rng(1)
    parts, whole = [QuantileSketch() for _ in range(3)], QuantileSketch()
    for n, value in enumerate(rng.lognormal(0, 2, 999)):
        parts[n % 3].add(float(value))
        whole.add(float(value))
    parts[0].merge(parts[1])
    parts[0].merge(parts[2])
    assert list(parts[0].cumulated()) == list(whole.cumulated())


@pytest.mark.slow
def test_memory_does_not_grow_with_the_records(monkeypatch: pytest.MonkeyPatch) -> None:
    """Two hours at 2 queries per second, then two hours more: windows and sums are as large as before."""
    monkeypatch.setattr("coe.ledger.report.sums.running_totals.PLOTTED_HOURS", 2)
    rng = np.random.default_rng(2)
    running = RunningTotals(case.plan(), case.EPOCH_S)
    sizes = []
    for hour in range(4):
        for second in np.arange(0, 3600, 0.5):
            now_s = case.EPOCH_S + 3600 * hour + float(second)
            running.add(Answer("q", now_s - float(rng.lognormal(-2, 1)), now_s, 0, 0, 1.0, False), now_s)
            running.add(BatchRun(0, "small", "t4-node", 0.5, 2, now_s - 0.2, 0.1), now_s)
        sizes.append(len(pickle.dumps(running)))
    assert sizes[3] < 1.1 * sizes[1]
    assert sizes[3] < 300_000


@pytest.mark.parametrize("window_s", [MINUTE_S, HOUR_S])
def test_a_window_holds_what_came_since_it_began(window_s: float) -> None:
    rng = np.random.default_rng(3)
    running = RunningTotals(case.plan(), case.EPOCH_S)
    done = np.sort(rng.uniform(0, 2.5 * window_s, 2000)) + case.EPOCH_S
    for number, now_s in enumerate(done.tolist()):
        running.add(Answer("q", now_s - 0.1, now_s, 0, 0, 1.0, False), now_s)
        if number % 50 == 0:
            since_s, tally = running.window(window_s, now_s)
            assert tally.answers == (done[: number + 1] >= since_s).sum()
            assert since_s == case.EPOCH_S or 0.9 * window_s <= now_s - since_s <= window_s


def test_a_window_after_a_pause_is_empty_and_the_whole_is_not() -> None:
    running = RunningTotals(case.plan(), case.EPOCH_S)
    running.add(Answer("q", case.EPOCH_S, case.EPOCH_S + 1, 1, 0, 1.0, False), case.EPOCH_S + 1)
    later_s = case.EPOCH_S + 10_000
    view = live_view(running, later_s)
    assert [view.window(w).answers for w in ("minute", "hour", "all")] == [0, 0, 1]
    assert 55 <= view.window("minute").seconds <= 60
    assert view.window("minute").costs[1].usd_per_1k is None


def test_a_view_worked_out_by_hand() -> None:
    """Eleven answers, three of tier 2; 24 seconds of 1.3 mills each, those without a span at the planned price.

    usage: small 2 + 4 x 0.5 s and other 4 s at 0.1 mills, large 3 + 2 + 3 s at 1 mill
    """
    running = counted(case.records(), case.START_S - 9)
    now_s = case.START_S + 15
    view = live_view(running, now_s)
    everything = view.window("all")
    first, last = everything.tiers
    assert (first.arrivals, first.answers, first.escalations) == (11, 8, 3)
    assert first.agreement == pytest.approx(8 / 11)
    assert first.agreement_planned == pytest.approx(0.75)
    assert (last.arrivals, last.agreement) == (3, 1.0)
    assert first.p50_s == pytest.approx(0.25, rel=ACCURACY)
    usage, allocation = everything.costs
    assert usage.usd == pytest.approx(0.0001 * (4.0 + 4.0) + 0.001 * 8)
    assert allocation.usd == pytest.approx(24 * 0.0013)
    assert allocation.usd_per_1k == pytest.approx(24 * 1.3 / 11)
    # the single model: 0.8 mills per query on usage, 2.1 mills per second on allocation
    assert usage.saved == pytest.approx(1 - 0.0088 / (11 * 0.0008))
    assert allocation.saved == pytest.approx(1 - 1.3 / 2.1)
    assert allocation.saved_usd == pytest.approx(24 * 0.0008)
    assert view.in_time == 1.0


def test_the_single_models_fees_are_those_of_the_queries_that_came() -> None:
    """Eleven queries in 24 seconds at $0.01 each, and the router's rent of 0.1 mills per second; planned is one per second."""
    plan = case.plan()
    assert plan.baseline is not None
    hosted = plan.baseline.model_copy(
        update={"cost": plan.baseline.cost.of(36.0, 36.36, 1.0, 0.95), "fees_usd_per_hour": 36.0}
    )
    running = counted(case.records(), case.START_S - 9, plan.model_copy(update={"baseline": hosted}))
    everything = live_view(running, case.START_S + 15).window("all")
    single_usd = 0.11 + 24 * 0.0001
    assert everything.costs[1].saved_usd == pytest.approx(single_usd - 24 * 0.0013)
    assert everything.month.single_usd == pytest.approx(730 * 3600 * single_usd / 24)


def test_several_routers_share_what_is_rented_and_one_cannot_report() -> None:
    plan = case.plan().model_copy(update={"router": RouterPlacement(node_type="cpu-node", replicas=2)})
    alone, half = counted(case.records(), case.START_S - 9), counted(case.records(), case.START_S - 9, plan)
    now_s = case.START_S + 15
    for one, other in zip(live_view(alone, now_s).windows, live_view(half, now_s).windows, strict=True):
        assert other.costs[1].usd == pytest.approx(one.costs[1].usd / 2)
        assert other.costs[0].usd == pytest.approx(one.costs[0].usd)
        assert other.costs[1].usd_per_hour_planned == pytest.approx(one.costs[1].usd_per_hour_planned / 2)
    with pytest.raises(InvalidInput, match="all 2 routers"):
        report_so_far(half)


def test_a_router_is_compared_with_its_part_of_the_planned_load() -> None:
    """Planned are two queries per second; each of two routers gets two."""
    plan, t0 = case.plan(), case.EPOCH_S
    work = plan.workload.model_copy(update={"rate_per_s": 2.0})
    router = RouterPlacement(node_type="cpu-node", replicas=2)
    answers: list[Record] = [Answer(str(n), t0 + n / 2, t0 + n / 2 + 0.1, 0, 0, 1.0, False) for n in range(119)]
    view = live_view(counted(answers, t0, plan.model_copy(update={"workload": work, "router": router})), t0 + 60)
    assert view.planned_rate_per_s == 1.0
    assert view.alarms == ("Throughput in the last minute: 1.98 queries/s (planned for 1).",)


def test_nothing_yet() -> None:
    running = RunningTotals(case.plan(), case.EPOCH_S)
    view = live_view(running, case.EPOCH_S)
    assert view.in_time is None
    assert [w.rate_per_s for w in view.windows] == [0, 0, 0]
    assert not view.alarms
    with pytest.raises(InvalidInput, match="there are none yet"):
        report_so_far(running)


@pytest.mark.parametrize(
    "stranger",
    [
        BatchRun(0, "large", "a100-node", 1.0, 1, 0.0, 1.0),
        BatchRun(0, "small", "h100-node", 1.0, 1, 0.0, 1.0),
        NodeSpan("h100-node", 1, 1.0, 0.0, 1.0),
        Answer("q", 0.0, 1.0, 2, 0, 1.0, False),
    ],
    ids=["tier", "node type of a call", "node type", "answer's tier"],
)
def test_records_of_another_plan_are_refused(stranger: Record) -> None:
    with pytest.raises(InvalidInput, match="the plan has no such"):
        RunningTotals(case.plan(), 0.0).add(stranger, 1.0)


def test_answers_that_the_certificate_does_not_cover_are_an_alarm() -> None:
    t0 = case.EPOCH_S
    sure: list[Record] = [Answer(str(n), t0, t0 + 0.1, 0, 0, 1.0, False) for n in range(90)]
    disputed: list[Record] = [Answer(f"d{n}", t0, t0 + 0.4, 0, 0, 1.0, True, "fallback") for n in range(10)]
    (alarm,) = (a for a in live_view(counted(sure + disputed, t0), t0 + 2).alarms if "certificate" in a)
    assert alarm.startswith("10 of 100 answers in the last hour came from models that disagreed")


def test_where_a_tenth_got_no_answer_no_other_share_is_told() -> None:
    t0 = case.EPOCH_S
    sure: list[Record] = [Answer(str(n), t0, t0 + 0.1, 0, 0, 1.0, False) for n in range(270)]
    lost: list[Record] = [Answer(f"l{n}", t0, t0 + 1, -1, MISSING_VOTE, 0.0, True, "failed") for n in range(30)]
    alarms = "\n".join(live_view(counted(sure + lost, t0), t0 + 2).alarms)
    assert "30 of 300 queries in the last hour failed (10.0%)" in alarms
    assert "99%" not in alarms


def test_alarms_say_what_is_wrong() -> None:
    t0 = case.EPOCH_S
    slow: list[Record] = [Answer(str(n), t0, t0 + 1.5, 0, 0, 1.0, False) for n in range(200)]
    failed: list[Record] = [Answer("lost", t0, t0 + 1, -1, MISSING_VOTE, 0.0, True, "failed")]
    calls: list[Record] = [BatchRun(1, "large", "a100-node", 1.0, 1, t0, 0.5, "failed")]
    alarms = "\n".join(live_view(counted(slow + failed + calls, t0), t0 + 2).alarms)
    cause = "Likely cause: the load is 100 queries/s (planned for 1). Next: coe plan --what-if load=101/s"
    since = f", since {formatting.moment(t0)}. {cause}"
    assert f"1 of 201 queries in the last hour failed (0.5%){since}" in alarms
    assert f"The p99 latency in the last hour was 1.51 s, 1.01 s above the SLO. It is still too high{since}" in alarms
    assert "Throughput in the last minute: 100 queries/s (planned for 1)" in alarms
    assert "1 of 1 calls to large on a100-node failed or were late" in alarms
    quiet: list[Record] = [Answer(str(n), t0 + n, t0 + n + 0.1, 0, 0, 1.0, False) for n in range(100)]
    assert not live_view(counted(quiet, t0), t0 + 100).alarms
