"""What `coe check` says about the running service: its plan beside the new one, and what was measured."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial

import numpy as np

from coe.cost import formatting
from coe.cost.fees import HOSTED, deployment_placements
from coe.cost.machines import is_part_of_here
from coe.cost.money import SAME, dollars, monthly
from coe.errors import Command, Infeasible
from coe.ledger.report.pricing.timeline import is_autoscaled, is_stand_in
from coe.ledger.report.speeds import TOLERANCE, is_deviation
from coe.placement.automatic_target import AUTOMATIC_TARGET
from coe.placement.corrections import batch_curves, corrected_profiles, describe_range, is_written, slowdown_at
from coe.placement.plan_changes import describe_risk, is_needless, missing_evidence
from coe.placement.request import PlanRequest
from coe.placement.schedule import schedule
from coe.placement.stored_timings import shows_throughput
from coe.placement.trials import FAST_END, PromisingType, can_be_tried, promising_type, untried_type
from coe.project.check.plan_text import node_list
from coe.project.check.served_version import changed_files, changed_models
from coe.project.folder import ProjectFolder
from coe.project.load.settings import LEDGER
from coe.project.served_plan import last_served
from coe.project.stages.pipeline import Stages
from coe.project.stages.plans import Plans
from coe.project.stages.stored_advice import stored_advice
from coe.project.stages.trial import describe_rent
from coe.types import Offer, Placement, Plan, Profiles
from coe.types.base import significant
from coe.types.notes import Note
from coe.types.observations import BatchCurve, ObservedTiming


def replanning_notes(project: ProjectFolder, stages: Stages, plan: Plan, request: PlanRequest) -> Iterator[Note]:
    """Yield the change from the running plan, the measurements, and the written timings that they contradict."""
    follows_ledger = (
        settings := project.file.promise and project.file.promise.varying_load
    ) and settings.file == LEDGER
    served = last_served(project.cache) if plan.observations or follows_ledger else None

    if served is not None and not is_stand_in(served) and not request.is_hypothetical:
        reasons = [*_timing_reasons(served, plan, request.profiles), *_reach_reasons(served, plan)]
        reasons += _deployment_reasons(served, plan)
        reasons += _load_reasons(served, plan) if follows_ledger else ()
        reasons += _target_reasons(served, plan)
        if reasons or served.observations != plan.observations:
            changed = changed_models(project, stages, served) or changed_files(project, served)
            yield _plan_change(served, plan, reasons, request, stages.timings.uncorrected_profiles(), changed)

    if plan.observations is not None:
        yield from _measured_notes(plan, plan.observations.timings)
        yield from _awaited_batches(plan, plan.observations.timings)
    yield from _contradictions(stages, plan, request)
    yield from trial_notes(stages.plans, plan, request)


# --- The running plan and the new one ---


def _plan_change(
    served: Plan, plan: Plan, reasons: Sequence[str], request: PlanRequest, estimates: Profiles, changed: Sequence[str]
) -> Note:
    running_usd, usd = monthly(served).usd, monthly(plan).usd
    is_same_cost = abs(usd - running_usd) <= SAME * running_usd
    running = f"Running plan: {dollars(running_usd)} a month, on {node_list(served)}."

    is_inherited = plan.observations is not None and any(timing.is_inherited for timing in plan.observations.timings)
    confirmed = "the service has confirmed the estimates, which now need no margin"
    reason = f"Reason: {'; '.join(reasons or ['a model or the data has changed' if is_inherited else confirmed])}."

    change = partial(Note, "plan_change", running_usd=running_usd, usd=usd, reasons=reasons)
    if is_same_cost and _layout(served) == _layout(plan):
        measured = f" Measured: {'; '.join(reasons)}." if reasons else ""
        return change(f"{running} It is still the cheapest.{measured}", changes_fleet=False)

    difference = f"{dollars(abs(usd - running_usd))} {'less' if usd < running_usd else 'more'}"
    cascade = "" if plan.cascade.tiers == served.cascade.tiers else ", with the cascade below"
    difference = "the same" if is_same_cost else difference
    new = f"New plan: {dollars(usd)} a month ({difference}), on {node_list(plan)}{cascade}."
    lines = [running, new, reason, *_resizing_steps(served, plan)]

    objections = []
    if changed:
        objections.append(
            f"This folder differs from the service in {', '.join(changed)}, which a deployment would change too."
        )
    if missing := missing_evidence(plan, served, estimates):
        objections.append(describe_risk(missing))
    if is_needless(plan, served, request):
        objections.append("The running plan still meets the SLO, so the measurements alone need no deployment.")
    return change("\n".join([*lines, *objections]), changes_fleet=True, is_recommended=not objections)


def _resizing_steps(served: Plan, plan: Plan) -> Iterator[str]:
    """Name the nodes of a fixed fleet that its owner has to add or release."""
    if is_autoscaled(plan) or any(map(is_part_of_here, plan.offers)):
        return

    before, after = (Counter({node.node_type: node.count for node in each.nodes}) for each in (served, plan))
    for counts, step in ((after - before, "Before {}, add"), (before - after, "After {}, release")):
        if counts:
            nodes = ", ".join(f"{count} x {node_type}" for node_type, count in counts.items())
            yield f"{step.format(Command('up'))} {nodes}."


def _layout(plan: Plan) -> tuple[object, ...]:
    replicas = {(p.deployment, p.replicas, p.share, p.batch_size, p.servers) for p in plan.placements}
    return plan.cascade.tiers, replicas


def _timing_reasons(served: Plan, plan: Plan, profiles: Profiles) -> Iterator[str]:
    """Yield the deployments of the running plan whose measured time is not the one that it expects, busiest first."""
    timings = {(t.member, t.accelerator): t for t in (plan.observations.timings if plan.observations else ())}
    expected = {curve.deployment: curve for curve in served.batch_curves}
    measured = {curve.deployment: curve for curve in batch_curves(served, profiles)}

    for placement in sorted(served.all_placements, key=lambda p: -p.utilisation * p.replicas * p.share):
        timing = timings.get((placement.member, served.device(placement).accelerator))
        if timing is None or (curve := measured.get(placement.deployment)) is None:
            continue

        size = min(timing.batch_range[1], placement.batch_size)
        planned = expected.get(placement.deployment)
        planned_s = placement.batch_s(size) if planned is None else _at_its_share_s(served, placement, planned, size)
        measured_s = _at_its_share_s(served, placement, curve, size)
        if planned_s and is_deviation(measured_s / planned_s, 0.0):
            times = (
                f"{formatting.seconds(measured_s / size)} per item (planned: {formatting.seconds(planned_s / size)})"
            )
            yield f"{placement.label} on {placement.node_type} takes {times}"


def _deployment_reasons(served: Plan, plan: Plan) -> Iterator[str]:
    """Yield the user's deployments whose replicas carry another load than the running plan expects."""
    for placement in deployment_placements(served):
        before = served.api(str(placement.api)).servers
        after = next((price.servers for price in plan.apis if price.model == placement.api), None)
        if before and after and is_deviation(after.rate_per_s / before.rate_per_s, 0.0):
            rates = f"{significant(after.rate_per_s)} queries/s (planned: {significant(before.rate_per_s)})"
            yield f"a replica of {placement.member} carries {rates}"


def _at_its_share_s(plan: Plan, placement: Placement, curve: BatchCurve, batch_size: float) -> float:
    """Return a replica's time for a batch if it gets exactly its share of a device."""
    on_gpu = plan.device(placement).accelerators_per_node
    return float(np.interp(batch_size, curve.batch_sizes, curve.busy_s if on_gpu else curve.max_busy_s or curve.busy_s))


def _reach_reasons(served: Plan, plan: Plan) -> Iterator[str]:
    known = served.observations.reaches if served.observations else ()
    for observed in plan.observations.reaches if plan.observations else ():
        if observed.cascade.tiers == served.cascade.unmonitored.tiers and observed not in known:
            for tier, share, planned in zip(observed.cascade.tiers, observed.reach, served.stats.reach, strict=False):
                if (shown := formatting.percent(share, 0)) != (expected := formatting.percent(planned, 0)):
                    yield f"{shown} of the queries reach {' + '.join(tier.members)} (planned: {expected})"


def _target_reasons(served: Plan, plan: Plan) -> Iterator[str]:
    if served.inputs.get(AUTOMATIC_TARGET) != plan.inputs.get(AUTOMATIC_TARGET):
        target, planned = (
            p.inputs.get(AUTOMATIC_TARGET, f"{p.workload.target_utilisation:.0%}") for p in (plan, served)
        )
        yield f"the target utilization is {target} (planned: {planned})"


def _load_reasons(served: Plan, plan: Plan) -> Iterator[str]:
    for name, load_per_s, planned_per_s in (
        ("peak", plan.workload.rate_per_s, served.workload.rate_per_s),
        ("mean", plan.mean_rate_per_s, served.mean_rate_per_s),
    ):
        if (shown := significant(load_per_s)) != (expected := significant(planned_per_s)):
            yield f"the {name} load is {shown} queries/s (planned: {expected})"


# --- Measurements ---


def _measured_notes(plan: Plan, timings: Sequence[ObservedTiming]) -> Iterator[Note]:
    """Say which of the plan's timings the service has measured, which are extrapolated, and which remain estimates."""
    by_device = {(timing.member, timing.accelerator): timing for timing in timings}
    measured = []
    unmeasured = []
    for placement in plan.placements:
        name = f"{placement.label} on {placement.node_type}"
        timing = by_device.get((placement.member, plan.device(placement).accelerator))
        if placement.api is not None:
            name = placement.member
            timing = by_device.get((name, HOSTED))

        if timing is not None and timing.is_inherited:
            ratio = significant(timing.ratios[-1], 2)
            unmeasured.append(
                f"{name} (planned at {ratio}x its estimate, as measured before the model or data changed)"
            )
        elif timing is not None and timing.is_trial:
            measured.append(f"{name} (in a trial, with {describe_range(timing)})")
        elif timing is not None:
            beyond = f", extrapolated to {placement.batch_size}" if placement.batch_size > timing.batch_range[1] else ""
            beyond = beyond if shows_throughput(timing, placement.batch_size) else "; larger ones are estimates"
            measured.append(f"{name} ({describe_range(timing)}, ±{timing.error:.0%}{beyond})")
        elif placement.api is None:
            unmeasured.append(name)

    baseline = plan.baseline
    curves = {curve.deployment for curve in plan.batch_curves if curve.is_baseline}
    like_baseline = [(p.member, plan.device(p).accelerator) for p in plan.all_placements if p.deployment in curves]
    like_baseline += [] if baseline is None else [(baseline.member, HOSTED)]
    if baseline is not None and by_device.keys().isdisjoint(like_baseline):
        unmeasured.append(f"{baseline.in_words} on {baseline.node_type}")

    if timings:
        others = "; ".join([*unmeasured, "other instance types"])
        yield Note(
            "measured_timings",
            f"Measured by the service: {'; '.join(measured) or 'none of this plan'}. Not measured: {others}.",
        )


def _awaited_batches(plan: Plan, timings: Sequence[ObservedTiming]) -> Iterator[Note]:
    """Name the deployments whose speed-up in small batches may not hold for full ones."""
    by_device = {(timing.member, timing.accelerator): timing for timing in timings if not timing.has_full_batches}
    for placement in plan.placements:
        timing = by_device.get((placement.member, plan.device(placement).accelerator))
        if timing is not None and timing.ratios[-1] > (1 + TOLERANCE) * timing.ratios[0]:
            yield Note(
                "awaiting_evidence",
                f"{placement.label} on {placement.node_type} was fast in {describe_range(timing)}. The plan waits for "
                f"larger batches before it counts on that. To send the planned load: {Command('bench')}",
            )


def _contradictions(stages: Stages, plan: Plan, request: PlanRequest) -> Iterator[Note]:
    """Warn about written timings that the service contradicts, with the price of the plan for the measured ones."""
    observed = stages.timings.observed_timings()
    profiles = stages.timings.uncorrected_profiles()

    contradicted = []
    for timing in observed:
        profile = profiles.find(timing.member, timing.accelerator)
        if profile is not None and is_written(profile):
            factor = float(slowdown_at(timing, profile, timing.batch_range[1]))
            if is_deviation(factor, 0.0):
                device = "" if timing.accelerator == HOSTED else f" on {timing.accelerator}"
                contradicted.append(f"{timing.member}{device} takes {significant(factor, 2)}x that time")
    if not contradicted:
        return

    corrected = corrected_profiles(profiles, observed)
    prices = stages.pricing.deployments.at_speeds(request.prices, lambda: corrected)
    measured = replace(request.for_price_only(), profiles=corrected, prices=prices, progress=None)
    try:
        usd = stored_advice(stages.plans.project, "measured", float, measured, lambda: monthly(schedule(measured)).usd)
        outcome = f"a plan costs {dollars(usd)} a month instead of {dollars(monthly(plan).usd)}"
    except Infeasible:
        outcome = "no plan meets the requirements"
    yield Note(
        "timing_contradicted",
        f"The plan obeys `timings`, but the service measured that {', and '.join(contradicted)}. With the measured "
        f"times, {outcome}. To use them, remove those entries from `timings`, and run {Command('check')}.",
    )


def trial_notes(plans: Plans, plan: Plan, request: PlanRequest) -> Iterator[Note]:
    """Quote the trial of a new or promising type. Before any measurement, every type would look promising."""
    if request.is_hypothetical or plan.observations is None or not plan.observations.timings:
        return

    estimates = plans.timings.uncorrected_profiles()
    running = last_served(plans.project.cache)
    if running is not None and not is_stand_in(running) and (name := untried_type(plan, running, estimates)):
        risk = f"The new plan moves a model to {name}, where it has not been measured and may miss the SLO."
        remedy = f"Add such a node, and run: {Command('plan', '--measure', 'ADDRESS')}"
        if can_be_tried(plan.offer(name), running):
            remedy = _quote(plan.offer(name))
        yield Note("promising_gpu", f"{risk} {remedy}")
        return

    search = partial(promising_type, plan, request, estimates)
    found = stored_advice(plans.project, "promising-type", PromisingType | None, request, search, plan, estimates)
    if found is None:
        return

    offer = request.prices.offer(found.node_type)
    yield Note(
        "promising_gpu",
        f"{offer.accelerator} has not been measured. At {FAST_END:g}x its estimated time, it could save "
        f"{found.saving:.0%}. {_quote(offer)}",
    )


def _quote(offer: Offer) -> str:
    command = Command("plan", "--measure", "ADDRESS", "--trial", offer.node_type)
    return f"A trial rents {describe_rent(offer)}: {command}"
