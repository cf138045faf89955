"""Prices a project and its what-ifs, for one table."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial

from coe.cost.money import monthly
from coe.errors import Infeasible
from coe.ledger.report.views.comparison import ComparedPlan
from coe.placement.request import PlanRequest
from coe.placement.schedule import schedule
from coe.placement.spare_voters import covering_requests
from coe.project.folder import ProjectFolder
from coe.project.quantities import per_second
from coe.project.stages.pipeline import Stages
from coe.project.what_if.edits import Changes, describe
from coe.project.what_if.outlook import outlook_of
from coe.project.what_if.titles import title_of
from coe.project.what_if.variant import Variant, variant_of
from coe.types import Cascade, Plan


def compare(
    project: ProjectFolder, stages: Stages, what_ifs: Sequence[Changes], *, is_brief: bool
) -> list[ComparedPlan]:
    """Return a row for the project as it is written, and one for each what-if.

    With `is_brief`, the plans lack their explanations.

    Raises:
        InvalidInput: A what-if is invalid.
        Infeasible: No what-if has a plan.
    """
    rows: list[ComparedPlan] = []
    errors = []
    for changes in ({}, *what_ifs):
        try:
            row = _price(project, stages, changes, rows[0] if rows else None, is_brief=is_brief)
        except Infeasible as error:
            row = ComparedPlan("", None, problem=f"No plan meets all of: {'; '.join(error.conflict)}.")
            errors += [error] if changes else []

        shown = _with_peak_named(changes, project)
        title = title_of(shown, None if row.plan is None else row.plan.cascade, stages.pricing.prices.offers)
        rows.append(replace(row, name=describe(shown) or "now", title=title))

    if len(errors) == len(what_ifs):
        raise errors[0]

    titles = Counter(row.title for row in rows)
    return [row if titles[row.title] == 1 else replace(row, title=row.name) for row in rows]


def _price(
    project: ProjectFolder, stages: Stages, changes: Changes, now: ComparedPlan | None, *, is_brief: bool
) -> ComparedPlan:
    """Return a row without its names. `now` is the first row, unless this is it."""

    def plan_of(variant: Variant) -> Plan:
        request = variant.stages.plans.request(variant.cascades)
        return variant.stages.plans.plan_for(_for_table(request) if is_brief else request, is_brief=is_brief)

    with variant_of(project, stages, changes) as variant:
        problem = str(variant.failure or "")
        if not variant.is_forecast:
            if changes:
                return ComparedPlan("", plan_of(variant), problem=problem)

            # `coe check` has stored this plan.
            plan = stages.plans.plan_for(stages.plans.request(variant.cascades), is_brief=is_brief)
            return ComparedPlan("", plan, problem=problem)

        has_same_rows = variant.stages.predictions is stages.predictions
        known = now.plan if has_same_rows and now is not None and not now.is_forecast else None

        plan = _forecast_plan(variant, known, plan_of)
        outlook = outlook_of(variant, monthly(plan).usd, partial(_usd_per_month, known=known))

    measured = known if known is not None and _is_same(plan.cascade, known.cascade) else None
    return ComparedPlan("", plan, problem=problem, outlook=outlook, measured=measured)


def _forecast_plan(variant: Variant, known: Plan | None, plan_of: Callable[[Variant], Plan]) -> Plan:
    """Plan a forecast. If it keeps a plan's cascade, whose results on the held-out rows are known, it uses those."""
    same = [cascade for cascade in variant.cascades if known is not None and _is_same(cascade, known.cascade)]
    if len(same) < len(variant.cascades):
        plan = plan_of(variant)
        if not same or not _is_same(plan.cascade, same[0]):
            return plan
    return plan_of(variant.on_held_out_rows(same[0]))


def _is_same(first: Cascade, second: Cascade) -> bool:
    return first.unmonitored.tiers == second.unmonitored.tiers and first.borderline == second.borderline


def _usd_per_month(rehearsal: Variant, known: Plan | None) -> float:
    def plan_of(variant: Variant) -> Plan:
        return schedule(_for_table(variant.stages.plans.request(variant.cascades)).for_price_only())

    return monthly(_forecast_plan(rehearsal, known, plan_of)).usd


def _for_table(request: PlanRequest) -> PlanRequest:
    """Return a request without reasons, and without outages unless those decide which replicas are spared."""
    needs_outages = any(covering_requests(request))
    return replace(request, has_reasons=False, certify_without=request.certify_without if needs_outages else None)


def _with_peak_named(changes: Changes, project: ProjectFolder) -> Changes:
    """Return the changes as they are shown. A plain rate is the peak of a varying load, not its mean."""
    promise = project.file.promise
    if promise is None or promise.varying_load is None or "load" not in changes:
        return changes

    try:
        per_second(changes["load"])
    except ValueError:
        return changes
    return {**changes, "load": f"{changes['load']} at the peak"}
