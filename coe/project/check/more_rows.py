"""The advice to collect more rows. They allow a laxer threshold, and they train better students."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from coe.cascade.certify import CERTIFICATION_SPLIT
from coe.cascade.evaluate import route, routing_stats
from coe.cascade.thresholds import cascades_with_more_rows
from coe.cost.money import dollars, monthly
from coe.errors import CoeError
from coe.members.code import fingerprint
from coe.members.devices.assignment import using_all_cores
from coe.members.students.learning_curve import LearningCurve, measure_learning_curve
from coe.members.students.training import text_encoder_recipe
from coe.placement.corrections import reweighted
from coe.placement.effort import Effort
from coe.placement.request import PlanRequest
from coe.placement.schedule import schedule
from coe.project.folder import ProjectFolder, showing
from coe.project.stages.distillation import Distillation
from coe.project.stages.embeddings import embedding_once
from coe.project.stages.pipeline import Stages
from coe.project.stages.stored_advice import stored_notes
from coe.types import Cascade, Front, Plan
from coe.types.notes import Note
from coe.types.observations import ObservedReach
from coe.types.pool import STUDENT

MIN_SAVING = 0.02
"""More rows are recommended if they would lower the monthly cost by this fraction."""
FACTORS = (2, 4)


@dataclass(frozen=True)
class Forecast:
    """The estimated result of a certification with more rows.

    Attributes:
        rows: The number of rows.
        cascades: The last steps of the path that would pass, one for CPUs and one for GPUs.
        escalations: The share of today's escalations that would remain with better students.
    """

    rows: int
    cascades: tuple[Cascade, ...]
    escalations: float


def more_rows_note(project: ProjectFolder, stages: Stages, plan: Plan, request: PlanRequest) -> Iterator[Note]:
    """Yield what twice and four times as many rows would save, if they would remove a node or lower a fee."""
    front = stages.cascades.front()
    has_hosted_model = any(placement.api for placement in plan.placements)
    is_smallest_fleet = sum(node.count for node in plan.nodes) <= plan.router.nodes and not has_hosted_model
    if not front.path or is_smallest_fleet or request.budget is not None:
        return

    curve = learning_curve(project, stages.students, front)
    forecasts = [_forecast(stages, front, curve, factor) for factor in (1, *FACTORS)]
    yield from stored_notes(project, "more-rows", request, lambda: price_forecasts(forecasts, plan, request), forecasts)


def _forecast(stages: Stages, front: Front, curve: LearningCurve | None, factor: int) -> Forecast:
    students = stages.students
    table = stages.predictions.table()
    training_rows = len(students.training_rows.x)
    certification_rows = int((table.splits == CERTIFICATION_SPLIT).sum())
    more_training, more_certification = students.division.grown(training_rows, certification_rows, factor)

    rows = len(stages.inputs.rows) + (0 if students.round is None else training_rows)
    cascades = cascades_with_more_rows(front, table, more_certification / certification_rows)
    return Forecast(factor * rows, cascades, 1.0 if curve is None else curve.escalation_factor(more_training))


def price_forecasts(forecasts: Sequence[Forecast], plan: Plan, request: PlanRequest) -> Iterator[Note]:
    """Yield the tip, unless no longer file saves anything. The first forecast is that for the present rows."""
    now, *longer = forecasts
    longer = [each for each in longer if (each.cascades, each.escalations) != (now.cascades, now.escalations)]
    if not longer:
        return

    # A forecast has the level of a first attempt, and a shorter search than a plan. Neither may count as a saving.
    current_usd = min(monthly(plan).usd, _monthly_usd(now, request))
    savings_usd: dict[int, float] = {}
    for forecast in longer:
        saved_usd = current_usd - _monthly_usd(forecast, request)
        if saved_usd > max(savings_usd.values(), default=0.0) + MIN_SAVING * current_usd:
            savings_usd[forecast.rows] = saved_usd
    if not savings_usd:
        return

    (rows, saved_usd), *further = savings_usd.items()
    text = f"With about {_rounded(rows)} rows instead of {now.rows:,}, the plan would save an estimated "
    text += f"{dollars(saved_usd)} a month more"
    text += "".join(f", and {dollars(usd)} with {_rounded(count)}" for count, usd in further)
    yield Note("more_rows", f"{text}. They need no labels.", saved_usd=max(savings_usd.values()))


def _rounded(rows: int) -> str:
    return f"{float(f'{rows:.2g}'):,.0f}"


def _monthly_usd(forecast: Forecast, request: PlanRequest) -> float:
    """Return the cost of a forecast's cheapest cascade, or infinity if none can be planned."""
    if not forecast.cascades:
        return float("inf")

    cascade = forecast.cascades[-1]
    sample = request.sample
    if forecast.escalations < 1 and cascade.tiers[-1].members == (request.workload.reference,):
        *earlier, last = routing_stats(cascade, route(cascade, sample), sample).reach
        fewer = ObservedReach(cascade=cascade, reach=(*earlier, forecast.escalations * last), queries=len(sample))
        sample = reweighted(sample, [fewer])

    priced = request.at_load(request.workload.rate_per_s).for_cascades(*forecast.cascades).for_price_only()
    try:
        return monthly(schedule(replace(priced, sample=sample, effort=Effort.QUICK))).usd
    except CoeError:  # such as a `placement` that does not suit these models; the project's own plan is unaffected
        return float("inf")


def learning_curve(project: ProjectFolder, students: Distillation, front: Front) -> LearningCurve | None:
    """Return the curve of the last student on a front's path that has a pretrained text encoder, if there is one."""
    names = [name for point in front.path for name in point.cascade.members if name not in project.file.models]
    recipes = [recipe for name in names if (recipe := text_encoder_recipe(students.pool.member(name)))]
    if not recipes or students.pool.labels or students.teacher is None:
        return None

    recipe = recipes[-1]
    student = students.pool.member(STUDENT + recipe.name)  # a variant in float16 has the same head

    def measure() -> LearningCurve | None:
        held_out = students.held_out.distinct()
        texts = held_out.x[:, 0].tolist()
        folder = project.folder / str(student.weights)

        with showing(project, "measuring the learning curve"), using_all_cores(), embedding_once(project):
            return measure_learning_curve(recipe, students.training_set, folder, texts, held_out.y, front.epsilon)

    inputs = (fingerprint(student, project.folder), students.data_fingerprint, front.epsilon)
    return project.cache.get_result("learning-curve", LearningCurve | None, inputs, measure)
