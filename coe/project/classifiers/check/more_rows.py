"""The advice to collect more rows. They allow a laxer threshold, and they train better students."""

from __future__ import annotations

from collections.abc import Iterator

from coe.cascade.thresholds import cost_with_more_rows
from coe.members.code import fingerprint
from coe.members.devices.assignment import using_all_cores
from coe.project.classifiers.stages.distillation import MAX_TRAINING_ROWS, Distillation
from coe.project.classifiers.stages.embeddings import embedding_once
from coe.project.classifiers.stages.pipeline import Stages
from coe.project.classifiers.stages.stored_results import stored_result
from coe.project.folder import ProjectFolder, showing
from coe.students.learning_curve import LearningCurve, measure_learning_curve
from coe.students.recipe import TrainingSet
from coe.students.training import text_encoder_recipe
from coe.types import Front, Plan
from coe.types.notes import Note
from coe.types.pool import STUDENT

MIN_GAIN_FROM_ROWS = 0.02
"""More rows are recommended if they would lower the cost by this fraction of the reference model's."""
FACTORS = (1, 2, 4)


def more_rows_note(project: ProjectFolder, stages: Stages, plan: Plan) -> Iterator[Note]:
    """Yield an estimate of what twice and four times as many unlabeled rows would save, if they would save anything."""
    front = stages.cascades.front()
    has_hosted_model = any(placement.api for placement in plan.placements)
    is_smallest_fleet = sum(node.count for node in plan.nodes) <= plan.router.nodes and not has_hosted_model
    if not front.path or is_smallest_fleet:
        return

    students = stages.students
    table = stages.predictions.table()
    curve = learning_curve(project, students, front)
    rows = len(stages.inputs.rows) + (0 if students.round is None else len(students.training_rows.x))

    shares = {}
    for factor in FACTORS:
        escalations = 1.0
        if curve is not None:
            max_rows = MAX_TRAINING_ROWS if students.round is None else factor * curve.rows
            escalations = curve.escalation_factor(min(factor * curve.rows, max_rows))
        shares[factor * rows] = cost_with_more_rows(front, table, factor, escalations)

    if shares[rows] - min(shares.values()) < MIN_GAIN_FROM_ROWS:
        return

    now, doubled, quadrupled = (f"{share:.0%} with {count:,}" for count, share in shares.items())
    basis = "" if curve is None else " and extrapolating the students' learning curve"
    yield Note(
        "more_rows",
        "More rows would certify larger savings. Estimated cost of model calls relative to "
        f"{front.reference} alone, excluding the router{basis}: {now} rows, {doubled}, {quadrupled}.",
    )


def learning_curve(project: ProjectFolder, students: Distillation, front: Front) -> LearningCurve | None:
    """Return the curve of the last student on a front's path that has a pretrained text encoder, if there is one."""
    names = [name for point in front.path for name in point.cascade.members if name not in project.file.models]
    recipes = [recipe for name in names if (recipe := text_encoder_recipe(students.pool.member(name)))]
    if not recipes or students.pool.labels or students.teacher is None:
        return None

    teacher = students.teacher
    recipe = recipes[-1]
    student = students.pool.member(STUDENT + recipe.name)  # a variant in float16 has the same head

    def measure() -> LearningCurve | None:
        x, _, answers, probs, _ = students.training_rows
        data = TrainingSet.from_outputs(teacher, students.pool, project.folder, x, answers, probs, None)
        held_out = students.data.distinct()
        texts = held_out.x[:, 0].tolist()
        folder = project.folder / str(student.weights)

        with showing(project, "measuring the learning curve"), using_all_cores(), embedding_once(project):
            return measure_learning_curve(recipe, data, folder, texts, held_out.y, front.epsilon)

    inputs = (fingerprint(student, project.folder), students.data_fingerprint, front.epsilon)
    return stored_result(project.cache, "learning-curve", LearningCurve | None, inputs, measure)
