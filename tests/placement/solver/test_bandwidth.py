"""Plans for large queries: the routers' time for their bytes, and the bandwidth of nodes."""

from __future__ import annotations

from typing import Any

import numpy as np
import pytest

from coe.cost import machines
from coe.cost.capacity import routers_needed
from coe.cost.network import routers_for_bandwidth
from coe.placement.simulator.compiled_run import run_compiled
from coe.placement.solver.routers import router_choices
from coe.types import Cascade, Offer, Plan, Prices, Profiles, Tier
from coe.types.workloads import Payload
from tests.support import factories, plan_case

MEGABYTE = Payload(request_bytes=10**6, item_bytes=10**6)
PROFILES = Profiles(profiles=(factories.profile("large", "T4", 1e-4),))
TABLE = factories.table(n=400)


def gpu_node(gbit_per_s: float | None) -> Offer:
    return factories.offer(quota=None, network_gbit_per_s=gbit_per_s)


def cpu_node(name: str, usd_per_hour: float, gbit_per_s: float) -> Offer:
    return factories.offer(
        name, "CPU-node", usd_per_hour, accelerators_per_node=0, quota=None, network_gbit_per_s=gbit_per_s
    )


def plan_on(*offers: Offer, **workload: Any) -> Plan:
    alone = Cascade(tiers=(Tier(members=("large",)),))
    workload = {"rate_per_s": 200.0, "payload": MEGABYTE, **workload}
    return plan_case.planned(alone, table=TABLE, profiles=PROFILES, prices=Prices(offers=offers), **workload)


def node_counts(plan: Plan) -> dict[str, int]:
    return {node.node_type: node.count for node in plan.nodes}


def test_every_aws_type_in_the_price_list_has_a_bandwidth() -> None:
    assert all(map(machines.bandwidth_gbit_per_s, machines.offers(["aws"], spot=True).offers))


def test_bandwidth_is_the_baseline_unless_the_user_states_one() -> None:
    entries: list[machines.Entry] = [
        "aws/c7i.xlarge",
        {"aws/g4dn.xlarge-spot": 0.2},
        {"aws/g6.xlarge": {"network_gbit_per_s": 10}},
        {"box": {"vcpus": 8, "memory_gib": 32, "usd_per_hour": 0.3}},
    ]
    assert [*map(machines.bandwidth_gbit_per_s, machines.offers(entries).offers)] == [1.562, 5, 10, None]


def test_routers_for_bandwidth_match_a_calculation_by_hand() -> None:
    """Clients send 1.6 Gbit/s. Each of 5 nodes gets 0.32 from them and 0.256 from its peers, of the 0.6 allowed."""
    workload = factories.workload(rate_per_s=200.0, payload=MEGABYTE)

    assert routers_for_bandwidth(workload, gpu_node(1.0), items_per_s=200) == 5
    assert routers_for_bandwidth(workload, gpu_node(1.0), items_per_s=600) == 11
    assert routers_for_bandwidth(workload, gpu_node(None), items_per_s=600) == 1


def test_base64_needs_more_routers_than_files_unless_the_time_is_measured() -> None:
    def routers(payload: Payload | None, **changes: float) -> int:
        return routers_needed(factories.workload(rate_per_s=1000.0, payload=payload, **changes), [(1000.0, 16)])

    base64 = Payload(encoding="base64", request_bytes=1_333_336, item_bytes=10**6)
    assert routers(None) < routers(MEGABYTE) < routers(base64)
    assert routers(base64, router_s_per_query=1e-4) == 1


@pytest.mark.parametrize(("wide_usd", "expected"), [(0.4, ("wide", 1)), (0.6, ("narrow", 5))])
def test_planner_compares_many_narrow_router_nodes_with_a_wide_one(wide_usd: float, expected: tuple[str, int]) -> None:
    spot = gpu_node(100.0).model_copy(update={"market": "spot"})
    plan = plan_on(spot, cpu_node("narrow", 0.1, 1.0), cpu_node("wide", wide_usd, 10.0), on_demand_floor=0.0)

    assert (plan.router.node_type, plan.router.replicas) == expected


def test_models_get_enough_nodes_to_receive_their_items() -> None:
    offers = (gpu_node(1.0), cpu_node("wide", 0.1, 10.0))

    assert node_counts(plan_on(*offers)) == {"t4-node": 3, "wide": 1}
    assert node_counts(plan_on(*offers, payload=None)) == {"t4-node": 1}


@pytest.mark.slow
def test_simulated_throughput_ends_at_the_bandwidth() -> None:
    plan = plan_on(gpu_node(1.0), cpu_node("wide", 0.1, 10.0))
    figures = run_compiled(plan, PROFILES, TABLE, np.arange(10_000) / 450).figures

    assert figures.queries / figures.duration_s == pytest.approx(3 * 125, rel=0.1)


def test_one_more_router_is_tried_only_if_it_frees_vcpus() -> None:
    def counts(rate_per_s: float, routers: int) -> list[int]:
        workload = factories.workload(rate_per_s=rate_per_s, router_replicas=routers)
        return [choice.replicas for choice in router_choices([gpu_node(None)], workload, rate_per_s)]

    assert counts(20_000.0, 5) == [5, 6]
    assert counts(100.0, 1) == [1]
