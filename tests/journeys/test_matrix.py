"""The matrix covers every pair of levels that a project can have, and every level on every path."""

from __future__ import annotations

import itertools
from dataclasses import asdict, astuple

import numpy as np

from tests.journeys.covering import covering_array, extended, holds, pairs_in
from tests.journeys.matrix import (
    EARLY_RESULTS,
    EXCLUDED,
    FACTORS,
    PATHS,
    REFUSALS,
    all_journeys,
    refused_journey,
    sample_journeys,
)


def is_allowed(combination):
    return not any(holds(condition, combination) for condition in EXCLUDED)


def allowed_combinations():
    """Return the factors that `EXCLUDED` constrains, and a mask of their allowed combinations, one axis each."""
    constrained = [factor for factor in FACTORS if any(factor in condition for condition in EXCLUDED)]

    allowed = np.ones([len(FACTORS[factor]) for factor in constrained], dtype=bool)
    for condition in EXCLUDED:
        allowed[index_of(condition, constrained)] = False
    return constrained, allowed


def index_of(condition, factors):
    return np.ix_(*([level in condition.get(factor, {level}) for level in FACTORS[factor]] for factor in factors))


def allowed_pairs():
    """Return the pairs of all allowed combinations, found by enumeration instead of the array's own search."""
    constrained, allowed = allowed_combinations()

    pairs = set()
    for first, second in itertools.combinations(constrained, 2):
        other_axes = tuple(axis for axis, factor in enumerate(constrained) if factor not in (first, second))
        for row, column in np.argwhere(allowed.any(axis=other_axes)):
            pairs |= pairs_in({first: FACTORS[first][row], second: FACTORS[second][column]})

    used = {level for pair in pairs for level in pair}
    free = {(factor, level) for factor in FACTORS if factor not in constrained for level in FACTORS[factor]}
    return pairs | {frozenset(pair) for pair in itertools.product(free, free | used) if pair[0][0] != pair[1][0]}


def test_the_journeys_cover_all_allowed_pairs_and_no_others():
    combinations = [asdict(journey) for journey in all_journeys()]

    assert all(map(is_allowed, combinations))
    assert set().union(*map(pairs_in, combinations)) == allowed_pairs()


def test_every_level_that_is_allowed_on_a_path_has_a_journey_there():
    constrained, allowed = allowed_combinations()
    combinations = [asdict(journey) for journey in all_journeys()]

    for path, factor in itertools.product(PATHS, FACTORS):
        if factor not in path:
            possible = {
                level for level in FACTORS[factor] if allowed[index_of({**path, factor: {level}}, constrained)].any()
            }
            assert {row[factor] for row in combinations if holds(path, row)} == possible, path


def test_every_journey_is_on_exactly_one_path():
    for journey in all_journeys():
        assert sum(holds(path, asdict(journey)) for path in PATHS) == 1


def test_the_sample_has_every_level_of_every_factor():
    sample = sample_journeys()

    assert set(sample) < set(all_journeys())
    assert [set(levels) for levels in zip(*map(astuple, sample), strict=True)] == list(map(set, FACTORS.values()))
    assert any(holds(EARLY_RESULTS, asdict(journey)) for journey in sample)


def test_each_refusal_has_a_journey_that_breaks_only_its_rule():
    for refusal in REFUSALS:
        combination = asdict(refused_journey(refusal))
        assert [condition for condition in EXCLUDED if holds(condition, combination)] == [refusal.condition]


def test_a_pair_that_is_excluded_only_through_a_third_factor_is_left_out():
    factors = {"a": ("a1", "a2"), "b": ("b1", "b2"), "c": ("c1", "c2")}
    excluded = [{"a": {"a1"}, "c": {"c1"}}, {"b": {"b1"}, "c": {"c2"}}]

    array = covering_array(factors, excluded, seed=0)

    assert {(row["a"], row["b"]) for row in array} == {("a1", "b2"), ("a2", "b1"), ("a2", "b2")}


def test_conditions_share_a_new_row_if_they_fit_together():
    factors = {"a": ("a1", "a2"), "b": ("b1", "b2"), "c": ("c1", "c2")}
    excluded = [{"a": {"a2"}, "c": {"c1"}}]
    first = {"a": "a1", "b": "b1", "c": "c1"}
    wanted = [{"c": {"c1"}}, {"a": {"a2"}}, {"a": {"a2"}, "c": {"c1"}}, {"b": {"b2"}}]

    assert extended([first], wanted, factors, excluded, seed=0) == [first, {"a": "a2", "b": "b2", "c": "c2"}]
