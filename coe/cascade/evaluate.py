"""Offline evaluation of a cascade on recorded predictions: routing, accuracy, recall and the cost of errors.

Routing applies the router's `decide` to the whole table, so the results are what the service would produce.

SciPy is imported inside functions, because the LLM gateway uses this module and runs without it.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple, Protocol

import numpy as np

from coe.cascade.decide import decide
from coe.cascade.groups import betting_upper_bound, group_losses
from coe.cascade.probabilities import preprocess_outputs
from coe.cascade.recall import count_rows
from coe.errors import InvalidInput, Problem
from coe.types import ABSTAINED, MISSING_VOTE, BoolArray, Cascade, CascadeStats, FloatArray, IntArray, Tier
from coe.types.cascades import ClassFound
from coe.types.label_sets import recall_names
from coe.types.tables import Outputs, PredictionTable

CONFIDENCE = 0.95
"""The confidence level of reported intervals."""

_GOLDEN_RATIO = (1 + math.sqrt(5)) / 2

_CONCLUSIVE_ROWS = 10
"""If the reference model is correct on this many rows of a class, less than half its recall is not due to chance."""


class ModelOutputs(Protocol):
    """The outputs of named models for the same items, such as a `PredictionTable`."""

    def __len__(self) -> int: ...

    def outputs(self, members: Sequence[str]) -> Outputs:
        """Return the outputs of these models, in this order."""


# --- Routing ---


@dataclass(frozen=True)
class Routing:
    """The route of every item through a cascade.

    Attributes:
        answer: The class index, of shape (items,). `ABSTAINED` or `MISSING_VOTE` if the last tier has no answer.
        tier: The index of the tier that answered, of shape (items,).
        degraded: Whether a vote of that tier was missing, of shape (items,).
        asked: Whether each model was called, of shape (items, models), with the models in the cascade's order.
    """

    answer: IntArray
    tier: IntArray
    degraded: BoolArray
    asked: BoolArray


def route(cascade: Cascade, table: ModelOutputs) -> Routing:
    """Route every item of a prediction table through a cascade, using the recorded outputs.

    A cascade with two thresholds is routed as at a peak, which its fleet is sized for.

    Args:
        cascade: The cascade.
        table: The outputs of all models of the cascade, such as a `PredictionTable`.

    Returns:
        A `Routing` with each item's answer, the tier that gave it, and the models that were called.

    Examples:
        >>> first = coe.Tier(members=("first", "second", "third"), quorum=3)
        >>> cascade = coe.Cascade(tiers=(first, coe.Tier(members=("large",))))
        >>> routing = coe.route(cascade, coe.open(".").predictions())
        >>> bool((routing.tier == 0).mean() > 0.5)          # most are answered by the first tier
        True
    """
    routing = route_through_tiers(cascade.at_peak, table)
    if cascade.shadow_of is not None:
        return _in_shadow_mode(routing, cascade, cascade.shadow_of, table)
    return routing


def route_through_tiers(
    cascade: Cascade, table: ModelOutputs, before_tier: Callable[[Tier, IntArray], None] = lambda *_: None
) -> Routing:
    """Return `route` without shadow mode or a peak. `before_tier` gets each tier's items before it reads votes."""
    items = len(table)
    last_index = len(cascade.tiers) - 1
    routing = Routing(
        answer=np.full(items, MISSING_VOTE, dtype=np.int64),
        tier=np.full(items, last_index, dtype=np.int64),
        degraded=np.zeros(items, dtype=np.bool_),
        asked=np.zeros((items, len(cascade.members)), dtype=np.bool_),
    )

    pending = np.arange(items)
    first_column = 0
    for index, tier in enumerate(cascade.tiers):
        if not len(pending):
            break

        before_tier(tier, pending)
        outputs = tier_outputs(cascade, index, table, pending)
        if tier.carry:
            outputs = _with_uncalled_abstaining(cascade, index, outputs, routing.asked[pending])

        is_called = called_members(tier, outputs)
        routing.asked[pending, first_column : first_column + len(tier.members)] = is_called
        first_column += len(tier.members)

        # The last tier has nowhere to escalate to.
        decision = decide(tier, outputs)
        is_answered = decision.accepted if index < last_index else np.ones(len(pending), dtype=np.bool_)

        answered = pending[is_answered]
        routing.answer[answered] = decision.answer[is_answered]
        routing.tier[answered] = index
        routing.degraded[answered] = has_missing_vote(outputs.answers, is_called)[is_answered]
        pending = pending[~is_answered]

    return routing


def _in_shadow_mode(routing: Routing, cascade: Cascade, reference: str, table: ModelOutputs) -> Routing:
    """Extend the routes to the reference model, whose answer replaces the cascade's, except for the live share."""
    reference_tier = cascade.tier_of(reference)

    asked = routing.asked.copy()
    for column, member in enumerate(cascade.members):
        tier = cascade.tier_of(member)
        if tier <= reference_tier:
            asked[:, column] |= (routing.tier < tier) | (tier == reference_tier)

    answer = table.outputs([reference]).answers[:, 0]
    is_live = evenly_chosen(len(table), cascade.live_share)
    return Routing(
        answer=np.where(is_live, routing.answer, answer),
        tier=np.where(is_live, routing.tier, np.maximum(routing.tier, reference_tier)),
        degraded=np.where(is_live, routing.degraded, answer == MISSING_VOTE),
        asked=np.where(is_live[:, None], routing.asked, asked),
    )


def evenly_chosen(items: int, share: float) -> BoolArray:
    """Return a mask of a share of the items. Steps of the golden ratio follow no period that the items may have."""
    return (np.arange(items) * _GOLDEN_RATIO) % 1 < share


def deciding_scores(cascade: Cascade, table: PredictionTable, routing: Routing) -> FloatArray:
    """Return each item's score in the tier that answered it, of shape (items,)."""
    scores = np.zeros(len(table))
    for index, tier in enumerate(cascade.tiers):
        rows = np.flatnonzero(routing.tier == index)
        outputs = tier_outputs(cascade, index, table, rows)
        if tier.carry:
            outputs = _with_uncalled_abstaining(cascade, index, outputs, routing.asked[rows])
        scores[rows] = decide(tier, outputs).score

    return scores


def tier_outputs(cascade: Cascade, tier_index: int, table: ModelOutputs, rows: IntArray | None = None) -> Outputs:
    """Return the outputs of a tier's voters for some rows (all by default), after `top_k` and the temperatures."""
    voters = cascade.voters(tier_index)
    outputs = table.outputs(voters)
    if rows is not None and len(rows) < len(table):
        outputs = outputs.rows(rows)
    return preprocess_outputs(outputs, voters, cascade.top_k, cascade.temperatures)


def called_members(tier: Tier, outputs: Outputs) -> BoolArray:
    """Return whether each member of a tier is called for each item, of shape (items, members).

    A staged tier calls its members in order, and stops once the outcome is settled.
    """
    items, voters = outputs.answers.shape
    members = len(tier.members)
    is_called = np.ones((items, members), dtype=np.bool_)
    if tier.dispatch == "parallel":
        return is_called

    columns = np.arange(voters)
    unsettled = np.arange(items)
    for replies in range(1, members):
        is_outstanding = (columns >= replies) & (columns < members)
        is_settled = decide(tier, outputs.rows(unsettled).without(is_outstanding)).settled
        is_called[unsettled[is_settled], replies:] = False
        unsettled = unsettled[~is_settled]

    return is_called


def has_missing_vote(answers: IntArray, is_called: BoolArray) -> BoolArray:
    """Return whether each item lacks the vote of a called member, or a vote carried from an earlier tier.

    Args:
        answers: The votes, of shape (items, voters). The tier's members come first, and then the carried votes.
        is_called: Whether each of the tier's members was called, of shape (items, members).
    """
    is_missing = answers == MISSING_VOTE
    members = is_called.shape[1]
    result: BoolArray = (is_missing[:, :members] & is_called).any(axis=1) | is_missing[:, members:].any(axis=1)
    return result


def _with_uncalled_abstaining(cascade: Cascade, tier_index: int, outputs: Outputs, is_called: BoolArray) -> Outputs:
    """Replace the carried votes of earlier members that were never called by abstentions.

    Unlike a missing vote, such a vote cannot change the outcome. `is_called` has a column for each member of the
    cascade.
    """
    members = len(cascade.tiers[tier_index].members)
    carried_columns = [cascade.members.index(voter) for voter in cascade.voters(tier_index)[members:]]

    abstains = np.zeros(outputs.answers.shape, dtype=np.bool_)
    abstains[:, members:] = ~is_called[:, carried_columns]
    return replace(outputs, answers=np.where(abstains, ABSTAINED, outputs.answers))


# --- Accuracy ---


def evaluate(cascade: Cascade, table: PredictionTable) -> CascadeStats:
    """Measure a cascade on a prediction table.

    Args:
        cascade: The cascade.
        table: The labeled predictions. All rows are used, whatever their split.

    Returns:
        The accuracy with its exact 95% confidence interval, the fraction of items that reach each tier, and the model
        calls.

    Raises:
        InvalidInput: If the table lacks a model of the cascade, or if a gate can never accept or always accepts.
    """
    validate_cascade(cascade, table)
    routing = route(cascade, table)
    return routing_stats(cascade, routing, table)


def routing_stats(cascade: Cascade, routing: Routing, sample: PredictionTable) -> CascadeStats:
    """Summarize the routing of a sample, weighting its items as they occur in production."""
    weights = sample.weights if sample.prevalence else None
    all_items = np.ones(len(sample), dtype=np.bool_)

    def share(mask: BoolArray, among: BoolArray = all_items) -> float:
        return float(np.average(mask[among], weights=None if weights is None else weights[among]))

    is_correct = routing.answer == sample.labels
    accuracy_low, accuracy_high = _weighted_accuracy_interval(is_correct, sample)

    tier_indices = range(len(cascade.tiers))
    answered_by_tier = [routing.tier == index for index in tier_indices]
    called_by_member = zip(cascade.members, routing.asked.T, strict=True)

    return CascadeStats(
        items=len(sample),
        accuracy=share(is_correct),
        accuracy_low=accuracy_low,
        accuracy_high=accuracy_high,
        reach=tuple(share(routing.tier >= index) for index in tier_indices),
        accepted=tuple(share(answered) for answered in answered_by_tier),
        accuracy_accepted=tuple(share(is_correct, among) if among.any() else None for among in answered_by_tier),
        calls={member: share(is_called) for member, is_called in called_by_member},
    )


def loss_mask(answer: IntArray, reference_answer: IntArray, labels: IntArray) -> BoolArray:
    """Return whether each item is a loss: `answer` is wrong and `reference_answer` is correct."""
    is_loss: BoolArray = (answer != labels) & (reference_answer == labels)
    return is_loss


def accuracy_interval(correct: int, items: int, confidence: float = CONFIDENCE) -> tuple[float, float]:
    """Return the exact two-sided confidence interval of a proportion (Clopper and Pearson 1934)."""
    from scipy.special import betaincinv

    tail = (1 - confidence) / 2
    low = float(betaincinv(correct, items - correct + 1, tail)) if correct else 0.0
    high = float(betaincinv(correct + 1, items - correct, 1 - tail)) if correct < items else 1.0
    return low, high


def grouped_upper_bound(mask: BoolArray, sample: PredictionTable, delta: float) -> float:
    """Return an upper bound with confidence ``1 - delta`` on the share of queries in a mask, for grouped rows."""
    strata = sample.strata
    shares = [1.0] if strata is None else strata.shares.tolist()
    classes_by_stratum = [None] if strata is None else strata.classes

    bound = 0.0
    for share, classes in zip(shares, classes_by_stratum, strict=True):
        groups = group_losses(mask, sample, classes)
        assert groups is not None
        bound += share * betting_upper_bound(groups, delta / len(shares))  # Bonferroni correction

    return min(1.0, bound)


def _weighted_accuracy_interval(is_correct: BoolArray, sample: PredictionTable) -> tuple[float, float]:
    """Return a finite-sample confidence interval of the accuracy, accounting for groups and strata."""
    if sample.groups is not None:
        tail = (1 - CONFIDENCE) / 2
        max_error_rate = grouped_upper_bound(~is_correct, sample, tail)
        return 1 - max_error_rate, grouped_upper_bound(is_correct, sample, tail)

    strata = sample.strata
    if strata is None:
        return accuracy_interval(int(is_correct.sum()), len(is_correct))

    # Bonferroni correction: the intervals of all strata hold simultaneously.
    stratum_confidence = 1 - (1 - CONFIDENCE) / len(strata.shares)
    correct_by_stratum = np.bincount(strata.number[is_correct], minlength=len(strata.shares))
    intervals = [
        accuracy_interval(int(correct), int(rows), stratum_confidence)
        for correct, rows in zip(correct_by_stratum, strata.rows, strict=True)
    ]

    lows, highs = zip(*intervals, strict=True)
    return float(strata.shares @ lows), min(1.0, float(strata.shares @ highs))


# --- Recall ---


class _RecallCounts(NamedTuple):
    """For each class: its rows, and how many of them a cascade and the reference model answer correctly."""

    names: tuple[str, ...]
    rows: IntArray
    correct: IntArray
    reference_correct: IntArray


def recall_by_class(answer: IntArray, table: PredictionTable, reference: str) -> tuple[ClassFound, ...]:
    """Compare the recall of a cascade's answers with the reference model's, for each class in the table.

    Accuracy can hide a loss of recall: a model that never predicts a rare class is correct on almost every row.

    Returns:
        The classes that occur, starting with the one whose loss is most significant.
    """
    counts = _recall_counts(answer, table, reference)

    # A lost row weighs more in a small class.
    standardized_change = (counts.correct - counts.reference_correct) / np.sqrt(np.maximum(counts.rows, 1))
    labels = np.argsort(standardized_change, kind="stable").tolist()

    return tuple(_class_recall(label, counts) for label in labels if counts.rows[label])


def collapsed_class(answer: IntArray, table: PredictionTable, reference: str) -> ClassFound | None:
    """Find a class on which a cascade's answers have less than half of the reference model's recall.

    A cascade with such *collapsed recall* is never proposed. Classes with too few rows to rule out chance are ignored.

    Returns:
        The collapsed class that loses the most rows, or None if there is none.
    """
    from scipy.special import bdtr

    counts = _recall_counts(answer, table, reference)
    is_below_half = 2 * counts.correct < counts.reference_correct

    # Small classes need a significant binomial test against "half of the reference model's recall".
    p_values = bdtr(counts.correct, np.maximum(counts.reference_correct, 1), 0.5)
    is_conclusive = (counts.reference_correct >= _CONCLUSIVE_ROWS) | (p_values <= 1 - CONFIDENCE)

    collapsed_labels = np.flatnonzero(is_below_half & is_conclusive)
    if not len(collapsed_labels):
        return None

    lost_rows = (counts.reference_correct - counts.correct)[collapsed_labels]
    return _class_recall(int(collapsed_labels[lost_rows.argmax()]), counts)


def _recall_counts(answer: IntArray, table: PredictionTable, reference: str) -> _RecallCounts:
    (column,) = table.columns([reference])
    return _RecallCounts(
        names=recall_names(table.classes),
        rows=count_rows(table, table.labels),
        correct=count_rows(table, answer),
        reference_correct=count_rows(table, table.answers[:, column]),
    )


def _class_recall(label: int, counts: _RecallCounts) -> ClassFound:
    return ClassFound(
        name=counts.names[label],
        rows=int(counts.rows[label]),
        found=int(counts.correct[label]),
        by_reference=int(counts.reference_correct[label]),
    )


# --- Misclassification costs ---


def mistakes_usd(
    answer: IntArray, sample: PredictionTable, prices: Mapping[str, Mapping[str, float]] | None
) -> float | None:
    """Return the mean misclassification cost per query of a cascade's answers, or None if there are no prices."""
    if prices is None:
        return None
    return sample.mean(price_table(sample.classes, prices)[sample.labels, answer])


def price_table(classes: Sequence[str], prices: Mapping[str, Mapping[str, float]]) -> FloatArray:
    """Return the misclassification costs in dollars by true class and answer, of shape (classes, classes + 2).

    Pairs without a price cost nothing. The last two columns are for `ABSTAINED` and `MISSING_VOTE`, which are negative
    indices. They cost as much as the most expensive error for that class.
    """
    usd = np.zeros((len(classes), len(classes) + 2))
    for true_class, price_by_answer in prices.items():
        for answer, price in price_by_answer.items():
            usd[classes.index(true_class), classes.index(answer)] = price

    usd[:, -2:] = usd.max(axis=1, keepdims=True)
    return usd


# --- Fitting a cascade to a table ---


def validate_cascade(cascade: Cascade, table: PredictionTable) -> None:
    """Check that a cascade can be evaluated on a table.

    Raises:
        InvalidInput: If the table lacks a member, a gate always accepts with these classes, or a rule needs more
            probabilities than the table holds.
    """
    table.columns(cascade.members)  # rejects unknown members

    problems = []
    for index, tier in enumerate(cascade.tiers):
        if reason := why_always_accepts(tier, table, len(cascade.voters(index))):
            problems.append(Problem(f"tiers[{index}]", reason, remedy="raise it, or remove the tier"))

    if _exceeds_top_k(cascade, table) and any(_reads_probabilities(tier) for tier in cascade.tiers):
        rule = f"the predictions contain only the {table.top_k} most probable classes"
        problems.append(Problem("top_k", rule, f"{cascade.top_k or 'all'}", f"set top_k: {table.top_k}"))

    if problems:
        raise InvalidInput(problems)


def with_top_k_of(cascade: Cascade, table: PredictionTable) -> Cascade:
    """Limit a cascade to the probabilities that a table holds. If that changes it, its certificate is dropped."""
    if not _exceeds_top_k(cascade, table):
        return cascade
    return cascade.model_copy(update={"top_k": table.top_k, "certificate": None})


def why_always_accepts(tier: Tier, table: PredictionTable, voters: int | None = None) -> str:
    """Explain why a tier's gate accepts every possible input, or return an empty string if it can escalate.

    With few classes, some agreement is certain: with two classes, two of three votes are always equal.

    Args:
        tier: The tier.
        table: The predictions, which determine the classes.
        voters: The number of votes, including carried ones. Defaults to the number of the tier's members.
    """
    voters = voters or len(tier.members)
    classes = len(table.classes)

    if tier.rule == "vote" and tier.quorum is not None:
        # The pigeonhole principle guarantees this many equal votes, unless models abstain.
        min_agreement = math.ceil(voters / classes)
        if tier.quorum <= min_agreement and not (table.answers == ABSTAINED).any():
            return f"quorum {tier.quorum} of {voters} models always accepts with {classes} classes"

    if tier.rule == "score" and tier.threshold is not None:
        min_score = 1 / (classes * voters)
        if tier.threshold <= min_score and not _has_improbable_answers(table):
            return (
                f"threshold {tier.threshold} always accepts: the score of {voters} models is at least "
                f"1/{classes * voters}"
            )

    return ""


def _has_improbable_answers(table: PredictionTable) -> bool:
    """Return whether some answer has a probability below 1 / classes, as a model with a decision threshold can give."""
    if table.probs is None or table.top is not None:
        return False

    answer_indices = np.maximum(table.answers, 0)[:, :, None]
    answer_probs = np.take_along_axis(table.probs, answer_indices, axis=2)[:, :, 0]
    is_improbable = answer_probs < 1 / len(table.classes) - 1e-3
    return bool((is_improbable & (table.answers >= 0)).any())


def _exceeds_top_k(cascade: Cascade, table: PredictionTable) -> bool:
    """Return whether a cascade is set to read more probabilities per item than a table holds."""
    return table.top_k is not None and (cascade.top_k is None or cascade.top_k > table.top_k)


def _reads_probabilities(tier: Tier) -> bool:
    rule_name = tier.rule.partition(":")[0]
    return rule_name not in ("vote", "vote_entropy", "similarity")
