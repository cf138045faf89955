"""Shared replicas, from their timings to the plan, the simulators and the bill."""

from __future__ import annotations

from functools import cache

import numpy as np
import pytest
import yaml
from pydantic import TypeAdapter

from coe.cascade.evaluate import route
from coe.cascade.prepared import PreparedSample
from coe.cascade.space import Space
from coe.cost.estimate import CoreTimes
from coe.cost.shared_replicas import replica_profile
from coe.errors import InvalidInput
from coe.ledger.report.summarise import summarise
from coe.members.profiling.steps import with_common_step_times
from coe.placement.effort import Effort
from coe.placement.month import with_month
from coe.placement.request import PlanRequest
from coe.placement.simulator.arrivals import poisson, stream
from coe.placement.simulator.compiled_run import records_of, run_compiled
from coe.placement.simulator.router_run import run_routers
from coe.placement.solver.call_prices import call_prices
from coe.placement.solver.candidates import PlanningInputs
from coe.placement.solver.pins import Pin
from coe.placement.solver.sharing import sharing_choices
from coe.placement.standbys import with_standbys
from coe.project.entries import Places
from coe.project.keys.placement_key import parse_placement, plan_as_yaml
from coe.project.local_plan import on_this_machine
from coe.router.scaling import replica_bounds
from coe.serving.cluster.deployment_packages import file_references
from coe.types import Cascade, Plan, Prices, Profiles, Scaling, Tier
from coe.types.loads import LoadCurve
from coe.types.records import Answer
from coe.types.scenarios import Failures, Scenario, Shortage, Slowdown
from tests.support import factories
from tests.support.shared_replica_case import (
    CASCADE,
    ENSEMBLE,
    PREPROCESSING,
    PRICES,
    PROFILES,
    TABLE,
    gpu_profile,
    plan_of,
)

SAMPLE = TABLE.split("certification")
STAGED = Cascade(tiers=(Tier(members=ENSEMBLE, quorum=2, dispatch="staged"), CASCADE.tiers[1]))

shared_plan = cache(plan_of)


def pins_of(placement):
    return parse_placement(TypeAdapter(dict[str, Places]).validate_python(placement), PRICES, PROFILES, "placement")


def labels(plan):
    return list(dict.fromkeys(placement.label for placement in plan.placements))


def test_a_shared_replica_decodes_once_and_resizes_once_per_geometry():
    profile = replica_profile(ENSEMBLE, "T4", PROFILES)
    batch_of_8 = profile.timings[-1]

    assert batch_of_8.host_s == pytest.approx(8 * (0.006 + 2 * 0.001))
    assert batch_of_8.latency_p50_s == pytest.approx(0.064 + 3 * 0.001 + 8 * (0.0004 + 0.0003 + 0.0002))
    assert profile.memory_gib == 3


@pytest.mark.parametrize(
    ("placement", "choices"),
    [
        pytest.param({}, [[], [ENSEMBLE]], id="unpinned"),
        pytest.param({"other": "T4"}, [[], [("middle", "small")]], id="one-pinned-apart"),
        pytest.param(dict.fromkeys(ENSEMBLE, "T4"), [[], [ENSEMBLE]], id="same-gpu"),
        pytest.param({name: {"replicas": 2} for name in ENSEMBLE}, [[]], id="own-replicas"),
        pytest.param({name: {"shared": False} for name in ENSEMBLE}, [[]], id="forbidden"),
        pytest.param({name: {"replicas": 2, "shared": True} for name in ENSEMBLE}, [[ENSEMBLE]], id="required"),
    ],
)
def test_pins_narrow_the_choice_of_groups(placement, choices):
    assert [list(groups.values()) for groups in sharing_choices(CASCADE, PROFILES, pins_of(placement))] == choices


def test_noise_does_not_give_one_step_different_times_in_different_models():
    def timed(member, host_item_s, step):
        fields = {"seconds": {1: 0.1}, "memory_gib": 1, "load_s": 0, "uses_gpu": True, "machine": "", "code": ""}
        return CoreTimes(member=member, host_item_s=host_item_s, host_share=0.5, step_shares={step: 0.5}, **fields)

    times = [timed("small", 0.06, "decode"), timed("large", 0.04, "decode"), timed("other", 0.01, "tokenize")]

    assert [model.host_item_s for model in with_common_step_times(times)] == pytest.approx([0.05, 0.05, 0.01])


def test_staged_tiers_and_models_without_common_steps_do_not_share():
    assert list(sharing_choices(STAGED, PROFILES, ())) == [{}]
    assert list(sharing_choices(CASCADE, factories.profiles(), ())) == [{}]


def test_required_sharing_that_is_impossible_is_rejected():
    with pytest.raises(InvalidInput, match="needs another model with the same entry"):
        pins_of({"small": {"shared": True}, "other": {"shared": True, "replicas": 2}})

    with pytest.raises(InvalidInput, match="staged tier"):
        list(sharing_choices(STAGED, PROFILES, pins_of({name: {"shared": True} for name in ENSEMBLE})))


def test_the_search_prices_a_parallel_tier_as_one_replica():
    costs = call_prices(TABLE, None, PROFILES, PRICES, None, batch=8)
    prepared = PreparedSample.of(SAMPLE, costs, "large", Space(), {})
    point = prepared.front_point(CASCADE, "excess")

    # Four vCPUs preprocess an item in 2 ms, on a node that costs $0.50 per hour.
    tier_usd = 0.002 * 0.5 / 3600
    assert prepared.head(CASCADE.tiers[0]).cost == pytest.approx(tier_usd, rel=0.2)
    assert point.cost_per_1k / 1000 == pytest.approx(
        prepared.head(CASCADE.tiers[0]).cost[0] + point.stats.reach[1] * costs.mean()["large"]
    )
    assert costs.saved_in(STAGED.tiers[0]) == 0


@pytest.mark.slow
def test_sharing_is_chosen_if_it_lowers_the_rent():
    plan = shared_plan()
    separate = plan_of(pins=tuple(Pin(name, frozenset(["t4-node"]), shared=False) for name in ENSEMBLE))

    assert labels(plan) == ["middle+other+small", "large"]
    assert labels(separate) == [*ENSEMBLE, "large"]
    assert plan.cost.usd_per_hour_allocation < separate.cost.usd_per_hour_allocation
    assert sum(line.usd for line in plan.usage_lines) == pytest.approx(plan.cost.usd_per_hour_usage)
    assert f"tier 1: {PREPROCESSING} on t4-node" in plan.explain()
    assert Plan.model_validate_json(plan.model_dump_json()) == plan


@pytest.mark.slow
def test_models_that_need_different_gpus_stay_apart():
    prices = Prices(offers=(*PRICES.offers, factories.offer("l4-node", "L4")))
    slowdowns = {("middle", "T4"): 100, ("other", "L4"): 100}
    profiles = [gpu_profile(m, gpu, slowdowns.get((m, gpu), 1)) for m in TABLE.members for gpu in ("T4", "L4")]

    plan = plan_of(profiles=Profiles(profiles=tuple(profiles)), prices=prices)

    assert {"middle@l4-node", "other@t4-node"} <= {placement.deployment for placement in plan.placements}


@pytest.mark.slow
def test_the_printed_placement_reproduces_the_plan():
    pins = pins_of(yaml.safe_load(plan_as_yaml(shared_plan()))["placement"])

    assert plan_of(pins=pins).placements == shared_plan().placements


@pytest.mark.slow
def test_local_and_autoscaled_plans_keep_the_group():
    plan = shared_plan()
    load = LoadCurve.daily(200, 400)
    inputs = (plan.pool, SAMPLE, PROFILES, PRICES, plan.workload)
    autoscaled = with_month(
        plan, PlanRequest(*inputs, cascades=(CASCADE,), load=load, scaling=Scaling(), effort=Effort.BOUND)
    )

    assert labels(on_this_machine(plan)) == labels(autoscaled) == labels(plan)
    assert len(file_references(plan)["middle+other+small@t4-node"]) == 3


@pytest.mark.slow
def test_the_scaling_bounds_of_every_model_apply_to_its_group():
    plan = shared_plan()
    scaling = Scaling(min_replicas={"small": 3}, max_replicas={"other": 40, "small": 50})

    assert replica_bounds(plan, plan.placements[0], scaling) == (3, 40)


@pytest.mark.slow
def test_both_simulators_route_as_evaluated_and_bill_each_model():
    plan = shared_plan()
    arrival_s = poisson(stream(0, "arrivals"), plan.workload.rate_per_s, 3.0)
    rows = np.arange(len(arrival_s)) % len(SAMPLE)

    routed = run_routers(plan, PROFILES, SAMPLE, arrival_s, item=rows)
    compiled = run_compiled(plan, PROFILES, SAMPLE, arrival_s, item=rows)

    answers = sorted((record for record in routed.records if isinstance(record, Answer)), key=lambda a: a.arrival_s)
    routing = route(CASCADE, SAMPLE)
    assert [answer.answer for answer in answers] == routing.answer[rows].tolist()
    assert [answer.tier for answer in answers] == routing.tier[rows].tolist()

    for records in (routed.records, list(records_of(plan, SAMPLE, compiled))):
        calls = summarise(plan, records).calls
        assert [row.member for row in calls] == [PREPROCESSING, *ENSEMBLE, "large"]
        for row in calls[:-1]:
            assert row.usd_per_1k == pytest.approx(row.usd_per_1k_predicted, rel=0.2)


def test_models_that_share_replicas_share_a_standby():
    plan = plan_of(rate_per_s=20.0, pins=pins_of({name: {"shared": True} for name in ENSEMBLE}))
    planned = plan.offer(plan.placements[0].node_type)
    prices = Prices(offers=(planned, planned.model_copy(update={"node_type": "spare"})))
    scaling = Scaling(max_cost="9x", upscale_delay_s=0, look_back_s=4)
    plan = with_standbys(plan, PlanningInputs(plan.pool, SAMPLE, PROFILES, prices, plan.workload), scaling)

    failures = Failures(
        shortages=(Shortage(node_type=planned.node_type),), slowdowns=(Slowdown(member=ENSEMBLE[1], factor=20),)
    )
    scenario = Scenario(scaling=scaling, failures=failures, node_start_s=1)
    run = run_routers(plan, PROFILES, SAMPLE, np.arange(0, 50, 0.05), scenario)

    billed = {row.member for row in summarise(plan, run.records).calls if row.node_type == "spare" and row.usd}
    assert billed >= {PREPROCESSING, *ENSEMBLE}
