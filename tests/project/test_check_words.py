"""The words of `coe check`, against the rules that they stand for."""

from __future__ import annotations

import pytest

from coe.types import Tier


@pytest.mark.parametrize(
    ("tier", "words"),
    [
        (Tier(members=("large",)), "always"),
        (Tier(members=("a",), rule="score", threshold=0.9), "if it is confident"),
        (Tier(members=("a", "b"), rule="score", threshold=0.6), "if they are confident"),
        (Tier(members=("a", "b"), quorum=2), "if all agree"),
        (Tier(members=("a", "b", "c"), quorum=2), "if 2 agree"),
    ],
)
def test_agreement_is_mentioned_only_for_tiers_with_a_quorum(tier: Tier, words: str) -> None:
    """Models may be sure enough together although one of them disagrees."""
    assert tier.condition == words
