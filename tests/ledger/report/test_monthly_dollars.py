"""Dollars per month: the sentence that everybody reads first."""

from __future__ import annotations

import pytest

from coe.cost.model import HOURS_PER_MONTH
from coe.cost.money import Monthly, monthly, usd_per_hour_at
from tests.support import hosted_case
from tests.support.plan_case import planned


def month(usd: float, **more: object) -> Monthly:
    return Monthly.model_validate({"usd": usd, "single_usd": 325, "single": "large", **more})


@pytest.mark.parametrize(
    ("found", "sentence"),
    [
        (month(195), "$130 a month saved (40%): $195 instead of $325 for large alone."),
        (month(195, basis="Estimated."), "About $130 a month saved (40%): $195 instead of $325 for large alone."),
        (month(400), "One model is cheaper: $325 for large alone, $400 a month for the cascade (23% more)."),
        (month(325), "Nothing saved: the cascade costs $325 a month, as does large alone."),
        (month(195, what="small"), "$130 a month saved (40%): $195 for small alone instead of $325 for large alone."),
        (month(325, is_single=True), "One model is enough: large alone costs $325 a month."),
        (Monthly(usd=12.4), "$12.40 a month. No single model meets the requirements on these instance types."),
    ],
)
def test_the_sentence(found: Monthly, sentence: str) -> None:
    assert found.sentence == sentence


def test_a_month_is_730_hours_of_what_is_rented() -> None:
    plan = planned()
    found = monthly(plan)
    rented = sum(n.count * n.usd_per_hour for n in plan.nodes)
    assert found.usd == pytest.approx(HOURS_PER_MONTH * rented)
    assert plan.baseline is not None
    assert (found.single, found.saved) == (
        plan.baseline.member,
        pytest.approx(1 - rented / plan.baseline.cost.usd_per_hour_allocation),
    )
    simulated = tuple(o.model_copy(update={"market": "simulated"}) for o in plan.offers)
    assert "simulated" in monthly(plan.model_copy(update={"offers": simulated})).basis


def test_fees_follow_the_load_and_rent_does_not() -> None:
    """`large` alone is a hosted model: a router for $0.10 an hour, and $0.001 for each of 100 queries per second."""
    prices = hosted_case.prices(hosted_case.per_call(0.001))
    plan = planned(
        pool=hosted_case.pool(),
        profiles=hosted_case.profiles(),
        prices=prices,
        rate_per_s=100.0,
        router_node_type="cpu-node",
    )
    assert plan.baseline is not None
    assert plan.baseline.fees_usd_per_hour == pytest.approx(360)
    assert monthly(plan).single_usd == pytest.approx(HOURS_PER_MONTH * 360.1)
    assert monthly(plan, 22.2, 10.0).single_usd == pytest.approx(HOURS_PER_MONTH * 36.1)
    rent = sum(n.count * n.usd_per_hour for n in plan.nodes)
    assert usd_per_hour_at(plan, 10.0) - rent == pytest.approx((plan.cost.usd_per_hour_allocation - rent) / 10)
    before = plan.model_copy(update={"baseline": plan.baseline.model_copy(update={"fees_usd_per_hour": 0.0})})
    before = before.model_copy(update={"router": plan.router.model_copy(update={"vcpus": None})})
    assert "fees_usd_per_hour" not in before.model_dump()["baseline"]  # so that the fingerprint is that of older plans
    assert monthly(before, 22.2, 10.0) == monthly(plan, 22.2, 10.0)


def test_the_title_says_whether_the_amount_is_saved_or_lost():
    assert month(195).title == "saved a month"
    assert month(400).title == "lost a month"
    assert month(325, is_single=True).title == "a month"
