"""The month of a plan under a varying load: its cost with and without autoscaling, beside that of the baseline.

`coe.placement.month_search` chooses the autoscaled plan, for the cascades and for the baseline alike.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import numpy as np

from coe.cost.money import SAME, dollars, timing_error_factors
from coe.placement.effort import Effort
from coe.placement.month_search import MonthSearch, Option, cheapest_plan
from coe.placement.request import PlanRequest, single_model_cascade
from coe.placement.simulator.month import Replay, price_month, rent_steps, replay_load, resize_for_peak
from coe.placement.solver.branch_and_bound import USD_TOLERANCE
from coe.router.scaling import node_bounds
from coe.types import Baseline, Cascade, FloatArray, Plan, Scaling
from coe.types.loads import TYPICAL_PEAK_TO_MEAN, LoadCurve, Month, MonthSeries

MAX_PLOT_STEPS = 336


def with_month(peak_plan: Plan, request: PlanRequest, *, is_baseline_only: bool = False) -> Plan:
    """Return the plan to serve under a request's load, with the monthly costs in `Plan.month`.

    Args:
        peak_plan: The cheapest plan for a constant load at the peak. It is the one to serve without autoscaling.
        request: The request that it was made from. For a fixed fleet, the autoscaled costs use the default settings.
        is_baseline_only: Whether to search only for the baseline's month. `Month.autoscaled` is then a rough estimate.
    """
    scaling = request.scaling
    if request.load is None and scaling is None:
        return peak_plan

    load = request.load or LoadCurve.constant(request.workload.rate_per_s)
    search = MonthSearch(replace(request, progress=None, remaining=None), load, scaling or Scaling())
    if is_baseline_only:
        best = Option(peak_plan, replay_load(peak_plan, load, search.scaling, request.profiles))
    else:
        best = _single_model_if_cheaper(search, search.best_option(peak_plan))

    single_plan, single = _price_single(search, peak_plan.baseline, peak_plan, best)
    if scaling is not None and single is not None and single.usd <= (1 + SAME) * best.usd:
        best = _reference_if_no_dearer(search, best)

    other_singles = {}
    for other in () if is_baseline_only else (peak_plan.cheapest_single, peak_plan.unproven):
        _, option = _price_single(search, other, peak_plan, best)
        if other is not None and option is not None:
            other_singles[other.member] = option.replay.cost()

    month = Month(
        load=str(load),
        load_kind=load.kind,
        mean_per_s=load.mean_per_s,
        is_autoscaled=scaling is not None,
        fixed=price_month(peak_plan, load, None),
        autoscaled=best.replay.cost(),
        other_singles=other_singles,
        usd_range=_usd_range(best.plan, search),
        headroom=best.headroom,
        scaling=Scaling(**dict(search.scaling)),  # not the subclass of coe.yaml, so that a stored plan is equal
        rent=rent_steps(best.plan, search.scaling),
        commitment=best.replay.commitment(),
        series=None if load.kind == "constant" else _series(best.replay, None if single is None else single.replay),
        **_baseline_fields(single_plan, single, search),
    )
    plan = peak_plan if scaling is None else _with_explanations(best, peak_plan, search.priced)
    return plan.model_copy(update={"month": month})


def with_baseline_month(month: Month, request: PlanRequest, load: LoadCurve, scaling: Scaling) -> Month:
    """Return a month whose baseline is planned again, given the request for that model alone."""
    search = _baseline_search(request, load, scaling)
    fixed = cheapest_plan(request)
    option = None if fixed is None else search.best_option(fixed)
    return month.model_copy(update=_baseline_fields(fixed, option, search))


def _baseline_search(request: PlanRequest, load: LoadCurve, scaling: Scaling) -> MonthSearch:
    return MonthSearch(request, load, scaling.model_copy(update={"max_replicas": None}))


def _baseline_fields(fixed: Plan | None, option: Option | None, search: MonthSearch) -> dict[str, Any]:
    """Return the fields of a `Month` that describe its baseline."""
    if fixed is None or option is None:
        return {"single_fixed": None, "single_autoscaled": None}

    return {
        "single_fixed": price_month(fixed, search.load, None),
        "single_autoscaled": option.replay.cost(),
        "single_headroom": option.headroom,
        "single_rent": rent_steps(option.plan, option.replay.scaling or search.scaling),
    }


def has_nodes_to_release(plan: Plan) -> bool:
    """Return whether autoscaling could release a rented node of a plan or of its baseline."""
    has_larger_baseline = bool(_rented_types(plan)) and plan.baseline is not None and plan.baseline.nodes > 1
    return has_larger_baseline or can_shrink(plan)


def can_shrink(plan: Plan) -> bool:
    """Return whether autoscaling could release a rented node of a plan."""
    bounds = node_bounds(plan, Scaling())
    return any(bounds[node_type].minimum < bounds[node_type].maximum for node_type in _rented_types(plan))


def _rented_types(plan: Plan) -> list[str]:
    return [node.node_type for node in plan.nodes if node.market in ("on_demand", "spot")]


def with_daily_cycle(plan: Plan, request: PlanRequest, *, is_baseline_only: bool = False) -> Plan:
    """Return a fixed plan with the month that it would have if its constant load were the peak of a daily cycle."""
    peak_per_s = plan.workload.rate_per_s
    load = LoadCurve.daily(float(f"{peak_per_s / TYPICAL_PEAK_TO_MEAN:.3g}"), peak_per_s)

    # The plan may have an audit tier, or an instance type that was added for its routers.
    cascades = (plan.cascade,) if plan.cascade.has_audit_tier else request.cascades
    offers = {offer.node_type: offer for offer in (*request.prices.offers, *plan.offers)}
    prices = request.prices.model_copy(update={"offers": tuple(offers.values())})
    daily = replace(request, cascades=cascades, prices=prices, load=load, effort=Effort.QUICK)
    return with_month(plan, daily, is_baseline_only=is_baseline_only)


def _single_model_if_cheaper(search: MonthSearch, best: Option) -> Option:
    """Return a certified single model if its month costs no more than the best cascade's, since it is simpler."""
    if len(best.plan.cascade.members) == 1:
        return best
    return _unless_dearer(search, [cascade for cascade in search.request.cascades if len(cascade.members) == 1], best)


def _reference_if_no_dearer(search: MonthSearch, best: Option) -> Option:
    """Return the reference model if its month costs no more than the best option's, since it runs today."""
    workload = search.request.workload
    alone = [cascade for cascade in search.request.cascades if cascade.members == (workload.reference,)]
    if not alone or workload.seeks_accuracy or best.plan.cascade.members == (workload.reference,):
        return best
    return _unless_dearer(search, alone, best)


def _unless_dearer(search: MonthSearch, singles: Sequence[Cascade], best: Option) -> Option:
    """Return the best option of these single models, or `best` if that is clearly cheaper."""
    request = search.request.for_cascades(*singles)
    if request.pins or search.load.kind == "constant":
        return best

    # The month costs at least the busy time at the mean load, which usually rules the single models out.
    peak_plan = cheapest_plan(request)
    if peak_plan is None or price_month(peak_plan, search.load, None).busy_usd > (1 + SAME) * best.usd:
        return best

    single = replace(search, request=request).best_option(peak_plan)
    return single if single.shortage == 1 and single.usd <= (1 + SAME) * best.usd else best


def _price_single(
    search: MonthSearch, baseline: Baseline | None, peak_plan: Plan, best: Option
) -> tuple[Plan | None, Option | None]:
    """Return a single model's cheapest fixed plan and its best autoscaled option, or None for both if it has none."""
    if baseline is None:
        return None, None

    # The user's placement and ceilings are meant for the plan, and would only handicap the baseline.
    request = search.request.for_single_models(baseline.member)
    if baseline.engine:
        request = request.as_run_today()

    tiers = single_model_cascade(baseline.member).tiers
    is_placed_alike = not search.request.pins and not baseline.engine
    fixed = peak_plan if is_placed_alike and peak_plan.cascade.tiers == tiers else cheapest_plan(request)
    if fixed is None:
        return None, None

    if is_placed_alike and best.plan.cascade.tiers == tiers and best.shortage == 1:
        return fixed, best
    return fixed, _baseline_search(request, search.load, search.scaling).best_option(fixed)


def _usd_range(plan: Plan, search: MonthSearch) -> tuple[float, float] | None:
    """Return the monthly cost if the estimated timings are at either end of their error; None without estimates."""
    factors = timing_error_factors(plan)
    if not factors:
        return None

    ends = []
    for exponent in (-1, 1):
        placements = tuple(
            p.model_copy(update={"full_batch_s": p.full_s * factors.get(p.deployment, 1.0) ** exponent})
            for p in plan.placements
        )
        changed = resize_for_peak(plan.model_copy(update={"placements": placements}), search.scaling)
        ends.append(price_month(changed, search.load, search.scaling).usd)
    return ends[0], ends[1]


def _with_explanations(best: Option, peak_plan: Plan, options: Sequence[Option]) -> Plan:
    """Complete the best option's plan with the options that it beat, and what still holds of the peak plan."""
    plan = best.plan
    rejected = _rejections(best, options)
    report = peak_plan.solver.model_copy(update={"is_only_feasible": False} if rejected else {})
    if plan.solver is peak_plan.solver:  # at most its floor differs
        rejected += tuple(f"At the peak, {text}" for text in plan.rejected)
        return plan.model_copy(update={"rejected": rejected, "solver": report})

    # The peak plan's bound holds for every fleet that serves the peak at the same target utilization or a lower one.
    usd_per_hour = plan.cost.usd_per_hour_allocation
    has_bound = plan.workload.target_utilisation <= peak_plan.workload.target_utilisation
    saved_charges_usd = peak_plan.charges_usd(peak_plan.node_counts) - plan.charges_usd(plan.node_counts)
    bound_usd_per_hour = max(0.0, peak_plan.solver.bound_usd_per_hour + saved_charges_usd)
    has_bound &= peak_plan.solver.bound_usd_per_hour > 0
    bound_usd_per_hour = min(usd_per_hour, bound_usd_per_hour) if has_bound else 0.0
    status = "proved" if bound_usd_per_hour > usd_per_hour - USD_TOLERANCE else "gap"
    solver = {"status": status, "usd_per_hour": usd_per_hour, "bound_usd_per_hour": bound_usd_per_hour}

    changes = {key: getattr(peak_plan, key) for key in ("baseline", "unproven", "cheapest_single")}
    changes["solver"] = report.model_copy(update=solver)
    changes["rejected"] = rejected
    if plan.cascade.tiers == peak_plan.cascade.tiers and plan.nodes == peak_plan.nodes:
        changes["rejected"] += tuple(f"At the peak, {text}" for text in peak_plan.rejected)
    if plan.cascade.members == peak_plan.cascade.members:
        is_moved = plan.node_counts.keys() != peak_plan.node_counts.keys()  # that step would name the wrong types
        changes["saving_steps"] = tuple(s for s in peak_plan.saving_steps if not (is_moved and s.source == "placement"))
    return plan.model_copy(update=changes)


def _rejections(best: Option, options: Sequence[Option]) -> tuple[str, ...]:
    """Describe the cheapest month of each other combination of models and instance types."""

    def name(option: Option) -> str:
        node_types = " and ".join(nodes.node_type for nodes in option.plan.nodes)
        return f"{option.plan.cascade.in_words}, on {node_types}"

    cheapest: dict[str, Option] = {}
    for option in sorted(options, key=lambda option: option.usd):
        if name(option) != name(best) and option.usd >= best.usd:
            cheapest.setdefault(name(option), option)

    chosen = f"versus {dollars(best.usd)} for the chosen plan"
    if any(option.charges_usd for option in (best, *options)):
        chosen += ", both with disks and addresses"
    return tuple(f"{text}: about {dollars(option.usd)} a month, {chosen}" for text, option in cheapest.items())


def _series(replay: Replay, single: Replay | None) -> MonthSeries:
    """Reduce replays of one load to at most `MAX_PLOT_STEPS` values each."""
    steps = len(replay.rate_per_s)
    width = math.ceil(steps / MAX_PLOT_STEPS)
    starts = np.arange(0, steps, width)

    def round_values(values: FloatArray) -> tuple[float, ...]:
        return tuple(float(f"{value:.3g}") for value in values.tolist())

    def means(values: FloatArray) -> tuple[float, ...]:
        return round_values(np.add.reduceat(values, starts) / np.diff(starts, append=steps))

    return MonthSeries(
        step_s=width * replay.step_s,
        rate_per_s=means(replay.rate_per_s),
        peak_per_s=round_values(np.maximum.reduceat(replay.rate_per_s, starts)),
        nodes=means(replay.nodes),
        usd_per_hour=means(replay.usd_per_hour),
        single_nodes=() if single is None else means(single.nodes),
        single_usd_per_hour=() if single is None else means(single.usd_per_hour),
    )
