"""The per-class lines of `coe check`, which show losses that the overall accuracy hides."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from coe.cascade.certify import CERTIFICATION_SPLIT
from coe.cascade.evaluate import route
from coe.cascade.rare_classes import MIN_DIFFERING_ROWS, likely_current_model, recall_losses
from coe.io.storage.parsing import flow_yaml
from coe.project.file import ProjectFile
from coe.project.stages.pipeline import Stages
from coe.types import BEST, Plan, Workload
from coe.types.cascades import ClassFound, accuracy_line, points
from coe.types.recall_losses import RecallLoss, describe_losses, describe_scarcity, proposed_limits

MAX_CLASSES = 5
"""The maximum number of classes to list. If more qualify, those with the largest losses are listed."""


def recall_lines(plan: Plan, classes: Sequence[ClassFound]) -> Iterator[str]:
    """Yield the recall of every notable class. `classes` must be sorted with the largest loss first."""
    notable = [counts for counts in classes if _is_notable(counts, classes, plan.workload)]
    if len(notable) > MAX_CLASSES:
        notable = [counts for counts in notable if counts.found < counts.by_reference][:MAX_CLASSES]

    for counts in notable:
        yield _recall_line(plan, counts)


def worst_recall_line(plan: Plan, classes: Sequence[ClassFound]) -> str:
    """Return the recall of the first notable class that loses recall or is mostly missed. See `recall_lines`."""
    notable = (counts for counts in classes if _is_notable(counts, classes, plan.workload))
    weak = [counts for counts in notable if counts.found < max(counts.by_reference, counts.rows / 2)]
    if not weak:
        return ""

    line = _recall_line(plan, weak[0])
    return f"{line} The details have further classes." if weak[1:] else line


def _recall_line(plan: Plan, counts: ClassFound) -> str:
    kind = _kind(plan)
    unit = "row" if counts.rows == 1 else "rows"
    line = f"Recall of {kind} '{counts.name}' ({counts.rows:,} {unit}): {_recall_comparison(plan, counts)}"
    if 2 * counts.found < counts.by_reference:
        # With enough rows, a cascade that loses half of a class would have been rejected.
        line += f"; with so few rows this may be noise, so add rows of this {kind}"
    return f"{line}."


def agreement_lines(plan: Plan, classes: Sequence[ClassFound]) -> Iterator[str]:
    """Yield the classes on which a label-free plan agrees least with the reference model.

    A rare class, such as an alert, can disappear entirely without violating the overall guarantee.
    """
    reference = plan.workload.reference
    if plan.cascade.members == (reference,):
        return

    def agreement(counts: ClassFound) -> float:
        return counts.found / counts.by_reference

    predicted = [counts for counts in classes if counts.by_reference]
    lowest = sorted(predicted, key=agreement)[:MAX_CLASSES]

    listing = ", ".join(f"'{counts.name}' {agreement(counts):.1%} of {counts.by_reference:,}" for counts in lowest)
    if len(predicted) > len(lowest):
        listing += f"; the other {'labels' if plan.pool.labels else 'classes'} are no lower"
    yield f"Agreement with {reference}, by the {_kind(plan)} that it predicts: {listing}."


def plan_recall_losses(file: ProjectFile, stages: Stages, plan: Plan) -> tuple[RecallLoss, ...]:
    """Return the rare classes of which a plan finds materially less than the model that the user runs today."""
    workload = plan.workload
    sample = stages.predictions.table().split(CERTIFICATION_SPLIT)

    return recall_losses(
        route(plan.cascade.unmonitored, sample).answer,
        sample,
        workload.reference,
        current_model=likely_current_model(stages.cascades.unit_costs()) if file.reference == BEST else None,
        limited=workload.max_class_loss or (),
        delta=workload.delta,
    )


def recall_warning(workload: Workload, losses: Sequence[RecallLoss]) -> str:
    """Return the warning about these losses, with the keys that limit them. Empty without losses."""
    if not losses:
        return ""

    sentences = [describe_losses("Warning: the plan", losses)]
    lines = []

    model = losses[0].model
    if model != workload.reference:
        sentences.append(f"The reference is {workload.reference}, because it is the most accurate model.")
        lines.append(
            accuracy_line(workload.max_accuracy_loss, model) if workload.limits_loss else f"accuracy: {{of: {model}}}"
        )
    if limits := proposed_limits(losses, workload.max_class_loss or {}):
        lines.append(f"each_class: {flow_yaml({name: f'within {points(limit)}' for name, limit in limits.items()})}")

    if lines:
        sentences.append(f"To limit the loss of recall, write `{'` and `'.join(lines)}` under `promise`.")
    return " ".join([*sentences, describe_scarcity(losses, "`each_class`")]).rstrip()


def _kind(plan: Plan) -> str:
    return "label" if plan.pool.labels else "class"


def _is_notable(counts: ClassFound, classes: Sequence[ClassFound], workload: Workload) -> bool:
    """Return whether a class is rare, has a recall guarantee, or differs from the reference model's recall."""
    # A rare class has less than a fifth of the rows that it would have in balanced data.
    total_rows = sum(other.rows for other in classes)
    is_rare = 5 * len(classes) * counts.rows < total_rows

    has_guarantee = counts.name in (workload.max_class_loss or {}) and len(classes) <= MAX_CLASSES

    # A gain counts as well as a loss, if it exceeds both chance and the accuracy tolerance.
    differing_rows = abs(counts.by_reference - counts.found)
    differs = differing_rows >= MIN_DIFFERING_ROWS and differing_rows > abs(workload.max_accuracy_loss) * counts.rows

    return is_rare or has_guarantee or differs


def _recall_comparison(plan: Plan, counts: ClassFound) -> str:
    """Format the plan's recall and its number of correct rows, followed by the reference model's."""
    models = plan.cascade.unmonitored.members
    reference = plan.workload.reference
    name = models[0] if len(models) == 1 else "the cascade"

    text = f"{counts.found / counts.rows:.0%} ({counts.found:,}) for {name}"
    if models != (reference,):
        text += f", {counts.by_reference / counts.rows:.0%} ({counts.by_reference:,}) for {reference}"
    return text
