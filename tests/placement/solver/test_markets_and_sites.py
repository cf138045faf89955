"""The effect of regions, spot nodes, sites, hosted models, request lengths and dispatch on a plan."""

from __future__ import annotations

from typing import Any

import numpy as np
import pytest

from coe.cost.model import total_usd
from coe.errors import Infeasible, InvalidInput
from coe.placement.solver.candidates import dispatch_variants
from coe.placement.solver.problem import clusters
from coe.types import (
    Cascade,
    Link,
    Offer,
    Plan,
    Prices,
    Profile,
    Profiles,
    Sites,
    Tier,
    TokenLengths,
    TokenRate,
)
from tests.support import factories, hosted_case, plan_case
from tests.support.calibration import calibrate

TABLE = factories.table(n=2000)
SINGLE_MODEL = Cascade(tiers=(Tier(members=("large",)),))


def make_plan(cascade: Cascade = SINGLE_MODEL, **changes: Any) -> Plan:
    return plan_case.planned(cascade, table=TABLE, **changes)


def with_offers(*more: Offer) -> Prices:
    return Prices(offers=(*factories.prices().offers, *more))


def nodes(plan: Plan) -> dict[str, int]:
    with_models = {p.node_type for p in plan.placements if not p.api}
    return {n.node_type: n.count for n in plan.nodes if n.node_type in with_models}


# --- Regions ---


def test_plan_uses_one_cloud_region_plus_owned_nodes() -> None:
    """The cheapest router and the cheapest spot GPU are in different regions, with no link between them."""

    def region(name: str, router_usd: float, gpu_usd: float) -> tuple[Offer, Offer]:
        location = {"provider": "cloud", "region": name}
        plain = factories.offer(f"cpu-{name}", "CPU-node", router_usd, accelerators_per_node=0, vcpus=1.0, **location)
        return plain, factories.offer(f"gpu-{name}", "T4", gpu_usd, market="spot", **location)

    east, west = region("east", 0.1, 0.7), region("west", 0.4, 0.5)
    workload = {"rate_per_s": 20, "on_demand_floor": 0.0}
    separate = [make_plan(prices=Prices(offers=offers), **workload) for offers in (east, west)]
    both = make_plan(prices=Prices(offers=(*east, *west)), **workload)
    assert both.cost.usd_per_hour_allocation == min(p.cost.usd_per_hour_allocation for p in separate)
    assert {n.node_type for n in both.nodes} == {"cpu-east", "gpu-east"}
    owned = factories.offer("mine", "T4", 0.2)
    assert {n.node_type for n in make_plan(prices=Prices(offers=(*east, *west, owned)), **workload).nodes} == {"mine"}
    sites = Sites(ingress="here", links=(), bytes_per_item=1)
    linked = make_plan(prices=Prices(offers=(*east, *west)), **workload, sites=sites)
    assert {n.node_type for n in linked.nodes} == {"cpu-east", "gpu-west"}


def test_region_with_only_spot_nodes_borrows_a_router_node_but_runs_no_model_on_it():
    on_demand = factories.offer("on-demand", "T4", 0.6, provider="cloud", region="east")
    spot = factories.offer("spot", "T4", 0.2, market="spot", provider="cloud", region="west")

    east, west = clusters([on_demand, spot], factories.workload())

    assert east == (on_demand,)
    assert [(offer.node_type, offer.for_routers) for offer in west] == [("spot", False), ("on-demand", True)]


# --- Spot nodes and redundancy ---

SPOT = factories.offer("t4-spot", "T4", 0.15, market="spot", quota=None)


def test_on_demand_floor_limits_spot_usage() -> None:
    safe = make_plan(prices=with_offers(SPOT), rate_per_s=300)
    mixed = make_plan(prices=with_offers(SPOT), rate_per_s=300, on_demand_floor=0.5)
    all_spot = make_plan(prices=with_offers(SPOT), rate_per_s=300, on_demand_floor=0.0)
    assert "t4-spot" not in nodes(safe)
    assert {"t4-spot", "t4-node"} <= set(nodes(mixed))
    assert set(nodes(all_spot)) == {"t4-spot"}
    costs = [p.cost.usd_per_hour_allocation for p in (safe, mixed, all_spot)]
    assert costs == sorted(costs, reverse=True)
    assert len(set(costs)) == 3


def test_on_demand_capacity_covers_the_floor() -> None:
    plan = make_plan(prices=with_offers(SPOT), rate_per_s=300, on_demand_floor=0.5)
    profiles = factories.profiles()
    on_demand_per_s = 0.0
    for p in plan.placements:
        if p.node_type != "t4-spot":
            timing = next(
                t
                for t in profiles.find("large", "T4").timings
                if t.batch_size == p.batch_size  # type: ignore[union-attr]
            )
            on_demand_per_s += p.replicas * p.share * p.batch_size / timing.latency_p50_s * 0.6
    assert on_demand_per_s >= 0.5 * 300 * (1 - 1e-6)


def test_capacity_covers_the_load_after_a_node_loss() -> None:
    plain = make_plan(rate_per_s=20)
    safe = make_plan(rate_per_s=20, survive_node_loss=True, router_replicas=2)
    assert safe.router.replicas == 2
    assert sum(nodes(safe).values()) > sum(nodes(plain).values())
    (large,) = safe.placements
    timings = factories.profiles().find("large", "T4")
    assert timings is not None
    timing = next(t for t in timings.timings if t.batch_size == large.batch_size)
    per_replica = large.share * large.batch_size / timing.latency_p50_s
    left = large.replicas - round(1 / large.share)
    assert left * per_replica * 0.9 >= 20 * (1 - 1e-6)


def test_surviving_a_node_loss_requires_two_routers() -> None:
    with pytest.raises(ValueError, match="set router_replicas to 2"):
        factories.workload(survive_node_loss=True)


def test_infeasible_on_demand_floor_gets_a_lower_floor_proposed() -> None:
    few = tuple(
        o.model_copy(update={"quota": 1 if o.accelerators_per_node == 0 else 0}) for o in factories.prices().offers
    )
    with pytest.raises(Infeasible) as caught:
        make_plan(prices=Prices(offers=(*few, SPOT)), rate_per_s=100)
    assert any("on-demand floor" in line for line in caught.value.conflict)
    assert any("an on-demand floor of 0% instead of 100%" in line for line in caught.value.nearest)


# --- Sites ---

CLOUD_GPU = factories.offer("cloud-a100", "A100", 1.0, site="cloud", accelerator_memory_gib=40.0)
SITES = Sites(
    ingress="edge",
    links=(Link(to_site="cloud", round_trip_s=0.1, bits_per_s=1e9, usd_per_gib_there=0.09),),
    bytes_per_item=150_000,
)


@pytest.mark.slow
def test_link_adds_latency_and_egress_fees() -> None:
    at_edge = Prices(offers=(factories.prices().offers[0], factories.offer("edge-t4", "T4", 0.5, quota=1), CLOUD_GPU))
    plan = make_plan(factories.cascade(), prices=at_edge, sites=SITES, rate_per_s=200, latency_s=1.0)
    egress = [line for line in plan.allocation_lines if line.name.startswith("egress")]
    assert egress
    assert all("to cloud" in line.name for line in egress)
    remote = [p for p in plan.placements if p.node_type == "cloud-a100"]
    calls_per_s = sum(p.traffic * 200 * plan.stats.calls[p.member] for p in remote)
    by_hand = calls_per_s * 3600 * 150_000 / 2**30 * 0.09
    assert total_usd(egress) == pytest.approx(by_hand)
    assert total_usd(plan.allocation_lines) == pytest.approx(plan.cost.usd_per_hour_allocation)
    assert plan.latency_bound_s > 0.1


def test_link_slower_than_the_slo_is_not_used() -> None:
    at_edge = Prices(offers=(factories.prices().offers[0], factories.offer("edge-t4", "T4", 5.0), CLOUD_GPU))
    near = make_plan(sites=SITES, prices=at_edge, latency_s=0.6)
    slow = SITES.model_copy(update={"links": (SITES.links[0].model_copy(update={"round_trip_s": 0.7}),)})
    assert set(nodes(near)) == {"cloud-a100"}
    assert set(nodes(make_plan(sites=slow, prices=at_edge, latency_s=0.6))) == {"edge-t4"}


def test_link_traffic_is_limited_by_its_bandwidth() -> None:
    at_edge = Prices(offers=(factories.prices().offers[0], factories.offer("edge-t4", "T4", 5.0), CLOUD_GPU))
    narrow = SITES.model_copy(update={"links": (SITES.links[0].model_copy(update={"bits_per_s": 1e8}),)})
    plan = make_plan(sites=narrow, prices=at_edge, rate_per_s=100, latency_s=2.0)
    remote = sum(p.traffic * 100 for p in plan.placements if p.node_type == "cloud-a100")
    assert 0 < remote <= 0.6 * 1e8 / (8 * 150_000) * (1 + 1e-6)


def test_unreachable_site_is_rejected() -> None:
    unreachable = factories.offer("moon-a100", "A100", 1.0, site="moon")
    with pytest.raises(InvalidInput, match="no link leads from edge to 'moon'; add a link to it"):
        make_plan(sites=SITES, prices=with_offers(unreachable))


# --- Hosted models ---


def hosted_inputs() -> dict[str, Any]:
    """`large` is hosted: a hundred prompt and ten completion tokens a call, half a second."""
    return {
        "pool": hosted_case.pool(),
        "profiles": hosted_case.profiles(0.1),
        "prices": hosted_case.prices(),
        "tokens": (TokenLengths(prompt_tokens=100, completion_tokens=10, share=1.0),),
        "latency_s": 2.0,
    }


def test_hosted_model_is_billed_per_token_without_a_node() -> None:
    plan = make_plan(factories.cascade(), **hosted_inputs())
    (api,) = [p for p in plan.placements if p.api]
    assert (api.member, api.api, api.node_type) == ("large", "big-1", plan.router.node_type)
    (line,) = [line for line in plan.allocation_lines if line.name == "API: big-1"]
    calls_per_hour = 100 * plan.stats.calls["large"] * 3600
    assert line.usd == pytest.approx(calls_per_hour * (100 * 2.0 + 10 * 8.0) / 1e6)
    assert total_usd(plan.allocation_lines) == pytest.approx(plan.cost.usd_per_hour_allocation)
    assert total_usd(plan.usage_lines) == pytest.approx(plan.cost.usd_per_hour_usage)


def test_token_price_without_token_counts_is_rejected() -> None:
    inputs = {**hosted_inputs(), "tokens": ()}
    with pytest.raises(InvalidInput, match="apis: big-1: is priced per token, but no token counts are available"):
        make_plan(factories.cascade(), **inputs)


def test_hosted_model_without_a_latency_profile_is_rejected() -> None:
    inputs = hosted_inputs()
    inputs["profiles"] = Profiles(profiles=tuple(p for p in inputs["profiles"].profiles if p.accelerator != "API"))
    with pytest.raises(InvalidInput, match="profiles: large: is a hosted model without a latency profile"):
        make_plan(factories.cascade(), **inputs)


# --- Self-hosted language models ---


def token_profile(accelerator: str, short_per_s: float, long_per_s: float) -> Profile:
    return factories.profile("large", accelerator, 0.02).model_copy(
        update={
            "token_rates": (
                TokenRate(prompt_tokens=500, completion_tokens=50, requests_per_s=short_per_s, latency_p99_s=0.2),
                TokenRate(prompt_tokens=4000, completion_tokens=500, requests_per_s=long_per_s, latency_p99_s=0.4),
            )
        }
    )


LENGTHS = (
    TokenLengths(prompt_tokens=300, completion_tokens=40, share=0.8),
    TokenLengths(prompt_tokens=3000, completion_tokens=300, share=0.2),
)


def test_each_request_length_goes_to_its_cheapest_gpu() -> None:
    """A T4 serves 10 short requests/s and hardly any long ones. An A100 is cheaper only for long ones."""
    profiles = Profiles(profiles=(token_profile("T4", 10.0, 0.1), token_profile("A100", 20.0, 10.0)))
    plan = make_plan(profiles=profiles, tokens=LENGTHS, rate_per_s=50, latency_s=4.0)
    assert set(nodes(plan)) == {"t4-node", "a100-node"}
    # 40 short requests/s need 40 / (0.6 x 10) T4s. 10 long ones need 10 / (0.6 x 10) A100s, with room for short ones.
    assert nodes(plan)["a100-node"] == 2
    assert nodes(plan)["t4-node"] <= 7
    assert sum(p.traffic for p in plan.placements) == pytest.approx(1)


@pytest.mark.parametrize("concurrencies", [(1,), (8,), (1, 4, 8)])
def test_load_beyond_the_quota_overflows_to_the_hosted_model(concurrencies: tuple[int, ...]) -> None:
    """The only T4 serves 0.6 x 10 of the 10 requests/s for less than the API, which gets the other 4."""
    inputs = hosted_inputs()
    api = inputs["profiles"].find("large", "API")
    timings = tuple(api.timings[0].model_copy(update={"batch_size": size}) for size in concurrencies)
    inputs["profiles"] = Profiles(profiles=(api.model_copy(update={"timings": timings}), token_profile("T4", 10, 1)))
    inputs["prices"] = inputs["prices"].model_copy(update={"offers": (factories.offer("t4", "T4", 0.5, quota=1),)})

    plan = make_plan(**inputs, rate_per_s=10)

    assert {p.api: p.traffic for p in plan.placements} == pytest.approx({None: 0.6, "big-1": 0.4}, abs=1e-4)
    fees_usd = 4 * 3600 * (100 * 2.0 + 10 * 8.0) / 1e6
    assert plan.cost.usd_per_hour_allocation == pytest.approx(0.5 + fees_usd, abs=1e-4)


def test_unprofiled_request_length_is_rejected() -> None:
    profiles = Profiles(profiles=(token_profile("T4", 10.0, 1.0),))
    long = (TokenLengths(prompt_tokens=9000, completion_tokens=10, share=1.0),)
    with pytest.raises(InvalidInput, match="no throughput for requests as long as the workload's, got 9000 prompt"):
        make_plan(profiles=profiles, tokens=long)
    with pytest.raises(InvalidInput, match="depends on token counts, but the workload does not give request lengths"):
        make_plan(profiles=profiles)


def test_serverless_offers_are_left_out() -> None:
    free = factories.offer("lambda-a100", "A100", 0.01, market="serverless")
    assert "lambda-a100" not in nodes(make_plan(prices=with_offers(free)))


# --- Dispatch ---


def test_dispatch_variants_keep_the_certified_fingerprint() -> None:
    table = factories.table(n=4000)
    original = calibrate(factories.cascade(rule="vote", quorum=3), table, "large", 0.04, 0.05)
    first, staged = dispatch_variants(original)
    assert first == original
    assert staged.tiers[0].dispatch == "staged"
    assert staged.tiers_fingerprint() == original.tiers_fingerprint()
    carried = Cascade(tiers=(original.tiers[0], Tier(members=("large",), carry=1)))
    assert list(dispatch_variants(carried)) == [carried]


def test_any_dispatch_never_raises_the_cost() -> None:
    cascade = factories.cascade(rule="vote", quorum=3)
    original = make_plan(cascade, rate_per_s=400, latency_s=3.0)
    either = make_plan(cascade, rate_per_s=400, latency_s=3.0, any_dispatch=True)
    assert either.solver.candidates == 2
    assert either.cost.usd_per_hour_allocation <= original.cost.usd_per_hour_allocation
    assert np.isclose(sum(either.stats.accepted), 1)
