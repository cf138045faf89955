"""A covering array: few combinations of factors, in which every possible pair of levels occurs."""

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
