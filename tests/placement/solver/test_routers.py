"""The number of routers that a load needs, their cost, and quotas that cannot hold them."""

from __future__ import annotations

import re
from typing import Any

import numpy as np
import pytest

from coe.cost.capacity import RouterTime, routers_needed
from coe.errors import Infeasible
from coe.placement.simulator.compiled_run import run_compiled
from coe.placement.solver.packing import pack_nodes
from coe.project.check.result import Check
from coe.types import Cascade, Plan, Prices, Profiles, Tier
from coe.types.load_limits import load_limits
from tests.support import factories, plan_case

TABLE = factories.table(n=2000)
UNLIMITED = Prices(offers=tuple(o.model_copy(update={"quota": None}) for o in factories.prices().offers))


def make_plan(**arguments: Any) -> Plan:
    return plan_case.planned(**{"table": TABLE, "prices": UNLIMITED, "router_node_type": "cpu-node", **arguments})


def router_usd(plan: Plan) -> float:
    return sum(line.usd for line in plan.allocation_lines if line.name.startswith("router: "))


@pytest.mark.slow
def test_router_count_and_cost_scale_with_the_load() -> None:
    """Each router has a dedicated node and one core, of which the load may take 60%."""
    for rate in (100.0, 10_000.0):
        plan = make_plan(rate_per_s=rate)
        minimum = rate * RouterTime.of(None).query_s / 0.6
        assert minimum <= plan.router.replicas < 1 + 2 * minimum
        assert plan.router.utilisation is not None
        assert 0 < plan.router.utilisation <= 0.6
        assert router_usd(plan) == pytest.approx(0.1 * plan.router.replicas)
        assert sum(line.usd for line in plan.allocation_lines) == pytest.approx(plan.cost.usd_per_hour_allocation)
        assert sum(node.is_router for node in pack_nodes(plan)) == plan.router.replicas
    assert f"{plan.router.replicas} routers, each {plan.router.utilisation:.0%} busy" in str(plan)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "first"),
    [({"router_s_per_query": 0.1, "rate_per_s": 5.0}, "the router is saturated"), ({"rate_per_s": 400.0}, "@")],
)
def test_first_load_limit_matches_an_overloaded_simulation(arguments: dict[str, float], first: str) -> None:
    plan = make_plan(**arguments)
    limit = load_limits(plan)[0]
    assert first in limit.what
    assert str(limit) in str(plan)
    arrival_s = np.arange(20_000) / (1.3 * limit.rate_per_s)
    figures = run_compiled(plan, factories.profiles(), TABLE, arrival_s).figures
    assert figures.queries / figures.duration_s == pytest.approx(limit.rate_per_s, rel=0.15)
    assert "occupy all 2 connections" in load_limits(plan, connections=2)[0].what


@pytest.mark.slow
def test_plan_warns_if_the_load_saturates_the_proxy() -> None:
    """The proxy takes 0.08 ms of CPU time per query, and has one core on a node with one or two."""
    below, above = make_plan(rate_per_s=10_000.0), make_plan(rate_per_s=40_000.0)

    assert "PROXY" not in str(below)
    assert "the proxy on one cpu-node handles about 12,000/s" in str(above)
    assert "load balancer" not in " ".join(Check("example", below, None)._fleet_lines())
    assert "clients need a load balancer" in " ".join(Check("example", above, None)._fleet_lines())


@pytest.mark.slow
def test_baseline_gets_routers_for_its_lower_call_rate() -> None:
    """A single model makes fewer calls. Routers are billed on both sides of the comparison."""
    small, alone = (
        make_plan(cascade=c, rate_per_s=4000.0, batch_wait_s=0.0)
        for c in (factories.cascade(), Cascade(tiers=(Tier(members=("large",)),)))
    )
    assert small.baseline is not None
    assert small.baseline.cost.usd_per_hour_allocation == pytest.approx(alone.cost.usd_per_hour_allocation)
    assert alone.router.replicas < small.router.replicas


def test_measured_router_time_overrides_the_default() -> None:
    assert make_plan(rate_per_s=100.0, router_s_per_query=0.02).router.replicas == 4  # 2 s of work per second, 60% each
    assert make_plan(rate_per_s=100.0, router_s_per_query=0.02, router_replicas=7).router.replicas == 7


def test_remaining_routers_handle_the_load_after_a_node_loss() -> None:
    """The load keeps 2.4 cores busy. Three routers suffice at 90%, but two survivors would be overloaded."""
    for utilization, routers in ((0.6, 4), (0.9, 4)):
        workload = factories.workload(
            router_s_per_query=0.024, survive_node_loss=True, router_replicas=2, target_utilisation=utilization
        )
        assert routers_needed(workload, []) == routers
    assert routers_needed(workload.model_copy(update={"survive_node_loss": False}), []) == 3


def test_small_batches_need_more_routers() -> None:
    """If the SLO leaves no time for batching, each query is a separate call to each member."""
    quick = dict.fromkeys(factories.SERVICE_S, 0.0001)
    profiles = factories.profiles(quick)
    hops = tuple(p.model_copy(update={"hop_p99_s": 0.0}) for p in profiles.profiles)
    arguments = {
        "profiles": profiles.model_copy(update={"profiles": hops}),
        "rate_per_s": 8000.0,
        "batch_wait_s": 0.002,
    }
    relaxed, hurried = (make_plan(**arguments, latency_s=s) for s in (0.5, 0.0043))
    assert max(p.batch_size for p in hurried.placements) < min(p.batch_size for p in relaxed.placements)
    assert hurried.router.replicas > relaxed.router.replicas
    assert hurried.router.utilisation is not None
    assert hurried.router.utilisation <= 0.6


@pytest.mark.slow
def test_quota_too_small_for_the_routers_is_infeasible() -> None:
    few = Prices(
        offers=tuple(o.model_copy(update={"quota": 2}) if o.node_type == "cpu-node" else o for o in UNLIMITED.offers)
    )
    needed = make_plan(rate_per_s=10_000.0)
    with pytest.raises(Infeasible) as caught:
        make_plan(prices=few, rate_per_s=10_000.0)
    assert caught.value.conflict == (f"the quotas: cpu-node 2 ({needed.router.replicas} routers need a node each)",)
    (nearest,) = caught.value.nearest
    more = int(re.match(r"a quota of (\d+) cpu-node instead of 2, for at most \$", nearest)[1])  # type: ignore[index]
    enough = Prices(offers=tuple(o.model_copy(update={"quota": more}) if o.quota else o for o in few.offers))
    assert make_plan(prices=enough, rate_per_s=10_000.0).cost == needed.cost


@pytest.mark.slow
def test_quota_conflict_counts_the_routers_that_small_batches_add():
    """The routers fit the quota if batches are full, but the SLO allows only small ones."""
    profiles = factories.profiles(dict.fromkeys(factories.SERVICE_S, 0.0001))
    without_hops = tuple(profile.model_copy(update={"hop_p99_s": 0.0}) for profile in profiles.profiles)
    arguments = {"profiles": Profiles(profiles=without_hops), "rate_per_s": 8000.0, "batch_wait_s": 0.002}
    quota = make_plan(**arguments, latency_s=0.5).router.replicas
    needed = make_plan(**arguments, latency_s=0.0043).router.replicas
    offers = tuple(o.model_copy(update={"quota": quota}) if o.node_type == "cpu-node" else o for o in UNLIMITED.offers)

    with pytest.raises(Infeasible) as caught:
        make_plan(**arguments, latency_s=0.0043, prices=Prices(offers=offers))

    assert needed > quota
    assert caught.value.conflict == (f"the quotas: cpu-node {quota} ({needed} routers need a node each)",)


def test_files_of_earlier_releases_keep_their_fingerprints() -> None:
    """A plan that says nothing of the new keys is written without them."""
    plan = make_plan()
    earlier = plan.model_copy(
        update={"router": plan.router.model_copy(update={"utilisation": None, "proxy_cores": None})}
    )
    text = earlier.model_dump_json()
    assert not [key for key in ('utilisation":null', "proxy_cores", "router_s_per_query", "for_routers") if key in text]
    assert Plan.model_validate_json(text).fingerprint() == earlier.fingerprint()
