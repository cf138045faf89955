"""Dollars per month, compared with the alternative: the first figure that users see, in the same words everywhere.

    monthly(plan).sentence        '$130 a month saved (40%): $195 instead of $325 for large alone.'

The cost includes busy and idle nodes, the fees of hosted models, and misclassifications if they have a price. The
alternative is the baseline: the user's own model under the same requirements (`Plan.baseline`).
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import ClassVar

from coe.cost.formatting import shadow_mode
from coe.cost.model import HOURS_PER_MONTH, SECONDS_PER_HOUR, monthly_mistakes_usd, monthly_usd, saved_share
from coe.cost.node_room import model_vcpus
from coe.cost.paid_capacity import IDLE_UNIT, idle_usd_per_hour
from coe.cost.replay import replay_rent
from coe.errors import Command
from coe.io.storage.migrations.plans import unrecorded_fees_usd_per_hour
from coe.types import Baseline, FrozenModel, Plan, PlannedNodes, PredictedCost
from coe.types.base import ExtendedModel
from coe.types.loads import LoadCurve, Month, MonthCost, RentSteps
from coe.types.plan_parts import alone_in_words
from coe.types.provenance import timing_estimates

CASCADE = "the cascade"
EXPLICIT_CASCADE = "cascade in coe.yaml"
"""The key in `Plan.inputs` that is present if the user has written the cascade."""
SAME = 0.005
"""Relative difference below which two prices are called the same."""


class Monthly(ExtendedModel):
    """The cost of a month. `single` is the model that would do the work alone, None where none keeps the promises."""

    added: ClassVar[tuple[str, ...]] = (
        "is_single_uncertified",
        "single_engine",
        "is_prescribed",
        "infeasible_model",
        "is_only_single_autoscaled",
        "unserved",
        "is_shadow",
        "is_for_accuracy",
        "live_share",
    )
    usd: float
    single_usd: float | None = None
    single: str | None = None
    is_single: bool = False
    """True where the plan itself is that one model."""
    is_single_uncertified: bool = False
    """True where the single model was accurate enough on the sample, but has no certificate."""
    single_engine: str = ""
    """The engine that the single model is priced in, if coe would serve it in a faster one."""
    is_only_single_autoscaled: bool = False
    """True if the load varies and the plan's fleet is fixed. The single model is priced with autoscaling regardless."""
    unserved: float = 0.0
    """The share of the requests that the plan has no capacity for, if that alone misses the SLO; otherwise 0."""
    is_shadow: bool = False
    """True in shadow mode, which is not meant to save anything."""
    live_share: float = 0.0
    """In shadow mode, the share of the queries that get the cascade's answer."""
    is_for_accuracy: bool = False
    """True if the plan pays for accuracy, through a required gain or a budget. A higher cost is then intended."""
    is_prescribed: bool = False
    """True if the plan is one model because `coe.yaml` says so, and not as the result of a search."""
    infeasible_model: str = ""
    """The reference model, if no model of the user's meets the requirements alone, but one that coe has built does."""
    what: str = CASCADE
    """The subject of `usd`: the cascade, or the name of another model that it consists of."""
    mistakes_usd: float | None = None
    single_mistakes_usd: float | None = None
    """The parts of `usd` and `single_usd` for misclassifications, at the certificate's rates; None without prices."""
    basis: str = ""
    """The basis of the dollars, where it is less than measurements and a bill: one sentence."""

    @property
    def single_in_words(self) -> str:
        """``large alone``, or ``small alone (uncertified)``."""
        alone = alone_in_words(str(self.single), self.is_single_uncertified, self.single_engine)
        return f"{alone} with autoscaling" if self.is_only_single_autoscaled else alone

    @property
    def saved_usd(self) -> float | None:
        """Dollars per month saved; negative where the single model is cheaper."""
        return None if self.single_usd is None else self.single_usd - self.usd

    @property
    def saved(self) -> float | None:
        """`saved_usd` as a share of the single model's cost."""
        return saved_share(self.usd, self.single_usd)

    @property
    def is_same(self) -> bool:
        """True where both cost the same, but for a trifle beside the single model's machines."""
        machines_usd = (self.single_usd or 0.0) - (self.single_mistakes_usd or 0.0)
        return self.saved_usd is not None and abs(self.saved_usd) <= SAME * machines_usd

    @property
    def mistakes(self) -> str:
        """The price of mistakes in words; empty where they have none."""
        if self.mistakes_usd is None:
            return ""
        alone = self.single is not None and self.single_mistakes_usd is not None and not self.is_single
        theirs = f" ({self.single}: {dollars(self.single_mistakes_usd or 0.0)})" if alone else ""
        ours = dollars(self.mistakes_usd)
        return f"This includes {ours} for misclassifications{theirs}, at the error rates on your data."

    @property
    def title(self) -> str:
        """The title of a card with the amount of `saved_usd`, which is shown without its sign."""
        if self.saved_usd is None or self.is_single:
            return "a month"
        if self.saved_usd < 0:
            return "more a month" if self.is_for_accuracy else "lost a month"
        return "saved a month"

    @property
    def sentence(self) -> str:
        """The verdict, with the price of mistakes where they have one."""
        overload = f"But {self.unserved:.0%} of the requests would exceed its capacity." if self.unserved else ""
        return " ".join(filter(None, [self._costs, overload, self.mistakes]))

    @property
    def _costs(self) -> str:
        about = "about " if self.basis else ""
        costs = f"{about}{dollars(self.usd)} a month"
        if self.is_shadow:
            against = (
                "" if self.single_usd is None else f", against {dollars(self.single_usd)} for {self.single_in_words}"
            )
            return f"{_capital(shadow_mode(self.live_share))}: {costs}{against}."
        if self.is_single and self.is_prescribed:
            return f"One model, as coe.yaml specifies: {self.single} alone costs {costs}."
        if self.is_single and self.is_for_accuracy:
            return f"One model: {self.single} alone costs {costs}."
        if self.is_single:
            return f"One model is enough: {self.single} alone costs {costs}."
        if self.single_usd is None and self.infeasible_model:
            reason = f"{self.infeasible_model} alone cannot meet the requirements on these instance types."
            return f"{_capital(costs)}. {reason}"
        if self.single_usd is None or self.saved is None:
            return f"{_capital(costs)}. No single model meets the requirements on these instance types."
        alone = f"{dollars(self.single_usd)} for {self.single_in_words}"
        if self.is_same and self.is_for_accuracy:
            return f"No extra cost: {self.what} costs {costs}, as does {self.single_in_words}."
        if self.saved < 0 and self.is_for_accuracy:
            extra = f"{about}{dollars(self.usd - self.single_usd)} a month more ({-self.saved:.0%}) for accuracy"
            return f"{_capital(extra)}: {dollars(self.usd)} instead of {alone}."
        if self.is_same:
            return f"Nothing saved: {self.what} costs {costs}, as does {self.single_in_words}."
        if self.saved < 0:
            more = self.usd / self.single_usd - 1
            return f"One model is cheaper: {alone}, {dollars(self.usd)} a month for {self.what} ({more:.0%} more)."
        saved = f"{about}{dollars(self.single_usd - self.usd)} a month saved ({self.saved:.0%})"
        ours = dollars(self.usd) + ("" if self.what == CASCADE else f" for {self.what} alone")
        return f"{_capital(saved)}: {ours} instead of {alone}."


def monthly(plan: Plan, usd_per_hour: float | None = None, rate_per_s: float | None = None) -> Monthly:
    """Compute a plan's monthly cost and its savings over the baseline.

    Args:
        plan: The plan.
        usd_per_hour: The observed hourly cost. Defaults to the planned cost, averaged over the project's load.
        rate_per_s: The observed load, in queries/s. Defaults to the mean of the project's load.

    Returns:
        A `Monthly` with the plan's cost (`usd`), the baseline (`single`, `single_usd`), the savings (`saved`,
            `saved_usd`) and a summary (`sentence`).

    >>> coe.monthly(coe.open(".").plan()).single
    'large'
    """
    if usd_per_hour is not None:
        plan = without_idle_nodes(plan)
    return monthly_against(plan, single_usd_per_hour_at(plan, rate_per_s), usd_per_hour, rate_per_s)


def monthly_invoice_usd(plan: Plan) -> float:
    """Return `Monthly.usd` with the disks and addresses of the plan's nodes. This is what the scheduler minimizes."""
    if plan.month is None:
        return monthly(plan).usd + HOURS_PER_MONTH * plan.charges_usd(plan.node_counts)
    return monthly(plan).usd + plan.charges_usd(plan.month.served.node_hours)


def monthly_against(
    plan: Plan, single_usd_per_hour: float | None, usd_per_hour: float | None, rate_per_s: float | None
) -> Monthly:
    """Return `monthly` for a baseline whose hourly rent and fees are given."""
    single = plan.baseline
    mean_per_s = plan.mean_rate_per_s if rate_per_s is None else rate_per_s
    mean_usd_per_hour = _mean_usd_per_hour(plan) if usd_per_hour is None else usd_per_hour
    single_mistakes_usd = None if single is None else single.mistakes_usd
    is_fixed = plan.month is not None and not plan.month.is_autoscaled

    single_usd = None
    if single_usd_per_hour is not None:
        single_usd = monthly_usd(single_usd_per_hour, mean_per_s, single_mistakes_usd)

    month = Monthly(
        usd=monthly_usd(mean_usd_per_hour, mean_per_s, plan.stats.mistakes_usd),
        single_usd=single_usd,
        mistakes_usd=monthly_mistakes_usd(mean_per_s, plan.stats.mistakes_usd),
        single_mistakes_usd=monthly_mistakes_usd(mean_per_s, single_mistakes_usd),
        single=None if single is None else single.member,
        infeasible_model=plan.workload.reference if single is None and plan.cheapest_single is not None else "",
        single_engine="" if single is None else single.engine,
        is_only_single_autoscaled=is_fixed and not (single and single.servers),
        unserved=_unserved(plan) if usd_per_hour is None else 0.0,
        is_shadow=plan.cascade.shadow_of is not None,
        live_share=plan.cascade.live_share,
        is_for_accuracy=plan.workload.seeks_accuracy,
        is_prescribed=len(plan.cascade.members) == 1 and EXPLICIT_CASCADE in plan.inputs,
        is_single_uncertified=single is not None and single.is_uncertified,
        what=plan.cascade.members[0] if len(plan.cascade.unmonitored.members) == 1 else CASCADE,
        basis=_basis(plan, is_planned=usd_per_hour is None and rate_per_s is None),
    )

    # The same model in a faster engine is an alternative of its own, if that lowers the cost.
    if single is None or plan.cascade.members != (single.member,):
        return month
    is_cheaper = bool(single.engine) and _mean_usd_per_hour(plan) < (single_usd_per_hour_at(plan) or 0.0)
    return month.model_copy(update={"is_single": not is_cheaper})


def _unserved(plan: Plan) -> float:
    share = 0.0 if plan.month is None else plan.month.served.above_capacity
    return share if share > 1 - plan.workload.latency_quantile else 0.0


def _mean_usd_per_hour(plan: Plan) -> float:
    return plan.cost.usd_per_hour_allocation if plan.month is None else plan.month.served.usd / HOURS_PER_MONTH


def against_cheapest_single(plan: Plan) -> Plan:
    """Return the plan with the cheapest single model as its baseline, even if coe has built or accelerated it."""
    if plan.cheapest_single is None:
        return plan
    return against_single(plan, plan.cheapest_single)


def against_single(plan: Plan, single: Baseline) -> Plan:
    """Return the plan with another of its single models as its baseline: `cheapest_single` or `unproven`."""
    month = plan.month
    if month is not None and single != plan.baseline:
        costs = {"single_fixed": None, "single_rent": (), "single_autoscaled": month.other_singles.get(single.member)}
        month = month.model_copy(update=costs)
    return plan.model_copy(update={"baseline": single, "cheapest_single": None, "saving_steps": (), "month": month})


def fees_usd_per_hour(plan: Plan) -> float:
    """Return the part of a plan's hourly cost that is paid by the call, at the planned load."""
    return sum(line.usd for line in plan.allocation_lines if line.unit == "1,000 calls")


def usd_per_hour_at(plan: Plan, rate_per_s: float) -> float:
    """The plan's dollars per hour at another load: the rent stays the same, fees follow the number of queries."""
    return plan.cost.usd_per_hour_allocation + fees_usd_per_hour(plan) * (rate_per_s / plan.workload.rate_per_s - 1)


def single_usd_per_hour_at(plan: Plan, rate_per_s: float | None = None) -> float | None:
    """Return the baseline's dollars per hour; None if there is no baseline.

    Args:
        plan: The plan. If it has a month, the baseline is autoscaled.
        rate_per_s: A constant load. The default, or the mean of the project's load, stands for that load's whole curve.
    """
    if plan.baseline is None:
        return None

    month = plan.month
    if month is not None and month.single_autoscaled is not None:
        if rate_per_s is None or math.isclose(rate_per_s, month.mean_per_s):
            return month.single_autoscaled.usd / HOURS_PER_MONTH
        return steady_usd_per_hour(month, month.single_autoscaled, month.single_rent, rate_per_s)

    extra_load = 0.0 if rate_per_s is None else rate_per_s / plan.workload.rate_per_s - 1
    return plan.baseline.cost.usd_per_hour_allocation + extra_load * single_fees_usd_per_hour(plan)


def single_fees_usd_per_hour(plan: Plan) -> float:
    """Return the part of the baseline's hourly cost that is paid by the call, at the planned load."""
    if plan.baseline is None:
        return 0.0
    return plan.baseline.fees_usd_per_hour or unrecorded_fees_usd_per_hour(plan, plan.baseline)


def steady_usd_per_hour(month: Month, forecast: MonthCost, fleets: RentSteps, rate_per_s: float) -> float:
    """Return the rent and fees of an autoscaled fleet at a constant load.

    Args:
        month: The plan's month.
        forecast: The cost of the plan or of its baseline in that month.
        fleets: The sizes of that fleet. If none are recorded, the rent is the forecast's mean.
        rate_per_s: The load.
    """
    if fleets:
        (rent,) = replay_rent(fleets, LoadCurve.constant(rate_per_s), month.scaling)
    else:
        rent = (forecast.usd - forecast.fees_usd) / HOURS_PER_MONTH
    return float(rent) + fees_usd_per_hour_at(month, forecast, rate_per_s)


def fees_usd_per_hour_at(month: Month, forecast: MonthCost, rate_per_s: float) -> float:
    """Return the hourly fees of one of a month's forecasts at another mean load."""
    return forecast.fees_usd / HOURS_PER_MONTH * rate_per_s / month.mean_per_s


def side_by_side(plan: Plan, clusters: float) -> Plan:
    """Multiply the load and the hourly dollars of a plan and its baseline by the number of clusters that run it."""
    if clusters == 1:
        return plan

    def times[N: FrozenModel](value: N, *fields: str) -> N:
        known = (name for name in fields if getattr(value, name) is not None)
        return value.model_copy(update={name: clusters * getattr(value, name) for name in known})

    hourly, single = ("usd_per_hour_usage", "usd_per_hour_allocation"), plan.baseline
    if single is not None:
        costs = {"cost": times(single.cost, *hourly), "rents": _scale_steps(single.rents, clusters, 0.0)}
        single = times(single, "fees_usd_per_hour").model_copy(update=costs)
    scaled = {
        "workload": times(plan.workload, "rate_per_s"),
        "cost": times(plan.cost, *hourly),
        "allocation_lines": tuple(times(line, "quantity", "usd") for line in plan.allocation_lines),
        "baseline": single,
        "month": scale_month(plan.month, factor=clusters),
        "saving_steps": tuple(times(step, "usd_per_hour", "variable_usd_per_hour") for step in plan.saving_steps),
        "loads": tuple(times(p, "rate_per_s", "cascade_usd_per_hour", "single_usd_per_hour") for p in plan.loads),
    }
    return plan.model_copy(update=scaled)


def without_idle_nodes(plan: Plan) -> Plan:
    """Subtract the paid nodes that a plan does not use from its cost and its baseline's, since no ledger has them."""
    idle_usd = idle_usd_per_hour(plan)
    if not idle_usd:
        return plan

    lines = tuple(line for line in plan.allocation_lines if line.unit != IDLE_UNIT)
    return with_extra_rent(plan, -idle_usd).model_copy(update={"allocation_lines": lines})


def with_extra_rent(plan: Plan, usd_per_hour: float) -> Plan:
    """Add the same rent to the costs of a plan and of its baseline. The plan's nodes and cost lines are not updated."""

    def add_to_cost(cost: PredictedCost, accuracy: float) -> PredictedCost:
        allocation_usd_per_hour = max(0.0, cost.usd_per_hour_allocation + usd_per_hour)
        return PredictedCost.of(cost.usd_per_hour_usage, allocation_usd_per_hour, plan.workload.rate_per_s, accuracy)

    def add[N: FrozenModel](value: N, *fields: str) -> N:
        known = (name for name in fields if getattr(value, name) is not None)
        return value.model_copy(update={name: getattr(value, name) + usd_per_hour for name in known})

    baseline = plan.baseline
    if baseline is not None:
        rents = _scale_steps(baseline.rents, 1.0, usd_per_hour)
        baseline = baseline.model_copy(update={"cost": add_to_cost(baseline.cost, baseline.accuracy), "rents": rents})

    changes = {
        "cost": add_to_cost(plan.cost, plan.stats.accuracy),
        "baseline": baseline,
        "month": scale_month(plan.month, extra_usd_per_hour=usd_per_hour),
        "saving_steps": tuple(add(step, "usd_per_hour") for step in plan.saving_steps),
        "loads": tuple(add(point, "cascade_usd_per_hour", "single_usd_per_hour") for point in plan.loads),
    }
    return plan.model_copy(update=changes)


def scale_month(month: Month | None, *, factor: float = 1.0, extra_usd_per_hour: float = 0.0) -> Month | None:
    """Return the monthly costs of several clusters, or of a cluster with one more node that always runs.

    Args:
        month: The costs of one cluster, or None, which is also returned.
        factor: The number of clusters.
        extra_usd_per_hour: The rent of the additional node.
    """
    if month is None:
        return None
    extra_usd = HOURS_PER_MONTH * extra_usd_per_hour

    def scale(cost: MonthCost) -> MonthCost:
        amounts = {
            "usd": factor * cost.usd + extra_usd,
            "fees_usd": factor * cost.fees_usd,
            "min_usd_per_hour": factor * cost.min_usd_per_hour + extra_usd_per_hour,
            "peak_usd_per_hour": factor * cost.peak_usd_per_hour + extra_usd_per_hour,
        }
        return cost.model_copy(update=amounts)

    changes: dict[str, object] = {name: scale(cost) for name, cost in month if isinstance(cost, MonthCost)}
    changes["other_singles"] = {name: scale(cost) for name, cost in month.other_singles.items()}
    for name, steps in (("rent", month.rent), ("single_rent", month.single_rent)):
        changes[name] = _scale_steps(steps, factor, extra_usd_per_hour)
    changes["mean_per_s"] = factor * month.mean_per_s
    if month.usd_range is not None:
        changes["usd_range"] = tuple(factor * usd + extra_usd for usd in month.usd_range)
    return month.model_copy(update=changes)


def _scale_steps(steps: RentSteps, factor: float, extra_usd_per_hour: float) -> RentSteps:
    return tuple((factor * rate_per_s, factor * usd + extra_usd_per_hour) for rate_per_s, usd in steps)


def dollars(usd: float) -> str:
    """Whole dollars from 100 on, cents below: ``$1,234``, ``$12.40``."""
    return f"${usd:,.0f}" if abs(usd) >= 99.995 else f"${usd:,.2f}"


def usd_range(plan: Plan) -> tuple[float, float] | None:
    """Return the range of the monthly cost within the error of estimated timings; None if all are measured.

    The models stay on their instance types, and the number of nodes follows the work. Latency needs no more nodes at
    the upper end, since the plan's p99 already includes the error.
    """
    factors = timing_error_factors(plan)
    if not factors:
        return None

    mistakes_usd_per_hour = SECONDS_PER_HOUR * plan.mean_rate_per_s * (plan.stats.mistakes_usd or 0.0)
    if plan.month is not None and plan.month.is_autoscaled and plan.month.usd_range is not None:
        low, high = (usd + HOURS_PER_MONTH * mistakes_usd_per_hour for usd in plan.month.usd_range)
        return low, high

    low = high = HOURS_PER_MONTH * (_mean_usd_per_hour(plan) + mistakes_usd_per_hour)
    for node in plan.nodes:
        ranges = [_node_count_range(plan, part, factors) for part in parts_of_machine(plan, node)]
        offer = plan.offer(node.node_type)
        paid = (offer.quota or 0) if offer.paid else 0
        fewest, most = (max(paid, *counts) for counts in zip(*ranges, strict=True))
        low -= HOURS_PER_MONTH * node.usd_per_hour * (max(paid, node.count) - fewest)
        high += HOURS_PER_MONTH * node.usd_per_hour * (most - max(paid, node.count))
    return low, high


def timing_error_factors(plan: Plan) -> dict[str, float]:
    """Return the factor by which the timings may be off, for each deployment whose timings are estimated."""
    estimates = timing_estimates(plan.profile_origins)
    return {name: estimate.error_factor for name, estimate in estimates.items() if estimate.error_factor is not None}


def _node_count_range(plan: Plan, node: PlannedNodes, factors: Mapping[str, float]) -> tuple[int, int]:
    """Return the fewest and the most nodes of a type that the plan may need.

    Args:
        plan: The plan.
        node: The planned nodes of that type.
        factors: The error factor of each deployment whose timings are estimated.
    """
    offer = plan.offer(node.node_type)
    placements = [p for p in plan.placements if p.node_type == node.node_type and p.api is None]
    if not any(p.deployment in factors for p in placements):
        is_unused_part = offer.part_of is not None and not placements
        return 1 if is_unused_part else node.count, node.count

    routers = plan.router.replicas if plan.router.node_type == node.node_type else 0
    dedicated = 0 if plan.router.shares_node else routers

    # The work is measured in nodes, separately for the devices and for the vCPUs beside GPUs. Shared routers add to it.
    shared_routers = routers - dedicated
    capacity = {False: offer.devices_per_node, True: model_vcpus(offer)}
    low = {False: shared_routers * plan.router.node_share(offer)}
    if any(placement.on_vcpus for placement in placements):
        low[True] = shared_routers * (plan.router.vcpus or 0.0) / capacity[True]
    high = dict(low)

    for placement in placements:
        factor = factors.get(placement.deployment)
        reserved = placement.replicas * placement.share / capacity[placement.on_vcpus]
        needed = reserved * min(1.0, placement.utilisation / plan.workload.target_utilisation)
        low[placement.on_vcpus] += reserved if factor is None else needed / factor
        high[placement.on_vcpus] += max(reserved, needed * (factor or 1.0))

    least = max(low.values())
    most = max(high.values())
    spare = int(plan.workload.survive_node_loss)
    fewest_nodes = max(min(routers, plan.router.nodes), dedicated + max(1, math.ceil(least)) + spare)
    most_nodes = dedicated + math.ceil(most - 1e-9)
    return min(node.count, fewest_nodes), max(node.count, most_nodes)


def parts_of_machine(plan: Plan, node: PlannedNodes) -> list[PlannedNodes]:
    """Return the planned nodes that are paid for together with `node`: all parts of its machine, or only itself."""
    machine = plan.offer(node.node_type).part_of
    if machine is None:
        return [node]
    return [other for other in plan.nodes if plan.offer(other.node_type).part_of == machine]


def _basis(plan: Plan, *, is_planned: bool) -> str:
    """is_planned: the dollars are the plan's, and not those of a bill."""
    if any(offer.market == "simulated" for offer in plan.offers):
        return "The nodes are simulated, so the costs are only illustrative."
    estimates = timing_estimates(plan.profile_origins).values()
    if not estimates:
        return ""
    is_given = all(estimate.is_from_user for estimate in estimates)
    if is_planned and (ends := usd_range(plan)) is not None:
        low, high = map(dollars, ends)
        start = "Estimated from the timings in coe.yaml" if is_given else "Estimated timings"
        measure = Command("plan", "--measure", "ADDRESS")
        if low == high:
            return f"{start}; the cost stays at {low} within their margin of error. To measure them: {measure}"
        return f"{start}: {low} to {high} a month. To narrow the range: {measure}"
    if is_given:
        return "Estimated from the timings in coe.yaml."
    return "Estimated: the models were timed on this machine, not on the planned instance types."


def _capital(text: str) -> str:
    return text[:1].upper() + text[1:]
