"""The simple cascades that are tested although others have cheaper calls."""

import pytest

from coe.cascade.certify import certify_all, initial_levels
from coe.cascade.search import search
from coe.cascade.simple_path import with_simple_path
from coe.cascade.space import AGREEMENT_RULES, Space
from coe.cost.calls import constant
from tests.support import factories

pytestmark = pytest.mark.slow

COSTS = constant({"small": 1.0, "other": 1.0, "middle": 1.0, "large": 300.0}, "usd", "as given")


@pytest.fixture(scope="module")
def searched():
    table = factories.table(n=3000, seed=12)
    return search(table, COSTS, "large", 0.02), table


def test_a_simple_cascade_is_certified_beside_ensembles_with_cheaper_calls(searched):
    front, table = searched
    before = certify_all(front, table)
    after = certify_all(with_simple_path(front, table, COSTS, Space()), table)

    assert 2 not in {len(cascade.members) for cascade in before}
    assert 2 in {len(cascade.members) for cascade in after}


@pytest.mark.parametrize(("path_share", "simple_share"), [(0.9, 0.05), (None, 0.125), (0.1, 0.05)])
def test_only_the_less_promising_sequence_gives_up_some_of_its_level(searched, path_share, simple_share):
    front, table = searched
    front = front.model_copy(update={"path_share": path_share})
    levels = initial_levels(with_simple_path(front, table, COSTS, Space()), 1.0)

    assert sum(levels) == pytest.approx(1)
    assert levels[len(front.candidates)] == pytest.approx(simple_share)
    assert max(levels) == max(initial_levels(front, 1.0))


def test_a_search_for_agreement_gets_no_tier_of_one_model(searched):
    front, table = searched

    assert with_simple_path(front, table, COSTS, Space(rules=AGREEMENT_RULES)) == front
