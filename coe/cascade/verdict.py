"""The summary of a search: the chosen cascade against the reference model, and the cost of a perfect router."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from coe.types import Claim, FloatArray, FrontPoint
from coe.types.cascades import PassedOver, cost_in_words, points, saving_in_words
from coe.types.tables import PredictionTable


def oracle_cost(table: PredictionTable, cost: FloatArray) -> float:
    """Return the mean cost per item of an oracle that calls only the cheapest correct member.

    If no member is correct, it calls the cheapest one. No cascade with the same accuracy costs less, but a real cascade
    need not come close.

    Args:
        table: The labeled predictions.
        cost: The cost of each call, of shape (items, members).
    """
    is_correct = table.answers == table.labels[:, None]
    cheapest_correct = np.where(is_correct, cost, np.inf).min(axis=1)
    return table.mean(np.where(np.isfinite(cheapest_correct), cheapest_correct, cost.min(axis=1)))


def verdict_in_words(
    chosen: FrontPoint,
    reference: FrontPoint,
    singles: Sequence[FrontPoint],
    epsilon: float,
    unit: str,
    cheapest: FrontPoint | None = None,
    claim: Claim = "excess",
) -> str:
    """Summarize the result of a search in a few sentences.

    Args:
        chosen: The search's preferred point. It is `reference` itself if nothing cheaper was accurate enough.
        reference: The point of the reference model alone.
        singles: The points of all single models, cheapest first.
        epsilon: The largest allowed risk.
        unit: The unit of the costs.
        cheapest: The point that would have been chosen if recall were ignored.
        claim: The risk that `epsilon` bounds.
    """
    rejected = None
    if cheapest is not None and cheapest.missed is not None:
        rejected = PassedOver(
            cascade=cheapest.cascade.in_words, missed=cheapest.missed, reference=reference.cascade.in_words
        )

    if chosen is reference:
        sentences = [_nothing_cheaper(reference, epsilon, unit, claim, mention_recall=rejected is not None)]
    else:
        sentences = [_saving(chosen, reference, unit, claim)]

    if rejected is not None:
        sentences.append(str(rejected))

    rival = _dominating_single(chosen, singles)
    if rival is not None:
        sentences.append(
            f"{rival.cascade.in_words} alone costs {cost_in_words(rival.cost_per_1k, unit)} and was at least as "
            "accurate on these items, but that may be due to chance."
        )

    return " ".join(sentences)


def _nothing_cheaper(reference: FrontPoint, epsilon: float, unit: str, claim: Claim, mention_recall: bool) -> str:
    cost = cost_in_words(reference.cost_per_1k, unit)
    recall = " that meets every recall target" if mention_recall else ""
    if epsilon < 0:
        name = reference.cascade.in_words
        return (
            f"No cascade{recall} could be shown to gain {points(-epsilon)} over {name} on {_items_in_words(reference)}."
        )

    if claim == "disagreement":
        requirement = f"disagree with it on at most {epsilon:.2%} of"
    else:
        requirement = f"stay within {epsilon:.2%} of its accuracy on"

    return (
        f"No cascade cheaper than {reference.cascade.in_words} ({cost} per 1,000 queries){recall} could be shown to "
        f"{requirement} {_items_in_words(reference)}."
    )


def _saving(chosen: FrontPoint, reference: FrontPoint, unit: str, claim: Claim) -> str:
    name = reference.cascade.in_words
    items = _items_in_words(reference)
    answered_early = 1 - chosen.stats.accepted[-1]
    saving = saving_in_words(
        chosen.cascade.in_words, name, chosen.cost_per_1k, reference.cost_per_1k, unit, answered_early
    )

    if claim == "disagreement":
        return f"{saving} It differs from {name} on {chosen.losses} of {items}."
    return f"{saving} Accuracy on {items}: {chosen.stats.accuracy:.1%}, {name} {reference.stats.accuracy:.1%}."


def _dominating_single(chosen: FrontPoint, singles: Sequence[FrontPoint]) -> FrontPoint | None:
    """Return the first single model that is cheaper than `chosen`, as accurate, and has no collapsed recall."""
    for single in singles:
        is_cheaper = single.cost_per_1k < chosen.cost_per_1k
        if is_cheaper and single.missed is None and single.stats.accuracy >= chosen.stats.accuracy:
            return single
    return None


def _items_in_words(point: FrontPoint) -> str:
    return f"the {point.stats.items:,} calibration items"
