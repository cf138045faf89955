"""A tier's rule in the router: that of the served cascade, or that of a reduced one, which ignores some columns."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from coe.cascade.decide import decide
from coe.cascade.probabilities import preprocess_outputs
from coe.types import MISSING_VOTE, Cascade, IntArray, Probabilities
from coe.types.outages import VoterOutage
from coe.types.tables import Decision, ItemDecision, Outputs

MAX_CACHE_LOOKUPS = 32
"""For more queries than this, calling `decide` is faster than looking up cached decisions."""
MAX_CACHED_DECISIONS = 5_000
"""A rule stops adding to its decision cache at this size."""


class TierRule:
    """Decides queries from the votes of one tier.

    Args:
        served: The served cascade, whose voters are the columns of a batch.
        number: The tier's position in it.
        class_names: The classes.
        outage: The outage whose reduced cascade decides, or None for the served cascade.

    Attributes:
        columns: The columns that the rule reads, or None for all.
        voters: Their models.
        own_columns: Those of the tier's own members.
        loose: The same rule with the loose threshold of `at_peak`, if the tier has one.
    """

    def __init__(
        self, served: Cascade, number: int, class_names: Sequence[str], outage: VoterOutage | None = None
    ) -> None:
        self._class_names = tuple(class_names)
        self._cache: dict[tuple[int, ...], ItemDecision] = {}

        absent = () if outage is None else outage.without
        members = served.tiers[number].members
        self.own_columns = [column for column, member in enumerate(members) if member not in absent]

        self._cascade = served
        self._tier = served.tiers[number]
        self.voters = served.voters(number)
        self.columns: list[int] | None = None

        # A tier that only audits is not part of the reduced cascade.
        reduced = None if outage is None else outage.cascade
        if reduced is not None and self.own_columns and members[self.own_columns[0]] in reduced.members:
            reduced_number = reduced.tier_of(members[self.own_columns[0]])
            self._cascade = reduced
            self._tier = reduced.tiers[reduced_number]
            self.voters = reduced.voters(reduced_number)
            self.columns = [served.voters(number).index(voter) for voter in self.voters]

        has_two_thresholds = served.borderline is not None and number == len(served.tiers) - 2 and outage is None
        self.loose = TierRule(served.at_peak, number, class_names) if has_two_thresholds else None

    @property
    def min_votes(self) -> int:
        """The fewest votes that can reach the quorum or put it out of reach, if no member abstains."""
        tier = self._tier
        if tier.rule != "vote" or tier.quorum is None or tier.carry:
            return 1
        return min(tier.quorum, len(tier.members) - tier.quorum + 2)

    def decide(self, answers: IntArray, probs: Probabilities) -> Decision:
        """Decide queries from the votes of `voters`. The vote rule ignores probabilities, so it has a cache."""
        if not self.own_columns:
            return _escalate_all(len(answers))
        if self._tier.rule != "vote" or len(answers) > MAX_CACHE_LOOKUPS:
            return self._decide(answers, probs)

        keys = [*map(tuple, answers.tolist())]
        cached = [self._cache[key] for key in keys if key in self._cache]
        if len(cached) == len(keys):
            return Decision.of_items(cached)

        decision = self._decide(answers, probs)
        if len(self._cache) < MAX_CACHED_DECISIONS:
            self._cache.update(zip(keys, decision.by_item(), strict=True))
        return decision

    def _decide(self, answers: IntArray, probs: Probabilities) -> Decision:
        outputs = Outputs(answers, probs, texts=self._class_names)
        outputs = preprocess_outputs(outputs, self.voters, self._cascade.top_k, self._cascade.temperatures)
        return decide(self._tier, outputs)


def _escalate_all(queries: int) -> Decision:
    """Return the decision of a tier that the reduced cascade skips."""
    never = np.zeros(queries, dtype=np.bool_)
    return Decision(np.full(queries, MISSING_VOTE), never, np.zeros(queries), degraded=never, settled=~never)
