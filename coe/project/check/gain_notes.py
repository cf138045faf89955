"""The note on a cascade that looks both cheaper and more accurate than the reference model."""

from __future__ import annotations

import math
from collections.abc import Iterator
from functools import partial

from coe.cascade.evaluate import route
from coe.cascade.rare_classes import recall_losses
from coe.cost.money import dollars, monthly
from coe.placement.request import PlanRequest
from coe.placement.trade_offs import cheaper_leader, gain_on, monthly_rent_usd, unused_rows
from coe.project.stages.pipeline import Stages
from coe.project.stages.stored_advice import stored_advice
from coe.types import Plan
from coe.types.cascades import gain_line, points
from coe.types.notes import Note

MIN_GAIN = 0.005
"""A smaller lead over the plan or the reference model is not worth a line."""
MARGIN_Z = 3.5
"""The standard errors between the expected gain and the proposed one. A second test on the same rows needs 2.7."""


def gain_notes(stages: Stages, plan: Plan, request: PlanRequest) -> Iterator[Note]:
    """Yield the note, if there is such a cascade. Its accuracy on the certification rows is not read."""
    workload = plan.workload
    cost = monthly(plan)
    if workload.is_label_free or workload.seeks_accuracy or cost.single != workload.reference or not cost.single_usd:
        return

    front = stages.cascades.candidate_front()
    leader = cheaper_leader(front)
    if leader is None:
        return

    sample = unused_rows(stages.predictions.table(), front)
    gain, row_deviation = gain_on(leader.cascade, sample, workload.reference)
    plan_gain, _ = gain_on(plan.cascade.unmonitored, sample, workload.reference)
    if gain < max(0.0, plan_gain) + MIN_GAIN:
        return

    # Accuracy is easy to gain by missing a rare class.
    if recall_losses(route(leader.cascade, sample).answer, sample, workload.reference):
        return

    rival = request.for_cascades(leader.cascade)
    rent_usd = partial(monthly_rent_usd, leader.cascade, rival)
    usd = stored_advice(stages.plans.project, "more-accurate", float | None, rival, rent_usd)
    reference_usd = cost.single_usd - (cost.single_mistakes_usd or 0.0)
    if usd is None or usd >= reference_usd:
        return

    likely_gain = math.floor(1000 * (gain - MARGIN_Z * row_deviation / math.sqrt(len(request.sample)))) / 1000
    remedy = f"To test a gain, write `{gain_line(likely_gain, workload.reference)}`"
    if likely_gain <= 0:
        remedy = f"To get the best accuracy for that rent, replace `accuracy` with `budget: {math.ceil(usd)} USD/month`"

    yield Note(
        "more_accurate_cascade",
        f"{leader.cascade.in_words} looks {points(round(gain, 3))} more accurate than {workload.reference} on the "
        f"{sample.splits[0]} rows, for {dollars(usd)} a month. It is not certified. {remedy}.",
    )
