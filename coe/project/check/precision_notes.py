"""The notes in `coe check` on the precision of a plan's networks, and on what a real GPU's rounding has changed."""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np

from coe.cascade.evaluate import route
from coe.cascade.rounding import Rounding
from coe.cost.estimate import gpu_of
from coe.cost.money import dollars
from coe.cost.precisions import half_precision_on
from coe.cost.savings import saving_breakdown
from coe.project.stages.precisions import Precisions
from coe.project.stages.timings import Timings
from coe.types import Offer, Plan
from coe.types.notes import Note


def half_precision_line(plan: Plan) -> str:
    """Return the cost of the baseline's model in half precision, so that the cascade gets no credit for that."""
    breakdown = saving_breakdown(plan)
    if breakdown is None or plan.baseline is None:
        return ""

    alone = (plan.baseline.member,)
    if not any(step.source == "precision" and step.models == alone for step in plan.saving_steps):
        return ""

    line = next(line for line in breakdown.lines if line.source == "precision")
    if plan.cascade.members == alone:
        return f"The saving comes from serving {line.change}."

    caveat = " (uncertified)" if plan.baseline.is_uncertified else ""
    return f"Without a cascade, {line.change}{caveat} would cost about {dollars(line.usd)}."


def precision_notes(plan: Plan, timings: Timings) -> Iterator[Note]:
    """Yield why a model on a GPU stays in float32, and the answers that each measured GPU type changes."""
    gpus: dict[str, Offer] = {}
    on_gpus: dict[str, list[str]] = {}
    for placement in plan.placements:
        if not placement.api and gpu_of(device := plan.device(placement)):
            gpus[device.accelerator] = device
            on_gpus.setdefault(device.accelerator, []).extend(placement.members)
    if not on_gpus:
        return

    precisions = timings.precisions()
    for model in sorted({model for models in on_gpus.values() for model in models}):
        if reason := _why_float32(plan, model, precisions):
            yield Note("stays_in_float32", f"{model} runs in float32, because {reason}.")

    for gpu, models in sorted(on_gpus.items()):
        yield from _changed_decisions(plan, gpus[gpu], models, precisions)


def _why_float32(plan: Plan, model: str, precisions: Precisions) -> str:
    if model in precisions.chosen and plan.pool.member(model).gpu_precision is None:
        return f"the certification rows do not support the guarantee in {precisions.chosen[model]}"
    return ", and ".join(precisions.objections(model))


def _changed_decisions(plan: Plan, gpu: Offer, models: list[str], precisions: Precisions) -> Iterator[Note]:
    """Describe the certification rows whose answer depends on a GPU type, if it has rerun them."""
    store = precisions.reruns
    loaded = (store.load(model, gpu.accelerator, half_precision_on(plan.pool.member(model), gpu)) for model in models)
    reruns = tuple(filter(None, loaded))
    if not reruns:
        return

    sample = store.certified
    cascade = plan.cascade.unmonitored
    changed = np.sum(Rounding(reruns).reliable_answers(cascade, sample) != route(cascade, sample).answer)

    setting = f"With {', '.join(dict.fromkeys(rerun.member for rerun in reruns))} on {gpu.accelerator}"
    if not changed:
        yield Note("gpu_same_decisions", f"{setting}, all {len(sample):,} certification rows keep their answers.")
        return

    certificate = cascade.certificate
    is_tested = certificate is not None and gpu.accelerator in certificate.gpus
    counted = " The certificate counts them as wrong." if is_tested else ""
    yield Note(
        "gpu_changes_decisions",
        f"{setting}, {changed:,} of {len(sample):,} certification rows can get a different answer.{counted}",
    )
