"""A problem with many instance types is solved on a shortlist first, and costs no more for it."""

from __future__ import annotations

from dataclasses import replace

import pytest

import coe
from coe.placement import fleet_entries, fleet_passes
from coe.placement.effort import Effort
from coe.placement.fleet import cheapest_fleet
from coe.placement.solver import shortlist
from coe.placement.solver.candidates import build_candidate
from coe.placement.solver.shortlist import on_node_types, shortlisted
from tests.support.planning.small_projects import small_project


def whole_cloud(seed, **quotas):
    prices = coe.machines(["aws"])
    offers = tuple(offer.model_copy(update={"quota": quotas.get(offer.node_type)}) for offer in prices.offers)
    return replace(small_project(seed), prices=prices.model_copy(update={"offers": offers})).request


def problem_of(request):
    return build_candidate(request.cascades[0], request).problem


def node_types(problem):
    return {column.offer.node_type for column in problem.columns}


def test_a_few_listed_types_have_no_shortlist():
    assert shortlisted(problem_of(small_project(1).request)) is None


def test_the_shortlist_is_short_and_keeps_types_with_a_quota():
    problem = problem_of(whole_cloud(1, **{"g5.16xlarge": 2}))
    kept = node_types(shortlisted(problem))

    assert "g5.16xlarge" in kept
    assert len(kept) < len(node_types(problem)) / 2


@pytest.mark.slow
@pytest.mark.parametrize("effort", [Effort.FULL, Effort.BOUND])
def test_even_a_bad_shortlist_gives_the_cost_of_all_types(monkeypatch, effort):
    request = replace(whole_cloud(2), effort=effort)
    with_shortlist = cheapest_fleet(request)

    with monkeypatch.context() as patch:
        for module in (fleet_passes, fleet_entries):
            patch.setattr(module, "shortlisted", lambda problem: on_node_types(problem, {"g5.4xlarge"}))
        with_bad_shortlist = cheapest_fleet(request)

    monkeypatch.setattr(shortlist, "MAX_TYPES", 1000)
    exact = cheapest_fleet(request)

    for result in (with_shortlist, with_bad_shortlist):
        assert result.best.usd_per_hour == pytest.approx(exact.best.usd_per_hour)
        assert result.solver.status == exact.solver.status
