"""A covering array: few combinations of factors, in which every possible pair of levels occurs.

Further combinations can be added for conditions on more than two factors.
"""

from __future__ import annotations

import random
from collections.abc import Collection, Mapping, Sequence
from itertools import combinations, product

Factors = Mapping[str, Sequence[str]]
Combination = dict[str, str]
Condition = Mapping[str, Collection[str]]
"""It holds for a combination in which each of these factors has one of the listed levels."""
Pair = frozenset[tuple[str, str]]


def holds(condition: Condition, combination: Mapping[str, str]) -> bool:
    return all(combination.get(factor) in levels for factor, levels in condition.items())


def pairs_in(combination: Mapping[str, str]) -> set[Pair]:
    return set(map(frozenset, combinations(combination.items(), 2)))


def covering_array(factors: Factors, excluded: Sequence[Condition], seed: int) -> list[Combination]:
    """Return combinations that cover all possible pairs. Each starts from an uncovered pair, and is filled greedily."""
    rng = random.Random(seed)

    # The pairs of the largest factors determine the size of the array, so they come first.
    factor_pairs = sorted(combinations(factors, 2), key=lambda names: -len(factors[names[0]]) * len(factors[names[1]]))
    starts = [
        dict(zip(names, levels, strict=True))
        for names in factor_pairs
        for levels in product(*(factors[name] for name in names))
    ]
    uncovered = {frozenset(start.items()) for start in starts}

    array = []
    for start in starts:
        if frozenset(start.items()) in uncovered and (row := complete(start, factors, excluded, uncovered, rng)):
            array.append(row)
            uncovered -= pairs_in(row)
    return array


def extended(
    array: Sequence[Combination],
    wanted: Sequence[Condition],
    factors: Factors,
    excluded: Sequence[Condition],
    seed: int,
) -> list[Combination]:
    """Return the array with further combinations, so that every possible `wanted` condition holds for one of them."""
    rng = random.Random(seed)
    rows = list(array)
    missing = [condition for condition in wanted if not any(holds(condition, row) for row in rows)]
    missing = [condition for condition in missing if _satisfying(condition, factors, excluded, rng)]

    while missing:
        # A new row takes on as many of the missing conditions as fit together.
        joint: Condition = {}
        for condition in missing:
            narrower = _both(joint, condition)
            if candidate := _satisfying(narrower, factors, excluded, rng):
                joint, row = narrower, candidate

        rows.append(row)
        missing = [condition for condition in missing if not holds(condition, row)]
    return rows


def _both(first: Condition, second: Condition) -> Condition:
    shared = {factor: set(first[factor]) & set(second[factor]) for factor in first if factor in second}
    return {**first, **second, **shared}


def _satisfying(
    condition: Condition, factors: Factors, excluded: Sequence[Condition], rng: random.Random
) -> Combination | None:
    """Return a combination for which a condition holds, or None if all such combinations are excluded."""
    if not all(condition.values()):
        return None

    # The condition's factors are chosen first, so that a conflict is found early.
    narrowed = {factor: sorted(levels) for factor, levels in condition.items()}
    others = {factor: levels for factor, levels in factors.items() if factor not in narrowed}
    return complete({}, narrowed | others, excluded, set(), rng)


def complete(
    partial: Combination, factors: Factors, excluded: Sequence[Condition], wanted: set[Pair], rng: random.Random
) -> Combination | None:
    """Choose the other factors' levels, preferring those that add most `wanted` pairs. Return None if none fit."""
    if any(holds(condition, partial) for condition in excluded):
        return None

    factor = next((name for name in factors if name not in partial), None)
    if factor is None:
        return {name: partial[name] for name in factors}

    def gain(level: str) -> int:
        return sum(frozenset({(factor, level), chosen}) in wanted for chosen in partial.items())

    levels = rng.sample(list(factors[factor]), len(factors[factor]))
    for level in sorted(levels, key=gain, reverse=True):
        if combination := complete({**partial, factor: level}, factors, excluded, wanted, rng):
            return combination
    return None
