"""A finite-sample betting test, and its confidence bound, for grouped rows. Only the groups must be independent.

A group has n rows, of which the cascade loses d (net of its gains, if the claim counts them). The risk per query is
E[d] / E[n]. The mean of d / n would be the risk per group, which is too low if large groups lose more.

No sample can rule out a huge group that it does not contain. So a group's weight is capped at M rows, where M is fixed
on other groups. The claim is E[w d] / E[w n] <= epsilon, with w = min(1, M / n). For groups of up to M rows, that is
the risk per query. If the claim is false, then

    e = 1 + w (epsilon n - d) / (M (1 - epsilon))

is an e-value: it is nonnegative, with a mean of at most 1. The product of 1 - b + b e over the groups is the capital
after betting the fraction b against the null hypothesis (Waudby-Smith and Ramdas, "Estimating means of bounded random
variables by betting", 2024). For independent groups, even the capital of the best b in hindsight reaches 1 / delta
with a probability of at most delta (Ming, Shen and Wang, "Optimized combination of independent or simultaneous
e-values", arXiv 2603.10329, Theorem 1).

A group with more than M rows wins with its capped weight, but loses with all its rows. That can only lower the capital,
and it keeps the cap from hiding a large group that fails.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Sequence

import numpy as np

from coe.types import BoolArray, FloatArray, IntArray
from coe.types.cascades import GroupLosses
from coe.types.tables import PredictionTable
from coe.utils.bisection import bisect

_BET_FRACTIONS = np.concatenate([np.geomspace(1e-3, 0.1, 20, endpoint=False), np.linspace(0.1, 1.0, 46)])
"""The values of b among which the best is chosen."""

_BOUND_TOLERANCE = 1e-5


def group_losses(
    net_loss: IntArray | BoolArray, table: PredictionTable, classes: Sequence[str] | None = None
) -> GroupLosses | None:
    """Count the rows and the net losses of each group, or return None if the table has no groups.

    Args:
        net_loss: 1 for a loss, -1 for a gain and otherwise 0, of shape (items,).
        table: The predictions for the same items.
        classes: Only rows of these classes are counted. By default, all rows are.
    """
    if table.groups is None:
        return None

    labels = None if classes is None else [table.classes.index(name) for name in classes]
    selected = slice(None) if labels is None else np.isin(table.labels, labels)
    return selected_group_losses(net_loss, table, selected, labels)


def selected_group_losses(
    net_loss: IntArray | BoolArray, table: PredictionTable, selected: BoolArray | slice, labels: Sequence[int] | None
) -> GroupLosses | None:
    """Return `group_losses` for some rows. `labels` lists the classes that such rows can have, or is None for all."""
    if table.groups is None:
        return None

    group_of_row = table.group_numbers[selected]
    rows = np.bincount(group_of_row)
    losses = np.bincount(group_of_row, weights=net_loss[selected]).astype(np.int64)

    # Groups with the same rows and losses are stored once, with their multiplicity.
    has_rows = rows > 0
    multiplicities = Counter(zip(rows[has_rows].tolist(), losses[has_rows].tolist(), strict=True))
    counts = tuple((*pair, multiplicity) for pair, multiplicity in sorted(multiplicities.items()))

    return GroupLosses(max_rows=table.max_group_rows(labels), counts=counts)


def log_capital(groups: GroupLosses, epsilon: float) -> float:
    """Return the log capital of the best bet against the null hypothesis that the risk exceeds epsilon.

    It grows with epsilon, which must be below 1, and in proportion to the number of such groups.
    """
    rows, losses, multiplicity = _count_columns(groups)

    # The payoff is e - 1. The weight reduces a group's winnings, but not its losses.
    margin = epsilon * rows - losses
    weight = np.minimum(1.0, groups.max_rows / rows)
    payoff = np.minimum(margin, margin * weight) / (groups.max_rows * (1 - epsilon))

    returns = np.maximum(np.outer(_BET_FRACTIONS, payoff), -1.0)  # (bets, distinct groups)
    with np.errstate(divide="ignore"):  # a bet may lose all capital
        log_capital_by_bet = (np.log1p(returns) * multiplicity).sum(axis=1)

    return max(0.0, float(log_capital_by_bet.max()))


def betting_test_passes(groups: GroupLosses, epsilon: float, level: float) -> bool:
    """Return whether the test at this level rejects the null hypothesis that the risk exceeds epsilon."""
    return level > 0 and log_capital(groups, epsilon) >= -math.log(level)


def betting_upper_bound(groups: GroupLosses, delta: float) -> float:
    """Return an upper bound on the risk with confidence ``1 - delta``: the least epsilon that passes, rounded up."""
    return bisect(lambda epsilon: betting_test_passes(groups, epsilon, delta), -1.0, 1.0, atol=_BOUND_TOLERANCE).high


def standard_error(groups: GroupLosses) -> float:
    """Return the cluster-robust standard error of the risk, as if one more group of M rows were lost entirely.

    It is used to order candidates, and is not part of any test.
    """
    rows, losses, multiplicity = _count_columns(groups)
    total_rows = float(multiplicity @ rows)
    residuals = losses - rows * (multiplicity @ losses) / total_rows
    return math.sqrt(multiplicity @ residuals**2 + groups.max_rows**2) / total_rows


def _count_columns(groups: GroupLosses) -> FloatArray:
    """Return the rows, the net losses and the multiplicity of the distinct groups, of shape (3, distinct groups)."""
    return np.array(groups.counts, dtype=np.float64).reshape(-1, 3).T
