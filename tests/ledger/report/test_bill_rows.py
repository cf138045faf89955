"""Every figure in the rows of a bill, by hand, for an hour on nodes with several devices."""

from dataclasses import replace

import pytest

from coe.ledger.report.pricing.bill import per_1k, price_usage, rent_usd
from coe.ledger.report.sums.ledger_totals import gather
from coe.types import RouterPlacement
from coe.types.plan_parts import Standby
from coe.types.records import Answer, BatchRun, NodeSpan
from tests.ledger.report.records_case import CPU, shared_plan
from tests.support import factories
from tests.support import report_case as case

FOUR_GPUS = factories.offer("a100-node", "A100", 12.0, accelerators_per_node=4)


def span(node_type, count, usd_per_hour, hours=1.0):
    return NodeSpan(node_type, count, usd_per_hour, case.START_S, case.START_S + 3600 * hours)


def call(items, busy_s, status="ok", **fields):
    return BatchRun(1, "large", "a100-node", 0.5, items, case.START_S, busy_s, status, **fields)


def usage_of(plan, *records):
    return gather(plan, records, None, None).usage(0.0)


def figures(row, names):
    return {name: getattr(row, name) for name in names}


@pytest.fixture(scope="module")
def plan():
    """Return a plan with `large` on half a GPU of three nodes, where it gets 40% of its traffic."""
    plan = case.plan()
    t4, a100, cpu = plan.nodes
    large = plan.placements[2].model_copy(update={"share": 0.5, "traffic": 0.4})

    changes = {
        "nodes": (cpu, t4, a100.model_copy(update={"count": 3, "usd_per_hour": 12.0})),
        "offers": (plan.offers[0], FOUR_GPUS, plan.offers[2]),
        "placements": (large, *plan.placements[:2]),
        "router": RouterPlacement(node_type="CPU-node".lower()),  # equal to the node's name, but not the same object
    }
    return plan.model_copy(update=changes)


@pytest.fixture(scope="module")
def bill(plan):
    """Return the bill of an hour in which the GPU nodes are recorded for 45 minutes, at a higher price.

    2 nodes x 0.75 h x $18 + 3 planned nodes x 0.25 h x $12 = $36 for 2.25 h. So a node costs $16/h, and a GPU $4/h.
    """
    spans = [span("cpu-node", 1, 0.36), span("a100-node", 2, 18.0, hours=0.75)]
    calls = [call(5, 1800, fee_usd=0.5), call(3, 900, fee_usd=0.25, audit=True), call(2, 450, "late")]
    answers = [Answer(f"q{number}", case.START_S, case.START_S + 1, 1, 0, 1.0, False) for number in range(8)]
    return price_usage(plan, usage_of(plan, *spans, *calls, *answers))


def test_nodes_are_billed_at_the_mean_of_their_recorded_and_planned_prices(bill):
    expected = {
        "node_hours": 2.25,
        "unmetered_node_hours": 0.75,
        "router_hours": 0,
        "usd_per_hour": 16,
        "busy_device_hours": 0.4375,  # 3,150 s on half a GPU
        "idle_device_hours": 9 - 0.4375,
        "usd": 36,
        "usd_busy": 1.75,
        "usd_router": 0,
        "usd_idle": 34.25,
    }

    assert figures(bill.nodes[1], expected) == pytest.approx(expected)


def test_calls_are_billed_at_the_mean_price_of_their_share_of_a_device(bill):
    expected = {
        "batch": 10 / 3,
        "busy_per_item_s": 315,
        "busy_per_item_predicted_s": 0.8,
        "usd": 1.75,
        "usd_fees": 0.75,
        "usd_wasted": 0.25,
        "usd_audits": 0.5 + 0.25,
        "usd_per_1k": 1000 * 2.5 / 8,
        "usd_per_1k_predicted": 1000 * 0.25 * 0.4 * 0.8 * 1.5 / 3600,  # half a GPU was planned at $1.50/h
    }

    assert figures(bill.calls[2], expected) == pytest.approx(expected)


def test_lines_state_their_quantity_and_unit_price_and_add_up_to_the_bill(bill):
    lines = (*bill.usage_lines, *bill.other_lines)

    assert {line.name: (line.quantity, line.unit_price_usd, line.usd) for line in lines} == {
        "tier 2: large on a100-node": pytest.approx((0.4375, 4, 1.75)),
        "tier 2: fees of large": pytest.approx((0.01, 75, 0.75)),
        "idle: t4-node": pytest.approx((1, 0.72, 0.72)),
        "idle: a100-node": pytest.approx((8.5625, 4, 34.25)),
        "router: cpu-node": pytest.approx((1, 0.36, 0.36)),
    }
    assert (bill.usd, bill.usage_usd, bill.audits_usd) == pytest.approx((37.83, 2.5, 0.75))


def test_models_are_in_the_order_of_the_cascade_and_the_routers_nodes_come_last(bill):
    assert [row.member for row in bill.calls] == ["small", "other", "large"]
    assert [row.node_type for row in bill.nodes] == ["t4-node", "a100-node", "cpu-node"]


def test_a_planned_model_without_calls_has_a_row_without_measurements(bill):
    small = bill.calls[0]

    assert (small.usd, small.batch, small.busy_per_item_s, small.batch_predicted) == (0, None, None, 2)


def test_a_call_on_an_instance_type_that_was_planned_for_others_is_billed_without_a_prediction(plan):
    elsewhere = call(4, 1800)._replace(node_type="t4-node")

    row = price_usage(plan, usage_of(plan, span("t4-node", 1, 0.72), elsewhere)).calls[2]

    assert (row.member, row.node_type, row.usd) == ("large", "t4-node", pytest.approx(0.18))
    assert (row.batch_predicted, row.busy_per_item_predicted_s, row.usd_per_1k_predicted) == (None, None, 0)


@pytest.mark.parametrize(("clusters", "unmetered_hours"), [(1, 0.25), (1.1, 0), (1.5, 0.25), (2, 0.75), (3, 1.75)])
def test_each_cluster_is_billed_as_planned_for_the_time_that_it_did_not_record(plan, clusters, unmetered_hours):
    """The spans have 1.25 h in all, and cover 0.75 h of the window."""
    overlapping = [span("t4-node", 2, 0.72, hours=0.75), span("t4-node", 2, 0.72, hours=0.5)]
    usage = usage_of(plan, span("cpu-node", 1, 0.36), *overlapping)
    usage = replace(usage, window=usage.window.model_copy(update={"clusters": clusters}))

    row = price_usage(plan, usage).nodes[0]

    assert row.unmetered_node_hours == pytest.approx(unmetered_hours)
    assert row.usd == pytest.approx((2.5 + unmetered_hours) * 0.72)


def test_nodes_that_were_scaled_to_zero_cost_nothing_and_keep_their_planned_price(plan):
    usage = usage_of(plan, span("a100-node", 0, 18.0))

    row = price_usage(plan, usage).nodes[1]

    assert (row.node_hours, row.usd, row.usd_per_hour) == (0, 0, 12)
    assert rent_usd(plan, usage) == pytest.approx(0.72 + 0.36)


def test_busy_time_without_rented_time_is_offset_by_a_negative_idle_line(plan):
    bill = price_usage(plan, usage_of(plan, span("a100-node", 0, 18.0), call(1, 1800)))

    idle = next(line for line in bill.other_lines if line.name == "idle: a100-node")
    assert (idle.quantity, idle.usd) == pytest.approx((-0.25, -0.75))
    assert bill.usd == pytest.approx(0.72 + 0.36)


def test_routers_beside_models_pay_for_their_vcpus_in_recorded_and_unrecorded_time():
    """Three routers take 1 of 4 vCPUs each, on two of the nodes. Five nodes are recorded, and then four assumed."""
    plan = shared_plan(CPU, count=4)
    router = RouterPlacement(node_type=CPU.node_type, replicas=3, vcpus=1, per_node=2)
    plan = plan.model_copy(update={"router": router})
    last_call = BatchRun(1, "large", CPU.node_type, 1.0, 1, case.START_S + 1800, 1800)

    (row,) = price_usage(plan, usage_of(plan, span(CPU.node_type, 5, 0.2, hours=0.75), last_call)).nodes

    assert (row.node_hours, row.router_hours, row.idle_device_hours) == pytest.approx((4.75, 0.75, 15.5))
    assert (row.usd_router, row.usd_busy, row.usd_idle) == pytest.approx((0.15, 0.025, 0.775))


@pytest.mark.parametrize(("usd", "answers", "expected"), [(0.5, 8, 62.5), (0.0, 8, 0), (None, 8, None), (0.5, 0, None)])
def test_a_price_per_thousand_needs_dollars_and_answers(usd, answers, expected):
    assert per_1k(usd, answers) == expected


def test_each_instance_type_is_billed_for_its_own_calls_however_short(plan):
    on_t4 = BatchRun(0, "small", "t4-node", 0.5, 1, case.START_S, 0.5)

    bill = price_usage(plan, usage_of(plan, span("cpu-node", 1, 0.36), on_t4, call(1, 0.75)))

    assert [row.usd_busy for row in bill.nodes] == pytest.approx([0.00005, 0.0003125, 0])
    assert [line.usd for line in bill.usage_lines] == pytest.approx([0.00005, 0.0003125])


@pytest.mark.parametrize(
    ("records", "usd", "has_calls"),
    [
        ([], [], False),
        ([span("spare-node", 0, 2.0)], [], False),
        ([span("spare-node", 1, 2.0, hours=0.25)], [0.5], False),
        ([call(1, 900)._replace(node_type="spare-node")], [0], True),
    ],
)
def test_a_standby_is_on_the_bill_once_it_was_rented_or_called(plan, records, usd, has_calls):
    spare = plan.placements[0].model_copy(update={"node_type": "spare-node", "is_standby": True})
    standby = Standby(placement=spare, offer=factories.offer("spare-node", "L4", 2.0), nodes=1, profile_origin="")
    plan = plan.model_copy(update={"standbys": (standby,)})

    bill = price_usage(plan, usage_of(plan, span("cpu-node", 1, 0.36), *records))

    assert [row.usd for row in bill.nodes if row.node_type == "spare-node"] == usd
    assert any(row.node_type == "spare-node" for row in bill.calls) == has_calls
    assert bill.usd == pytest.approx(0.36 + 0.72 + 3 * 12 + sum(usd))


def test_a_planned_instance_type_has_a_row_even_if_it_was_not_rented(plan):
    bill = price_usage(plan, usage_of(plan, span("cpu-node", 0, 0.36)))

    assert (bill.nodes[-1].node_type, bill.nodes[-1].usd) == ("cpu-node", 0)
    assert [line.name for line in bill.other_lines] == ["idle: t4-node", "idle: a100-node"]
