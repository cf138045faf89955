"""Plans on the virtual clock, run by the router's own code: against the compiled engine, against theory, and under failures."""

from __future__ import annotations

import dataclasses
import re
from functools import cache, partial
from typing import Any

import numpy as np
import pytest

from coe.cascade.evaluate import route
from coe.cost import capacity
from coe.cost.model import usd_per_busy_s
from coe.errors import InvalidInput
from coe.ledger import encoded
from coe.ledger.report.summarise import summarise
from coe.placement.simulator.arrivals import poisson, stream
from coe.placement.simulator.compiled_run import records_of, run_compiled
from coe.placement.simulator.network import network_of
from coe.placement.simulator.router_run import RouterRun, run_routers
from coe.router.capacity import TierCapacity
from coe.types import (
    Cascade,
    Failures,
    Link,
    NodeLoss,
    Plan,
    Prices,
    Profile,
    Profiles,
    Scaling,
    Scenario,
    Sites,
    Tier,
    TokenLengths,
    TokenRate,
)
from coe.types.records import Answer, BatchRun, NodeSpan
from tests.support import factories, hosted_case, plan_case

pytestmark = pytest.mark.slow

TABLE = factories.table(n=2000)
SAMPLE = TABLE.split("certification")
PROFILES = factories.profiles()
ROW = Cascade(tiers=(Tier(members=("small",), rule="score", threshold=0.8), Tier(members=("large",))))


def exact(profiles: Profiles) -> Profiles:
    """The profiles of machines that always take the same time."""
    return Profiles(
        profiles=tuple(
            p.model_copy(
                update={"timings": tuple(t.model_copy(update={"latency_p99_s": t.latency_p50_s}) for t in p.timings)}
            )
            for p in profiles.profiles
        )
    )


planned = partial(plan_case.planned, router_node_type="cpu-node", table=TABLE)


def arrivals(rate: float = 100.0, duration_s: float = 12.0, seed: int = 0) -> np.ndarray:
    return poisson(stream(seed, "arrivals"), rate, duration_s)


PLAN = planned()


def served(scenario: Scenario | None = None, plan: Plan = PLAN, rate: float = 100.0, **more: Any) -> RouterRun:
    duration_s = more.pop("duration_s", 12.0)
    return run_routers(plan, PROFILES, SAMPLE, arrivals(rate, duration_s), scenario, **more)


@cache
def usual() -> RouterRun:
    """The usual plan, load and seed, without any mishap."""
    return served()


def answers_of(run: RouterRun) -> list[Answer]:
    return [r for r in run.records if isinstance(r, Answer)]


def incommensurable(profiles: Profiles) -> Profiles:
    """Members whose service times have no common multiple, so that no two things end at one moment, in either order."""
    odd = {"small": 1.0, "large": 1.0173, "middle": 0.9881, "other": 1.0057}

    def slower(profile: Profile) -> Profile:
        factor = odd[profile.member]
        timings = [
            t.model_copy(update={"latency_p50_s": factor * t.latency_p50_s, "latency_p99_s": factor * t.latency_p99_s})
            for t in profile.timings
        ]
        return profile.model_copy(update={"timings": tuple(timings)})

    return Profiles(profiles=tuple(slower(p) for p in profiles.profiles))


def with_routers(plan: Plan, routers: int) -> Plan:
    """The plan with another number of routers, and nodes for them."""
    more = routers - plan.router.replicas
    nodes = tuple(
        n.model_copy(update={"count": n.count + more}) if n.node_type == plan.router.node_type else n
        for n in plan.nodes
    )
    return plan.model_copy(
        update={
            "nodes": nodes,
            "router": plan.router.model_copy(update={"replicas": routers, "utilisation": None, "proxy_cores": None}),
        }
    )


@pytest.mark.parametrize("seed", range(4))
def test_where_nothing_can_be_decided_early_both_engines_give_the_same_times(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One member per tier, no jitter: the router's own code and the compiled engine agree on every query, whatever the load, the
    number of routers and their speed."""
    rng = np.random.default_rng(seed)
    profiles = incommensurable(exact(PROFILES))
    monkeypatch.setattr(capacity, "ROUTER_QUERY_S", float(rng.uniform(0.0, 0.004)))
    monkeypatch.setattr(capacity, "ROUTER_CALL_S", float(rng.uniform(0.0, 0.002)))
    plan = with_routers(planned(ROW, profiles=profiles, batch_wait_s=float(rng.uniform(0.001, 0.01))), 1 + seed % 3)
    came = arrivals(float(rng.uniform(40.0, 100.0)), seed=seed)
    ours = run_routers(plan, profiles, SAMPLE, came)
    compiled = run_compiled(plan, profiles, SAMPLE, came, sheds_load=True)
    np.testing.assert_allclose(ours.latency_s, compiled.outcome.done_s - came, rtol=1e-6)
    assert ours.figures.usd_per_1k_usage == pytest.approx(compiled.figures.usd_per_1k_usage, rel=1e-9)
    assert ours.figures.router_busy == pytest.approx(compiled.figures.router_busy, rel=1e-6)
    for one, other in zip(ours.figures.tiers, compiled.figures.tiers, strict=True):
        assert dataclasses.astuple(one) == pytest.approx(dataclasses.astuple(other), rel=1e-6)


@pytest.mark.parametrize("routers", [1, 2])
def test_both_engines_defer_and_reject_the_same_queries(routers: int) -> None:
    profiles = incommensurable(exact(PROFILES))
    plan = with_routers(planned(ROW, profiles=profiles, waits_for_slow_calls=True), routers)
    overload, burst = arrivals(400.0, 4.0), 9 + arrivals(2000.0, 0.1)
    came = np.sort(np.concatenate([arrivals(30.0, seed=1), overload, burst]))

    ours = run_routers(plan, profiles, SAMPLE, came)
    compiled = run_compiled(plan, profiles, SAMPLE, came, sheds_load=True)

    np.testing.assert_allclose(ours.latency_s, compiled.outcome.done_s - came, rtol=1e-6)
    assert ours.figures.refused == compiled.figures.refused > 0.1
    assert not np.isnan(ours.latency_s[came > 9]).any()

    ledgers = (ours.records, records_of(plan, SAMPLE, compiled))
    causes = [{r.query_id: r.cause for r in ledger if isinstance(r, Answer) and r.status != "ok"} for ledger in ledgers]
    assert causes[0] == causes[1]


def test_a_router_that_is_too_slow_for_its_load_makes_answers_late_in_both_engines() -> None:
    """12 ms a query are 120% of a router at 100/s, and 60% of each of two."""
    swamped = planned(router_replicas=2, router_s_per_query=0.012)
    for routers, in_time in ((1, False), (2, True)):
        plan = with_routers(swamped, routers)
        for run in (run_compiled, run_routers):
            figures = run(plan, PROFILES, SAMPLE, arrivals(100.0, 30.0)).figures
            assert (figures.goodput > 0.99) is in_time
            assert figures.router_busy == pytest.approx(1.0 if routers == 1 else 0.6, abs=0.05)


def test_several_routers_refuse_what_one_would_refuse() -> None:
    """At three times the capacity the queues of all together are as long as that of one, so that answers come in time."""
    plan = planned(rate_per_s=400.0)
    in_time = {
        n: served(plan=with_routers(plan, n), rate=1200.0, duration_s=5.0, warm_up_s=2.0).figures.goodput
        for n in (1, 4)
    }
    assert in_time[4] > 0.8 * in_time[1] > 0.3


def test_the_parts_of_latency_add_up() -> None:
    """One member, batches of one: waiting in the queue and for a replica, computing and the way are the whole."""
    single = planned(Cascade(tiers=(Tier(members=("large",)),)), batch_wait_s=0.0, rate_per_s=8.0)
    for figures in (
        run_compiled(single, PROFILES, SAMPLE, arrivals(8.0, 60.0)).figures,
        served(plan=single, rate=8.0, duration_s=60.0).figures,
    ):
        tier = figures.tiers[0]
        assert tier.mean_batch < 1.3
        parts = tier.batch_wait_s + tier.replica_wait_s + tier.service_s + tier.network_s
        assert parts == pytest.approx(figures.latency_mean_s, rel=0.1)


def test_hedging_shortens_the_tail_and_is_billed() -> None:
    """Of members that are now and then much slower than usual, with replicas to spare; all else is the same."""
    erratic = Profiles(
        profiles=tuple(
            p.model_copy(
                update={
                    "timings": tuple(t.model_copy(update={"latency_p99_s": 12 * t.latency_p50_s}) for t in p.timings)
                }
            )
            for p in PROFILES.profiles
        )
    )
    single = planned(Cascade(tiers=(Tier(members=("small",)),)), min_replicas=4, latency_s=2.0)

    def seen(hedge_after: float | None) -> RouterRun:
        workload = single.workload.model_copy(update={"hedge_after": hedge_after})
        return run_routers(single.model_copy(update={"workload": workload}), erratic, SAMPLE, arrivals(20.0, 60.0))

    plain, hedged = seen(None), seen(3.0)
    assert hedged.figures.latency_p99_s < 0.7 * plain.figures.latency_p99_s
    spare = [r for r in hedged.records if isinstance(r, BatchRun) and r.status == "cancelled" and r.busy_s > 0]
    assert spare
    assert not [r for r in plain.records if isinstance(r, BatchRun) and r.status == "cancelled"]
    assert hedged.figures.usd_per_1k_usage > plain.figures.usd_per_1k_usage


def test_answers_and_tiers_are_those_of_evaluation() -> None:
    run, routing = usual(), route(PLAN.cascade, SAMPLE)
    for answer in answers_of(run):
        item = run.item[int(answer.query_id[1:])]
        assert (answer.answer, answer.tier) == (routing.answer[item], routing.tier[item])
        assert answer.status == "ok"
    assert len(answers_of(run)) == len(run.arrival_s)
    assert run.figures.unanswered == 0


def test_pooled_votes_are_decided_in_service_as_in_evaluation() -> None:
    tiers = (
        Tier(members=("small",), rule="score", threshold=0.95),
        Tier(members=("middle",), rule="pool:0.6,0.4", threshold=0.9, carry=1),
        Tier(members=("large",), rule="pool:0.8,0.2,0.1", carry=2),
    )
    plan = planned(Cascade(tiers=tiers))
    run, routing = served(plan=plan, duration_s=4.0), route(plan.cascade, SAMPLE)
    for answer in answers_of(run):
        item = run.item[int(answer.query_id[1:])]
        assert (answer.answer, answer.tier) == (routing.answer[item], routing.tier[item])
    assert {answer.tier for answer in answers_of(run)} == {0, 1, 2}


def test_early_decisions_save_calls_and_time() -> None:
    """A vote of two among three is often over before the third has been asked."""
    eager = planned(factories.cascade(rule="vote", quorum=2))
    # the third member is far slower than the two others, so that it is often still waiting when they agree
    slow = {**factories.SERVICE_S, "small": 0.004}
    profiles = factories.profiles(slow)
    came = arrivals(40.0, 30.0)
    early = run_routers(eager, profiles, SAMPLE, came)
    late = run_compiled(eager, profiles, SAMPLE, came)
    assert early.figures.saved_items > 0
    assert early.figures.latency_p50_s < late.figures.latency_p50_s
    skipped = {(r.member, r.busy_s) for r in early.records if isinstance(r, BatchRun) and r.status == "skipped"}
    assert skipped == {("small", 0.0)}


def test_the_same_seed_gives_the_same_ledger_byte_for_byte() -> None:
    scenario = Scenario(failures=Failures(replica_mtbf_s=5.0, replica_restart_s=1.0, node_mtbf_s=20.0))
    runs = (served(scenario, seed=seed, duration_s=10.0) for seed in (1, 1, 2))
    texts = ["".join(map(encoded, run.records)) for run in runs]
    assert texts[0] == texts[1]
    assert texts[0] != texts[2]


def test_a_simulated_ledger_is_read_by_the_report_which_finds_the_same_dollars() -> None:
    run = served(Scenario(failures=Failures(replica_mtbf_s=20.0)), duration_s=30.0)
    report = summarise(PLAN, run.records)
    assert report.served.requests == len(run.arrival_s)
    used, rented = (next(c for c in report.costs if c.basis == b) for b in ("usage", "allocation"))
    assert used.usd_per_1k == pytest.approx(run.figures.usd_per_1k_usage, rel=0.01)
    assert rented.usd_per_1k == pytest.approx(run.figures.usd_per_1k_allocation, rel=0.01)


# --- Failures ----------------------------------------------------------------------------------------------------------


def test_a_plan_that_survives_a_lost_node_keeps_its_promise_and_one_that_does_not_is_honest() -> None:
    sure = planned(survive_node_loss=True, router_replicas=2, latency_s=1.0)
    bare = planned(latency_s=1.0, target_utilisation=0.95)
    lost = Scenario(failures=Failures(losses=(NodeLoss(at_s=4.0, node_type="t4-node"),)), node_start_s=6.0)
    survivor, fragile = (served(lost, plan) for plan in (sure, bare))
    assert survivor.figures.goodput > 0.99
    assert fragile.figures.goodput < 0.9
    assert any("lost" in what for _, what in survivor.events)
    for run, plan in ((survivor, sure), (fragile, bare)):
        routing = route(plan.cascade, SAMPLE)
        for answer in answers_of(run):
            item = run.item[int(answer.query_id[1:])]
            # whatever was lost: an answer that does not own up to it is the right one
            if answer.status == "ok" and not answer.degraded:
                assert answer.answer == routing.answer[item]


def test_a_warning_before_a_spot_node_goes_saves_its_calls() -> None:
    calls = {}
    for notice_s in (0.0, 8.0):
        losses = tuple(NodeLoss(at_s=10.3 + 2 * i, node_type="t4-node", notice_s=notice_s) for i in range(3))
        run = served(Scenario(failures=Failures(losses=losses), node_start_s=5.0))
        calls[notice_s] = sum(r.status == "failed" for r in run.records if isinstance(r, BatchRun))
    assert calls[0.0] > 0
    assert calls[8.0] == 0


def test_replicas_are_there_as_often_as_their_failures_and_repairs_say() -> None:
    """Availability of a process that runs for M seconds on average and is gone for R: M / (M + R)."""
    failures = Failures(replica_mtbf_s=60.0, replica_restart_s=20.0)
    run = served(Scenario(failures=failures), rate=0.02, duration_s=10_000.0)
    crashes = [what for _, what in run.events if "crashed" in what]
    replicas = sum(p.replicas for p in PLAN.placements)
    assert len(crashes) == pytest.approx(replicas * 10_000 / 80, rel=0.1)


def test_a_lost_node_is_replaced_after_its_start_and_billed_to_the_begun_hour() -> None:
    scenario = Scenario(
        failures=Failures(losses=(NodeLoss(at_s=10.0, node_type="t4-node"),)), node_start_s=5.0, billed_in_s=3600.0
    )
    run = served(scenario)
    spans = [r for r in run.records if isinstance(r, NodeSpan) and r.node_type == "t4-node"]
    planned_nodes = next(n.count for n in PLAN.nodes if n.node_type == "t4-node")
    assert len(spans) == planned_nodes + 1
    assert sum(s.end_s == 3600.0 for s in spans) == 1
    assert sum(s.start_s == 10.0 for s in spans) == 1


def test_a_router_fails_with_the_node_that_it_shares_and_returns_with_the_replacement() -> None:
    plan = planned(ROW, rate_per_s=10.0, prices=Prices(offers=(factories.offer(),)), router_node_type=None)
    assert [(node.node_type, node.count) for node in plan.nodes] == [("t4-node", 1)]
    scenario = Scenario(failures=Failures(losses=(NodeLoss(at_s=5.0, node_type="t4-node"),)), node_start_s=5.0)

    run = run_routers(plan, PROFILES, SAMPLE, arrivals(10.0, 60.0), scenario)

    assert "the router on t4-node #1 failed" in str(run.events)
    assert np.isnan(run.latency_s[(run.arrival_s > 5) & (run.arrival_s < 10)]).all()
    assert (run.latency_s[run.arrival_s > 50] < plan.workload.latency_s).all()


def test_a_failed_router_loses_what_it_had_and_nothing_else() -> None:
    three = planned(router_replicas=3)
    run = run_routers(three, PROFILES, SAMPLE, arrivals(25.0, 30.0), Scenario(router_mtbf_s=15.0, node_start_s=5.0))
    failed = [what for _, what in run.events if "router" in what]
    assert failed
    lost = sum(int(what.split("with ")[1].split()[0]) for what in failed)
    assert run.figures.unanswered * run.figures.queries == pytest.approx(lost, abs=0.1)


def test_cold_machines_answer_once_they_have_started() -> None:
    run = served(Scenario(is_cold=True, node_start_s=10.0))
    early = run.arrival_s < 8.0
    assert np.isnan(run.latency_s[early]).mean() > 0.9
    assert not np.isnan(run.latency_s[run.arrival_s > 15.0]).any()


def test_after_the_deadline_a_query_has_what_there_was_or_failed() -> None:
    run = served(Scenario(deadline_s=0.05), rate=150.0, duration_s=8.0)
    there = run.latency_s[~np.isnan(run.latency_s)]
    assert there.max() < 0.05 + 0.02
    assert run.figures.unanswered > 0 or run.figures.degraded > 0


def test_overload_is_refused_and_what_is_accepted_is_answered_in_time() -> None:
    run = served(rate=1500.0, duration_s=4.0)
    assert run.figures.refused > 0.5
    assert run.figures.unanswered == pytest.approx(run.figures.refused, abs=0.02)
    assert run.figures.latency_p99_s < 2 * PLAN.workload.latency_s


def test_a_slow_router_is_a_queue_of_its_own() -> None:
    """M/D/1 in front: at 50% a query waits half a service time on average."""
    cost_s = 0.005
    quick, slow = usual(), served(Scenario(router_s_per_query=cost_s))
    more = slow.figures.latency_mean_s - quick.figures.latency_mean_s
    assert more == pytest.approx(1.5 * cost_s, rel=0.5)


def test_a_tier_that_the_promise_leaves_out_may_be_slower_than_it() -> None:
    """Half of the answers within 0.1 s: the last tier, which fewer queries reach, may take longer, and is still asked."""
    first = Tier(members=("small", "middle", "other"), quorum=3)
    slow = planned(Cascade(tiers=(first, Tier(members=("large",)))), latency_s=0.1, latency_quantile=0.5)
    assert slow.slow_tiers.keys() == {1}
    found, expected = served(plan=slow).figures, run_compiled(slow, PROFILES, SAMPLE, arrivals()).figures
    assert found.degraded == 0
    assert found.refused < 0.02
    assert found.accuracy == pytest.approx(expected.accuracy, abs=0.005)


@pytest.mark.parametrize("dispatch", ["parallel", "staged"])
def test_a_fast_member_does_not_hold_up_a_slow_one_with_more_replicas(dispatch: Any) -> None:
    """Five replicas of one member and one of the other: all five work, as many batches as that takes are in flight."""
    tier = Tier(members=("small", "middle"), quorum=2, dispatch=dispatch)
    plan = planned(Cascade(tiers=(tier, Tier(members=("large",)))))
    uneven = {"small": 5, "middle": 1}
    placements = tuple(
        p.model_copy(update={"replicas": uneven[p.member], "batch_size": 4, "full_batch_s": 0.1})
        if p.member in uneven
        else p
        for p in plan.placements
    )
    capacity = TierCapacity({p.member: [p] for p in placements if p.member in uneven}, {}, staged=dispatch == "staged")
    assert capacity.batches.has_room
    for _ in range(10):
        capacity.batches.take_now()
    assert capacity.batches.is_full is (dispatch == "parallel")
    assert (
        network_of(plan.model_copy(update={"placements": placements}), PROFILES).in_flight[0]
        == {"parallel": 10, "staged": 12}[dispatch]
    )


def test_busy_shares_do_not_depend_on_the_warm_up() -> None:
    shares = [served(plan=planned(ROW), warm_up_s=s).figures.utilisation for s in (0.0, 6.0)]
    assert shares[1] == pytest.approx(shares[0], rel=0.15)


def test_calls_that_die_with_their_replica_are_billed_in_the_figures_too() -> None:
    run = served(Scenario(failures=Failures(replica_mtbf_s=2.0, replica_restart_s=0.2)))
    price = {o.node_type: usd_per_busy_s(o, 1.0) for o in PLAN.offers}
    calls = [r for r in run.records if isinstance(r, BatchRun)]
    assert any(r.status == "failed" for r in calls)
    usd = sum(r.busy_s * r.share * price[r.node_type] for r in calls)
    answered = int(np.isfinite(run.latency_s).sum())
    assert run.figures.usd_per_1k_usage == pytest.approx(1000 * usd / answered, rel=0.01)


# --- Links, tokens, hosted models --------------------------------------------------------------------------------------


def test_a_full_link_is_a_queue() -> None:
    """200 kB per item at 100/s over 100 Mbit/s is 160% of it: calls wait longer and longer."""

    def run(bits_per_s: float) -> RouterRun:
        sites = Sites(
            ingress="edge",
            links=(Link(to_site="cloud", round_trip_s=0.02, bits_per_s=bits_per_s),),
            bytes_per_item=200_000,
        )
        away = tuple(o.model_copy(update={"site": "cloud"}) if o.node_type == "t4-node" else o for o in PLAN.offers)
        far = PLAN.model_copy(
            update={"offers": away, "workload": PLAN.workload.model_copy(update={"sites": sites, "latency_s": 3.0})}
        )
        return run_routers(far, PROFILES, SAMPLE, arrivals(100.0, 8.0))

    wide, narrow = run(1e10), run(1e8)
    assert wide.figures.tiers[0].network_s == pytest.approx(0.02 + 0.0025, rel=0.1)
    assert narrow.figures.latency_p99_s > 5 * wide.figures.latency_p99_s


def test_language_models_carry_the_rate_that_was_measured_and_no_more() -> None:
    """At 80% of the measured requests per second the replica is 80% busy; at 150% it falls behind."""
    rate = TokenRate(prompt_tokens=512, completion_tokens=256, requests_per_s=4.0, latency_p99_s=5.0)
    profiles = Profiles(
        profiles=tuple(p.model_copy(update={"token_rates": (rate,)}) for p in PROFILES.profiles if p.member == "large")
    )
    tokens = (TokenLengths(prompt_tokens=512, completion_tokens=256, share=1.0),)
    alone = Cascade(tiers=(Tier(members=("large",)),))
    plan = planned(alone, profiles=profiles, rate_per_s=3.2, latency_s=20.0, target_utilisation=0.9, tokens=tokens)
    carried = plan.placements[0]
    assert (carried.replicas, carried.share) == (1, 1.0)
    easy = run_routers(plan, profiles, SAMPLE, arrivals(3.2, 1200.0), warm_up_s=100.0)
    assert easy.figures.utilisation[carried.deployment] == pytest.approx(0.8, rel=0.1)
    assert easy.figures.latency_p50_s == pytest.approx(5.0, rel=0.1)
    hard = run_routers(plan, profiles, SAMPLE, arrivals(6.0, 200.0))
    assert hard.figures.goodput < 0.8


def test_a_hosted_model_is_billed_by_the_call_and_never_full() -> None:
    """Poisson requests that nobody queues for: the time is the model's own, whatever the load; the fee is per call."""
    fee = hosted_case.per_call(0.002)
    profiles = hosted_case.profiles()
    plan = planned(ROW, pool=hosted_case.pool(), profiles=profiles, prices=hosted_case.prices(fee))
    assert any(p.api == hosted_case.MODEL for p in plan.placements)
    run = run_routers(plan, profiles, SAMPLE, arrivals())
    asked = sum(r.items for r in run.records if isinstance(r, BatchRun) and r.member == "large")
    report = summarise(plan, run.records)
    fees = [line.usd for line in report.usage_lines if "fees of large" in line.name]
    assert fees == [pytest.approx(0.002 * asked)]
    used, rented = (next(c for c in report.costs if c.basis == b) for b in ("usage", "allocation"))
    assert used.usd_per_1k == pytest.approx(run.figures.usd_per_1k_usage, rel=1e-6)
    assert rented.usd_per_1k == pytest.approx(run.figures.usd_per_1k_allocation, rel=0.01)
    assert run.figures.tiers[1].replica_wait_s == pytest.approx(0.0, abs=1e-9)


def test_a_hosted_model_answers_no_more_requests_at_once_than_its_client_sends() -> None:
    pool, profiles = hosted_case.pool(), hosted_case.profiles()
    prices = hosted_case.prices(hosted_case.per_call(0.002))
    alone = Cascade(tiers=(Tier(members=("large",)),))
    plan = planned(alone, pool=pool, profiles=profiles, prices=prices, latency_s=20.0)
    one = tuple(
        m.model_copy(update={"options": m.options | {"max_concurrency": 1}}) if m.name == "large" else m
        for m in pool.members
    )
    limited = plan.model_copy(update={"pool": pool.model_copy(update={"members": one})})
    free, single = (run_routers(p, profiles, SAMPLE, arrivals(20.0, 5.0)).figures for p in (plan, limited))
    assert free.tiers[0].replica_wait_s == pytest.approx(0.0, abs=1e-9)
    assert single.tiers[0].replica_wait_s > 1.0


def test_a_request_that_takes_a_whole_replica_is_answered() -> None:
    """0.8 requests per second of one second each: the replica is busy for 1.25 s with each."""
    rate = TokenRate(prompt_tokens=100, completion_tokens=50, requests_per_s=0.8, latency_p99_s=1.0)
    profiles = Profiles(profiles=(factories.profile("large", "T4", 0.5, token_rates=(rate,)),))
    tokens = (TokenLengths(prompt_tokens=100, completion_tokens=50, share=1.0),)
    alone = Cascade(tiers=(Tier(members=("large",)),))
    plan = planned(alone, profiles=profiles, rate_per_s=0.3, latency_s=20.0, tokens=tokens)
    figures = run_routers(plan, profiles, SAMPLE, arrivals(0.3, 200.0)).figures
    assert figures.unanswered == 0
    assert figures.latency_p50_s >= 1.25


# --- Replicas that follow the load ---------------------------------------------------------------------------------------


def step(low: float, high: float, at_s: float, duration_s: float) -> np.ndarray:
    return np.concatenate([arrivals(low, at_s), at_s + arrivals(high, duration_s - at_s, seed=1)])


def test_sizing_by_reach_recovers_sooner_than_by_queues() -> None:
    """A load that doubles: the policy that looks at the first tier's arrivals orders the later tier at the same time."""
    came, good = step(20.0, 60.0, 5.0, 30.0), {}
    for policy in ("reach", "ongoing"):
        scaling = Scaling(
            policy=policy, max_replicas=100, upscale_delay_s=5.0, look_back_s=5.0, downscale_delay_s=300.0
        )  # type: ignore[arg-type]
        run = run_routers(
            planned(rate_per_s=20.0), PROFILES, SAMPLE, came, Scenario(scaling=scaling, node_start_s=10.0)
        )
        good[policy] = run.figures.goodput
        assert any("replicas" in what for _, what in run.events)
    assert good["reach"] > good["ongoing"]


def test_replicas_and_nodes_are_given_back_after_the_load() -> None:
    came = step(150.0, 5.0, 5.0, 120.0)
    scaling = Scaling(downscale_delay_s=10.0, node_idle_s=10.0, look_back_s=5.0)
    run = run_routers(planned(rate_per_s=150.0), PROFILES, SAMPLE, came, Scenario(scaling=scaling, node_start_s=10.0))
    still = run_routers(planned(rate_per_s=150.0), PROFILES, SAMPLE, came)
    assert run.figures.usd_per_1k_allocation < 0.8 * still.figures.usd_per_1k_allocation
    assert run.figures.unanswered == 0


def test_routers_come_with_the_load_and_go_after_it() -> None:
    plan = with_routers(planned(router_replicas=2, router_s_per_query=0.012), 1)
    scaling = Scaling(max_routers=2, upscale_delay_s=1.0, downscale_delay_s=5.0, node_idle_s=2.0, look_back_s=3.0)
    run = run_routers(plan, PROFILES, SAMPLE, step(100.0, 5.0, 20.0, 45.0), Scenario(scaling=scaling, node_start_s=2.0))
    assert re.findall(r"routers: \d -> (\d)", str(run.events)) == ["2", "1"]
    assert np.nanmedian(run.latency_s[(run.arrival_s > 15) & (run.arrival_s < 20)]) < plan.workload.latency_s


# --- Bad input ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("what", "message"),
    [
        (lambda: run_routers(PLAN, PROFILES, SAMPLE, np.empty(0)), "arrivals: there are none"),
        (lambda: served(warm_up_s=99.0), "warm-up: must end before the last"),
        (lambda: run_routers(PLAN, PROFILES, SAMPLE.only(["large"]), arrivals()), "no predictions for"),
        (lambda: run_routers(PLAN, factories.profiles({"large": 0.1}), SAMPLE, arrivals()), "has no profile on"),
        (
            lambda: served(
                plan=PLAN.model_copy(update={"nodes": (PLAN.nodes[0], PLAN.nodes[1].model_copy(update={"count": 1}))})
            ),
            "has no room for all",
        ),
    ],
)
def test_bad_input_is_named(what: Any, message: str) -> None:
    with pytest.raises(InvalidInput, match=message):
        what()
