"""Exhaustive search for the cheapest cascade at every accuracy.

The search covers every first tier of a `Space` at every distinct gate, before every last tier, with and without carried
votes. `TwoTiers` and `ThreeTiers` enumerate the tiers, `sweep` visits their configurations, and this module turns the
Pareto-optimal ones into cascades. The caller evaluates those again through `route`, like any other cascade.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from functools import partial

import numpy as np

from coe.cascade.candidates import evenly_spaced
from coe.cascade.gates import with_bar
from coe.cascade.prepared import PreparedSample
from coe.cascade.sweep import CheapestByCount, Chunk, Head, SweepResult, sweep
from coe.cascade.three_tiers import ThreeTiers
from coe.cascade.two_tiers import TwoTiers
from coe.types import Cascade, Claim, Tier

ProgressCallback = Callable[[int, int], None]
"""A function that receives the number of first tiers done and their total."""

_STRICTER_SHARES = (0.97, 0.9)
"""The shares of a first tier's answers that its stricter variants still accept."""
_MAX_FRONT_POINTS = 250
"""A front with more points is thinned evenly."""


@dataclass(frozen=True)
class SearchResult:
    """The cascades that an exhaustive search returns.

    Attributes:
        accuracy_front: The Pareto front of cost and correct answers.
        other_candidates: Cascades that may be easier to certify: the Pareto front of cost and losses, and cascades that
            meet the recall targets.
        evaluated: The number of configurations visited.
        method: A description of the search for `Front.method`.
    """

    accuracy_front: tuple[Cascade, ...]
    other_candidates: tuple[Cascade, ...]
    evaluated: int
    method: str

    def union(self, other: SearchResult, method: str) -> SearchResult:
        """Return the cascades of both results, under a new description."""
        return SearchResult(
            accuracy_front=self.accuracy_front + other.accuracy_front,
            other_candidates=self.other_candidates + other.other_candidates,
            evaluated=self.evaluated + other.evaluated,
            method=method,
        )


def exhaustive_search(
    prepared: PreparedSample, claim: Claim, threads: int, progress: ProgressCallback | None = None
) -> SearchResult:
    """Search the space of a prepared sample.

    If the space has more than `Space.most_cells` configurations, small tiers are searched over all models first. The
    whole space is then searched over the models that the best of those cascades use most often.
    """
    space = prepared.space
    num_members = len(prepared.ranked)
    num_items = len(prepared.sample)
    num_rules = len(space.rules_for(prepared.sample))

    max_members = space.most_members(num_members, num_items, num_rules)
    if max_members == num_members:
        return _FullSearch(prepared, claim, threads, progress).run()

    small_space = space.of_small_tiers(num_members, num_items, num_rules)
    small = _FullSearch(replace(prepared, space=small_space), claim, threads, progress).run()

    shortlist = _most_used_members(prepared, small, max_members)
    large = _FullSearch(replace(prepared, ranked=shortlist), claim, threads, progress).run()

    method = f"beam: {small.method}; then, of the {max_members} members that these use most, {large.method}"
    return small.union(large, method)


def _most_used_members(prepared: PreparedSample, result: SearchResult, count: int) -> tuple[str, ...]:
    """Return `count` models in order of accuracy: the reference model, and those that `result` uses most often."""
    cascades = result.accuracy_front + result.other_candidates
    uses = Counter(member for cascade in cascades for member in cascade.members)
    by_priority = sorted(prepared.ranked, key=lambda member: (member != prepared.reference, -uses[member]))
    return tuple(member for member in prepared.ranked if member in by_priority[:count])


class _FullSearch:
    """One search over all cascades of a space, however large it is."""

    def __init__(self, prepared: PreparedSample, claim: Claim, threads: int, progress: ProgressCallback | None) -> None:
        self._prepared = prepared
        self._claim = claim
        self._threads = threads
        self._progress = progress

        self._first_tiers = _affordable_first_tiers(prepared)
        self._has_three_tiers = prepared.space.tiers > 2
        self._steps_total = len(self._first_tiers) * (2 if self._has_three_tiers else 1)
        self._steps_done = 0

    def run(self) -> SearchResult:
        """Search two tiers, and also three if the space allows them."""
        # Report at once: the first step is slow, because it waits for the tails that many first tiers share.
        self._report_progress()
        result = self._search(TwoTiers(self._prepared, self._first_tiers))

        if self._has_three_tiers:
            deeper = self._search(ThreeTiers(self._prepared, self._first_tiers))
            deeper_method = deeper.method if deeper.evaluated else "none"
            result = result.union(deeper, f"{result.method}; three tiers: {deeper_method}")

        if self._prepared.recall_targets is None:
            return result

        stricter = tuple(_stricter_variants(self._prepared, result.other_candidates))
        return replace(result, other_candidates=result.other_candidates + stricter)

    def _search(self, family: TwoTiers | ThreeTiers) -> SearchResult:
        """Sweep a family of cascades, and convert its Pareto-optimal configurations to cascades."""
        cheapest, evaluated = self._sweep_all(family.chunks())
        accuracy_front = self._front_cascades(family, cheapest.by_correct)

        other_candidates = []
        if cheapest.by_losses is not None:
            other_candidates += self._front_cascades(family, cheapest.by_losses, lower_is_better=True)
        if cheapest.by_recall_level is not None:
            for level in cheapest.by_recall_level.levels():
                other_candidates += self._front_cascades(family, level)

        return SearchResult(tuple(accuracy_front), tuple(other_candidates), evaluated, family.method)

    def _front_cascades(
        self, family: TwoTiers | ThreeTiers, cheapest: CheapestByCount, lower_is_better: bool = False
    ) -> list[Cascade]:
        counts = cheapest.front(lower_is_better)
        counts = counts[evenly_spaced(len(counts), _MAX_FRONT_POINTS)]
        return [self._prepared.cascade(family.tiers(cheapest.configuration(count))) for count in counts]

    def _sweep_all(self, chunks: Iterator[Chunk]) -> tuple[SweepResult, int]:
        """Sweep every first tier, and return the cheapest configurations and the number visited."""
        cheapest = self._empty_result()
        evaluated = 0

        # Threads run in parallel, because the compiled sweep releases the interpreter lock.
        with ThreadPoolExecutor(self._threads) as executor:
            for chunk in chunks:
                for result, visited in executor.map(partial(self._sweep_first_tier, chunk), chunk.first_tiers):
                    cheapest.merge(result)
                    evaluated += visited
                    self._steps_done += 1
                    self._report_progress()
        return cheapest, evaluated

    def _sweep_first_tier(self, chunk: Chunk, first_index: int) -> tuple[SweepResult, int]:
        reference_correct = self._prepared.reference_correct
        targets = self._prepared.recall_targets

        result = self._empty_result()
        visited = 0
        for pairing in chunk.pairings(first_index):
            visited += sweep(pairing, chunk.tail_correct, chunk.tail_cost, reference_correct, result, targets)
        return result, visited

    def _empty_result(self) -> SweepResult:
        num_items = len(self._prepared.sample)
        targets = self._prepared.recall_targets

        # The claim "excess" depends only on the number of correct answers.
        by_losses = None if self._claim == "excess" else CheapestByCount.empty(num_items)
        by_recall_level = None if targets is None else CheapestByCount.empty(num_items, len(targets.min_correct))
        return SweepResult(CheapestByCount.empty(num_items), by_losses, by_recall_level)

    def _report_progress(self) -> None:
        if self._progress:
            self._progress(self._steps_done, self._steps_total)


def _affordable_first_tiers(prepared: PreparedSample) -> list[Tier]:
    """Return the first tiers of the space, except those whose unavoidable calls cost more than `Space.most_cost`."""
    mean_cost = dict(zip(prepared.sample.members, prepared.cost.mean(axis=0).tolist(), strict=True))

    tiers = []
    for tier in prepared.space.first_tiers(prepared.ranked, prepared.sample):
        always_called = tier.members[:1] if tier.dispatch == "staged" else tier.members
        cost = sum(mean_cost[member] for member in always_called) - prepared.costs.saved_in(tier)
        if cost <= prepared.space.most_cost:
            tiers.append(tier)
    return tiers


def _stricter_variants(prepared: PreparedSample, cascades: Sequence[Cascade]) -> Iterator[Cascade]:
    """Yield variants of the cascades whose first tiers accept slightly fewer items.

    The cheapest gate that loses none of a rare class's few items lies just above the next loss, so it often fails on
    other items.
    """
    heads: dict[object, Head] = {}
    for cascade in cascades:
        first, *later = cascade.tiers

        # A head does not depend on the tier's bar. For the rule "both", the quorum is part of the score.
        key = first.members, first.rule, first.quorum if first.rule == "both" else None
        if key not in heads:
            heads[key] = prepared.head(first)
        head = heads[key]

        num_accepted = head.gates[np.searchsorted(-head.bars, -first.bar)]
        for share in _STRICTER_SHARES:
            gate = int(np.searchsorted(head.gates, share * num_accepted, side="right")) - 1
            if gate >= 0:
                yield prepared.cascade((with_bar(first, float(head.bars[gate])), *later))
