"""A plan where every model runs on this machine: what it costs, and that another plan finds the same nodes."""

from __future__ import annotations

import pytest

from coe.cost.own_machines import GpuGroup
from coe.project.check.plan_text import plan_summary
from coe.project.local_plan import on_this_machine
from coe.types import ApiPrice
from tests.support.fleet_case import aws_plan, gcp_plan


def test_rent_is_that_of_the_planned_machines_and_fees_are_left_to_the_calls() -> None:
    plan = aws_plan()
    rent_usd = sum(n.count * n.usd_per_hour for n in plan.nodes)
    hosted = plan.placements[-1].model_copy(update={"api": "gpt-9", "node_type": plan.router.node_type})
    price = ApiPrice(model="gpt-9", provider="x", usd_per_call=1.0, source="tests", date="2026-08-01")
    plan = plan.model_copy(update={"placements": (*plan.placements[:-1], hosted), "apis": (price,)})
    here = on_this_machine(plan)
    assert abs(sum(n.count * n.usd_per_hour for n in here.nodes) - rent_usd) < 1e-9
    assert here.placements[-1].node_type == here.router.node_type


def test_two_plans_need_the_same_nodes_here() -> None:
    assert {o.node_type: o.vcpus for o in on_this_machine(aws_plan()).offers} == {
        o.node_type: o.vcpus for o in on_this_machine(gcp_plan()).offers
    }


def test_a_deployment_says_what_changes() -> None:
    plan = aws_plan()
    stats = plan.stats.model_copy(update={"reach": (*plan.stats.reach[:-1], 0.5)})
    harder = plan.model_copy(update={"stats": stats})
    last, share = plan.cascade.tiers[-1].members[0], f"{plan.stats.reach[-1]:.0%}"
    assert plan_summary(plan, None).startswith(f"plan: {plan.cascade.in_words}; {last} handles {share} of queries; $")
    assert plan_summary(plan, plan).startswith("plan unchanged: ")
    assert f"50% of queries (before: {last} handles {share} of queries); $" in plan_summary(harder, plan)


@pytest.mark.parametrize("gpus", [1, 2, 3, 4])
def test_replicas_fit_on_any_number_of_gpus_and_keep_the_planned_rent(gpus) -> None:
    plan = aws_plan()

    here = on_this_machine(plan, [GpuGroup("RTX-4090", gpus, 24.0)])

    assert {p.member for p in here.placements} == {p.member for p in plan.placements}
    assert sum(p.replicas * p.share for p in here.placements) <= gpus
    assert [offer.accelerator for offer in here.offers] == ["RTX-4090"]
    assert here.nodes[0].usd_per_hour == pytest.approx(sum(n.count * n.usd_per_hour for n in plan.nodes))
    is_as_planned = [(p.replicas, p.share) for p in here.placements] == [(p.replicas, p.share) for p in plan.placements]
    assert is_as_planned == (gpus >= 3)
