"""A plan's month under a varying load, as `coe check` and `coe plan` print it."""

from __future__ import annotations

from collections.abc import Iterator

from coe.cost.formatting import align_columns, duration
from coe.cost.money import SAME, dollars, monthly
from coe.router.scaling import replica_bounds
from coe.types import Plan
from coe.types.base import significant
from coe.types.loads import TYPICAL_PEAK_TO_MEAN, Headroom, Month, MonthCost, rate_text
from coe.types.notes import Note

ENABLE = "`service: {scaling: true}`"


def month_lines(plan: Plan) -> list[str]:
    """Return the load, the cost with and without autoscaling, and the advice. Empty if the plan has no month."""
    month = plan.month
    if month is None:
        return []

    if month.load_kind == "constant":
        return [f"Load: {month.load}, so autoscaling releases no nodes. Describe it with {_mean_and_peak(plan)}."]
    return [f"Load: {month.load}.", *_cost_table(plan, month), *_autoscaling_lines(plan, month)]


def constant_load_note(plan: Plan, varying: Plan | None) -> str:
    """Label a constant load as an assumption, and say what autoscaling would save if it is really the peak.

    Args:
        plan: A plan for a constant load on a fixed fleet.
        varying: The same plan with the month of a daily cycle, or None if its fleet cannot shrink.
    """
    label = f"Load: assumed constant at {rate_text(plan.workload.rate_per_s)}."
    if varying is None or varying.month is None:
        return label

    month = varying.month
    cost = monthly(varying)
    autoscaled_usd = month.autoscaled.usd + (cost.mistakes_usd or 0.0)
    saved_usd = month.fixed.usd - month.autoscaled.usd

    sentences = []
    if saved_usd > SAME * month.fixed.usd:
        sentences.append(f"autoscaling would save {dollars(saved_usd)} and cost {dollars(autoscaled_usd)} a month")
    if cost.single_usd is not None and not cost.is_single and varying.baseline is not None:
        verdict = ", less than this fixed fleet" if cost.single_usd < (1 - SAME) * cost.usd else ""
        if sentences or verdict:
            sentences.append(f"{varying.baseline.in_words}, autoscaled, would cost {dollars(cost.single_usd)}{verdict}")
    if not sentences:
        return label

    return (
        f"{label} If that is the peak and the mean is {rate_text(month.mean_per_s)}, {'; '.join(sentences)}. "
        f"Write {_mean_and_peak(plan)}, and {ENABLE}."
    )


def autoscaling_advice(plan: Plan, varying: Plan | None) -> tuple[str, float] | None:
    """Return how to turn on autoscaling and its monthly saving, or None if it is on or would save nothing.

    The arguments are those of `constant_load_note`. If the daily cycle is only assumed, the saving counts as 0.
    """
    month = (varying or plan).month
    if month is None or month.is_autoscaled:
        return None

    saved_usd = month.fixed.usd - month.autoscaled.usd
    if saved_usd <= SAME * month.fixed.usd:
        return None
    if varying is None:
        return f"Autoscaling would save {dollars(saved_usd)} a month: write {ENABLE}.", saved_usd

    saving = f"If the load is a daily peak, autoscaling would save about {dollars(saved_usd)} a month"
    return f"{saving}: write {_mean_and_peak(plan)}, and {ENABLE}.", 0.0


def unpriced_autoscaling_advice(plan: Plan) -> str:
    """Return how to turn on autoscaling for a constant load that may really be the peak of a daily cycle."""
    return f"If the load is a daily peak, autoscaling may release nodes: write {_mean_and_peak(plan)}, and {ENABLE}."


def load_warnings(plan: Plan, varying: Plan | None) -> Iterator[Note]:
    """Yield the ways in which the load endangers the SLO or the saving. See `constant_load_note` for the arguments."""
    if varying is not None and varying.baseline is not None:
        cost = monthly(varying)
        if cost.single_usd is not None and not cost.is_single and cost.single_usd < (1 - SAME) * cost.usd:
            yield Note(
                "autoscaled_baseline_cheaper",
                f"If the load is a daily peak, {varying.baseline.in_words}, autoscaled, would cost about "
                f"{dollars(cost.single_usd)}, less than this fixed fleet. Write {_mean_and_peak(plan)}, "
                f"and {ENABLE}.",
            )

    month = plan.month
    if month is None or not month.is_autoscaled:
        return

    headroom = month.headroom
    allowed_late = 1 - plan.workload.latency_quantile
    if month.load_kind == "constant":
        yield Note(
            "autoscaling_constant_load",
            f"With a constant load, autoscaling releases no nodes. Describe it with {_mean_and_peak(plan)}.",
        )
    elif cut := _cut_deployments(plan, month):
        yield Note("max_replicas_overloaded", _ceiling_text(cut))
    elif headroom is not None and (not headroom.is_met or headroom.late > allowed_late or headroom.advised):
        yield Note("low_headroom", _headroom_text(headroom, plan.workload.latency_quantile))
    elif month.autoscaled.above_capacity > allowed_late:
        yield Note(
            "load_above_capacity",
            f"{_percent(month.autoscaled.above_capacity)} of the requests arrive above capacity: lower "
            "`target_utilization` or raise `min_replicas` in `service.scaling`.",
        )


def month_as_dict(plan: Plan) -> dict[str, object] | None:
    """Return a plan's month as JSON-compatible values, without the series of its plot."""
    return None if plan.month is None else plan.month.model_dump(mode="json", exclude={"series"})


def _mean_and_peak(plan: Plan) -> str:
    peak_per_s = plan.workload.rate_per_s
    mean = significant(peak_per_s / TYPICAL_PEAK_TO_MEAN).replace(",", "")
    peak = significant(peak_per_s, 6).replace(",", "")
    return f"`load: {{mean: {mean}/s, peak: {peak}/s}}` or `load: traffic.csv`"


def _cost_table(plan: Plan, month: Month) -> list[str]:
    """Return a table of the four monthly costs, which include misclassifications as the first line does."""
    cost = monthly(plan)

    def row(name: str, costs: tuple[MonthCost, MonthCost], mistakes_usd: float | None) -> tuple[str, ...]:
        amounts = (dollars(entry.usd + (mistakes_usd or 0.0)) for entry in costs)
        return name, *amounts, _percent(costs[0].above_capacity)

    rows: list[tuple[str, ...]] = [
        ("a month", "autoscaled", "fixed fleet", "above capacity"),
        row("this plan", (month.autoscaled, month.fixed), cost.mistakes_usd),
    ]
    if plan.baseline is not None and month.single_autoscaled is not None and month.single_fixed is not None:
        single_row = row(
            plan.baseline.in_words, (month.single_autoscaled, month.single_fixed), cost.single_mistakes_usd
        )
        if single_row[1:] != rows[1][1:] or not cost.is_single:
            rows.append(single_row)

    return align_columns(rows, "lrrr")


def _autoscaling_lines(plan: Plan, month: Month) -> Iterator[str]:
    autoscaled = month.autoscaled
    saved_usd = month.fixed.usd - autoscaled.usd

    if not month.is_autoscaled:
        if saved_usd <= SAME * month.fixed.usd:
            yield "The fleet is fixed for the peak. Autoscaling would save nothing on these nodes."
            return
        yield f"The fleet is fixed for the peak. Autoscaling would save {dollars(saved_usd)} a month: write {ENABLE}."

    overload = "The load never exceeds their capacity."
    if autoscaled.above_capacity:
        overload = f"The load exceeds their capacity for {duration(60 * autoscaled.overload_minutes)} a month."
    yield (
        f"Autoscaled: {node_ranges(autoscaled)}, at a target utilization of {autoscaled.target_utilization:.0%}. "
        f"Starting nodes cost {dollars(autoscaled.startup_usd)}, and empty ones {dollars(autoscaled.idle_usd)}. "
        f"{overload}"
    )

    floors = [f"{p.min_replicas} x {p.deployment}" for p in plan.placements if p.min_replicas > 1]
    if month.is_autoscaled and floors:
        yield f"To meet the latency SLO at the lowest cost, it keeps at least {', '.join(floors)}."

    if month.is_autoscaled and (cut := _cut_deployments(plan, month)):
        yield _ceiling_text(cut)
    elif month.headroom is not None:
        yield _headroom_text(month.headroom, plan.workload.latency_quantile)
    elif month.scaling.policy == "ongoing":
        yield "These estimates are for the policy `reach`. With `ongoing`, the service may keep other numbers of nodes."
    elif month.load_kind == "trace" and month.scaling.target_utilization is None:
        yield "The target is the default. Choosing one takes a trace of 2 hours and 24 bins, and no hosted models."

    if (commitment := month.commitment) is not None:
        nodes = ", ".join(f"{count} x {node_type}" for node_type, count in commitment.nodes.items())
        is_minimum = commitment.rate_per_s < 0.01 * month.mean_per_s
        base = "The smallest fleet" if is_minimum else f"A base load of {rate_text(commitment.rate_per_s)}"
        yield (
            f"{base} ({nodes}) is worth a commitment: at an assumed "
            f"discount of {commitment.discount:.0%}, it saves another {dollars(commitment.saved_usd)} a month."
        )


def _ceiling_text(cut: list[str]) -> str:
    return f"`max_replicas` is too low for the peak, which needs {', '.join(cut)}."


def _cut_deployments(plan: Plan, month: Month) -> list[str]:
    """Return the planned replicas, such as ``9 x large``, of the deployments that the ceiling overloads at the peak."""
    cut = []
    for placement in plan.placements:
        busy_replicas = placement.utilisation * placement.replicas
        if replica_bounds(plan, placement, month.scaling).maximum < busy_replicas:
            cut.append(f"{placement.replicas} x {placement.label}")
    return cut


def node_ranges(cost: MonthCost) -> str:
    """List the fewest and the most nodes of each type, such as ``2 to 9 x g6.xlarge``."""
    entries = []
    for node_type, (fewest, most) in cost.nodes.items():
        count = str(most) if fewest == most else f"{fewest} to {most}"
        entries.append(f"{count} x {node_type}")
    return ", ".join(entries)


def _headroom_text(headroom: Headroom, latency_quantile: float) -> str:
    result = (
        f"On the second half, {_percent(headroom.late)} of the requests miss the latency SLO (it allows "
        f"{100 * (1 - latency_quantile):.3g}%), and {_percent(headroom.above_capacity)} arrive above capacity."
    )
    keep_more = "raise `min_replicas` or `peak_window_s` in `service.scaling`"
    if not headroom.is_met:
        return f"No target utilization meets the SLO, as the load rises faster than nodes start: {keep_more}. {result}"

    text = f"The target was chosen on the first half of the trace. {result}"
    if headroom.first_choice_late is not None:
        late = _percent(headroom.first_choice_late)
        text = f"The first half's target was lowered, because {late} of the second half were late. {result}"
    verdict = "That MISSES the SLO" if headroom.late > 1 - latency_quantile else "To shed fewer"
    if headroom.advised is not None:
        return f"{text} {verdict}: write `service: {{scaling: {{target_utilization: {headroom.advised:g}}}}}`."
    if headroom.late > 1 - latency_quantile:
        return f"{text} {verdict}, and a lower target does not help: {keep_more}."
    return text


def _percent(share: float) -> str:
    if share == 0:
        return "0%"
    return "<0.001%" if share < 1e-5 else f"{significant(100 * share, 2)}%"
