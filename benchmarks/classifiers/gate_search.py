"""A search for cascades of two or three single models with learned logistic gates.

The second gate also sees the first model's vote, so it knows whether the two agree. Every threshold is swept, as
`coe.cascade.search` does for fixed rules; pass the result to that search as `extra`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import NamedTuple

import numpy as np

from coe.cascade.correctness import correct_by_score
from coe.cascade.counts import reference_answers
from coe.cascade.evaluate import with_top_k_of
from coe.cascade.leakage import check_no_leakage, item_hashes
from coe.cascade.prepared import table_with_temperatures
from coe.cascade.sweep import Bits, CheapestByCount, Configuration, Head, Pairing, SweepResult, gates_between, sweep
from coe.cost.calls import CallCosts
from coe.errors import InvalidInput, Problem
from coe.methods.gate_learner import logistic_gate
from coe.methods.gates import Gate
from coe.types import Cascade, FloatArray, Tier
from coe.types.tables import Outputs, PredictionTable

GRID_SIZE = 20
"""The number of thresholds tried for the first of three tiers, evenly spaced by the number of items accepted."""
MAX_CASCADES = 150
"""A longer front is thinned evenly, because every cascade needs up to two stored gates."""

_FOLDS = 2
_CARRY_OPTIONS = 3
"""A last tier counts the votes of no, one or two earlier tiers."""

Voters = tuple[int, ...]
"""The columns of the models whose votes a tier counts, starting with the model that it calls."""
StoreGate = Callable[[str, Gate], str]
"""A function that stores a gate under a name, and returns the rule that refers to it."""


def learned_front(
    train: PredictionTable | None,
    sample: PredictionTable,
    costs: CallCosts,
    reference: str,
    store_gate: StoreGate,
    temperatures: Mapping[str, float] | None = None,
) -> tuple[Cascade, ...]:
    """Return the cascades with learned gates that are on the sample's Pareto front of cost and accuracy.

    Args:
        train: The items to train the gates on. If None, the thresholds are chosen by cross-fitting on `sample`, and the
            final gates are trained on all of it. Such cascades do not record their items, so certify them only through
            a front that was searched on the same sample.
        sample: The items to choose the thresholds on.
        costs: The cost of each call, aligned with `sample`.
        reference: The name of the reference model.
        store_gate: Called once for each gate that a returned cascade uses.
        temperatures: The temperature of each model that has one.

    Raises:
        InvalidInput: If the models return only labels, or if the two tables share items.
    """
    if sample.probs is None:
        rule = "need probabilities, but these models return only labels"
        raise InvalidInput(Problem("learned gates", rule, remedy="search by vote"))
    if train is not None:
        check_no_leakage(item_hashes(train), sample, "train gates on other items")

    search = _GateSearch(train, sample, costs, reference, temperatures or {}, store_gate)
    cheapest = CheapestByCount.empty(len(sample))
    for first in range(len(sample.members)):
        cheapest.merge(search.sweep_from(first))

    front = cheapest.front()
    positions = np.unique(np.linspace(0, len(front) - 1, min(MAX_CASCADES, len(front))).round().astype(int))
    cascades = [search.build_cascade(cheapest.configuration(count)) for count in front[positions]]

    chosen_on = () if train is None else (item_hashes(train), item_hashes(sample))
    return tuple(cascade.model_copy(update={"chosen_on": chosen_on}) for cascade in cascades)


class _GatedTiers(NamedTuple):
    """The tiers before the last one: a first model, and optionally a second behind a fixed gate of the first."""

    first: int
    second: int | None = None
    first_gate: int = 0


class _GateSearch:
    """The state of a search. Heads are numbered in the order of their sweep, and tails by model and carried tiers."""

    def __init__(
        self,
        train: PredictionTable | None,
        sample: PredictionTable,
        costs: CallCosts,
        reference: str,
        temperatures: Mapping[str, float],
        store_gate: StoreGate,
    ) -> None:
        self._sample = table_with_temperatures(sample, temperatures)
        self._train = None if train is None else table_with_temperatures(train, temperatures)
        self._temperatures = temperatures
        self._store_gate = store_gate

        self._cost = np.ascontiguousarray(costs.of(sample.members, len(sample)))  # (items, models)
        self._reference_correct: Bits = (reference_answers(sample, reference) == sample.labels).astype(np.uint8)
        self._fold = np.random.default_rng(0).permutation(len(sample)) % _FOLDS

        self._swept: list[_GatedTiers] = []
        self._gates: dict[Voters, Gate] = {}
        self._rules: dict[Voters, str] = {}

    def sweep_from(self, first: int) -> CheapestByCount:
        """Return the cheapest configuration for each number of correct answers that starts with this model."""
        heads = [(tiers, head, self._tails_after(tiers)) for tiers, head in self._heads_from(first)]
        cheapest = CheapestByCount.empty(len(self._sample))

        # Tails with the same voters give the same answers, so they share a row.
        voters_by_set: dict[frozenset[int], Voters] = {}
        for _, _, tails in heads:
            for voters in tails.values():
                voters_by_set.setdefault(frozenset(voters), voters)
        if not voters_by_set:
            return cheapest
        row_by_set = {voter_set: row for row, voter_set in enumerate(voters_by_set)}
        tail_correct = correct_by_score(self._sample, list(voters_by_set.values()))

        is_flat = (self._cost == self._cost[0]).all()
        tail_cost = np.repeat(self._cost[0] if is_flat else self._cost.T, _CARRY_OPTIONS, axis=0)

        for tiers, head, tails in heads:
            numbers = np.array(list(tails), dtype=np.int64)
            rows = np.array([row_by_set[frozenset(voters)] for voters in tails.values()], dtype=np.int64)
            pairing = Pairing(len(self._swept), head, numbers, rows)
            self._swept.append(tiers)
            sweep(pairing, tail_correct, tail_cost, self._reference_correct, SweepResult(cheapest))
        return cheapest

    def build_cascade(self, configuration: Configuration) -> Cascade:
        """Return the cascade of a swept configuration, and store its gates."""
        first, second, first_gate = self._swept[configuration.head]
        last, carry = divmod(configuration.tail, _CARRY_OPTIONS)
        first_head = self._head((first,))

        if second is None:
            tiers = [self._gated_tier((first,), first_head.bars[configuration.gate])]
        else:
            second_head = self._behind(first_head, first_gate, self._head((second, first)), second)
            tiers = [
                self._gated_tier((first,), first_head.bars[first_gate]),
                self._gated_tier((second, first), second_head.bars[configuration.gate]),
            ]
        tiers.append(Tier(members=(self._sample.members[last],), rule="score", carry=carry))

        members = {member for tier in tiers for member in tier.members}
        temperatures = {member: value for member, value in self._temperatures.items() if member in members}
        return with_top_k_of(Cascade(tiers=tuple(tiers), temperatures=temperatures), self._sample)

    def _heads_from(self, first: int) -> Iterator[tuple[_GatedTiers, Head]]:
        """Yield the first model alone, then every second model behind a grid of its gates."""
        if not self._can_learn((first,)):
            return
        first_head = self._head((first,))
        yield _GatedTiers(first), first_head

        for second in range(len(self._sample.members)):
            if second == first or not self._can_learn((second, first)):
                continue
            second_head = self._head((second, first))
            for gate in _gate_grid(first_head):
                yield _GatedTiers(first, second, gate), self._behind(first_head, gate, second_head, second)

    def _tails_after(self, tiers: _GatedTiers) -> dict[int, Voters]:
        """Return the voters of every possible last tier, by the tail's number."""
        earlier = (tiers.first,) if tiers.second is None else (tiers.second, tiers.first)
        return {
            _CARRY_OPTIONS * last + carry: (last, *earlier[:carry])
            for last in range(len(self._sample.members))
            if last not in earlier
            for carry in range(len(earlier) + 1)
        }

    def _can_learn(self, voters: Voters) -> bool:
        """Return whether the voters have both correct and wrong answers."""
        return bool(0 < _is_correct(self._sample, voters).mean() < 1)

    def _head(self, voters: Voters) -> Head:
        """Return a tier that all items reach, sorted by the score of its gate."""
        scores = self._held_out_scores(voters)
        order = np.argsort(-scores, kind="stable")
        gates, bars = gates_between(scores[order], is_vote=False)

        correct = _is_correct(self._sample, voters)[order]
        cost = np.full(len(gates), float(self._cost[:, voters[0]].mean()))
        return Head(order, correct=correct, scores=scores[order], gates=gates, bars=bars, cost=cost, items=len(order))

    def _behind(self, first_head: Head, gate: int, second_head: Head, second: int) -> Head:
        return first_head.followed_by(gate, second_head, self._cost[:, second], self._reference_correct, is_vote=False)

    def _held_out_scores(self, voters: Voters) -> FloatArray:
        """Return each item's score from a gate that was not trained on it."""
        outputs = _outputs(self._sample, voters)
        if self._train is not None:
            return _scores(self._gate(voters), outputs)

        correct = _is_correct(self._sample, voters).astype(np.bool_)
        scores = np.empty(len(self._sample))
        for fold in range(_FOLDS):
            is_held_out = self._fold == fold
            gate = logistic_gate(outputs.rows(~is_held_out), correct[~is_held_out])
            scores[is_held_out] = _scores(gate, outputs.rows(is_held_out))
        return scores

    def _gate(self, voters: Voters) -> Gate:
        """Return the gate that a cascade uses for these voters."""
        if voters not in self._gates:
            table = self._sample if self._train is None else self._train
            self._gates[voters] = logistic_gate(_outputs(table, voters), _is_correct(table, voters).astype(np.bool_))
        return self._gates[voters]

    def _gated_tier(self, voters: Voters, threshold: float) -> Tier:
        names = [self._sample.members[voter] for voter in voters]
        if voters not in self._rules:
            gate_name = "-after-".join(name.replace("/", ".") for name in names)
            self._rules[voters] = self._store_gate(gate_name, self._gate(voters))
        return Tier(members=(names[0],), rule=self._rules[voters], threshold=float(threshold), carry=len(voters) - 1)


def _outputs(table: PredictionTable, voters: Voters) -> Outputs:
    return table.outputs([table.members[voter] for voter in voters])


def _is_correct(table: PredictionTable, voters: Voters) -> Bits:
    correct: Bits = correct_by_score(table, [voters])[0]
    return correct


def _scores(gate: Gate, outputs: Outputs) -> FloatArray:
    """Return a gate's scores, with -inf for items that no threshold accepts."""
    scored = gate(outputs)
    return np.where(scored.certain & (scored.answer >= 0), scored.score, -np.inf)


def _gate_grid(head: Head) -> list[int]:
    """Return the indices of up to `GRID_SIZE` gates, evenly spaced by the number of items accepted."""
    if not len(head.gates):
        return []
    accepted = np.linspace(head.gates[0], head.gates[-1], GRID_SIZE)
    return [int(gate) for gate in np.unique(np.searchsorted(head.gates, accepted))]
