"""The lines of a bill for routers, fees and the user's own servers, worked out by hand for ten seconds."""

import pytest

from coe.ledger.report.pricing.bill import price_usage, rent_usd
from coe.ledger.report.sums.ledger_totals import gather
from coe.types.hardware import RunningServers
from coe.types.plan_parts import deployment_api
from coe.types.records import BatchRun, NodeSpan
from tests.support import hosted_case
from tests.support import report_case as case

SERVER = RunningServers(usd_per_hour=7.2, rate_per_s=10.0)
"""$0.002 a second."""
APPLICATION = deployment_api("large")


def span(node_type, count=1, usd_per_hour=None, seconds=10):
    return NodeSpan(node_type, count, usd_per_hour or case.PRICES[node_type], case.START_S, case.START_S + seconds)


def with_hosted_large(servers=None, api=hosted_case.MODEL):
    plan = case.plan(certified=False)
    hosted = {"api": api, "node_type": "cpu-node", "share": 0.0, "servers": servers}
    placements = (*plan.placements[:2], plan.placements[2].model_copy(update=hosted))
    price = hosted_case.per_call(0.001).model_copy(update={"model": api, "servers": SERVER if servers else None})
    line = plan.usage_lines[0].model_copy(update={"name": f"API: {api}"})
    return plan.model_copy(
        update={"placements": placements, "apis": (price,), "nodes": plan.nodes[::2], "usage_lines": (line,)}
    )


def bill_of(plan, *records):
    usage = gather(plan, [span("t4-node"), *records], None, None).usage(0.0)
    bill = price_usage(plan, usage)
    return bill, {line.name: line for line in (*bill.usage_lines, *bill.other_lines)}, rent_usd(plan, usage)


def call(items, fee_usd, unpriced=0):
    name = b"large".decode()  # as in a ledger, it equals the plan's without being the same object
    return BatchRun(1, name, "cpu-node", 0.0, items, case.START_S, 0.0, "ok", fee_usd, unpriced=unpriced)


def test_fees_are_priced_by_the_thousand_and_unknown_ones_are_named():
    bill, lines, rent = bill_of(with_hosted_large(), call(250, 0.75, unpriced=2))

    line = lines["tier 2: fees of large + 2 requests of unknown price"]
    assert (line.quantity, line.unit_price_usd, line.usd) == pytest.approx((0.25, 3.0, 0.75))
    assert (rent, bill.usd) == pytest.approx((0.003, 0.753))


@pytest.mark.parametrize(
    ("recorded", "fee_usd", "name", "idle_usd"),
    [
        ([], 0.015, "idle: servers", 3 * 10 * 0.002 - 0.015),
        ([], 0.07, "idle: servers", 0.0),
        ([span(APPLICATION, 5, 7.2, seconds=4)], 0.015, "idle: replicas", (5 * 4 + 3 * 6) * 0.002 - 0.015),
        ([span(APPLICATION, 1, 7.2)], 0.05, "above the planned load: replicas", 10 * 0.002 - 0.05),
    ],
)
def test_servers_cost_their_rent_of_which_the_calls_pay_a_part(recorded, fee_usd, name, idle_usd):
    plan = with_hosted_large(3, APPLICATION if recorded else hosted_case.MODEL)

    bill, lines, rent = bill_of(plan, call(10, fee_usd), *recorded)

    line = lines[f"{name} of large"]
    assert (line.quantity, line.unit_price_usd, line.usd) == pytest.approx((idle_usd / 7.2, 7.2, idle_usd))
    assert (rent, bill.usd) == pytest.approx((0.003 + idle_usd, 0.003 + idle_usd + fee_usd))


@pytest.mark.parametrize("plan", [case.plan(), with_hosted_large()])
def test_nodes_without_models_are_all_billed_to_the_routers(plan):
    _, lines, _ = bill_of(plan, span("cpu-node", count=3))

    assert lines["router: cpu-node"].usd == pytest.approx(3 * 10 * 0.0001)
    assert "idle: cpu-node" not in lines


def test_beside_models_a_router_is_billed_only_for_its_own_node():
    plan = case.plan()
    on_cpus = plan.placements[0].model_copy(update={"node_type": "cpu-node"})
    plan = plan.model_copy(update={"placements": (on_cpus, *plan.placements[1:])})

    _, lines, _ = bill_of(plan, span("cpu-node", count=3))

    assert (lines["router: cpu-node"].usd, lines["idle: cpu-node"].usd) == pytest.approx((0.001, 0.002))


def test_a_call_of_unknown_price_without_any_item_has_no_unit_price():
    _, lines, _ = bill_of(with_hosted_large(), call(0, 0.0, unpriced=1))

    line = lines["tier 2: fees of large + 1 requests of unknown price"]
    assert (line.quantity, line.unit_price_usd, line.usd) == (0, 0, 0)


@pytest.mark.parametrize("lacks", ["price", "number"])
def test_servers_are_billed_only_if_they_have_a_price_and_a_number(lacks):
    plan, without = with_hosted_large(3), with_hosted_large()
    changes = {"apis": without.apis} if lacks == "price" else {"placements": without.placements}

    bill, _, _ = bill_of(plan.model_copy(update=changes), call(10, 0.015))

    assert (bill.idle_servers, bill.usd) == ((), pytest.approx(0.003 + 0.015))


def test_only_a_models_own_calls_pay_for_its_servers():
    of_small = call(10, 0.02)._replace(tier=0, member="small", node_type="t4-node")

    _, lines, _ = bill_of(with_hosted_large(3), call(10, 0.015), of_small)

    assert lines["idle: servers of large"].usd == pytest.approx(3 * 10 * 0.002 - 0.015)
