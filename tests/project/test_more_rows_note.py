"""The advice to collect more rows is given only if they would lower the bill."""

from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest

from coe.cascade.thresholds import cost_with_more_rows, threshold_front
from coe.cost.calls import constant
from coe.project.classifiers.check import more_rows
from coe.students.learning_curve import LearningCurve, escalated_share
from tests.support import factories
from tests.support.fleet_case import aws_plan

STAGES = SimpleNamespace(
    cascades=SimpleNamespace(front=lambda: SimpleNamespace(path=["a cascade"], reference="large")),
    predictions=SimpleNamespace(table=lambda: None),
    inputs=SimpleNamespace(rows=range(2000)),
    students=SimpleNamespace(round=None),
)
FALLING = {1: 0.65, 2: 0.6, 4: 0.55}


@pytest.fixture
def notes(monkeypatch):
    def notes_for(plan, cost_by_factor, curve=None):
        def cost(_front, _table, factor, escalations):
            return escalations * cost_by_factor[factor]

        monkeypatch.setattr(more_rows, "cost_with_more_rows", cost)
        monkeypatch.setattr(more_rows, "learning_curve", lambda *_: curve)
        return [tip.text for tip in more_rows.more_rows_note(None, STAGES, plan)]

    return notes_for


def test_a_falling_cost_is_quoted_for_each_number_of_rows(notes):
    (note,) = notes(aws_plan(), FALLING)

    assert note.endswith("65% with 2,000 rows, 60% with 4,000, 55% with 8,000.")


def test_a_flat_cost_gives_no_advice(notes):
    assert notes(aws_plan(), dict.fromkeys(FALLING, 0.43)) == []


@pytest.mark.parametrize(
    ("rows", "expected"),
    [
        (1000, "50% with 2,000 rows, 40% with 4,000, 32% with 8,000."),
        (10_000, "50% with 2,000 rows, 40% with 4,000, 40% with 8,000."),
    ],
    ids=["all-rows-train", "the-training-rows-reach-their-limit"],
)
def test_students_that_still_learn_get_advice_although_the_test_gains_nothing(notes, rows, expected):
    curve = LearningCurve(rows, escalated=0.32, escalated_by_parts=0.5)

    (note,) = notes(aws_plan(), dict.fromkeys(FALLING, 0.5), curve)

    assert note.endswith(f"learning curve: {expected}")


@pytest.mark.parametrize(("escalated", "by_parts"), [(0.4, 0.3), (0.4, 0.4), (0.0, 0.2), (0.0, 0.0)])
def test_a_curve_that_does_not_fall_or_has_reached_zero_promises_nothing(escalated, by_parts):
    assert LearningCurve(1000, escalated, by_parts).escalation_factor(4000) == 1


def test_the_escalated_share_leaves_the_allowed_errors_among_the_confident_rows():
    confidence = np.linspace(1, 0.51, 1000)
    probs = np.column_stack([confidence, 1 - confidence])
    answers = (np.arange(1000) >= 600).astype(int)

    assert escalated_share(probs, answers, epsilon=0.1) == pytest.approx(0.3, abs=0.001)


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

    # Half the escalations halve all but the cost of the first tier, which is a tenth.
    assert cost_with_more_rows(front, table, 4, escalations=0.5) == pytest.approx(0.1 + (estimate - 0.1) / 2)
