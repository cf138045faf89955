"""The headline of a service: it holds for the load that comes."""

from __future__ import annotations

import math

import pytest

from coe.cost.model import HOURS_PER_MONTH
from coe.cost.money import monthly
from coe.ledger.report.findings.headline import below_headline, headline, verdict
from coe.ledger.report.pricing.baseline import downsized_month
from coe.placement.sensitivity import LOAD_FACTORS
from coe.types import LoadPoint, Plan
from tests.support import report_case as case

PLANNED_USD, ALONE_USD = 4.68 * HOURS_PER_MONTH, 7.56 * HOURS_PER_MONTH
"""A month of the cascade and of `large` alone, for one query a second."""


def plan(*loads: tuple[float, float, float]) -> Plan:
    """The plan with the dollars an hour of the cascade and of one model at other loads."""
    points = (
        LoadPoint(rate_per_s=rate, cascade_usd_per_hour=ours, single_usd_per_hour=alone, is_single_exact=True)
        for rate, ours, alone in loads
    )
    return case.plan().model_copy(update={"loads": tuple(points)})


def said(of: Plan, rate_per_s: float) -> str:
    """The headline at a load, while the planned machines are paid."""
    return headline(of, monthly(of, of.cost.usd_per_hour_allocation, rate_per_s), rate_per_s).sentence


@pytest.mark.parametrize(
    ("loads", "rate_per_s", "sentence"),
    [
        ((), 1.0, f"${ALONE_USD - PLANNED_USD:,.0f} a month saved (38%): $3,416 instead of $5,519 for large alone."),
        ((), 0.0, "No traffic, but the nodes cost $3,416 a month."),
        ((), 0.1, "The service costs $3,416 a month. The cost of a single model at this load is unknown."),
        (
            ((0.2, 1.0, 1.0),),
            0.1,
            "Nothing saved at this load: the service costs $3,416 a month, and large alone would cost $730.",
        ),
        (
            ((0.05, 1.0, 1.0), (0.5, 3.0, 6.0)),
            0.1,
            "The saving at this load is uncertain: the service costs $3,416 a month, and large alone would cost $730 "
            "to $4,380.",
        ),
        (((0.1, 4.68, 4.68),), 0.1, "Nothing saved at this load: $3,416 a month either way."),
        (
            ((0.1, 4.0, 6.0),),
            0.1,
            "$964 a month saved at this load: $3,416 instead of $4,380 for large alone (22%).",
        ),
    ],
    ids=["as planned", "nobody asks", "unknown", "one model would do", "rounded down", "the same", "saves even so"],
)
def test_savings_hold_for_the_load_that_comes(
    loads: tuple[tuple[float, float, float], ...], rate_per_s: float, sentence: str
) -> None:
    assert said(plan(*loads), rate_per_s) == sentence


def test_below_it_stand_the_planned_load_and_a_cheaper_plan() -> None:
    at_the_planned_load, smaller = below_headline(plan((0.2, 1.0, 1.0)), monthly(plan()), 0.1)
    assert at_the_planned_load == "At the planned load: $2,102 a month saved (38%)."
    assert smaller == "A plan for 0.2 queries/s would cost at most $730 (set `load` in coe.yaml)."
    assert below_headline(plan(), monthly(plan()), 1.0) == ()


def test_a_slow_bench_leads_with_its_own_load_and_proposes_no_smaller_plan() -> None:
    slow = plan((0.2, 1.0, 1.0))

    assert verdict(slow, monthly(slow), 0.1, may_shrink=False) == (
        "Nothing saved at this load: the service costs $3,416 a month, and large alone would cost $730.",
        "At the planned load: $2,102 a month saved (38%).",
    )
    assert verdict(slow, monthly(slow), 0.1, may_shrink=True)[-1].startswith("A plan for 0.2 queries/s")


@pytest.mark.parametrize("rate_per_s", [1.0, 0.1])
def test_a_baseline_without_a_certificate_is_called_so(rate_per_s: float) -> None:
    of = plan((0.2, 1.0, 1.0))
    assert of.baseline is not None
    of = of.model_copy(update={"baseline": of.baseline.model_copy(update={"is_uncertified": True})})
    assert "large alone (uncertified)" in said(of, rate_per_s)


@pytest.mark.parametrize("filled_nodes", [0.4, 1.1, 6.3, 40.0, 730.5])
@pytest.mark.parametrize("router_nodes", [0.0, 0.5])
def test_the_baseline_never_exceeds_the_fleet_that_the_load_needs(filled_nodes: float, router_nodes: float) -> None:
    """Nodes cost $1 an hour, and the planned load fills `filled_nodes` of them."""

    def nodes_at(rate_per_s: float) -> int:
        return math.ceil(router_nodes + filled_nodes * rate_per_s)

    planned = plan(*((factor, 1.0, nodes_at(factor)) for factor in LOAD_FACTORS))
    cost = planned.baseline.cost.model_copy(update={"usd_per_hour_allocation": nodes_at(1.0)})
    baseline = planned.baseline.model_copy(update={"nodes": nodes_at(1.0), "cost": cost})
    planned = planned.model_copy(update={"baseline": baseline})

    for rate_per_s in (permille / 1000 for permille in range(1, 900, 7)):
        priced_nodes = downsized_month(planned, monthly(planned), rate_per_s).single_usd / HOURS_PER_MONTH
        is_marked = "rounded down" in " ".join(below_headline(planned, monthly(planned), rate_per_s))

        assert nodes_at(rate_per_s) - 2 <= priced_nodes <= nodes_at(rate_per_s)
        assert is_marked or priced_nodes == nodes_at(rate_per_s)
