"""The per-class lines of `coe check`, which show losses that the overall accuracy hides."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from coe.storage.parsing import flow_yaml
from coe.types import Plan, Workload
from coe.types.cascades import ClassFound
from coe.types.pool import STUDENT

MAX_CLASSES = 5
"""The maximum number of classes to list. If more qualify, those with the largest losses are listed."""
MIN_DIFFERING_ROWS = 4
"""A smaller difference from the reference model may be chance, and is not reported."""
MATERIAL_RECALL_LOSS = 0.1
"""The share of the reference model's correct rows of a rare class that a plan may lose without a warning."""


def recall_lines(plan: Plan, classes: Sequence[ClassFound]) -> Iterator[str]:
    """Yield the recall of every notable class. `classes` must be sorted with the largest loss first."""
    notable = [counts for counts in classes if _is_notable(counts, classes, plan.workload)]
    if len(notable) > MAX_CLASSES:
        notable = [counts for counts in notable if counts.found < counts.by_reference][:MAX_CLASSES]

    kind = _kind(plan)
    for counts in notable:
        unit = "row" if counts.rows == 1 else "rows"
        line = f"Recall of {kind} '{counts.name}' ({counts.rows:,} {unit}): {_recall_comparison(plan, counts)}"
        if 2 * counts.found < counts.by_reference:
            # With enough rows, a cascade that loses half of a class would have been rejected.
            line += f"; with so few rows this may be noise, so add rows of this {kind}"
        yield f"{line}."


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


def rare_class_warnings(plan: Plan, classes: Sequence[ClassFound]) -> Iterator[str]:
    """Yield a warning if a plan with students misses much of a rare class that has no limit on its recall.

    A student sees few examples of such a class, and can gain accuracy by never predicting it.
    """
    if not any(model.startswith(STUDENT) for model in plan.cascade.members):
        return

    reference = plan.workload.reference
    even_share = 1 / (2 if plan.pool.labels else len(classes))
    losses = {}
    for counts in classes:
        missed = counts.by_reference - counts.found
        is_rare = counts.rows < even_share / 2 * plan.stats.items
        is_material = missed >= max(MIN_DIFFERING_ROWS, MATERIAL_RECALL_LOSS * counts.by_reference)
        if is_rare and is_material and counts.name not in (plan.workload.max_class_loss or {}):
            losses[counts.name] = (
                f"{counts.found:,} rows of '{counts.name}' where {reference} finds {counts.by_reference:,}"
            )
    if not losses:
        return

    names = list(losses)[:MAX_CLASSES]
    limits = {name: f"within {100 * limit:g} points" for name, limit in (plan.workload.max_class_loss or {}).items()}
    limits |= dict.fromkeys(names, f"within {100 * MATERIAL_RECALL_LOSS:g} points")
    place = "replace `budget` with `accuracy`, and write" if plan.workload.budget else "write"
    yield (
        f"The plan misses much of a rare {_kind(plan)}: it finds {', and '.join(losses[name] for name in names)}. "
        f"To limit that, {place} `each_class: {flow_yaml(limits)}` under `promise`."
    )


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
    models = plan.cascade.members
    reference = plan.workload.reference
    name = models[0] if len(models) == 1 else "the cascade"

    text = f"{counts.found / counts.rows:.0%} ({counts.found:,}) for {name}"
    if models != (reference,):
        text += f", {counts.by_reference / counts.rows:.0%} ({counts.by_reference:,}) for {reference}"
    return text
