"""The picture of a plan shows every deployment and every dollar, and the same plan gives the same picture."""

from __future__ import annotations

from xml.etree import ElementTree

import pytest

from coe.cost import formatting
from coe.placement.plan_plot import plan_plot
from coe.placement.solver.packing import pack_nodes
from tests.ledger.report.records_case import CPU, GPU, shared_plan
from tests.support.plan_case import planned

PLAN = planned(rate_per_s=300.0)


def test_every_replica_is_on_a_node_and_no_device_holds_more_than_itself() -> None:
    nodes = pack_nodes(PLAN)
    assert len(nodes) == sum(n.count for n in PLAN.nodes)
    assert sum(n.is_router for n in nodes) == PLAN.router.replicas
    for placement in PLAN.placements:
        assert sum(p == placement for n in nodes for p, _ in n.replicas) == placement.replicas
    for node in nodes:
        assert min(node.devices) >= -1e-9
        for device in range(len(node.devices)):
            used = sum(p.share for p, d in node.replicas if d == device)
            assert used <= 1 + 1e-9


def test_the_picture_names_members_nodes_and_dollars() -> None:
    svg = plan_plot(PLAN)
    text = " ".join("".join(e.itertext()) for e in ElementTree.fromstring(svg).iter() if e.tag.endswith("text"))
    for member in PLAN.cascade.members:
        assert member in text
    assert all(n.node_type in text for n in PLAN.nodes)
    assert formatting.usd(sum(line.usd for line in PLAN.allocation_lines)) in text
    assert plan_plot(PLAN) == svg


@pytest.mark.parametrize("offer", [GPU, CPU], ids=["gpu", "cpu"])
def test_shared_node_shows_the_router_and_its_replicas(offer):
    svg = plan_plot(shared_plan(offer))

    labels = {"".join(e.itertext()).strip() for e in ElementTree.fromstring(svg).iter() if e.tag.endswith("text")}
    assert {f"{offer.node_type} with router", "small", "other", "large"} <= labels
