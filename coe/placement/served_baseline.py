"""Plans the baseline again for a service's load and speed, with the function that `coe check` uses.

A report reads no data and runs no model. It needs only `BaselineInputs`, which are stored when a plan is made.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import numpy as np
from pydantic import Field

from coe.cost.money import single_fees_usd_per_hour
from coe.ledger.report.pricing.timeline import is_stand_in
from coe.ledger.report.sums.usage import Usage
from coe.placement.baseline import cheapest_single_model, fleet_fields
from coe.placement.corrections import corrected_profiles
from coe.placement.evidence import ITEM_SIZE, MIN_TRAFFIC_S, ServedTraffic, served_version
from coe.placement.month import with_baseline_month
from coe.placement.request import SPLIT, PlanRequest, single_model_cascade
from coe.placement.stored_timings import Estimates, time_fields
from coe.placement.timing_evidence import updated_timings
from coe.types import (
    Count,
    Fraction,
    FrozenModel,
    NotNegative,
    Plan,
    Pool,
    Positive,
    Prices,
    Profiles,
    Scaling,
    Workload,
)
from coe.types.loads import LoadCurve
from coe.types.sizes import ItemSizes
from coe.types.tables import PredictionTable


class BaselineInputs(FrozenModel):
    """The scheduler's inputs for the baseline's fleet, except for the load.

    Attributes:
        pool: The inputs and classes, with the baseline's model alone.
        profiles: Its profiles as `coe` serves it, with the measurements known to the plan.
        as_run: Those in its owner's engine, if the baseline is priced in that.
        prices: The instance types, with their quotas.
        workload: The requirements as the user gave them.
        lengths: The length of each row of the sample; empty if they are about equal.
        tokens: The model's tokens for each row, if they are known.
        measured_targets: The result of `target_utilization: auto`.
        load_per_s: The planned load in each bin of time; empty if it is constant.
        bin_s: The length of a bin.
        scaling: The autoscaling settings that were given. Omitting one can differ from stating its default.
    """

    pool: Pool
    profiles: Profiles
    as_run: Profiles | None = None
    prices: Prices
    workload: Workload
    lengths: tuple[Count, ...] = ()
    tokens: tuple[Count, ...] = ()
    measured_targets: dict[str, Fraction] = Field(default_factory=dict)
    load_per_s: tuple[NotNegative, ...] = ()
    bin_s: Positive | None = None
    scaling: dict[str, Any] = Field(default_factory=dict)

    @property
    def member(self) -> str:
        """The name of the baseline's model."""
        return self.pool.members[0].name


def baseline_inputs(plan: Plan, request: PlanRequest) -> BaselineInputs | None:
    """Return the inputs of a plan's baseline, or None if it needs no solver."""
    if plan.baseline is None or not _is_solvable(plan):
        return None

    name = plan.baseline.member
    sizes = request.sample.sizes

    def own(profiles: Profiles) -> Profiles:
        return Profiles(profiles=tuple(profile for profile in profiles.profiles if profile.member == name))

    return BaselineInputs(
        pool=request.pool.model_copy(update={"members": (request.pool.member(name),)}),
        profiles=own(request.profiles),
        as_run=own(request.as_run_today().profiles) if plan.baseline.engine else None,
        prices=request.prices,
        workload=request.workload,
        lengths=() if sizes is None else tuple(sizes.lengths.tolist()),
        tokens=tuple(sizes.tokens[name].tolist()) if sizes is not None and name in sizes.tokens else (),
        measured_targets=dict(request.member_targets),
        load_per_s=() if request.load is None else tuple(request.load.rate_per_s.tolist()),
        bin_s=None if request.load is None else request.load.bin_s,
        scaling={} if request.scaling is None else _given_settings(request.scaling),
    )


def _given_settings(scaling: Scaling) -> dict[str, Any]:
    return {key: getattr(scaling, key) for key in sorted(scaling.model_fields_set - {"max_replicas"})}


def baseline_key(plan: Plan) -> dict[str, str]:
    """Return what plans have in common if one's `BaselineInputs` hold for the other, whatever their timings."""
    if plan.baseline is None or not _is_solvable(plan):
        return {}

    name = plan.baseline.member
    is_served = name in plan.cascade.members
    return {
        "model": f"{name} {plan.baseline.engine} {served_version(plan, name) if is_served else ''}",
        "month": "" if plan.month is None else f"{plan.month.load} {plan.month.scaling.fingerprint()}",
        **{key: plan.inputs.get(key, "") for key in ("prices", "promise", ITEM_SIZE)},
    }


def _is_solvable(plan: Plan) -> bool:
    """Return whether the baseline has a fleet to size. The fees of a hosted model follow the answers."""
    return plan.baseline is not None and not single_fees_usd_per_hour(plan)


def solve_baseline(inputs: BaselineInputs, plan: Plan, usage: Usage, load_per_s: float) -> Plan | None:
    """Return a served plan with the baseline for a peak load, at the speed in `usage`; None if it has no fleet."""
    assert plan.baseline is not None
    name = inputs.member

    # The model has been chosen, so the requirements on its answers no longer matter.
    changes = {"rate_per_s": load_per_s, "reference": name, "max_class_loss": None, "mistake_usd": None}
    request = PlanRequest(
        inputs.pool,
        _sample(inputs),
        _measured_profiles(inputs, plan, usage),
        inputs.prices,
        inputs.workload.model_copy(update=changes),
        cascades=(single_model_cascade(name),),
        member_targets=inputs.measured_targets,
    )

    single = cheapest_single_model(request, [name])
    if single is None:
        return None

    single = replace(single, stats=single.stats.model_copy(update={"accuracy": plan.baseline.accuracy}))
    baseline = plan.baseline.model_copy(update={**fleet_fields(single), "note": ""})
    if plan.month is None or is_stand_in(plan):
        return plan.model_copy(update={"baseline": baseline})

    load = LoadCurve.constant(load_per_s)
    if inputs.bin_s is not None:
        load = LoadCurve(np.array(inputs.load_per_s), inputs.bin_s, kind=plan.month.load_kind)

    month = with_baseline_month(plan.month, request, load, Scaling.model_validate(inputs.scaling))
    return plan.model_copy(update={"baseline": baseline, "month": month})


def _measured_profiles(inputs: BaselineInputs, plan: Plan, usage: Usage) -> Profiles:
    """Correct the profiles as `coe check` would. The owner's engine keeps its ratio to the served one."""
    profiles = inputs.as_run or inputs.profiles
    if inputs.member not in plan.cascade.members:
        return profiles

    traffic = ServedTraffic(plan, usage.totals, usage.window.end_s, max(MIN_TRAFFIC_S, usage.served_s), usage.facts)
    estimates = Estimates(inputs.profiles, {inputs.member: served_version(plan, inputs.member)})

    timings = []
    for timing in updated_timings((), [traffic], estimates):
        profile = profiles.find(timing.member, timing.accelerator)
        if profile is not None and (profile.origin == "estimated" or set(timing.ratios) != {1.0}):
            timings.append(timing.model_copy(update=time_fields(profile, timing.batch_sizes, np.array(timing.ratios))))
    return corrected_profiles(profiles, timings)


def _sample(inputs: BaselineInputs) -> PredictionTable:
    """Return rows of the stored sizes. A single model's fleet does not depend on its answers."""
    rows = len(inputs.lengths) or 1
    tokens = {inputs.member: np.array(inputs.tokens)} if inputs.tokens else {}
    return PredictionTable(
        members=(inputs.member,),
        classes=inputs.pool.classes,
        items=np.arange(rows).astype(np.str_),
        labels=np.zeros(rows, dtype=np.int64),
        splits=np.full(rows, SPLIT),
        answers=np.zeros((rows, 1), dtype=np.int64),
        sizes=ItemSizes(np.array(inputs.lengths), tokens) if inputs.lengths else None,
    )
