"""The latest measurements win when clones merge their copies of a service's record."""

import itertools
from functools import reduce

import pytest

from coe.deploy.services.shared_results import SharedResults, adopt_results, read_results, stored_observations
from coe.project.cache import ProjectCache
from coe.types.observations import Observations, ObservedReach
from tests.support import factories

ESCALATED_BY_TIME_S = {100.0: 0.3, 200.0: 0.1, 300.0: 0.2}


def results_at(observed_s):
    reach = ObservedReach(cascade=factories.cascade(), reach=(1.0, ESCALATED_BY_TIME_S[observed_s]), queries=1000)
    return SharedResults(observations=Observations(reaches=(reach,)), observed_s=observed_s)


@pytest.mark.parametrize("times_s", list(itertools.permutations(ESCALATED_BY_TIME_S)), ids=str)
def test_the_latest_measurements_win_in_any_order(times_s):
    merged = reduce(SharedResults.merged, map(results_at, times_s))

    assert (merged.observed_s, merged.observations.reaches[0].reach) == (300.0, (1.0, 0.2))


def test_a_clone_plans_with_newer_measurements_and_ignores_older_ones(tmp_path):
    cache = ProjectCache(tmp_path)

    are_adopted = [adopt_results(cache, results_at(time_s)) for time_s in (100.0, 300.0, 200.0)]

    assert are_adopted == [True, True, False]
    assert read_results(cache).observed_s == 300.0
    assert stored_observations(cache).reaches[0].reach == (1.0, 0.2)
