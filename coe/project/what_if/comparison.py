"""Prices a project and its what-ifs, for one table."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from coe.errors import Infeasible
from coe.ledger.report.views.comparison import ComparedPlan
from coe.placement.request import PlanRequest
from coe.placement.spare_voters import covering_requests
from coe.project.folder import ProjectFolder
from coe.project.quantities import per_second
from coe.project.stages.pipeline import Stages
from coe.project.what_if.edits import Changes, describe
from coe.project.what_if.variant import variant_of


def compare(
    project: ProjectFolder, stages: Stages, what_ifs: Sequence[Changes], *, is_brief: bool
) -> list[ComparedPlan]:
    """Return a row for the project as it is written, and one for each what-if.

    With `is_brief`, the plans lack their explanations.

    Raises:
        InvalidInput: A what-if is invalid.
        Infeasible: No what-if has a plan.
    """
    rows = []
    errors = []
    for changes in ({}, *what_ifs):
        name = _name_of(changes, project)
        try:
            rows.append(_price(name, project, stages, changes, is_brief=is_brief))
        except Infeasible as error:
            rows.append(ComparedPlan(name, None, problem=f"No plan meets all of: {'; '.join(error.conflict)}."))
            errors += [error] if changes else []

    if len(errors) == len(what_ifs):
        raise errors[0]
    return rows


def _price(name: str, project: ProjectFolder, stages: Stages, changes: Changes, *, is_brief: bool) -> ComparedPlan:
    with variant_of(project, stages, changes) as variant:
        if changes or variant.is_forecast:
            request = variant.stages.plans.request(variant.cascades)
            plan = variant.stages.plans.plan_for(_for_table(request) if is_brief else request, is_brief=is_brief)
        else:  # `coe check` has stored this plan
            plan = stages.plans.plan_for(stages.plans.request(variant.cascades), is_brief=is_brief)

    return ComparedPlan(name, plan, variant.is_forecast, str(variant.failure or ""))


def _for_table(request: PlanRequest) -> PlanRequest:
    """Return a request without reasons, and without outages unless those decide which replicas are spared."""
    needs_outages = any(covering_requests(request))
    return replace(request, has_reasons=False, certify_without=request.certify_without if needs_outages else None)


def _name_of(changes: Changes, project: ProjectFolder) -> str:
    """Name a row. A plain rate is the peak of a varying load, which is easily taken for its mean."""
    promise = project.file.promise
    if promise is None or promise.varying_load is None or "load" not in changes:
        return describe(changes) or "now"

    try:
        per_second(changes["load"])
    except ValueError:
        return describe(changes)
    return describe({**changes, "load": f"{changes['load']} at the peak"})
