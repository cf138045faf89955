"""An easier project never costs more. `benchmarks.planning.monotonicity` tries 500 pairs."""

import math

import pytest

from benchmarks.planning.monotonicity import MONTH_TOLERANCE, RELAXATIONS, months_usd, rents_usd_per_hour
from benchmarks.planning.month_projects import month_project
from benchmarks.planning.small_projects import contested_project

QUICK = [(0, "more types"), (2, "lower load"), (5, "looser SLO"), (13, "faster timings")]
SLOW = [pytest.param(seed, name, marks=pytest.mark.slow) for seed, name in ((1, "machines: aws"), (3, "more types"))]
LONG = [pytest.param(seed, RELAXATIONS[seed % 5], marks=pytest.mark.long) for seed in range(20, 60)]


@pytest.mark.parametrize(("seed", "relaxation"), [*QUICK, *SLOW, *LONG])
def test_an_easier_project_never_costs_more(seed, relaxation):
    before, after = rents_usd_per_hour(contested_project(seed), seed, relaxation)

    assert after <= before + 1e-6
    assert before < math.inf or seed >= 20, "the shorter tiers should compare real plans"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "relaxation"), [(0, "more types"), (1, "higher quota"), (2, "looser SLO"), (3, "more types")]
)
def test_an_easier_month_costs_no_more(seed, relaxation):
    before, after = months_usd(month_project(seed), seed, relaxation)

    assert after <= (1 + MONTH_TOLERANCE) * before < math.inf
