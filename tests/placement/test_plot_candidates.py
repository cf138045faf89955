"""The models and cascades in a plan's plot of cost against accuracy."""

from __future__ import annotations

import pytest

from coe.cascade.certify import certify
from coe.cascade.search import search
from coe.placement.plot_candidates import MAX_CASCADES, candidates_to_plot
from coe.types import Plan
from tests.support import factories, report_case

COST = {"small": 0.0001, "middle": 0.00016, "other": 0.00012, "large": 0.002}


@pytest.mark.slow
def test_plot_includes_all_single_models_and_the_chosen_cascade() -> None:
    table = factories.table(n=4000)
    front = search(table, COST, "large", max_loss=0.04)
    chosen = certify(front, table)
    plan = report_case.plan().model_copy(update={"cascade": chosen})
    points = candidates_to_plot(front, plan, COST | {"middle": 0.5})
    usd_per_1k = {point.name: point.usd_per_1k for point in points if point.is_single}
    assert (usd_per_1k["middle"], usd_per_1k["large"]) == (500, plan.baseline.cost.usd_per_1k_usage)
    assert {point.name for point in points if point.is_single} >= set(COST)
    assert [point.name for point in points if point.is_chosen] == [chosen.in_words]
    assert [point.usd_per_1k for point in points] == sorted(point.usd_per_1k for point in points)
    assert len(points) <= len(COST) + MAX_CASCADES + 1
    assert candidates_to_plot(front.model_copy(update={"cost_unit": "J"}), plan, COST) == ()
    plan = report_case.plan()
    grown = plan.model_copy(update={"tried": points})
    assert Plan.model_validate(grown.model_dump()) == grown
    assert "tried" not in plan.model_dump(), "older plans keep their fingerprints"
