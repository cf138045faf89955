"""Spaces that are too large to search whole: small tiers of all models first, then the whole space of the best."""

from __future__ import annotations

import pytest

import coe
from coe.cascade.space import Space
from tests.support import factories


@pytest.mark.slow
def test_large_space_is_searched_with_the_models_that_small_tiers_use() -> None:
    accuracy = {f"m{n}": 0.70 + 0.01 * n for n in range(14)} | {"large": 0.95}
    table = factories.table(n=900, members=tuple(accuracy), accuracy=accuracy)
    costs = {f"m{n}": 0.0001 * (1 + n) for n in range(14)} | {"large": 0.02}
    whole = coe.search(table, costs, "large", 0.05)
    narrow = coe.search(table, costs, "large", 0.05, space=Space(most_cells=1e7))
    assert whole.method.startswith("exhaustive")
    assert narrow.method.startswith("beam: exhaustive: every first tier of up to 2")
    assert narrow.evaluated < whole.evaluated / 5
    assert narrow.chosen.cost_per_1k <= 1.25 * whole.chosen.cost_per_1k
    assert {point.cascade.members for point in narrow.singles} == {(name,) for name in accuracy}


@pytest.mark.parametrize(("members", "items"), [(50, 3000), (200, 3000), (40, 20_000)])
def test_both_stages_of_a_large_search_fit_the_limit(members: int, items: int) -> None:
    space = Space()
    most = space.most_members(members, items, 2)
    assert space.cells(most, items, 2) <= space.most_cells < space.cells(most + 1, items, 2)
    assert space.of_small_tiers(members, items, 2).cells(members, items, 2) <= space.most_cells
