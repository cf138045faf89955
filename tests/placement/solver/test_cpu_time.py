"""The CPU time that a plan predicts: worked out by hand, and compared with a simulation of the same plan."""

from __future__ import annotations

import pytest

from coe.cost.capacity import ROUTER_CALL_S, ROUTER_QUERY_S
from coe.placement.request import single_model_cascade
from coe.placement.simulator.arrivals import poisson, stream
from coe.placement.simulator.simulation import Simulator
from coe.placement.solver.cpu_time import planned_cpu_time
from coe.types import Audits, Prices, Profiles
from coe.types.records import BatchRun
from tests.support import factories, plan_case

CPUS = Prices(
    offers=(
        factories.offer("cpu-node", "CPU-node", 0.1, accelerators_per_node=0, accelerator_memory_gib=0.0, quota=50),
    )
)


def profiles_with(call_s):
    timed = factories.profiles(speeds={"CPU-node": 1.0}).profiles
    return Profiles(profiles=tuple(profile.model_copy(update={"call_s": call_s}) for profile in timed))


def test_a_replicas_cost_per_call_lowers_its_capacity():
    def full_batch_s(call_s):
        plan = plan_case.planned(single_model_cascade("large"), profiles=profiles_with(call_s), prices=CPUS)
        placement = plan.placements[0]
        return placement.full_batch_s * placement.share - 0.02 * (2 + placement.batch_size)

    assert full_batch_s(0.0) == pytest.approx(0.0, abs=1e-9)
    assert full_batch_s(0.004) == pytest.approx(0.004)


def test_a_light_load_pays_for_single_calls_and_for_waking_the_router():
    profiles = profiles_with(0.004)
    plan = plan_case.planned(single_model_cascade("large"), profiles=profiles, prices=CPUS, rate_per_s=0.01)

    cpu_time = planned_cpu_time(plan, profiles)

    assert cpu_time.models_s == pytest.approx(0.02 * (2 + 1), rel=0.01)
    assert cpu_time.calls_s == pytest.approx(0.004, rel=0.01)
    assert cpu_time.router_s > 1.5 * (ROUTER_QUERY_S + ROUTER_CALL_S)


@pytest.mark.slow
def test_the_replicas_time_matches_a_simulation():
    profiles = profiles_with(0.002)
    plan = plan_case.planned(single_model_cascade("small"), profiles=profiles, prices=CPUS, rate_per_s=300.0)
    arrival_s = poisson(stream(0, "arrivals"), 300, 10)

    trial = Simulator(plan, profiles, factories.table(n=400).split("certification"))
    calls = [record for record in trial.run(arrival_s, with_records=True).records if isinstance(record, BatchRun)]
    cpu_time = planned_cpu_time(plan, profiles)

    simulated_s = sum(call.busy_s * call.share for call in calls) / len(arrival_s)
    assert cpu_time.models_s + cpu_time.calls_s == pytest.approx(simulated_s, rel=0.15)


def test_audits_count_as_far_as_their_budget_pays():
    profiles = profiles_with(0.0)
    plan = plan_case.planned(profiles=profiles, prices=CPUS, rate_per_s=0.1)
    vcpu_usd_per_hour = 0.1 / 4

    unlimited = planned_cpu_time(plan, profiles, Audits(share=0.1, usd_per_hour=100.0))
    limited = planned_cpu_time(plan, profiles, Audits(share=0.1, usd_per_hour=1e-4 * vcpu_usd_per_hour))

    assert unlimited.audits_s == pytest.approx(0.1 * (1 - plan.stats.reach[-1]) * 0.02 * (2 + 1), rel=0.02)
    assert limited.audits_s * 0.1 == pytest.approx(1e-4)


def test_a_plan_on_gpus_has_no_cpu_time():
    profiles = factories.profiles(speeds={"T4": 1.0})

    assert planned_cpu_time(plan_case.planned(profiles=profiles), profiles) is None
