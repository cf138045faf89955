"""Simulated plans: ledgers that report and theory agree with, verification, bad input."""

from __future__ import annotations

from collections import defaultdict
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import numpy as np
import pytest

from coe.cascade.evaluate import evaluate
from coe.cli.main import run
from coe.cost.model import usd_per_busy_s
from coe.errors import InvalidInput
from coe.io.storage import files
from coe.ledger.report.summarise import summarise
from coe.ledger.report.sums.totals import CallTotals
from coe.placement.api import plan
from coe.placement.simulator import verify
from coe.placement.simulator.arrivals import gamma, poisson, replay, stream, summary
from coe.placement.simulator.compiled_run import records_of, run_compiled
from coe.placement.simulator.figures import interval
from coe.placement.simulator.simulation import Simulation, Simulator
from coe.placement.simulator.simulation import simulate as simulation
from coe.placement.simulator.verify import judged, verdict
from coe.project.traces import read_trace
from coe.types import Failures, Link, NodeLoss, Profiles, Scenario, Sites, Workload
from coe.types.records import Answer, BatchRun
from coe.types.workloads import Budget
from tests.support import factories, hosted_case, plan_case
from tests.support.planning.small_projects import scaled_profiles

TABLE = factories.table(n=2000)
SAMPLE = TABLE.split("certification")
PROFILES = factories.profiles()


planned = partial(plan_case.planned, table=TABLE)
PLAN = planned()


def arrivals(rate: float = 100.0, duration_s: float = 60.0, seed: int = 0) -> np.ndarray:
    return poisson(stream(seed, "arrivals"), rate, duration_s)


def test_a_simulated_ledger_is_read_by_the_report() -> None:
    found = run_compiled(PLAN, PROFILES, SAMPLE, arrivals())
    records = list(records_of(PLAN, SAMPLE, found))
    report = summarise(PLAN, records)
    assert report.served.answered == len(found.load.arrival_s)
    used = next(c for c in report.costs if c.basis == "usage")
    assert used.usd_per_1k == pytest.approx(found.figures.usd_per_1k_usage, rel=1e-6)
    assert found.figures.usd_per_1k_usage == pytest.approx(PLAN.cost.usd_per_1k_usage, rel=0.2)


def test_tiers_and_answers_are_those_of_evaluation() -> None:
    found = run_compiled(PLAN, PROFILES, SAMPLE, arrivals(400.0, 60.0))
    stats = evaluate(PLAN.cascade, SAMPLE)
    assert found.figures.accuracy == pytest.approx(stats.accuracy, abs=0.02)
    assert [t.reach for t in found.figures.tiers] == pytest.approx(stats.reach, abs=0.02)
    done = [r for r in records_of(PLAN, SAMPLE, found) if isinstance(r, Answer)]
    for record in done[:200]:
        item = found.load.item[int(record.query_id[1:])]
        assert (record.tier, record.answer) == (found.load.routing.tier[item], found.load.routing.answer[item])


def test_the_same_seed_gives_the_same_ledger_and_another_seed_another() -> None:
    one, again, other = (
        list(records_of(PLAN, SAMPLE, run_compiled(PLAN, PROFILES, SAMPLE, arrivals(), seed=s))) for s in (1, 1, 2)
    )
    assert one == again
    assert one != other


def test_too_much_load_misses_the_slo() -> None:
    swamped = run_compiled(PLAN, PROFILES, SAMPLE, arrivals(3000.0, 20.0)).figures
    found = verdict([swamped], PLAN.workload)
    assert not found.kept
    assert "MISSES" in str(found)
    assert swamped.goodput < 0.9


@pytest.mark.slow
def test_plans_with_hosted_models_are_simulated_too() -> None:
    """Their calls take 20 ms each, so that half a second can be kept and 10 ms cannot."""
    pool, profiles = hosted_case.pool(), hosted_case.profiles()
    work = factories.workload(latency_s=0.5)
    prices = hosted_case.prices(hosted_case.per_call(0.01))
    asked = plan(factories.cascade(), TABLE, pool, profiles, prices, work, uncertified=True, simulated=False)
    assert "meets its latency SLO" in str(judged(asked, profiles, SAMPLE))
    hurried = asked.model_copy(update={"workload": work.model_copy(update={"latency_s": 0.01})})
    assert "MISSES its latency SLO" in str(judged(hurried, profiles, SAMPLE))


@pytest.mark.slow
def test_a_hosted_plan_is_simulated_again_only_if_its_latency_may_differ(monkeypatch: pytest.MonkeyPatch) -> None:
    run_routers = Mock(wraps=verify.run_routers)
    monkeypatch.setattr(verify, "run_routers", run_routers)
    monkeypatch.setattr(verify, "ROUTED_QUERIES", 50)
    monkeypatch.setattr(verify, "beyond_compiled", lambda *_: "token counts")

    profiles = hosted_case.profiles()
    inputs = (hosted_case.pool(), profiles, hosted_case.prices(hosted_case.per_call(0.01)), factories.workload())
    hosted = plan(factories.cascade(), TABLE, *inputs, uncertified=True, simulated=False, reasons=False)
    with_budget = hosted.workload.model_copy(update={"budget": Budget(usd=100, per="month")})

    first = judged(hosted, profiles, SAMPLE)
    assert judged(hosted.model_copy(update={"workload": with_budget}), profiles, TABLE.split("certification")) == first
    assert run_routers.call_count == 1

    judged(hosted, profiles, TABLE.split("calibration"))
    assert run_routers.call_count == 2
    assert judged(hosted, scaled_profiles(profiles, 2), SAMPLE).worst_s > first.worst_s


def test_the_librarys_simulation_says_whether_the_promise_is_kept() -> None:
    found = simulation(PLAN, PROFILES, SAMPLE, duration_s=30.0, replications=2)
    assert found.verdict.kept
    assert "meets its latency SLO" in str(found)
    assert found.figures[0] == run_compiled(PLAN, PROFILES, SAMPLE, arrivals(PLAN.workload.rate_per_s, 30.0)).figures
    assert not simulation(PLAN, PROFILES, SAMPLE, rate_per_s=3000.0, duration_s=20.0).verdict.kept


def test_profiles_that_end_below_the_plans_batches_are_refused() -> None:
    short = Profiles(profiles=tuple(p.model_copy(update={"timings": p.timings[:1]}) for p in PROFILES.profiles))
    with pytest.raises(InvalidInput, match="must cover the plan's batch size of"):
        run_compiled(PLAN, short, SAMPLE, arrivals())


def test_queries_that_nobody_answers_have_failed() -> None:
    silent = factories.table(n=400, missing=1.0, probs=False)
    plan = PLAN.model_copy(update={"cascade": factories.cascade(rule="vote", quorum=3)})
    found = run_compiled(plan, PROFILES, silent, arrivals())
    answers = [r for r in records_of(plan, silent, found) if isinstance(r, Answer)]
    assert {a.status for a in answers} == {"failed"}


def test_the_warm_up_is_in_no_figure() -> None:
    """Half a minute of hardly anything, then load: without the first half utilisation and batches are those of the load."""
    quiet_then_busy = np.concatenate([arrivals(2.0, 30.0), 30 + arrivals(300.0, 30.0)])
    whole = run_compiled(PLAN, PROFILES, SAMPLE, quiet_then_busy).figures
    busy = run_compiled(PLAN, PROFILES, SAMPLE, quiet_then_busy, warm_up_s=30.0).figures
    for name, used in busy.utilisation.items():
        assert used > 1.2 * whole.utilisation[name]
    assert busy.tiers[0].mean_batch > whole.tiers[0].mean_batch
    assert whole.duration_s - busy.duration_s == pytest.approx(30)
    rent = sum(n.count * n.usd_per_hour for n in PLAN.nodes) / 3600
    assert busy.usd_per_1k_allocation == pytest.approx(1000 * rent * busy.duration_s / busy.queries)


def test_a_link_adds_its_round_trip() -> None:
    link = Link(to_site="cloud", round_trip_s=0.2)
    sites = Sites(ingress="edge", links=(link,), bytes_per_item=1000)
    away = tuple(o.model_copy(update={"site": "cloud"}) if o.accelerators_per_node else o for o in PLAN.offers)
    far = PLAN.model_copy(
        update={"offers": away, "workload": PLAN.workload.model_copy(update={"sites": sites, "latency_s": 2.0})}
    )
    near_s = run_compiled(PLAN, PROFILES, SAMPLE, arrivals()).figures.tiers[0].network_s
    far_s = run_compiled(far, PROFILES, SAMPLE, arrivals()).figures.tiers[0].network_s
    assert far_s - near_s == pytest.approx(0.2)


def test_the_figures_of_a_run_match_its_ledger() -> None:
    run = run_compiled(PLAN, PROFILES, SAMPLE, arrivals())
    records = list(records_of(PLAN, SAMPLE, run))
    answers = [record for record in records if isinstance(record, Answer)]
    batches = [record for record in records if isinstance(record, BatchRun)]

    latency_s = np.array([answer.done_s - answer.arrival_s for answer in answers])
    assert run.figures.latency_mean_s == pytest.approx(latency_s.mean())
    assert run.figures.latency_p50_s == pytest.approx(np.quantile(latency_s, 0.5))
    assert run.figures.latency_p99_s == pytest.approx(np.quantile(latency_s, 0.99))
    assert run.figures.goodput == pytest.approx(np.mean(latency_s <= PLAN.workload.latency_s))

    calls = defaultdict(CallTotals)
    for batch in batches:
        calls[batch.tier, batch.node_type].add(batch)
    usd = sum(totals.device_s * usd_per_busy_s(PLAN.offer(node), 1.0) for (_, node), totals in calls.items())
    assert run.figures.usd_per_1k_usage == pytest.approx(1000 * usd / len(answers))

    for tier in run.figures.tiers:
        of_tier = [totals for (number, _), totals in calls.items() if number == tier.tier]
        assert tier.reach == pytest.approx(np.mean([answer.tier >= tier.tier for answer in answers]))
        assert tier.mean_batch == pytest.approx(sum(t.items for t in of_tier) / sum(t.calls for t in of_tier))


def test_intervals_hold_the_truth_about_as_often_as_they_say() -> None:
    rng = np.random.default_rng(0)
    held = 0
    for _ in range(400):
        mean, half = interval(rng.normal(3.0, 1.0, 5).tolist())
        held += abs(mean - 3.0) <= half
    assert 0.91 <= held / 400 <= 0.985
    assert interval([1.0]) == (1.0, float("inf"))


def test_gamma_arrivals_have_their_rate() -> None:
    times = gamma(stream(0, "arrivals"), 50.0, 400.0, 3.0)
    assert np.all(np.diff(times) >= 0)
    assert len(times) / 400.0 == pytest.approx(50.0, rel=0.1)


def test_burstiness_is_the_variation_of_gaps() -> None:
    for cv in (0.5, 1.0, 3.0):
        gaps = np.diff(gamma(stream(1, "arrivals"), 100.0, 1000.0, cv))
        assert gaps.std() / gaps.mean() == pytest.approx(cv, rel=0.05)


@pytest.mark.parametrize(
    ("what", "message"),
    [
        (lambda: replay(np.array([])), "trace: contains no requests"),
        (
            lambda: replay(np.array([0.0, 2.0, 1.0])),
            "request 3: is earlier than the previous request, got 1 s after 2 s",
        ),
        (lambda: replay(np.array([0.0, np.nan])), "not a finite number"),
        (lambda: poisson(stream(0, "a"), 0.0, 1.0), "rate: must be above 0"),
        (lambda: gamma(stream(0, "a"), 1.0, 1.0, 0.0), "burstiness: must be above 0"),
        (lambda: run_compiled(PLAN, PROFILES, SAMPLE, np.empty(0)), "arrivals: there are none"),
        (lambda: run_compiled(PLAN, PROFILES, SAMPLE, arrivals(), warm_up_s=99.0), "warm-up: must end before the last"),
        (lambda: run_compiled(PLAN, PROFILES, SAMPLE.only(["large"]), arrivals()), "no predictions for"),
        (lambda: run_compiled(PLAN, factories.profiles({"large": 0.1}), SAMPLE, arrivals()), "has no profile on"),
    ],
)
def test_bad_input_is_named(what: Any, message: str) -> None:
    with pytest.raises(InvalidInput, match=message):
        what()


@pytest.mark.slow
def test_what_the_compiled_engine_does_not_know_is_run_by_the_routers_code() -> None:
    loss = NodeLoss(at_s=5.0, node_type="t4-node")
    scenario = Scenario(node_start_s=2.0, failures=Failures(losses=(loss,)))
    run = Simulator(PLAN, PROFILES, SAMPLE, scenario).run(arrivals(duration_s=10.0), with_records=True)
    assert "t4-node #4 lost" in str(Simulation(PLAN, (run,)))
    assert summarise(PLAN, run.records).served.answered > 0
    assert run.engine == "router"


@pytest.mark.slow
def test_refused_queries_break_the_promise() -> None:
    found = simulation(PLAN, PROFILES, SAMPLE, rate_per_s=2000, duration_s=3, scenario=Scenario())
    assert found.runs[0].figures.refused > 0.5
    assert "MISSES its latency SLO" in str(found.verdict)
    assert "too many queries get no answer" in str(found.verdict)


def test_the_bandwidth_of_a_link_is_simulated() -> None:
    link = Link(to_site="cloud", round_trip_s=0.02, bits_per_s=1e8)
    sites = Sites(ingress="edge", links=(link,), bytes_per_item=200_000)
    away = tuple(o.model_copy(update={"site": "cloud"}) if o.node_type == "t4-node" else o for o in PLAN.offers)
    far = PLAN.model_copy(update={"offers": away, "workload": PLAN.workload.model_copy(update={"sites": sites})})
    light, heavy = (run_compiled(far, PROFILES, SAMPLE, arrivals(rate_per_s)).figures for rate_per_s in (1.0, 100.0))
    assert 0.02 + 0.016 < light.tiers[-1].network_s < heavy.tiers[-1].network_s / 1.2


def test_the_peak_of_a_log_of_whole_seconds_is_its_rate() -> None:
    steady = np.repeat(np.arange(120.0), 100)
    assert summary(steady, 1.0).peak_per_s == pytest.approx(summary(steady, 1.0).mean_per_s)
    assert summary(steady, 60.0).peak_per_s == pytest.approx(summary(steady, 60.0).mean_per_s)


def test_a_log_of_requests_is_read_as_a_trace(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    lines = [f"2026-11-01T12:00:{i / 10:06.3f}Z,item-{i}" for i in range(200)]
    (tmp_path / "log.csv").write_text("when,item\n" + "\n".join(lines) + "\n")
    out = tmp_path / "trace.csv"
    asked = ["--time-column", "when", "--time-unit", "iso", "--item-column", "item"]
    assert run(["import", "trace", str(tmp_path / "log.csv"), *asked, "-o", str(out)]) == 0
    assert "200 requests in 20 s, 10.1/s on average" in capsys.readouterr().err
    arrival_s, names = read_trace(out, item_column="item")
    assert arrival_s[-1] == pytest.approx(19.9)
    assert names is not None
    assert names[-1] == "item-199"


@pytest.mark.parametrize(
    ("text", "options", "message"),
    [
        ("t_s\n5\n1\n", [], "is earlier than the previous request"),
        ("t_s\nsoon\n", [], "must be a number"),
        ("t_s\nsoon\n", ["--time-unit", "iso"], "must be an ISO timestamp"),
        ("t_s\n1\n", [], "must contain at least two requests at different times"),
        ("when\n1\n", [], "t_s"),
    ],
)
def test_bad_traces_are_named(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], text: str, options: list[str], message: str
) -> None:
    (tmp_path / "log.csv").write_text(text)
    assert run(["import", "trace", str(tmp_path / "log.csv"), *options, "-o", str(tmp_path / "t.csv")]) == 2
    assert message in capsys.readouterr().err


def test_an_imported_trace_sets_a_workloads_rate(tmp_path: Path) -> None:
    """Ten quiet seconds and one busy one: the workload gets the busy one's rate."""
    (tmp_path / "log.csv").write_text("t_s\n" + "".join(f"{t}\n" for t in [*range(10), *np.linspace(10, 10.99, 100)]))
    files.write(tmp_path / "workload.yaml", factories.workload(), "")
    asked = ["--workload", str(tmp_path / "workload.yaml"), "--peak", "1", "-o", str(tmp_path / "t.csv")]
    assert run(["import", "trace", str(tmp_path / "log.csv"), *asked]) == 0
    assert files.read(tmp_path / "workload.yaml", Workload).rate_per_s == pytest.approx(100, abs=1)


@pytest.mark.slow
def test_a_long_run_says_how_long_it_takes_and_how_far_it_is() -> None:
    """The router's own code takes hours for a day's queries, which the compiled engine simulates in seconds."""
    slow, told = Simulator(PLAN, PROFILES, SAMPLE, Scenario()), list[tuple[int, int]]()
    assert slow.lasts_s(10**8) > 3600 > Simulator(PLAN, PROFILES, SAMPLE).lasts_s(10**8)
    slow.run(arrivals(duration_s=25.0), progress=lambda done, total: told.append((done, total)))
    assert [done for done, _ in told] == [*range(0, told[0][1], 1000)]
