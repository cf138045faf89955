"""Regions: the subproblems of the branch and bound, their columns, and the rule that splits them.

A region gives each tier an interval for its latency budget. Within a region, each tier may use every column up to the
upper end of its interval, so the region's program is a relaxation: its solution may exceed the SLO in total.
"""

from __future__ import annotations

import bisect
import math
from collections.abc import Mapping
from dataclasses import dataclass, replace

from coe.cost.capacity import MAJOR_SHARES
from coe.placement.solver.columns import Column
from coe.placement.solver.problem import PlacementProblem

LATENCY_TOLERANCE_S = 1e-9
"""The rounding error by which a solution may exceed the latency SLO."""

ServesClass = tuple[bool, ...]
"""For each class of queries, whether a column is fast enough to serve it."""


@dataclass(frozen=True)
class Region:
    """A part of the search space. Each attribute has one entry per tier.

    Attributes:
        batch_sizes: The batch sizes that the tier may use.
        min_latency_s: The lower end of the tier's latency budget, which the other tiers cannot use.
        max_latency_s: The upper end of that budget; infinite for a tier that is not on the latency path.
    """

    batch_sizes: tuple[frozenset[int], ...]
    min_latency_s: tuple[float, ...]
    max_latency_s: tuple[float, ...]


def root_region(problem: PlacementProblem) -> Region | None:
    """Return the region that contains all solutions, or None if the problem is evidently infeasible."""
    has_negative_quota = any(quota is not None and quota < 0 for quota in problem.quota.values())
    if problem.homeless or has_negative_quota:
        return None

    tiers = range(problem.tiers)
    region = Region(
        batch_sizes=tuple(frozenset(c.batch_size for c in problem.columns if c.tier == tier) for tier in tiers),
        min_latency_s=tuple(min_tier_latency_s(problem, tier) if tier in problem.path else 0.0 for tier in tiers),
        max_latency_s=(math.inf,) * problem.tiers,
    )
    return _propagate_bounds(problem, region)


def min_tier_latency_s(problem: PlacementProblem, tier: int) -> float:
    """Return the smallest budget at which the tier has a column for every member and class of queries."""
    return max(
        min((problem.columns[c].latency_s[k] for c in problem.columns_of[member]), default=math.inf)
        for member in problem.members_of(tier)
        for k in range(len(problem.classes[member]))
    )


def _propagate_bounds(problem: PlacementProblem, region: Region) -> Region | None:
    """Limit each tier's budget to what the other tiers can leave it. Return None if the region is empty."""
    slack_s = problem.latency_s - sum(region.min_latency_s[tier] for tier in problem.path)
    if slack_s < -LATENCY_TOLERANCE_S:
        return None
    if any(region.min_latency_s[tier] > region.max_latency_s[tier] + 1e-12 for tier in problem.path):
        return None

    max_latency_s = [math.inf] * problem.tiers
    for tier in problem.path:
        available_s = region.min_latency_s[tier] + slack_s + LATENCY_TOLERANCE_S
        max_latency_s[tier] = min(region.max_latency_s[tier], available_s)
    return replace(region, max_latency_s=tuple(max_latency_s))


# --- Branching ---


def branch(problem: PlacementProblem, region: Region, latency_s: Mapping[int, float]) -> list[Region]:
    """Split a region so that neither child contains a solution that exceeds the SLO.

    The split is at a cut in one tier's budget. In the first child that tier is faster than the cut. In the second it
    is slower, which leaves less time for the other tiers. Every valid solution of the region is in one of the two.

    Args:
        problem: The placement problem.
        region: The region to split.
        latency_s: The latency of each tier on the path, in the solution to exclude.

    Returns:
        The children that are not empty; none if the solution is within the SLO.
    """
    if sum(latency_s.values()) - problem.latency_s <= LATENCY_TOLERANCE_S:
        return []

    # Cut halfway between the tier's latency and the latency at which the solution would meet the SLO.
    tier = _branching_tier(problem, region, latency_s)
    other_tiers_s = sum(latency_s[other] for other in problem.path if other != tier)
    target_s = max(region.min_latency_s[tier], problem.latency_s - other_tiers_s)
    cut_s = (target_s + latency_s[tier]) / 2

    # A tier's latency is that of one of its columns, so the children end at the values next to the cut.
    attainable_s = _attainable_latencies_s(problem, region, tier)
    position = bisect.bisect_right(attainable_s, cut_s)

    children = []
    if position > 0:
        faster = _with_entry(region.max_latency_s, tier, attainable_s[position - 1])
        children.append(_propagate_bounds(problem, replace(region, max_latency_s=faster)))
    if position < len(attainable_s):
        slower = _with_entry(region.min_latency_s, tier, attainable_s[position])
        children.append(_propagate_bounds(problem, replace(region, min_latency_s=slower)))
    return [child for child in children if child is not None]


def _branching_tier(problem: PlacementProblem, region: Region, latency_s: Mapping[int, float]) -> int:
    """Return the tier to branch on: normally the one whose latency is furthest above its lower bound."""
    if problem.gap and len(problem.path) == 2:
        # Many budgets cost nearly the same in such problems, and cuts of a single tier never overlap.
        return problem.path[0]
    return max(problem.path, key=lambda tier: (latency_s[tier] - region.min_latency_s[tier], -tier))


def _attainable_latencies_s(problem: PlacementProblem, region: Region, tier: int) -> list[float]:
    """Return the distinct latencies of the tier's columns, in ascending order."""
    columns = [c for c in problem.columns if c.tier == tier and c.batch_size in region.batch_sizes[tier]]
    return sorted({latency_s for column in columns for latency_s in column.latency_s})


def _with_entry(values: tuple[float, ...], index: int, value: float) -> tuple[float, ...]:
    return (*values[:index], value, *values[index + 1 :])


# --- The columns of a region ---


def shared_batch_size(column: Column) -> int | None:
    """Return the batch size that the column shares with its tier; None for language models, which batch internally."""
    return None if column.profile.token_rates else column.batch_size


def usable_columns(problem: PlacementProblem, region: Region) -> dict[int, ServesClass]:
    """Return the columns that the region's program needs, by number, with the classes that they can serve.

    Few remain. Of all shares that are fast enough, the smallest is as good as any: half a device has half the
    throughput of a whole one, and half the cost.
    """
    usable: dict[int, ServesClass] = {}
    for numbers in problem.columns_of.values():
        # Columns are interchangeable if they run in the same place with the same shared batch size.
        groups: dict[tuple[str, bool, str | None, int | None], dict[int, ServesClass]] = {}
        for c in numbers:
            column = problem.columns[c]
            is_unavailable = problem.quota[column.offer.node_type] == 0 and column.share
            if column.batch_size not in region.batch_sizes[column.tier] or is_unavailable:
                continue

            serves_class = tuple(latency_s <= region.max_latency_s[column.tier] for latency_s in column.latency_s)
            if any(serves_class):
                key = (column.offer.node_type, column.on_vcpus, column.api, shared_batch_size(column))
                groups.setdefault(key, {})[c] = serves_class

        for (node_type, *_), group in groups.items():
            usable |= group if problem.needs_all_shares(node_type) else _undominated_columns(problem, group)
    return usable


def _undominated_columns(problem: PlacementProblem, group: Mapping[int, ServesClass]) -> dict[int, ServesClass]:
    """Drop each column if another has as small a share, and as much throughput per device in every class."""
    throughput = {c: _throughput_per_device(problem.columns[c], serves_class) for c, serves_class in group.items()}

    def dominates(a: int, b: int) -> bool:
        share = problem.columns[a].share
        if share in MAJOR_SHARES and share != problem.columns[b].share:
            return False  # the rest of its GPU may stay empty
        return all(of_a >= of_b * (1 - 1e-12) for of_a, of_b in zip(throughput[a], throughput[b], strict=True))

    # In this order, a column can be dominated only by an earlier one.
    ranked = sorted(group, key=lambda c: (problem.columns[c].share, *(-rate for rate in throughput[c]), c))

    kept: dict[int, ServesClass] = {}
    for c in ranked:
        if not any(dominates(earlier, c) for earlier in kept):
            kept[c] = group[c]
    return kept


def _throughput_per_device(column: Column, serves_class: ServesClass) -> tuple[float, ...]:
    """Return the items per second of a whole device for each class; 0 for the classes that the column cannot serve."""
    share = column.share or 1.0
    return tuple(rate / share if serves else 0.0 for rate, serves in zip(column.full_per_s, serves_class, strict=True))
