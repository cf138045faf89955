"""Constraints of the integer program that only bind in special plans."""

import pytest

from coe.placement.solver.pins import Pin
from coe.types import Prices
from tests.support import factories, plan_case

CASCADE = factories.cascade(first=("small",))
T4S = frozenset(["t4-node"])


def test_each_pin_fixes_the_replicas_of_its_own_model():
    pins = (Pin("small", T4S, replicas=3, share=0.5), Pin("large", T4S, replicas=2, share=1.0))

    plan = plan_case.planned(CASCADE, pins=pins, rate_per_s=10)

    assert {(p.member, p.replicas, p.share) for p in plan.placements} == {("small", 3, 0.5), ("large", 2, 1.0)}
    assert plan.node_counts["t4-node"] == 4


@pytest.mark.parametrize("min_replicas", [1, 3])
def test_every_model_gets_the_minimum_of_replicas_even_at_a_low_load(min_replicas):
    prices = Prices(offers=(factories.offer(),))

    plan = plan_case.planned(CASCADE, prices=prices, rate_per_s=0.1, latency_s=5.0, min_replicas=min_replicas)

    assert [placement.replicas for placement in plan.placements] == [min_replicas] * 2
