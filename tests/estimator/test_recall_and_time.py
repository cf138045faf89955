"""The estimator warns about a lost rare class and about rows in time order, with arguments that work."""

from __future__ import annotations

import ast
import re

import pytest
from sklearn.compose import make_column_transformer
from sklearn.linear_model import LogisticRegression
from sklearn.pipeline import make_pipeline

import coe
from tests.project.test_recall_losses import payments
from tests.project.test_time_order import days_of_rows

pytestmark = pytest.mark.slow

COSTS = {"small": 1e-6, "large": 1e-4}


def reading(column, **options):
    return make_pipeline(make_column_transformer(("passthrough", [column])), LogisticRegression(**options))


def test_a_weak_reference_is_compared_with_the_expensive_estimator():
    rows = payments(16_000, share=0.03)
    x = rows[["small", "large"]]
    y = (rows.label == "fraud").astype(int)
    pairs = [("small", reading("small")), ("large", reading("large", class_weight="balanced"))]
    model = coe.CascadeClassifier(pairs, max_class_loss=None, costs=COSTS, random_state=0)

    with pytest.warns(UserWarning, match="misses|cheapest") as caught:
        model.fit(x, y)
    advice = re.search(r"rows of '1'.* pass reference='(\w+)', max_class_loss=(\{.*?\})", str(caught[0].message))
    assert model.predict(x[y == 1]).mean() < 0.85

    model.set_params(reference=advice[1], max_class_loss=ast.literal_eval(advice[2])).fit(x, y)
    assert model.predict(x[y == 1]).mean() > 0.92


def test_sorted_rows_are_certified_in_blocks_and_saved_with_their_times(tmp_path):
    x = days_of_rows(3000)
    y = x.pop("label")
    pairs = [("small", reading("a")), ("large", reading("a"))]
    model = coe.CascadeClassifier(pairs, reference="large", costs=COSTS, random_state=0)

    with pytest.raises(ValueError, match="pass time='day'"):
        model.fit(x, y)
    assert not model.set_params(time=False).fit(x, y).certificate_.blocks
    model.set_params(time="day").fit(x, y)

    assert len(model.certificate_.blocks) == 10
    assert list(coe.open(model.save(tmp_path)).data.blocks >= 0) == [False] * 450 + [True] * 1050
