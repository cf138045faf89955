"""The advice to collect more rows is given only if they would lower the bill."""

from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest

from coe.cascade.thresholds import cost_with_more_rows, threshold_front
from coe.cost.calls import constant
from coe.project.classifiers.check import verdict
from tests import factories
from tests.fleet_case import aws_plan

STAGES = SimpleNamespace(
    cascades=SimpleNamespace(front=lambda: SimpleNamespace(path=["a cascade"], reference="large")),
    predictions=SimpleNamespace(table=lambda: None),
    inputs=SimpleNamespace(rows=range(2000)),
)
FALLING = {1: 0.65, 2: 0.6, 4: 0.55}


@pytest.fixture
def notes(monkeypatch):
    def notes_for(plan, cost_by_factor):
        monkeypatch.setattr(verdict, "cost_with_more_rows", lambda _front, _table, factor: cost_by_factor[factor])
        return [tip.text for tip in verdict._more_rows_note(STAGES, plan)]

    return notes_for


def test_a_falling_cost_is_quoted_for_each_number_of_rows(notes):
    (note,) = notes(aws_plan(), FALLING)

    assert note.endswith("65% with 2,000 rows, 60% with 4,000, 55% with 8,000.")


def test_a_flat_cost_gives_no_advice(notes):
    assert notes(aws_plan(), dict.fromkeys(FALLING, 0.43)) == []


def test_a_fleet_of_one_node_gives_no_advice(notes):
    plan = aws_plan()

    assert notes(plan.model_copy(update={"nodes": plan.nodes[:1]}), FALLING) == []


def test_the_estimate_for_more_rows_matches_a_table_that_has_them():
    table = factories.table(n=2000, members=("small", "large"))
    table = replace(table, labels=table.answers[:, 1].astype(np.int64))
    front = threshold_front(table, constant({"small": 1, "large": 10}), "large", epsilon=0.03, delta=0.05)

    # The same rows four times over, with distinct ids.
    copies = [replace(table, items=np.char.add(table.items, f"-{copy}")) for copy in range(4)]
    arrays = ("items", "labels", "splits", "answers", "probs")
    larger = replace(table, **{name: np.concatenate([getattr(copy, name) for copy in copies]) for name in arrays})

    estimate = cost_with_more_rows(front, table, 4)
    assert estimate == cost_with_more_rows(front, larger, 1)
    assert 0.1 < estimate < cost_with_more_rows(front, table, 1) <= 1
