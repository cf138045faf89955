"""Finds duplicates that decide a verdict. A certificate counts each distinct item once, but traffic may repeat it."""

from __future__ import annotations

import math

import numpy as np

from coe.cascade.counts import reference_answers, with_labels_of_claim
from coe.cascade.evaluate import loss_mask, route
from coe.errors import InvalidInput, Problem
from coe.types import Cascade, FloatArray, Front
from coe.types.tables import PredictionTable

_RULE = "must say whether duplicate rows count"
_MIN_EXCESS_ROWS = 3
_MIN_EXCESS_SHARE = 0.1
"""Duplicates may exceed the limit by a few rows, or by this share of it, since chance explains that much."""
_STANDARD_ERRORS = 1.645
"""The approximate margin of a certificate."""


def check_duplicates(front: Front, table: PredictionTable, where: str, remedy: str, distinct_rows: int = 0) -> None:
    """Raise `InvalidInput` if a cascade may pass on the distinct items, and fail if their duplicates count too.

    This can only withhold a certificate, so it spends no error budget. `distinct_rows` is the number of all items,
    if the table lacks those that models were trained on.
    """
    if not table.duplicates or front.is_for_budget:
        return

    duplicates = np.array([table.duplicates.get(item, 0) for item in table.items.tolist()])
    rows = len(table) + int(duplicates.sum())
    limit = front.epsilon

    # Nothing is known about the answer to a training row, so none may be frequent enough to exceed the limit alone.
    most_unseen = max((table.duplicates[item] for item in table.duplicates.keys() - set(table.items)), default=0)
    unseen_share = most_unseen / (max(distinct_rows, len(table)) + sum(table.duplicates.values()))
    if most_unseen > _MIN_EXCESS_ROWS and unseen_share > abs(limit):
        found = f"a training row with {most_unseen:,} duplicates, which are {unseen_share:.1%} of all rows"
        raise InvalidInput(Problem(where, _RULE, found, remedy))

    allowed = limit * duplicates.sum() + max(_MIN_EXCESS_ROWS, _MIN_EXCESS_SHARE * abs(limit) * rows)
    tested_rows = max(1, int((table.splits == "certification").sum()))
    margin = _STANDARD_ERRORS * math.sqrt(abs(limit) / tested_rows) * len(table) / rows

    for point in (*front.candidates, *front.path):
        losses = _losses(point.cascade, front, table)
        repeated_losses = float(losses @ duplicates)
        traffic_loss = (losses.sum() + repeated_losses) / rows

        if losses.mean() <= limit and repeated_losses > allowed and traffic_loss + margin > limit:
            found = (
                f"{point.cascade.in_words} loses {losses.mean():.1%} of the distinct rows, and {traffic_loss:.1%} "
                f"with their {duplicates.sum():,} duplicates"
            )
            raise InvalidInput(Problem(where, _RULE, found, remedy))


def _losses(cascade: Cascade, front: Front, table: PredictionTable) -> FloatArray:
    """Return each item's part in the front's claim: 1 for a loss, and -1 for a gain that offsets one."""
    answers = route(cascade, table).answer
    reference = reference_answers(table, front.reference)
    labels = with_labels_of_claim(table, front.claim, front.reference).labels

    losses = loss_mask(answers, reference, labels).astype(np.float64)
    return losses - loss_mask(reference, answers, labels) if front.claim == "excess" else losses
