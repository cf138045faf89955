"""Divides the lines of a statement among the teams, which are the names of the clients' tokens.

With `split: queries`, each line is divided by the queries of its day.

With `split: work`, the lines for model calls are divided by the cost of the calls that each team caused on that day.
All other costs are divided by the whole month's work, so that a quiet day is not charged to its few clients.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from coe.cost.charges import grouped, scaled
from coe.types.billing import BillingPeriod, BillingSettings, Charge
from coe.types.sums import HourSums

NO_TEAM = ""

Weights = dict[str, float]


def by_team(
    charges: Sequence[Charge], days: Mapping[float, HourSums], settings: BillingSettings, period: BillingPeriod
) -> list[Charge]:
    """Divide each line among the teams. Queries without a token, and scoring jobs, have no team.

    Args:
        charges: The daily lines.
        days: The ledger's sums of each day, by its start.
        settings: The way of dividing.
        period: The calendar.
    """
    if not any(any(sums.teams.values()) for sums in days.values()):
        return list(charges)

    queries = {start_s: _queries(sums) for start_s, sums in days.items()}
    work = {start_s: _work(sums) for start_s, sums in days.items()}

    divided: list[Charge] = []
    for month, lines in grouped(charges, lambda charge: period.month_of(charge.start_s)).items():
        starts_s = [start_s for start_s in days if period.month_of(start_s) == month]
        monthly_queries = _added([queries[start_s] for start_s in starts_s])

        calls = [line for line in lines if line.use == "calls"]
        paid_for_calls = [_times(work.get(line.start_s, {}), line.usd) for line in calls]
        monthly_work = _added(paid_for_calls) or monthly_queries

        for line in lines:
            if line.use == "job" or (line.use == "idle" and settings.idle == "separate"):
                weights = {}
            elif settings.split == "queries":
                weights = queries.get(line.start_s, {})
            elif line.kind == "savings":
                weights = monthly_queries
            else:
                weights = (work.get(line.start_s) if line.use == "calls" else None) or monthly_work
            divided += _divide(line, weights)
    return divided


def split_notes(days: Mapping[float, HourSums], settings: BillingSettings) -> Iterator[str]:
    """Yield a note if the split by work has to estimate the cost of some queries."""
    queries = sum(sum(sums.teams.values()) for sums in days.values())
    recorded = sum(work.queries for sums in days.values() for work in sums.work.values())
    if settings.split == "work" and recorded < queries:
        yield f"{queries - recorded:,} of the teams' queries have no recorded cost, and count as average ones."


def _queries(sums: HourSums) -> Weights:
    without_token = max(0, sum(sums.answered.values()) - sum(sums.teams.values()))
    queries = {**sums.teams, NO_TEAM: without_token}
    return {team: float(count) for team, count in queries.items() if count}


def _work(sums: HourSums) -> Weights:
    """Return the cost of each team's calls. Queries without a recorded cost count at the mean of the others."""
    recorded_usd = sum(work.usd for work in sums.work.values())
    if recorded_usd <= 0:
        return _queries(sums)

    mean_usd = recorded_usd / sum(work.queries for work in sums.work.values())
    weights = {team: count * mean_usd for team, count in _queries(sums).items()}
    for team, work in sums.work.items():
        weights[team] = weights.get(team, 0.0) - work.queries * mean_usd + work.usd
    return {team: usd for team, usd in weights.items() if usd > 0}


def _times(weights: Weights, usd: float) -> Weights:
    """Divide dollars in proportion to weights."""
    total = sum(weights.values())
    return {team: usd * weight / total for team, weight in weights.items() if usd > 0}


def _added(parts: Sequence[Weights]) -> Weights:
    total: Weights = defaultdict(float)
    for part in parts:
        for team, weight in part.items():
            total[team] += weight
    return total


def _divide(line: Charge, weights: Weights) -> list[Charge]:
    _, billed_usd, list_usd = line.costs
    whole = replace(line, billed_usd=billed_usd, list_usd=list_usd)
    return [replace(scaled(whole, share), team=team) for team, share in _times(weights, 1.0).items()] or [line]
