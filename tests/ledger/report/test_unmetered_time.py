"""Time that the ledger lacks is billed for all planned nodes, each at the price of its instance type."""

import pytest

from coe.ledger.report.summarise import summarise
from coe.types.records import NodeSpan
from tests.support import report_case as case


def test_unmetered_time_is_billed_for_every_planned_node():
    """The bill of ten seconds, by hand.

    t4-node    (6 s x 2 recorded + 4 s x 3 planned) x $0.0002 = $0.0048
    a100-node  (1 s x 5 recorded + 9 s x 2 planned) x $0.0010 = $0.0230
    cpu-node   (10 s x 1 recorded)                  x $0.0001 = $0.0010
    """
    planned = {"t4-node": 3, "a100-node": 2, "cpu-node": 1}
    nodes = tuple(node.model_copy(update={"count": planned[node.node_type]}) for node in case.plan().nodes)
    spans = [
        NodeSpan("t4-node", 2, 0.72, case.START_S, case.START_S + 6),
        NodeSpan("a100-node", 5, 3.6, case.END_S - 1, case.END_S),
        NodeSpan("cpu-node", 1, 0.36, case.START_S, case.END_S),
    ]

    report = summarise(case.plan().model_copy(update={"nodes": nodes}), spans)

    usd = {node.node_type: node.usd for node in report.nodes}
    unmetered_s = {node.node_type: 3600 * node.unmetered_node_hours for node in report.nodes}
    assert usd == pytest.approx({"t4-node": 0.0048, "a100-node": 0.023, "cpu-node": 0.001})
    assert unmetered_s == pytest.approx({"t4-node": 12, "a100-node": 18, "cpu-node": 0})
    assert report.cost("allocation").usd == pytest.approx(0.0288)
