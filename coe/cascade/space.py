"""The space of cascades that a search covers: the models of each tier, rules, carried votes and dispatch.

The spaces of published methods are in `coe.methods`.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Literal

from coe.types import Tier
from coe.types.tables import PredictionTable

AGREEMENT_RULES = ("vote", "both")
"""The rules that have a quorum, and therefore need at least two models."""
_SINGLE_MODEL_RULES = ("score", "margin", "entropy")
"""The built-in rules that are tried as the gate of a single model."""


@dataclass(frozen=True)
class Space:
    """The set of cascades that `coe.search` considers.

    The default has two tiers: up to three models, then up to two, with gates by vote and by mean probability.

    Attributes:
        first_members: The maximum number of models in the first tier.
        last_members: The maximum number of models in the last tier.
        middle_members: The maximum number of models in the second of three tiers. None means one, or up to three if the
            models return only labels, because a single vote cannot act as a gate.
        rules: The deferral rules to try. None means `vote`, and also `score` if there are probabilities.
        carry: The settings to try for whether the last tier also counts the votes of earlier tiers.
        dispatch: The ways to try for calling the first tier's models: ``"parallel"``, ``"staged"`` or both.
        tiers: The maximum number of tiers, 2 or 3.
        most_cost: The maximum cost per query of the first tier. Later tiers add their own costs.
        most_cells: The maximum number of configurations. In a larger space, only small tiers are searched over all
            models; large tiers are searched over the models of the best small ones.
        fine_thresholds: Whether a path has about 200 steps, and is tested up to the first one that fails. The tests
            form a fixed sequence, so more steps cost no confidence.
    """

    first_members: int = 3
    last_members: int = 2
    middle_members: int | None = None
    rules: tuple[str, ...] | None = None
    carry: tuple[bool, ...] = (False, True)
    dispatch: tuple[Literal["parallel", "staged"], ...] = ("parallel",)
    tiers: Literal[2, 3] = 2
    most_cost: float = math.inf
    most_cells: float = 3e9
    fine_thresholds: bool = False

    @property
    def requires_agreement(self) -> bool:
        """Whether a tier may answer only if its models agree."""
        return self.rules is not None and set(self.rules) <= set(AGREEMENT_RULES)

    def rules_for(self, table: PredictionTable) -> tuple[str, ...]:
        """Return `rules`, or else the default rules that the table supports."""
        if self.rules is not None:
            return self.rules
        return ("vote",) if table.probs is None else ("vote", "score")

    def first_tiers(self, ranked: Sequence[str], table: PredictionTable) -> Iterator[Tier]:
        """Yield every first tier that can have a gate, with a placeholder for the bar that the search chooses.

        Args:
            ranked: The models, the most accurate first. Tiers keep this order, since tied votes go to the first model.
            table: The predictions, which determine the default rules.
        """
        max_size = min(self.first_members, len(ranked) - 1)
        for size in range(1, max_size + 1):
            for members in itertools.combinations(ranked, size):
                for rule, dispatch in itertools.product(self.rules_for(table), self.dispatch):
                    if dispatch == "staged" and size == 1:
                        continue
                    yield from _gated_tiers(members, rule, dispatch)

    def last_sets(self, ranked: Sequence[str], has_probs: bool) -> list[tuple[str, ...]]:
        """Return every set of models for the last tier.

        Without probabilities, pairs are left out: the first model wins every tie, so the second adds nothing.
        """
        max_size = min(self.last_members, len(ranked))
        sizes = [size for size in range(1, max_size + 1) if has_probs or size != 2]
        return [members for size in sizes for members in itertools.combinations(ranked, size)]

    def of_small_tiers(self, members: int, items: int, rules: int) -> Space:
        """Return the subspace of up to two models before a single one, or of one before one if that is too large."""
        small = replace(self, first_members=min(2, self.first_members), last_members=1, tiers=2)
        if small.cells(members, items, rules) <= self.most_cells:
            return small
        return replace(small, first_members=1)

    def most_members(self, members: int, items: int, rules: int) -> int:
        """Return the largest number of models, from 2 to `members`, over which the whole space can be searched."""
        for count in range(members, 2, -1):
            if self.cells(count, items, rules) <= self.most_cells:
                return count
        return 2

    def cells(self, members: int, items: int, rules: int) -> float:
        """Estimate the number of two-tier configurations from the numbers of models, items and rules."""
        first_sets = sum(math.comb(members, size) for size in range(1, self.first_members + 1))
        last_sets = sum(math.comb(members, size) for size in range(1, self.last_members + 1))

        first_tiers = first_sets * rules * len(self.dispatch)
        last_tiers = last_sets * len(self.carry)
        return float(first_tiers * last_tiers * items)  # There is at most one gate per item.


def last_tier_rule(table: PredictionTable) -> str:
    """Return the rule by which a last tier with several voters chooses its answer."""
    return "vote" if table.probs is None else "score"


def _gated_tiers(members: tuple[str, ...], rule: str, dispatch: Literal["parallel", "staged"]) -> Iterator[Tier]:
    """Yield the tiers of these models with one rule; none if the rule needs more models."""
    size = len(members)
    is_plugin = ":" in rule

    if rule == "vote":
        if size > 1:
            yield Tier(members=members, rule=rule, quorum=size, dispatch=dispatch)
    elif rule == "both":
        # A quorum of 1 would be the rule "score".
        for quorum in range(2, size + 1):
            yield Tier(members=members, rule=rule, quorum=quorum, threshold=1.0, dispatch=dispatch)
    elif size > 1 or rule in _SINGLE_MODEL_RULES or is_plugin:
        yield Tier(members=members, rule=rule, threshold=1.0, dispatch=dispatch)
