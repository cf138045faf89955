"""Prices and names a project and its what-ifs, for one table."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from coe.cascade.evaluate import route, routing_stats
from coe.cascade.stand_in_rows import with_drawn_rows
from coe.cost import formatting
from coe.cost.money import monthly
from coe.errors import Infeasible
from coe.io.storage.parsing import flow_yaml, parse_value
from coe.ledger.report.views.comparison import ComparedPlan, Outlook
from coe.placement.request import SPLIT, PlanRequest
from coe.placement.schedule import schedule
from coe.placement.spare_voters import covering_requests
from coe.project.folder import ProjectFolder, showing
from coe.project.quantities import per_second
from coe.project.stages.pipeline import Stages
from coe.project.what_if.edits import Changes, describe
from coe.project.what_if.machines import names_machine
from coe.project.what_if.variant import Variant, variant_of
from coe.types import Cascade, Offer, Plan
from coe.types.workloads import LATENCIES

REHEARSALS = 30
"""A further draw is between the extremes of this many with a probability of 94%."""

_PHRASES = {
    "machines": "on {}",
    "gpu_time": "{} the GPU time",
    "escalated": "{} the escalations",
    "load": "load of {}",
    "budget": "budget of {}",
    "spot": "up to {} on spot nodes",
    **{key: f"{key} within {{}}" for key in LATENCIES},
}
_NOUNS = {"service.scaling": "autoscaling", "placement": "a fixed placement"}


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


def outlook_of(variant: Variant, usd_per_month: float, price: Callable[[Variant], float]) -> Outlook:
    """Return a forecast's chance to pass, and the range of its cost.

    The test is rehearsed on many random draws of stand-ins. The real certification rows are one more such draw, so its
    cost is rarely outside those of the others. Only the cheapest and the most expensive draw are planned.

    Args:
        variant: The forecast.
        usd_per_month: The cost of its own plan, which the range includes.
        price: Plans a rehearsal, and returns its monthly cost.
    """
    unit_costs = variant.forecast.unit_costs()
    passes = 0
    calls_usd = {}

    with showing(variant.project, "rehearsing the test"):
        for seed in range(REHEARSALS):
            rehearsal = _rehearsal(variant, seed)
            passes += _has_passed(rehearsal)
            if rehearsal.failure is None:
                calls_usd[seed] = _calls_usd(rehearsal, unit_costs)

    costs_usd = [usd_per_month]
    seeds = sorted(calls_usd, key=calls_usd.__getitem__)
    for seed in {*seeds[:1], *seeds[-1:]}:
        with suppress(Infeasible):
            costs_usd.append(price(_rehearsal(variant, seed)))

    return Outlook(passes / REHEARSALS, min(costs_usd), max(costs_usd))


def _rehearsal(variant: Variant, seed: int) -> Variant:
    return variant.rehearsed_on(with_drawn_rows(variant.stages.predictions.table(), seed))


def _has_passed(rehearsal: Variant) -> bool:
    """Return whether the written cascade has passed, or a searched one other than the reference model alone."""
    if rehearsal.failure is not None:
        return False

    reference = rehearsal.stages.requirements.workload().reference
    return bool(rehearsal.project.file.cascade) or any(each.members != (reference,) for each in rehearsal.cascades)


def _calls_usd(rehearsal: Variant, unit_costs: dict[str, float]) -> float:
    """Return the cost of the calls for one query, with the cheapest cascade that has passed."""
    cascade = rehearsal.cascades[0]
    sample = rehearsal.forecast.table_for_plans().split(SPLIT)

    stats = routing_stats(cascade, route(cascade, sample), sample)
    return sum(calls * unit_costs[model] for model, calls in stats.calls.items())


def title_of(changes: Changes, cascade: Cascade | None, offers: Sequence[Offer]) -> str:
    """Name a what-if, such as ``searched cascade, 2x the load``.

    Args:
        changes: Its changes.
        cascade: The cascade of its plan, if it has one.
        offers: The project's instance types.
    """
    phrases = []
    for key, written in changes.items():
        value = parse_value(written) if isinstance(written, str) else written
        if key == "cascade":
            phrases.append("searched cascade" if value is None else _written_cascade(cascade))
        else:
            text = written if isinstance(written, str) else flow_yaml(written)
            phrases.append(_phrase(key.removeprefix("promise."), value, text, offers))
    return ", ".join(phrases) or "now"


def _written_cascade(cascade: Cascade | None) -> str:
    if cascade is None:
        return "another cascade"
    return f"{cascade.in_words} alone" if len(cascade.unmonitored.members) == 1 else cascade.in_words


def _phrase(key: str, value: Any, text: str, offers: Sequence[Offer]) -> str:
    noun = _NOUNS.get(key, key.removeprefix("service.").replace("_", " "))
    section, _, subject = key.partition(".")

    if value is None or isinstance(value, bool):
        return f"{'with' if value else 'without'} {noun}"
    if key == "load" and text.endswith("x"):
        return f"{text} the load"
    if key in _PHRASES:
        return _PHRASES[key].format(text)

    if key == "accuracy" and text[:1].isdigit():
        return f"accuracy within {text}"
    if key == "differs" and text[:1].isdigit():
        return f"at most {text} differ"

    if section == "placement" and subject and isinstance(value, str):
        return f"{subject} on {text}"
    if section == "quota":
        return f"quota of {text} for {subject}"
    if isinstance(value, int | float) and names_machine(key, offers):
        return f"{key} at {formatting.usd(value)} an hour"
    return f"{noun}: {text}"
