"""Fleets beyond the latency bound, behind a link of limited bandwidth."""

from dataclasses import replace

import pytest

from coe.placement.effort import Effort
from coe.placement.fleet import cheapest_fleet
from coe.placement.solver.plan_builder import build_plan
from tests.support.planning import opponent
from tests.support.planning.small_projects import benchmark_project

PROJECT = benchmark_project(21001)
WITHIN_BOUND = replace(PROJECT.request, effort=Effort.BOUND)


@pytest.mark.slow
def test_a_simulated_fleet_is_cheaper_and_keeps_within_the_bandwidth():
    best = cheapest_fleet(PROJECT.request).best
    bounded = cheapest_fleet(WITHIN_BOUND).best

    assert best.acceptance.backlog_s
    assert bounded is None or best.usd_per_hour < bounded.usd_per_hour
    assert opponent.fits_links(build_plan(best, PROJECT.request))
