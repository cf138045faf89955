"""The benchmark that needs no data runs, and its summary counts every split."""

from __future__ import annotations

import pytest
from sklearn.svm import SVC

from benchmarks.classifiers.digits import Result, measure, pool, summary
from tests.estimator.fixed_timings import fix_timings


def test_the_summary_includes_splits_without_a_certificate() -> None:
    results = [
        Result(0.2, 0.5, 0.2, -0.01, 0.02, is_certified=True),
        Result(0.3, 0.6, 0.25, -0.002, 0.01, is_certified=True),
        Result(1.0, 1.1, 1.0, 0.0, 0.0, is_certified=False),
    ]
    row = summary("pool", results)
    assert row["certified splits"] == "2 of 3"
    assert (row["CPU time, 9,000 rows: median"], row["CPU time, 9,000 rows: mean"]) == ("30%", "50%")
    assert row["CPU time, 450 rows: range"] == "50% to 110%"
    assert row["accuracy change in points, worst"] == "-1.00"
    assert row["reported minus measured: largest"] == "-5%"


@pytest.mark.long
def test_one_split_is_measured(monkeypatch: pytest.MonkeyPatch) -> None:
    fix_timings(monkeypatch, slow=SVC)
    result = measure(pool, 0)
    assert result.is_certified
    assert result.cost > 0
    assert abs(result.accuracy_change) <= result.disagreement < 0.05
