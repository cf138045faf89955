"""Plans minimize rent, disks and addresses together, and report the rent."""

from dataclasses import replace

import pytest

import coe
from coe.cost.increase import invoice_exemption
from coe.cost.money import monthly, monthly_invoice_usd
from coe.errors import Infeasible
from coe.placement.diff import fleet_cost
from coe.placement.effort import Effort
from coe.placement.schedule import schedule
from coe.project.check.fleet_notes import fleet_notes
from coe.project.file import ProjectFile
from coe.project.offers import offers_of
from coe.types import Profiles, Scaling
from coe.types.loads import LoadCurve
from coe.types.workloads import Budget
from tests.support.invoice_case import request_on

NODE_USD = 15.65
"""A month of a 150 GB gp3 disk at $0.08 per GB, and of an IPv4 address at $0.005 per hour."""
SIZES = ["aws/c7i.large", "aws/c7i.4xlarge"]
SMALL_IS_CHEAPER = [{"aws/c7i.large": 0.08}, {"aws/c7i.4xlarge": 0.70}]
"""Sixteen vCPUs rent for $467 or $511 a month, and are invoiced $592 or $527."""
RATE_PER_S = 780
"""The load that fills 15 vCPUs, beside the router's."""


def offers_in(**keys):
    return offers_of(
        ProjectFile.model_validate({"models": {"large": "models:large"}, "data": "a.csv", **keys}), "coe.yaml"
    )


@pytest.mark.parametrize("effort", [Effort.BOUND, Effort.FULL])
def test_the_plan_and_its_baseline_have_the_lowest_invoice_and_report_their_rent(effort):
    plan = schedule(request_on(coe.machines(SMALL_IS_CHEAPER), RATE_PER_S, effort=effort))

    assert plan.node_counts == {"c7i.4xlarge": 1}
    assert plan.baseline.node_type == "c7i.4xlarge"
    assert monthly_invoice_usd(plan) == pytest.approx(730 * 0.70 + NODE_USD)
    assert "Disks and addresses add $0.021 per hour" in plan.explain()

    rents = (plan.cost, plan.baseline.cost)
    assert [cost.usd_per_hour_allocation for cost in rents] == [0.70, 0.70]
    assert (plan.solver.status, plan.solver.usd_per_hour, plan.solver.bound_usd_per_hour) == ("proved", 0.70, 0.70)


def test_advice_is_stated_in_rent():
    plan = schedule(request_on(coe.machines(["aws/c7i.large"]), RATE_PER_S, has_reasons=True))
    amounts = [each.usd_per_hour for each in plan.sensitivities] + [point.cascade_usd_per_hour for point in plan.loads]

    assert plan.sensitivities
    nodes = [usd / plan.nodes[0].usd_per_hour for usd in amounts]
    assert nodes == pytest.approx(list(map(round, nodes)))


def test_an_autoscaled_month_counts_each_node_for_its_hours():
    prices = coe.machines([{"aws/c7i.large": 0.08925}, {"aws/c7i.2xlarge": 0.357}])
    request = request_on(prices, 2400, load=LoadCurve.daily(1600, 2400), scaling=Scaling(), is_price_only=True)
    plan = schedule(request)
    by_rent = schedule(request.for_lowest_rent())

    def invoice_usd(month):
        return month.usd + NODE_USD / 730 * sum(month.node_hours.values())

    assert monthly_invoice_usd(plan) == pytest.approx(invoice_usd(plan.month.served))
    assert invoice_usd(plan.month.served) < 0.95 * invoice_usd(by_rent.month.served)
    assert monthly(plan).usd > monthly(by_rent).usd


@pytest.mark.parametrize(("usd", "nodes"), [(520, {"c7i.4xlarge": 1}), (470, {"c7i.large": 8})])
def test_a_budget_limits_the_rent_and_keeps_every_plan_that_it_pays_for(usd, nodes):
    plan = schedule(request_on(coe.machines(SMALL_IS_CHEAPER), RATE_PER_S, budget=Budget(usd=usd)))

    assert plan.node_counts == nodes
    assert monthly_invoice_usd(plan) == pytest.approx(monthly(plan).usd + NODE_USD * sum(nodes.values()))


@pytest.mark.parametrize(
    ("usd", "nodes"), [(0.7, {"c7i.4xlarge": 1}), (0.65, {"c7i.large": 8}), (0.5, {"c7i.large": 8})]
)
def test_a_ceiling_gets_the_lowest_rent_only_if_it_needs_it(usd, nodes):
    plan = schedule(request_on(coe.machines(SMALL_IS_CHEAPER), RATE_PER_S, max_rent_usd_per_hour=usd))

    assert plan.node_counts == nodes
    assert monthly_invoice_usd(plan) == pytest.approx(monthly(plan).usd + NODE_USD * sum(nodes.values()))


def test_a_ceiling_below_the_only_node_gets_a_warning():
    plan = schedule(request_on(coe.machines(SMALL_IS_CHEAPER), RATE_PER_S))
    (note,) = fleet_notes(plan, Scaling(max_cost="$0.65/h"))

    assert note.code == "max_cost_below_plan"
    assert "max_cost: $0.70/h" in note


@pytest.mark.parametrize(
    ("keys", "passes"),
    [
        ({"machines": SMALL_IS_CHEAPER}, True),
        ({"machines": [{"aws/c7i.4xlarge": 0.85}]}, False),
        ({"machines": [{"aws/c7i.large": 0.0845}]}, False),
        (
            {"machines": SMALL_IS_CHEAPER[1:], "service": {"billing": {"usd_per_month": {"disks": 0, "addresses": 0}}}},
            False,
        ),
    ],
    ids=["lower invoice", "higher invoice", "same nodes at a higher price", "free disks"],
)
def test_a_gate_passes_a_higher_rent_only_if_saved_disks_pay_for_it(keys, passes):
    before = fleet_cost(schedule(request_on(coe.machines(SMALL_IS_CHEAPER[:1]), RATE_PER_S)))
    after = fleet_cost(schedule(request_on(offers_in(**keys), RATE_PER_S)))

    assert after.usd_per_hour > 1.05 * before.usd_per_hour
    assert bool(invoice_exemption(before, after, 0.05)) == passes


def test_the_smallest_budget_is_the_lowest_rent():
    with pytest.raises(Infeasible, match="budget: 468 USD/month"):
        schedule(request_on(coe.machines(SMALL_IS_CHEAPER), RATE_PER_S, budget=Budget(usd=400)))


def test_own_prices_of_disks_and_addresses_decide():
    prices = offers_in(machines=SMALL_IS_CHEAPER, service={"billing": {"usd_per_month": {"disks": 2, "addresses": 0}}})
    plan = schedule(request_on(prices, RATE_PER_S))

    assert plan.node_counts == {"c7i.large": 8}
    assert monthly_invoice_usd(plan) == pytest.approx(8 * (730 * 0.08 + 2))


@pytest.mark.parametrize(
    ("entry", "usd_per_month"),
    [
        ("aws/c7i.large", NODE_USD),
        ("gcp/e2-standard-2", 18.65),
        ({"box": {"vcpus": 8, "memory_gib": 32, "usd_per_hour": 0.1}}, 0),
        ({"aws/c7i.large": {"market": "reserved", "quota": 2, "paid": True}}, 0),
        ({"aws/x": {"vcpus": 8, "memory_gib": 32, "usd_per_hour": 1, "accelerators": {"T4": 1, "L4": 1}}}, NODE_USD),
    ],
    ids=["aws", "gcp", "owned", "paid", "in parts"],
)
def test_the_charges_of_one_machine(entry, usd_per_month):
    offers = coe.machines([entry]).offers

    assert 730 * sum(offer.charges_usd_per_hour for offer in offers) == pytest.approx(usd_per_month)


def test_list_prices_do_not_change_the_fingerprint_of_a_project():
    assert "charges" not in offers_in(machines=SIZES).model_dump_json()
    assert "family" not in offers_in(machines=SIZES).model_dump_json()


@pytest.mark.parametrize("effort", [Effort.BOUND, Effort.FULL])
@pytest.mark.parametrize(("rate_per_s", "shares", "nodes"), [(20, {1}, 1), (100, {4}, 3)])
def test_a_large_cpu_model_takes_one_vcpu_only_on_a_single_node(rate_per_s, shares, nodes, effort):
    # Of a c7i.xlarge's 8 GiB, 4.2 are more than two vCPUs have, and fit once beside Ray's head.
    request = request_on(coe.machines(["aws/c7i.xlarge"]), rate_per_s, effort=effort, is_price_only=True)
    profiles = tuple(profile.model_copy(update={"memory_gib": 4.2}) for profile in request.profiles.profiles)
    plan = schedule(replace(request, profiles=Profiles(profiles=profiles)))

    assert {placement.share for placement in plan.placements} == shares
    assert plan.node_counts == {"c7i.xlarge": nodes}
