"""Each tier is priced on the rows that reach it: in the search, the plan, both simulators and the router."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import numpy as np
import pytest

import coe
from coe.cascade.evaluate import route
from coe.cost.capacity import MAX_BATCH_WORK, service_s
from coe.cost.item_work import audited_work, batch_times_s, relative_work, with_work
from coe.placement.simulator.arrivals import poisson, stream
from coe.placement.simulator.compiled_run import run_compiled
from coe.placement.simulator.router_run import run_routers
from coe.placement.simulator.virtual_clock import run_virtually
from coe.placement.solver.call_prices import call_prices
from coe.router.demand import DemandMeter
from coe.router.queries import CostTracker, MemberReply
from coe.types import BatchTiming, Cascade, Profiles, Scaling, Tier
from coe.types.records import BatchRun
from coe.types.sizes import ItemSizes, RelativeWork, SizeCurve, WorkBySize
from tests.support import factories, plan_case
from tests.support.core_case import Service, items, placement, running
from tests.support.planning.reference_engine import Engine

CASCADE = Cascade(tiers=(Tier(members=("small",), rule="score", threshold=0.6), Tier(members=("large",))))
PROPORTIONAL = SizeCurve(sizes=(10, 1000), work=(0.01, 1))
ITEM_S = {"small": 0.00103, "large": 0.0201}


def table_with_long_escalations():
    """Half of the escalated rows, and one in 50 of the others, are about 20 times as long as the rest."""
    table = factories.table(n=2000, members=tuple(ITEM_S))
    rng = np.random.default_rng(0)
    is_long = rng.random(len(table)) < np.where(route(CASCADE, table).tier == 1, 0.5, 0.02)
    lengths = rng.integers(40, 60, len(table)) * np.where(is_long, 20, 1)
    return replace(table, sizes=ItemSizes(lengths))


def linear_profiles(by_size=None):
    """Models without a fixed time and without noise."""
    profiles = []
    for member, item_s in ITEM_S.items():
        timings = [BatchTiming(batch_size=n, latency_p50_s=n * item_s, latency_p99_s=n * item_s) for n in (1, 4)]
        profile = factories.profile(member, "T4", item_s, by_size=by_size or WorkBySize(network=PROPORTIONAL))
        profiles.append(profile.model_copy(update={"timings": tuple(timings)}))
    return Profiles(profiles=tuple(profiles))


TABLE = table_with_long_escalations()
SAMPLE = TABLE.split("certification")
IS_ESCALATED = route(CASCADE, SAMPLE).tier == 1
ESCALATED_SHARE_OF_LENGTH = SAMPLE.sizes.lengths[IS_ESCALATED].sum() / SAMPLE.sizes.lengths.sum()
PROFILES = linear_profiles()


def plan_for(table=TABLE, cascade=CASCADE):
    pool = factories.pool(tuple(ITEM_S))
    return plan_case.planned(
        cascade, table=table, pool=pool, profiles=PROFILES, latency_s=5.0, router_node_type="cpu-node"
    )


@pytest.fixture(scope="module")
def plan():
    return plan_for()


def busy_devices(plan, member):
    return sum(line.quantity for line in plan.usage_lines if f" {member} on" in line.name)


def test_the_large_model_is_planned_for_its_share_of_the_characters(plan):
    alone = plan.workload.rate_per_s * ITEM_S["large"]

    assert 2.5 * IS_ESCALATED.mean() < ESCALATED_SHARE_OF_LENGTH
    assert busy_devices(plan, "large") == pytest.approx(ESCALATED_SHARE_OF_LENGTH * alone, rel=1e-4)
    assert busy_devices(plan_for(replace(TABLE, sizes=None)), "large") == pytest.approx(IS_ESCALATED.mean() * alone)


def test_a_model_that_gets_every_row_keeps_its_timings(plan):
    assert busy_devices(plan, "small") == pytest.approx(plan.workload.rate_per_s * ITEM_S["small"])


def test_the_search_and_the_plan_agree_on_the_cost_of_the_large_model():
    costs = call_prices(SAMPLE, None, PROFILES, factories.prices(), None, batch=4).of(["large"], len(SAMPLE))[:, 0]

    assert costs[IS_ESCALATED].sum() / costs.sum() == pytest.approx(ESCALATED_SHARE_OF_LENGTH)
    assert costs.mean() == pytest.approx(0.5 / 3600 * ITEM_S["large"])


def test_audits_have_the_work_of_the_rows_that_do_not_escalate(plan):
    lengths = SAMPLE.sizes.lengths

    assert audited_work(plan)["large"].network == pytest.approx(
        lengths[~IS_ESCALATED].mean() / lengths.mean(), rel=1e-3
    )


def test_a_plan_with_sizes_can_be_stored(plan, tmp_path):
    coe.write(tmp_path / "plan.yaml", plan)

    assert coe.read(tmp_path / "plan.yaml") == plan


def test_tokens_decide_where_the_model_has_them():
    """Texts of equal length can differ in tokens, as Chinese and English do."""
    tokens = np.where(IS_ESCALATED, 400, 100)
    table = replace(SAMPLE, sizes=ItemSizes(np.full(len(SAMPLE), 400), {"large": tokens}))
    profiles = linear_profiles(WorkBySize(network=PROPORTIONAL.model_copy(update={"unit": "tokens"})))

    work = relative_work(table, {"small": IS_ESCALATED, "large": IS_ESCALATED}, profiles)

    assert work.keys() == {"large"}
    assert work["large"].network == pytest.approx(400 / tokens.mean())


def test_longer_texts_cost_nothing_while_kernel_launches_limit_a_gpu():
    times_s = batch_times_s([1, 16, 64], [0.01, 0.01, 0.04], [0.2, 1, 16, 32, 128])

    assert times_s == pytest.approx([0.01, 0.01, 0.01, 0.02, 0.08])


def test_larger_images_take_only_the_host_longer():
    timings = (BatchTiming(batch_size=4, latency_p50_s=0.05, latency_p99_s=0.05, host_s=0.04),)
    profile = factories.profile("large", "T4", 1.0, step_s={"decode": 0.01}).model_copy(update={"timings": timings})

    (scaled,) = with_work(Profiles(profiles=(profile,)), {"large": RelativeWork(host=3, host_p99=3)}).profiles

    assert scaled.timings[0].host_s == pytest.approx(0.12)
    assert service_s(scaled, 4) == pytest.approx(0.13)
    assert scaled.step_s == {"decode": pytest.approx(0.03)}


def test_the_latency_bound_covers_a_document(plan):
    longest_s = ITEM_S["large"] * np.quantile(SAMPLE.sizes.lengths[IS_ESCALATED], 0.9) / SAMPLE.sizes.lengths.mean()

    assert plan.tier_latency_s[1] > 2 * longest_s


# --- The simulators ---


def test_the_three_engines_agree_on_every_query_and_with_the_plan(plan):
    plan = plan.model_copy(
        update={"placements": tuple(p.model_copy(update={"batch_size": 2}) for p in plan.placements)}
    )
    arrival_s = poisson(stream(0, "arrivals"), plan.workload.rate_per_s, 5.0)

    compiled = run_compiled(plan, PROFILES, SAMPLE, arrival_s)
    unsliced = replace(compiled, network=compiled.network.at_fixed_shares())
    readable = Engine(unsliced.network, compiled.load, compiled.jitter).run()
    routed = run_routers(plan, PROFILES, SAMPLE, arrival_s)

    np.testing.assert_allclose(unsliced.outcome.done_s, readable.done_s, rtol=1e-9)
    np.testing.assert_allclose(compiled.outcome.done_s - arrival_s, routed.latency_s, rtol=1e-6)

    long_run = run_compiled(plan, PROFILES, SAMPLE, poisson(stream(1, "arrivals"), plan.workload.rate_per_s, 500.0))
    assert long_run.figures.usd_per_1k_usage == pytest.approx(plan.cost.usd_per_1k_usage, rel=0.03)


# --- The router ---

SHORT, DOCUMENT = 10, 1000
BY_LENGTH = SizeCurve(sizes=(SHORT, DOCUMENT), work=(0.5, 50))
ONE_MODEL = Cascade(tiers=(Tier(members=("large",)),))


def answer(lengths):
    """Send one request with items of these lengths, and return its batches and its answers."""
    service = Service(ONE_MODEL)
    placed = placement("large", batch_size=8).model_copy(update={"work_by_length": BY_LENGTH})
    options = {"item_length": lambda item: lengths[int(item[0])], "costs": CostTracker({placed.deployment: 1.0})}
    core = service.core_of(ONE_MODEL, [placed], 10.0, **options)

    async def one_second(where, batch):
        await asyncio.sleep(0)
        return MemberReply(service.honest(where, batch).probs, 1.0)

    async def ask():
        async with running(core):
            return await core.predict(items(range(len(lengths))))

    service.faults["large"] = one_second
    answers = run_virtually(ask())
    return [size for _, size in service.batches], answers


def test_a_document_gets_a_batch_of_its_own():
    assert BY_LENGTH.at(DOCUMENT) > MAX_BATCH_WORK * 8

    assert answer([SHORT] * 3 + [DOCUMENT] + [SHORT] * 4)[0] == [3, 1, 4]
    assert answer([SHORT] * 8)[0] == [8]


def test_the_items_of_a_call_pay_by_their_work():
    batches, answers = answer([10, 10, 60])

    assert batches == [3]
    assert [spent.usd for spent in answers.spent] == pytest.approx([0.125, 0.125, 0.75])


def test_longer_texts_are_more_demand_at_the_same_load(plan):
    large = next(p for p in plan.placements if p.member == "large")
    item_s = large.full_s / large.batch_size

    def demand_s(work_of_calls):
        meter = DemandMeter(plan, Scaling())
        for work in work_of_calls:
            meter.on_votes_requested("large", 1, work)
            meter.on_call(BatchRun(1, "large", large.node_type, 1.0, 1, 0.0, work * item_s), work)
        return meter.take_work(1.0)[large.deployment]

    # A few documents hold most of the work, and are no outliers to ignore.
    mixed = [0.25] * 190 + [15.25] * 10
    assert demand_s(mixed) == pytest.approx(200 * item_s * large.traffic, rel=0.01)
    assert demand_s([2 * work for work in mixed]) == pytest.approx(2 * demand_s(mixed), rel=0.01)


@pytest.mark.parametrize("size", [0, 10, 37, 1000, 5000])
def test_both_ways_to_read_a_curve_agree(size):
    curve = SizeCurve(sizes=(10, 100, 1000), work=(1, 5, 6))

    assert curve.at(size) == pytest.approx(curve.at_each(np.array([size]))[0])
