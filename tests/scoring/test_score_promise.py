"""`coe score` takes its guarantee from `coe.yaml` if no option gives one."""

from __future__ import annotations

from pathlib import Path

import pytest
from pyarrow import parquet

import coe
from tests.scoring import case

pytestmark = pytest.mark.slow


@pytest.mark.usefixtures("log")
@pytest.mark.parametrize("differs", ["at most 2% from large", "{at_most: 0.02, of: large}"])
def test_the_projects_guarantee_is_the_default(differs):
    case.write_project(Path(), f"promise: {{differs: {differs}, confidence: 0.99, p99: 200 ms, load: 10/s}}\n")
    table = case.write_parts(Path("reviews"), case.table(4000))

    certificate = coe.score(table, "scored/", classes=("low", "high")).job.certificate

    assert (certificate.max_differing, certificate.confidence) == (0.02, 0.99)


RARE_MODELS = """
import time
import numpy as np

def small(x):
    high = 1 / (1 + np.exp(-4 * (x[:, 1] - 2.1)))
    return np.stack([1 - high, high], axis=1)

def large(x):
    time.sleep(2e-4 * len(x))
    return small(x + 0.6 * x[:, [2]])
"""


@pytest.mark.usefixtures("log")
@pytest.mark.parametrize("each_class", ["auto", "null"])
def test_a_rare_class_keeps_its_rows_unless_limits_are_off(each_class):
    promise = f"{{differs: at most 3% from large, each_class: {each_class}, p99: 200 ms, load: 10/s}}"
    Path("rare_models.py").write_text(RARE_MODELS)
    Path("coe.yaml").write_text(
        f"models: {{small: 'rare_models:small', large: 'rare_models:large'}}\npromise: {promise}\n"
    )
    rows = case.table(30_000)

    bill = coe.score(case.write_parts(Path("reviews"), rows), "scored/", classes=("low", "high"))

    is_rare = rows["b"].to_numpy() + 0.6 * rows["c"].to_numpy() > 2.1
    missed = (parquet.read_table("scored/")["answer"].to_numpy()[is_rare] != "high").mean()
    limits = dict(bill.job.certificate.class_limits)
    if each_class == "auto":
        assert missed <= limits["high"] <= 0.2
        assert f"at most {limits['high']:.0%} of 'high'" in " ".join(str(bill).split())
        assert bill.job.answered[0] > 15_000
    else:
        assert not limits
        assert missed > 0.25


@pytest.mark.usefixtures("log")
def test_integers_that_float32_rounds_need_a_type():
    Path("id_models.py").write_text("def large(x):\n    return x[:, 0] % 2\n")
    Path("coe.yaml").write_text("models: {large: 'id_models:large'}\n")
    Path("rows.csv").write_text("a\n" + "".join(f"{2**25 + 9 * row}\n" for row in range(50)))
    options = {"differs": "2% from large", "classes": ("even", "odd")}

    with pytest.raises(coe.InvalidInput, match="dtype: int64"):
        coe.score("rows.csv", "scored.parquet", **options)

    Path("coe.yaml").write_text("models: {large: 'id_models:large'}\ndata: {file: rows.csv, dtype: int64}\n")
    coe.score("rows.csv", "scored.parquet", **options)
    assert parquet.read_table("scored.parquet")["answer"].to_pylist() == ["even", "odd"] * 25
