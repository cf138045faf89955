"""Two searches at different prices are certified as one front."""

import pytest

from coe.cascade.certify import certify_all
from coe.cascade.evaluate import route
from coe.cascade.search import SPLIT, search
from coe.cascade.union import united_front
from tests.support import factories

pytestmark = pytest.mark.slow

TABLE = factories.table(n=2000, members=("small", "other", "large"))
SMALL_IS_CHEAP = {"small": 1.0, "other": 200.0, "large": 100.0}
OTHER_IS_CHEAP = {"small": 200.0, "other": 1.0, "large": 100.0}


@pytest.fixture(scope="module")
def fronts():
    return [search(TABLE, prices, "large", max_loss=0.04) for prices in (SMALL_IS_CHEAP, OTHER_IS_CHEAP)]


def certified_models(front):
    return {model for cascade in certify_all(front, TABLE) for model in cascade.members}


def test_the_models_of_both_searches_are_certified(fronts):
    assert [certified_models(front) for front in fronts] == [{"small", "large"}, {"other", "large"}]
    assert certified_models(united_front(*fronts)) == {"small", "other", "large"}


def test_added_candidates_have_the_prices_of_the_second_search(fronts):
    added = [point for point in united_front(*fronts).candidates if point.cascade.members == ("small", "large")]
    assert added

    for point in added:
        escalated = route(point.cascade, TABLE.split(SPLIT)).tier.mean()
        assert point.cost_per_1k == pytest.approx(1000 * (200 + 100 * escalated))


def test_a_search_that_adds_no_models_leaves_the_front_unchanged(fronts):
    assert united_front(fronts[0], fronts[0]) is fronts[0]
