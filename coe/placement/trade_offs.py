"""What more or less accuracy would cost: a few cascades of a search, each on its own fleet.

These plans have no certificate. Their accuracy is that on rows which no certificate uses, so showing it spends none of
the error budget.
"""

from __future__ import annotations

import math
from contextlib import suppress
from dataclasses import replace

from coe.cascade.candidates import spread_along
from coe.cascade.counts import PairedCounts, reference_answers
from coe.cascade.evaluate import route
from coe.cost.money import monthly
from coe.errors import Infeasible, InvalidInput
from coe.ledger.report.views.trade_offs import TradeOff, TradeOffs
from coe.placement.effort import Effort
from coe.placement.request import PlanRequest, single_model_cascade
from coe.placement.schedule import schedule
from coe.types import Cascade, Front, FrontPoint, Plan
from coe.types.tables import PredictionTable

MAX_OTHERS = 5
SIGNIFICANT_Z = 2.0
"""The standard errors by which a cascade must lead the reference model on the searched rows to look more accurate."""


def unused_rows(predictions: PredictionTable, front: Front) -> PredictionTable:
    """Return the test split. Without one, return the searched rows, which flatter the search's cascades."""
    return predictions.split("test" if (predictions.splits == "test").any() else front.split)


def trade_offs(plan: Plan, request: PlanRequest, front: Front, predictions: PredictionTable) -> TradeOffs:
    """Return the plan, the reference model and a few other cascades, with their monthly costs and accuracies."""
    sample = unused_rows(predictions, front)
    chosen = plan.cascade.unmonitored
    reference = single_model_cascade(front.reference)

    def row(cascade: Cascade, usd: float) -> TradeOff:
        return TradeOff(
            name=cascade.in_words,
            usd=usd,
            accuracy=sample.mean(route(cascade, sample).answer == sample.labels),
            is_plan=cascade.tiers == chosen.tiers,
            is_reference=cascade.tiers == reference.tiers,
        )

    cost = monthly(plan)
    rows = {chosen.tiers: row(chosen, cost.usd - (cost.mistakes_usd or 0.0))}
    if cost.single == front.reference and cost.single_usd is not None:
        rows.setdefault(reference.tiers, row(reference, cost.single_usd - (cost.single_mistakes_usd or 0.0)))

    quick = _unsimulated(request, plan)
    for cascade in (reference, *(point.cascade for point in _other_points(front))):
        if cascade.tiers not in rows and (usd := monthly_rent_usd(cascade, quick)) is not None:
            rows[cascade.tiers] = row(cascade, usd)

    return TradeOffs(
        rows=tuple(_without_dominated(sorted(rows.values(), key=lambda row: (row.usd, -row.accuracy)))),
        measure=plan.workload.measure,
        split=str(sample.splits[0]),
        items=len(sample),
    )


def _unsimulated(request: PlanRequest, plan: Plan) -> PlanRequest:
    """Return a request that needs no simulation. Other cascades get the target that a trace chose for the plan."""
    scaling = request.scaling
    if scaling is not None and plan.month is not None and plan.month.headroom is not None:
        scaling = scaling.model_copy(update={"target_utilization": plan.month.headroom.utilization})
    return replace(request, effort=Effort.BOUND, scaling=scaling)


def monthly_rent_usd(cascade: Cascade, request: PlanRequest) -> float | None:
    """Return the rent and fees of a cascade's cheapest plan without the user's pins, or None if it has no plan."""
    with suppress(Infeasible, InvalidInput):
        cost = monthly(schedule(replace(request.for_cascades(cascade), pins=(), shadow_share=0.0).for_price_only()))
        return cost.usd - (cost.mistakes_usd or 0.0)
    return None


def cheaper_leader(front: Front) -> FrontPoint | None:
    """Return a cascade with cheaper calls than the reference model and a significant lead over it, if there is one.

    It is the cheapest whose lead is within one standard error of the largest.
    """
    if front.claim != "excess":
        return None

    cheaper = [point for point in front.points if point.cost_per_1k < front.alone.cost_per_1k and point.missed is None]
    z_scores = [PairedCounts.from_point(point, "excess").safety_margin(0.0) for point in cheaper]
    min_z = max(SIGNIFICANT_Z, max(z_scores, default=0.0) - 1)
    return next((point for point, z_score in zip(cheaper, z_scores, strict=True) if z_score >= min_z), None)


def gain_on(cascade: Cascade, sample: PredictionTable, reference: str) -> tuple[float, float]:
    """Return a cascade's gain in accuracy over a model, and the standard deviation of one row's gain."""
    gain = (route(cascade, sample).answer == sample.labels).astype(float)
    gain -= reference_answers(sample, reference) == sample.labels
    return sample.mean(gain), math.sqrt(sample.mean(gain**2))


def _other_points(front: Front) -> list[FrontPoint]:
    """Return evenly spaced points of the Pareto front, and the one that looks both cheaper and more accurate."""
    points = [point for point in front.points if point.missed is None]
    leader = cheaper_leader(front)
    return [*spread_along(points or front.points, MAX_OTHERS), *([leader] if leader else [])]


def _without_dominated(rows: list[TradeOff]) -> list[TradeOff]:
    """Drop the other cascades that are no more accurate than one that costs no more. `rows` are cheapest first."""
    kept: list[TradeOff] = []
    for row in rows:
        if row.is_plan or row.is_reference or all(row.accuracy > cheaper.accuracy for cheaper in kept):
            kept.append(row)
    return kept
