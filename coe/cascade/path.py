"""Search for a path of cascades, from safe to cheap, that pool the probabilities of a sequence of models.

Such a cascade calls its models one at a time, cheapest first, and stops as soon as the pooled probability of the answer
(`coe.cascade.pool`) reaches a threshold. Suppose that a correct answer has a *value* of v dollars, and define *utility*
as v times the probability of a correct answer, minus the cost of the calls. For each v, one sequence with its
thresholds maximizes the utility. Lowering v traces a path of ever cheaper cascades, which `certify` tests in order.

The probability that an answer is correct comes from a *teacher*, the pool of all models. It replaces the label, whose
noise would favor lucky sequences, and is not needed for serving. The cascades are still chosen by point estimates and
often lose more accuracy than they appear to, so they must not be used without a certificate.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from coe.cascade.evaluate import with_top_k_of
from coe.cascade.pool import pooled_probabilities
from coe.cascade.pool_weights import LogProbabilities, fit_log_loss, outputs_for_fitting
from coe.cascade.rules import rule_of
from coe.types import Cascade, FloatArray, IntArray, Tier
from coe.types.tables import PredictionTable

MAX_SEQUENCE_LENGTH = 4
"""The maximum number of models in a sequence."""
_MAX_COMPARISON_ROWS = 2000
"""The number of rows on which sequences are compared. The final thresholds are set on all rows."""
_NUM_COARSE_VALUES = 12
"""The number of values at which sequences are compared."""
_NUM_FINE_VALUES = 24
"""The number of values at which the path's thresholds are optimized."""
_MAX_VALUE_IN_CALLS = 300.0
"""The highest value of a correct answer, in calls to the most expensive model."""
_STEPS = (1 / 3, 2 / 3, 1.0)
"""The cascades for each value, as fractions of the way from the previous value's thresholds to this value's."""
_FINE_STEPS = tuple(step / 8 for step in range(1, 9))
_FIRST_STEPS = (0.3, 0.5, 0.65, 0.75, 0.83, 0.88, 0.92, 0.95, 0.97, 1.0)
"""The same for the first value, starting from thresholds that escalate every item to the last model."""
_BEAM_WIDTH = 4
"""The number of sequences that the beam search extends, for each value."""
_ACCURACY_SLACK = 0.01
"""How far below the required accuracy the path continues, since the teacher's estimates have errors, too."""

_ModelSequence = tuple[int, ...]
"""The columns of models in the order in which they are called."""


def pooled_path(
    sample: PredictionTable, cost: FloatArray, reference: str, epsilon: float, *, is_fine: bool = False
) -> tuple[Cascade, ...]:
    """Return cascades whose accuracy is around `epsilon` below the reference model's, the safest first.

    The path is empty if the models return no probabilities or all cost the same.

    Args:
        sample: The items to search on.
        cost: The cost of each call, shape (items, models).
        reference: The name of the reference model.
        epsilon: The largest allowed loss of accuracy.
        is_fine: Whether to return about 200 cascades instead of 80.
    """
    mean_cost = cost.mean(axis=0)
    if sample.probs is None or len(sample.members) < 2 or mean_cost.min() == mean_cost.max():
        return ()

    [reference_column] = sample.columns([reference])
    return _PathSearch(sample, cost, _FINE_STEPS if is_fine else _STEPS).path(reference_column, epsilon)


@dataclass(frozen=True)
class _Stage:
    """A tier of a sequence, which pools all models up to its own, scored on every item.

    Attributes:
        order: The indices of the items, by descending score.
        scores: The scores, aligned with `order`.
        gates: The numbers of items that a threshold can accept, in ascending order, without 0 and all.
        p_correct: The teacher's probability that the tier's answer is correct, for each item.
    """

    order: IntArray
    scores: FloatArray
    gates: IntArray
    p_correct: FloatArray

    @classmethod
    def from_scores(cls, scores: FloatArray, p_correct: FloatArray) -> _Stage:
        """Build a stage from arrays that have one entry per item."""
        order = np.argsort(-scores, kind="stable")
        sorted_scores = scores[order]
        gates = np.flatnonzero(sorted_scores[1:] < sorted_scores[:-1]) + 1
        return cls(order, sorted_scores, gates, p_correct)

    def threshold(self, max_accepted: float) -> float:
        """Return the threshold that accepts the most items without exceeding `max_accepted`, midway between scores."""
        num_gates = int(np.searchsorted(self.gates, max_accepted, side="right"))
        if num_gates == 0:
            return 1.0

        num_accepted = int(self.gates[num_gates - 1])
        return float(self.scores[num_accepted - 1] + self.scores[num_accepted]) / 2


@dataclass(frozen=True)
class _Optimum:
    """The best gates of one sequence, for each value of a correct answer.

    Attributes:
        num_accepted: The number of items that each gate would accept if all reached it, shape (values, stages - 1).
        utility: The mean utility per item, shape (values,).
        accuracy: The mean probability of a correct answer, shape (values,).
    """

    num_accepted: IntArray
    utility: FloatArray
    accuracy: FloatArray


def _optimize_gates(stages: Sequence[_Stage], cost: FloatArray, values: FloatArray, rounds: int) -> _Optimum:
    """Maximize the utility of a sequence by backward induction from its last stage.

    Args:
        stages: The stages of the sequence.
        cost: The cost of each stage's call, shape (items, stages).
        values: The values of a correct answer.
        rounds: The number of passes. The first assumes that every item reaches every stage; the next uses the items
            that reach each stage under the gates of the previous pass.
    """
    num_values = len(values)
    num_items = len(cost)
    num_gated = len(stages) - 1
    value_rows = np.arange(num_values)

    rank = np.empty((len(stages), num_items), dtype=np.int64)
    for stage_rank, stage in zip(rank, stages, strict=True):
        stage_rank[stage.order] = np.arange(num_items)

    num_accepted = np.zeros((num_values, num_gated), dtype=np.int64)
    for round_index in range(rounds):
        reaches = np.ones((len(stages), num_values, num_items), dtype=np.bool_)
        if round_index > 0:
            for index in range(num_gated):
                reaches[index + 1] = reaches[index] & (rank[index] >= num_accepted[:, index, None])

        # Both arrays have shape (values, items), and describe the cascade from the current stage on.
        p_correct = np.broadcast_to(stages[-1].p_correct, (num_values, num_items))
        utility = values[:, None] * p_correct - cost[:, -1]

        for index in reversed(range(num_gated)):
            stage = stages[index]
            utility_if_accepted = values[:, None] * stage.p_correct

            # Choose the gate whose accepted items gain the most over escalating, or accept nothing if none gains.
            if len(stage.gates):
                item_gain = (utility_if_accepted - utility) * reaches[index]
                gate_gain = np.cumsum(item_gain[:, stage.order], axis=1)[:, stage.gates - 1]
                best_gate = gate_gain.argmax(axis=1)
                num_accepted[:, index] = np.where(gate_gain[value_rows, best_gate] > 0, stage.gates[best_gate], 0)

            is_accepted = rank[index] < num_accepted[:, index, None]
            p_correct = np.where(is_accepted, stage.p_correct, p_correct)
            utility = np.where(is_accepted, utility_if_accepted, utility) - cost[:, index]

    return _Optimum(num_accepted, utility.mean(axis=1), p_correct.mean(axis=1))


def _prefixes(sequence: _ModelSequence) -> list[_ModelSequence]:
    """Return the models that each stage of a sequence pools."""
    return [sequence[:length] for length in range(1, len(sequence) + 1)]


class _PathSearch:
    """The search for one path: it selects sequences on a subsample, then sets their thresholds on all rows."""

    def __init__(self, sample: PredictionTable, cost: FloatArray, steps: Sequence[float]) -> None:
        self._sample = sample
        self._steps = steps
        self._cost = cost
        self._mean_cost = cost.mean(axis=0)
        self._all_members = tuple(range(len(sample.members)))

        num_rows = min(_MAX_COMPARISON_ROWS, len(sample))
        subsample_rows = np.linspace(0, len(sample) - 1, num_rows).round().astype(np.int64)
        self._subsample_cost = cost[subsample_rows]
        self._subsample_logs = LogProbabilities.from_table(sample.rows(subsample_rows))
        self._log_loss = fit_log_loss(self._subsample_logs)

    def path(self, reference: int, epsilon: float) -> tuple[Cascade, ...]:
        """Return the path from about the reference model's cost to slightly below the required accuracy."""
        max_value = _MAX_VALUE_IN_CALLS * self._mean_cost.max()
        min_value = self._mean_cost[self._mean_cost > 0].min()
        values = np.geomspace(max_value, min_value, _NUM_COARSE_VALUES)
        optima = self._beam_search(values)

        # Find the best sequence for each value, with its accuracy and cost.
        utilities = np.stack([optimum.utility for optimum in optima.values()])
        accuracies = np.stack([optimum.accuracy for optimum in optima.values()])
        winners = utilities.argmax(axis=0)
        value_columns = np.arange(len(values))
        accuracy = accuracies[winners, value_columns]
        cost = values * accuracy - utilities[winners, value_columns]

        # Keep the values at which it is cheaper than the reference model and accurate enough, and one on either side.
        min_accuracy = optima[(reference,)].accuracy[0] - epsilon - _ACCURACY_SLACK
        useful = np.flatnonzero((cost < self._mean_cost[reference]) & (accuracy >= min_accuracy))
        if not len(useful):
            return ()
        first = max(int(useful[0]) - 1, 0)
        last = min(int(useful[-1]) + 1, len(values) - 1)

        sequences = list(optima)
        shortlist = dict.fromkeys(sequences[winner] for winner in winners[first : last + 1].tolist())
        return self._trace_path(list(shortlist), np.geomspace(values[first], values[last], _NUM_FINE_VALUES))

    def _beam_search(self, values: FloatArray) -> dict[_ModelSequence, _Optimum]:
        """Optimize sequences on the subsample: all single models, all pairs, and then extensions of the best."""
        teacher = self._subsample_logs.pooled(self._all_members, self._weights(self._all_members))
        stages: dict[_ModelSequence, _Stage] = {}

        def optimize(sequence: _ModelSequence) -> _Optimum:
            # The shorter prefixes were optimized earlier, so only the last stage is new.
            stages[sequence] = self._subsample_stage(sequence, teacher)
            sequence_stages = [stages[prefix] for prefix in _prefixes(sequence)]
            return _optimize_gates(sequence_stages, self._subsample_cost[:, sequence], values, rounds=1)

        cheapest_first = np.argsort(self._mean_cost, kind="stable").tolist()
        beam: list[_ModelSequence] = [(member,) for member in cheapest_first]
        optima = {sequence: optimize(sequence) for sequence in beam}

        for _ in range(MAX_SEQUENCE_LENGTH - 1):
            extensions: list[_ModelSequence] = []
            for sequence in beam:
                more_expensive = cheapest_first[cheapest_first.index(sequence[-1]) + 1 :]
                extensions += [(*sequence, member) for member in more_expensive]
            if not extensions:
                break

            optima |= {sequence: optimize(sequence) for sequence in extensions}
            utilities = np.stack([optima[sequence].utility for sequence in extensions])
            best_per_value = np.argsort(-utilities, axis=0, kind="stable")[:_BEAM_WIDTH]
            beam = [extensions[index] for index in np.unique(best_per_value).tolist()]

        return optima

    def _subsample_stage(self, members: _ModelSequence, teacher: FloatArray) -> _Stage:
        """Score a pool of models on the subsample. `teacher` has the columns of `LogProbabilities`."""
        logs = self._subsample_logs
        pooled = logs.pooled(members, self._weights(members))

        # The last column stands for many classes, so it cannot be the answer.
        probabilities = np.where(logs.class_count > 0, pooled, 0.0)[:, :-1]
        answer = probabilities.argmax(axis=1)
        rows = np.arange(len(answer))
        return _Stage.from_scores(probabilities[rows, answer], teacher[rows, answer])

    def _trace_path(self, sequences: Sequence[_ModelSequence], values: FloatArray) -> tuple[Cascade, ...]:
        """Return the best cascade of these sequences for each value, and intermediate steps between them."""
        stages = self._full_stages(sequences)
        optima = [
            _optimize_gates(stages[sequence], self._cost[:, sequence], values, rounds=2) for sequence in sequences
        ]
        winners = np.stack([optimum.utility for optimum in optima]).argmax(axis=0)

        path: dict[tuple[Tier, ...], Cascade] = {}
        for value_index, winner in enumerate(winners.tolist()):
            sequence = sequences[winner]
            end = optima[winner].num_accepted[value_index]
            if value_index == 0:
                start = np.zeros_like(end)
                steps: Sequence[float] = _FIRST_STEPS
            else:
                # Start from this sequence's gates for the previous value, so that a change of sequence leaves no gap.
                start = optima[winner].num_accepted[value_index - 1]
                steps = self._steps

            for step in steps:
                cascade = self._cascade(sequence, stages[sequence], start + step * (end - start))
                path[cascade.tiers] = cascade

        return tuple(path.values())

    def _full_stages(self, sequences: Sequence[_ModelSequence]) -> dict[_ModelSequence, list[_Stage]]:
        """Score the stages of each sequence on all rows, with the rules that will serve them."""
        all_outputs = outputs_for_fitting(self._sample)
        teacher = pooled_probabilities(all_outputs, self._weights(self._all_members).tolist(), all_outputs.answers)
        rows = np.arange(len(self._sample))

        stages: dict[_ModelSequence, _Stage] = {}
        for prefix in {prefix for sequence in sequences for prefix in _prefixes(sequence)}:
            voters = [self._sample.members[member] for member in reversed(prefix)]
            scored = rule_of(self._tier(prefix, threshold=1.0))(self._sample.outputs(voters))
            has_answer = scored.answer >= 0
            scores = np.where(scored.certain & has_answer, scored.score, 0.0)

            # The teacher has a column for each model's answer: find a model that gave the pool's answer.
            column = (all_outputs.answers == scored.answer[:, None]).argmax(axis=1)
            stages[prefix] = _Stage.from_scores(scores, np.where(has_answer, teacher[rows, column], 0.0))

        return {sequence: [stages[prefix] for prefix in _prefixes(sequence)] for sequence in sequences}

    def _cascade(self, sequence: _ModelSequence, stages: Sequence[_Stage], num_accepted: FloatArray) -> Cascade:
        """Return the cascade of a sequence whose gates accept at most `num_accepted` items each."""
        tiers = []
        for prefix, stage, count in zip(_prefixes(sequence)[:-1], stages[:-1], num_accepted.tolist(), strict=True):
            tiers.append(self._tier(prefix, stage.threshold(count)))
        tiers.append(self._tier(sequence, threshold=None))
        return with_top_k_of(Cascade(tiers=tuple(tiers)), self._sample)

    def _tier(self, members: _ModelSequence, threshold: float | None) -> Tier:
        """Return the tier that calls the last of these models and pools the probabilities of all."""
        called = (self._sample.members[members[-1]],)
        if len(members) == 1:
            return Tier(members=called, rule="vote" if threshold is None else "score", threshold=threshold)

        # A tier's voters are its own model, then the carried ones from the latest to the earliest.
        weights = ",".join(f"{weight:g}" for weight in self._weights(members)[::-1])
        return Tier(members=called, rule=f"pool:{weights}", threshold=threshold, carry=len(members) - 1)

    def _weights(self, members: _ModelSequence) -> FloatArray:
        """Return the pooling weights of these models, rounded as in the name of the rule."""
        return self._log_loss.best_weights(members).round(3)
