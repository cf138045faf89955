"""The sentences of `coe check` on a plan's accuracy that go beyond the summary's own."""

from __future__ import annotations

from collections.abc import Iterator

from coe.cost.precisions import models_by_half_precision
from coe.ledger.report.summary import SummaryFigure, guarantee_text
from coe.types import Plan


def accuracy_sentence(figure: SummaryFigure | None) -> str:
    """Return the summary's accuracy as a sentence; empty if it has none."""
    if figure is None:
        return ""
    if figure.name == "differs":
        return f"Differs {figure.detail} on {figure.text} of the {figure.basis.removeprefix('on ')}."
    return f"Accuracy: {figure.text} {figure.detail}".rstrip() + "."


def is_reference_alone(plan: Plan) -> bool:
    """Return whether a plan is the reference model, without a certified bound on that model's own accuracy."""
    return plan.cascade.members == (plan.workload.reference,) and not _bounds_error(plan)


def why_reference_alone(plan: Plan, *, is_written: bool, has_cascade: bool, is_on_cheapest_node: bool) -> str:
    """Explain why a plan is only the reference model.

    Args:
        plan: The plan.
        is_written: Whether `coe.yaml` prescribes it.
        has_cascade: Whether a cascade was certified too.
        is_on_cheapest_node: Whether one node of the cheapest type carries it.
    """
    comparison = plan.cascade.compared
    if is_written or comparison is None:
        return guarantee_text(plan)

    rounding = f" {guarantee_text(plan)}" if models_by_half_precision(plan) else ""
    if not has_cascade:
        is_futile = is_on_cheapest_node and not plan.workload.seeks_accuracy
        futile = " But at this load, a cascade would save nothing, since one node is enough." if is_futile else ""
        return f"{plan.workload.reference} answers all queries: {comparison.why_alone}{futile}{rounding}"

    reason = "is not cheaper at this load"
    if plan.workload.budget is not None:
        reason = f"this model is the best within {plan.workload.budget}"
    elif plan.rejected and plan.solver.is_only_feasible:
        reason = f"is infeasible ({plan.rejected[0]})"
    return f"A cascade was also certified, but {reason}.{rounding}"


def budget_sentences(plan: Plan) -> Iterator[str]:
    """Yield the budget that a plan was chosen under, and a class that had too few rows for its certificate."""
    if plan.workload.budget is not None:
        yield f"This plan is the best within {plan.workload.budget}."
    if _bounds_error(plan) and plan.cascade.compared is not None:
        yield from map(str, plan.cascade.compared.scarce[:1])


def _bounds_error(plan: Plan) -> bool:
    certificate = plan.cascade.certificate
    return certificate is not None and certificate.claim == "error" and not plan.workload.is_label_free
