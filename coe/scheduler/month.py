"""Plans for a month of varying load: the placement and target utilization with the lowest autoscaled cost.

A plan always serves the peak. But the placement that is cheapest at the peak may use large nodes that are mostly idle
at night. So the placements that are cheapest at lower loads are also sized for the peak, and a replay of the month
decides among them. The fixed fleet is always one of the options, so autoscaling never costs more.
The baseline is treated in the same way, and every placement comes from `cheapest_fleet`.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import NamedTuple

import numpy as np

from coe.cost.fees import hosted_model_names
from coe.cost.model import HOURS_PER_MONTH, SECONDS_PER_HOUR, node_lines
from coe.errors import Infeasible
from coe.planner.branch_and_bound import USD_TOLERANCE
from coe.planner.candidates import PlacedCandidate
from coe.planner.packing import planned_gpus
from coe.planner.pins import Pin, Pins
from coe.planner.plan_builder import build_plan
from coe.planner.problem import can_run
from coe.report.money import SAME, dollars, timing_error_factors
from coe.router.scaling import node_bounds, paid_nodes, replica_bounds
from coe.scheduler.acceptance import Judge
from coe.scheduler.fleet import cheapest_fleet
from coe.scheduler.floors import can_choose_floor, with_floor_for_load, with_full_floor, with_simulated_floor
from coe.scheduler.headroom import can_choose_headroom, choose_headroom, evaluate_headroom
from coe.scheduler.request import PlanRequest, single_model_cascade
from coe.simulator.month import Replay, price_month, rent_steps, replay_load, resize_for_peak
from coe.types import Baseline, Cascade, FloatArray, Plan, RouterPlacement, Scaling
from coe.types.loads import TYPICAL_PEAK_TO_MEAN, Headroom, LoadCurve, Month, MonthSeries

MAX_PLOT_STEPS = 336
_CENT = 0.01
_MIN_PROBE = 0.01
"""The lowest load at which placements are compared, relative to the peak."""
_SIMULATED_TARGETS = (0.6, 0.5, 0.4)
"""The target utilizations to try for layouts beyond the latency bound, highest first."""


class _Layout(NamedTuple):
    """A cascade with its hardware, but without replica counts."""

    cascade: Cascade
    pins: Pins
    router_node_type: str | None


@dataclass(frozen=True)
class _Option:
    """A plan for the peak, with its autoscaled month."""

    plan: Plan
    layout: _Layout
    replay: Replay
    headroom: Headroom | None = None

    @property
    def shortage(self) -> float:
        """The factor by which the plan needs more replicas than `max_replicas` allows; 1 if it does not."""
        scaling = self.replay.scaling
        return max(1.0, *(p.replicas / replica_bounds(self.plan, p, scaling).maximum for p in self.plan.placements))

    @property
    def usd(self) -> float:
        """The monthly cost, including that of misclassifications."""
        queries_per_hour = SECONDS_PER_HOUR * float(self.replay.rate_per_s.mean())
        mistakes_usd_per_hour = queries_per_hour * (self.plan.stats.mistakes_usd or 0.0)
        return HOURS_PER_MONTH * (float(self.replay.usd_per_hour.mean()) + mistakes_usd_per_hour)

    def beats(self, other: _Option) -> bool:
        """Return whether this option is clearly cheaper than another, without a greater shortage."""
        return self.shortage <= other.shortage and (1 + SAME) * self.usd < other.usd


def with_month(peak_plan: Plan, request: PlanRequest) -> Plan:
    """Return the plan to serve under a request's load, with the monthly costs in `Plan.month`.

    Args:
        peak_plan: The cheapest plan for a constant load at the peak. It is the one to serve without autoscaling.
        request: The request that it was made from. For a fixed fleet, the autoscaled costs use the default settings.
    """
    scaling = request.scaling
    if request.load is None and scaling is None:
        return peak_plan

    load = request.load or LoadCurve.constant(request.workload.rate_per_s)
    search = _Search(replace(request, progress=None, remaining=None), load, scaling or Scaling())
    best = _single_model_if_cheaper(search, search.best_option(peak_plan))

    single_plan, single = _price_single(search, peak_plan.baseline, peak_plan, best)
    other_singles = {}
    for other in (peak_plan.cheapest_single, peak_plan.unproven):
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
        single_fixed=None if single_plan is None else price_month(single_plan, load, None),
        single_autoscaled=None if single is None else single.replay.cost(),
        other_singles=other_singles,
        usd_range=search.usd_range(best.plan),
        headroom=best.headroom,
        single_headroom=None if single is None else single.headroom,
        scaling=Scaling(**dict(search.scaling)),  # not the subclass of coe.yaml, so that a stored plan is equal
        rent=rent_steps(best.plan, search.scaling),
        single_rent=() if single is None else rent_steps(single.plan, single.replay.scaling or search.scaling),
        commitment=best.replay.commitment(),
        series=None if load.kind == "constant" else _series(best.replay, None if single is None else single.replay),
    )
    plan = peak_plan if scaling is None else _with_explanations(best, peak_plan, search.priced)
    return plan.model_copy(update={"month": month})


def has_nodes_to_release(plan: Plan) -> bool:
    """Return whether autoscaling could release a rented node of a plan or of its baseline."""
    bounds = node_bounds(plan, Scaling())
    rented = [bounds[node.node_type] for node in plan.nodes if node.market in ("on_demand", "spot")]
    has_larger_baseline = bool(rented) and plan.baseline is not None and plan.baseline.nodes > 1
    return has_larger_baseline or any(nodes.minimum < nodes.maximum for nodes in rented)


def with_daily_cycle(plan: Plan, request: PlanRequest) -> Plan:
    """Return a fixed plan with the month that it would have if its constant load were the peak of a daily cycle."""
    peak_per_s = plan.workload.rate_per_s
    load = LoadCurve.daily(float(f"{peak_per_s / TYPICAL_PEAK_TO_MEAN:.3g}"), peak_per_s)

    # The plan may have an audit tier, or an instance type that was added for its routers.
    cascades = (plan.cascade,) if plan.cascade.has_audit_tier else request.cascades
    offers = {offer.node_type: offer for offer in (*request.prices.offers, *plan.offers)}
    prices = request.prices.model_copy(update={"offers": tuple(offers.values())})
    return with_month(plan, replace(request, cascades=cascades, prices=prices, load=load, max_types=1))


def _single_model_if_cheaper(search: _Search, best: _Option) -> _Option:
    """Return a certified single model if its month costs no more than the best cascade's, since it is simpler."""
    request = search.request.for_cascades(
        *(cascade for cascade in search.request.cascades if len(cascade.members) == 1)
    )
    if len(best.plan.cascade.members) == 1 or request.pins or search.load.kind == "constant":
        return best

    # The month costs at least the busy time at the mean load, which usually rules the single models out.
    peak_plan = cheapest_plan(request)
    if peak_plan is None or price_month(peak_plan, search.load, None).busy_usd > (1 + SAME) * best.usd:
        return best

    single = replace(search, request=request).best_option(peak_plan)
    return single if single.shortage == 1 and single.usd <= (1 + SAME) * best.usd else best


def _price_single(
    search: _Search, baseline: Baseline | None, peak_plan: Plan, best: _Option
) -> tuple[Plan | None, _Option | None]:
    """Return a single model's cheapest fixed plan and its best autoscaled option, or None for both if it has none."""
    if baseline is None:
        return None, None

    # The user's placement and ceilings are meant for the plan, and would only handicap the baseline.
    request = search.request.for_single_models(baseline.member)
    if baseline.engine:
        request = request.as_run_today()
    unlimited = search.scaling.model_copy(update={"max_replicas": None})

    tiers = single_model_cascade(baseline.member).tiers
    is_placed_alike = not search.request.pins and not baseline.engine
    fixed = peak_plan if is_placed_alike and peak_plan.cascade.tiers == tiers else cheapest_plan(request)
    if fixed is None:
        return None, None

    if is_placed_alike and best.plan.cascade.tiers == tiers and best.shortage == 1:
        return fixed, best
    return fixed, _Search(request, search.load, unlimited).best_option(fixed)


@dataclass(frozen=True)
class _Search:
    """The search for one side of the comparison: the certified cascades, or the baseline.

    Attributes:
        priced: The options that have been replayed.
    """

    request: PlanRequest
    load: LoadCurve
    scaling: Scaling
    priced: list[_Option] = field(default_factory=list)

    def best_option(self, peak_plan: Plan) -> _Option:
        """Return the placement and target utilization with the cheapest month, given the cheapest plan at the peak."""
        best = self._bounded_or_peak_option(peak_plan)

        # A peak plan that the simulator sized barely meets the SLO, so it can hardly shrink. With more slack, it can.
        for layout in self._simulated_layouts(peak_plan):
            for utilization in _SIMULATED_TARGETS:
                with suppress(Infeasible):
                    option = self._place(layout, utilization, self.request)
                    if not option.beats(best):
                        break  # A floor or a lower target only adds to its cost.
                    best = self._with_floor_if_better(option, best)
        return best

    def _with_floor_if_better(self, option: _Option, best: _Option) -> _Option:
        """Return an option with its simulated floor if it then beats `best` and meets the SLO; otherwise `best`."""
        option = self._option(with_simulated_floor(option.plan, self.scaling, Judge(self.request)), option.layout)
        if not option.beats(best):
            return best

        option = self._evaluated(option)
        return option if option.headroom is not None and option.headroom.is_met else best

    def _simulated_layouts(self, peak_plan: Plan) -> Iterator[_Layout]:
        """Yield the layouts for the mean and the peak, if the simulator sized the peak and a trace can test them."""
        request = self.request
        if not peak_plan.backlog_s or not can_choose_floor(self.scaling):
            return
        if not can_choose_headroom(peak_plan, self.load, self.scaling, request.profiles):
            return

        peak_layout = self._layout_of(peak_plan)
        at_mean = request.for_cascades(peak_layout.cascade).at_load(self.load.mean_per_s)
        plans = filter(None, [cheapest_plan(at_mean), peak_plan])
        for pins in dict.fromkeys(_hardware_pins(plan, request.pins) for plan in plans):
            yield peak_layout._replace(pins=pins)

    def _bounded_or_peak_option(self, peak_plan: Plan) -> _Option:
        """Return the best option within the latency bound, or the peak plan with a floor if that is cheaper."""
        scaling = self.scaling
        bounded = cheapest_plan(replace(self.request, is_within_bound=True)) if peak_plan.backlog_s else peak_plan
        best = None if bounded is None else self._best_within_bound(bounded)
        if best is not None and (scaling.target_utilization is not None or not can_choose_floor(scaling)):
            return best

        for plan in self._with_floors(peak_plan):
            option = self._option(plan, self._layout_of(peak_plan))
            if best is not None and (option.shortage, option.usd) >= (best.shortage, best.usd - _CENT):
                return best

            option = self._evaluated(option)
            if option.headroom is None or option.headroom.is_met:
                break
        return option

    def _with_floors(self, peak_plan: Plan) -> Iterator[Plan]:
        """Yield the peak plan with the floors that need no latency bound, lowest first."""
        if peak_plan.backlog_s:
            yield with_simulated_floor(peak_plan, self.scaling, Judge(self.request))
        yield with_full_floor(peak_plan)

    def _evaluated(self, option: _Option) -> _Option:
        """Return an option with the results of its own target and floor, if the load is a trace."""
        request = self.request
        if not can_choose_headroom(option.plan, self.load, self.scaling, request.profiles):
            return option

        headroom = evaluate_headroom(option.plan, self.load, self.scaling, request.profiles, request.sample)
        return replace(option, headroom=headroom)

    def _layout_of(self, plan: Plan) -> _Layout:
        """Return a plan's cascade with only the user's own constraints."""
        cascade = next(cascade for cascade in self.request.cascades if cascade.tiers == plan.cascade.tiers)
        return _Layout(cascade, self.request.pins, self.request.workload.router_node_type)

    def _best_within_bound(self, peak_plan: Plan) -> _Option:
        """Return the cheapest of a peak plan within the latency bound and the layouts for lower loads."""
        peak_layout = self._layout_of(peak_plan)
        peak_option = self._option(peak_plan, peak_layout)
        if self.load.kind == "constant" and self.scaling.target_utilization is None:
            return peak_option

        # The options are priced first. Only the best has to be simulated.
        utilization = self.scaling.target_utilization or peak_plan.workload.target_utilisation
        options = [peak_option]
        for layout in self._layouts(peak_plan, peak_layout.cascade):
            with suppress(Infeasible):
                options.append(self._place(layout, utilization, replace(self.request, is_simulated=False)))

        # An option that `max_replicas` cuts is cheap only because it sheds load. Of those that cost about the same,
        # the peak plan's cascade wins, which is the most accurate, and then the option with the fewest GPUs that are
        # paid for anyway, and the fewest processes.
        same_usd = (1 + SAME) * min((option.shortage, option.usd) for option in options)[1]

        def rank(option: _Option) -> tuple[float, float, bool, int, int]:
            replicas = sum(placement.replicas for placement in option.plan.placements)
            gpus = sum(planned_gpus(option.plan).get(node_type, 0) for node_type in paid_nodes(option.plan))
            is_other_cascade = option.layout.cascade is not peak_layout.cascade
            return option.shortage, max(option.usd, same_usd), is_other_cascade, gpus, replicas

        for option in sorted(options, key=rank):
            with suppress(Infeasible):
                return self._with_headroom(option)
        return peak_option

    def _place(self, layout: _Layout, utilization: float, request: PlanRequest) -> _Option:
        """Size a layout for the peak.

        Raises:
            Infeasible: The layout cannot serve the peak.
        """
        request = request.for_cascades(layout.cascade).with_workload(router_node_type=layout.router_node_type)
        plan = cheapest_plan(replace(request, pins=layout.pins, model_utilization=utilization))
        if plan is None:
            raise Infeasible([f"{layout.cascade.in_words} cannot serve the peak on these instance types"])
        return self._option(plan, layout)

    def usd_range(self, plan: Plan) -> tuple[float, float] | None:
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
            changed = resize_for_peak(plan.model_copy(update={"placements": placements}), self.scaling)
            ends.append(price_month(changed, self.load, self.scaling).usd)
        return ends[0], ends[1]

    def _option(self, plan: Plan, layout: _Layout) -> _Option:
        option = _Option(plan, layout, replay_load(plan, self.load, self.scaling, self.request.profiles))
        self.priced.append(option)
        return option

    def _with_headroom(self, option: _Option) -> _Option:
        """Return an option at its final target utilization.

        Raises:
            Infeasible: It misses the SLO at the peak.
        """
        request = self.request
        headroom = choose_headroom(option.plan, self.load, self.scaling, request.profiles, request.sample)

        planned = option.plan.workload.target_utilisation
        utilization = self.scaling.target_utilization or planned if headroom is None else headroom.utilization
        if utilization != planned or (request.is_simulated and option.plan.simulated is None):
            option = self._place(option.layout, utilization, replace(request, is_within_bound=True))

        if headroom is not None:
            plan = with_floor_for_load(option.plan, headroom.floor_per_s, self.scaling)
            option = self._option(plan, option.layout)
            headroom = evaluate_headroom(plan, self.load, self.scaling, request.profiles, request.sample, headroom)
        return replace(option, headroom=headroom)

    def _layouts(self, peak_plan: Plan, peak_cascade: Cascade) -> Iterator[_Layout]:
        """Yield the distinct layouts of the plans that are cheapest at the peak, at the mean, and at quiet times."""
        request = self.request.within_budget(peak_plan.cost.usd_per_hour_allocation)
        offers = request.prices.offers
        on_nodes = {member for member in request.sample.members if can_run(member, request.profiles, offers)}
        runnable = on_nodes.union(hosted_model_names(request.pool, request.prices))
        cascades = {cascade.tiers: cascade for cascade in _rivals(request) if runnable.issuperset(cascade.members)}
        cascades[peak_cascade.tiers] = peak_cascade

        # At equal rent, the cascade with the least work has the most to gain from autoscaling.
        request = replace(request.for_cascades(*cascades.values()), is_simulated=False, prefers_accuracy=False)
        quiet_per_s = float(np.quantile(self.load.rate_per_s, 0.1))

        plans = [peak_plan]
        for rate_per_s in dict.fromkeys([self.load.mean_per_s, quiet_per_s]):
            probe = request.at_load(max(rate_per_s, _MIN_PROBE * self.load.peak_per_s))
            cheapest = cheapest_plan(probe)
            if cheapest is None:
                continue
            plans.append(cheapest)

            if cheapest.cascade.tiers != peak_cascade.tiers:
                plans += filter(None, [cheapest_plan(probe.for_cascades(peak_cascade))])

        # Replicas on the vCPUs of GPU nodes may add no rent at the peak, but keep those nodes rented at night.
        if any(placement.on_vcpus for plan in plans for placement in plan.placements):
            plans += filter(None, [cheapest_plan(_without_gpu_node_vcpus(probe.for_cascades(peak_cascade)))])

        layouts: list[_Layout] = []
        for plan in plans:
            for router_node_type in self._router_node_types(peak_plan, plan):
                layout = _Layout(cascades[plan.cascade.tiers], _hardware_pins(plan, request.pins), router_node_type)
                if layout not in layouts:
                    layouts.append(layout)
                    yield layout

    def _router_node_types(self, peak_plan: Plan, plan: Plan) -> list[str | None]:
        """Return the routers' instance types to try. None leaves the choice to the planner.

        A router keeps its node running. That matters on GPU nodes that the models could otherwise release.
        """
        required = self.request.workload.router_node_type
        may_reach_zero = any(self.scaling.min_replicas_of(member) == 0 for member in plan.cascade.members)
        if required is not None or (peak_plan.router.replicas == 1 and not may_reach_zero):
            return [required]

        region = plan.offer(plan.router.node_type).region
        cpu_offers = [
            offer
            for offer in self.request.prices.offers
            if not offer.accelerators_per_node and offer.region == region and offer.market == "on_demand"
        ]
        if not cpu_offers:
            return [None]
        return [None, min(cpu_offers, key=lambda offer: offer.usd_per_hour).node_type]


def cheapest_plan(request: PlanRequest) -> Plan | None:
    """Return `cheapest_fleet` as a plan that can be autoscaled, or None if there is none."""
    fleet = cheapest_fleet(request, frees_gpus=request.is_simulated)
    if fleet.best is None:
        return None
    return _with_shared_router(build_plan(fleet.best, request, fleet.solver), fleet.best)


def _rivals(request: PlanRequest) -> list[Cascade]:
    """Return the cascades that may be cheapest at some load.

    Unless mistakes have a price, only the first of those with the same models is, since it has the cheapest calls.
    """
    if request.workload.mistake_usd:
        return list(request.cascades)

    first_by_models: dict[tuple[str, ...], Cascade] = {}
    for cascade in request.cascades:
        first_by_models.setdefault(cascade.members, cascade)
    return list(first_by_models.values())


def _without_gpu_node_vcpus(request: PlanRequest) -> PlanRequest:
    """Return a request that confines each model without pins to CPU nodes and GPUs."""
    node_types = frozenset(offer.node_type for offer in request.prices.offers)
    exempt = {pin.member for pin in request.pins}
    pins = (Pin(member.name, node_types) for member in request.pool.members if member.name not in exempt)
    return replace(request, pins=(*request.pins, *pins))


def _with_shared_router(plan: Plan, placed: PlacedCandidate) -> Plan:
    """Let routers share nodes with models and each other even if the peak does not need that, so a fleet can shrink."""
    problem = placed.problem
    offer = plan.offer(plan.router.node_type)
    if not any(p.node_type == offer.node_type and p.api is None for p in plan.placements):
        return plan

    def min_nodes(router: RouterPlacement) -> int:
        return node_bounds(plan.model_copy(update={"router": router}), Scaling())[offer.node_type].minimum

    # Routers stay spread if that costs nothing, or if decoding needs vCPUs on every node.
    spread = plan.router.model_copy(update={"vcpus": problem.router_vcpus(offer)})
    packed = spread.model_copy(update={"per_node": problem.max_routers_on(offer)})
    router = spread if offer.node_type in problem.short_of_vcpus else min(spread, packed, key=min_nodes)

    fees = [line for line in plan.allocation_lines if line.unit != "node-h"]
    return plan.model_copy(
        update={"router": router, "allocation_lines": (*node_lines(plan.nodes, router, offer), *fees)}
    )


def _hardware_pins(plan: Plan, user_pins: Pins) -> Pins:
    """Pin each model to the instance type, device share and batch size that serve most of its calls in a plan.

    One deployment per model scales down further than several, which each keep a replica. The user's pins stay if they
    fix replicas or name several places, and spot plans keep their mix of markets.
    """
    pins: list[Pin] = []
    for member in plan.cascade.members:
        given = [pin for pin in user_pins if pin.member == member]
        placements = [placement for placement in plan.placements if member in placement.members]
        main = max(placements, key=lambda placement: placement.traffic)
        markets = {plan.offer(placement.node_type).market for placement in placements}

        if main.api is not None or len(given) > 1 or any(pin.replicas for pin in given):
            pins += given
        elif len(markets) > 1:
            node_types = frozenset(placement.node_type for placement in placements)
            pins.append(Pin(member, node_types, on_vcpus=main.on_vcpus, shared=bool(main.shared)))
        else:
            pins.append(
                Pin(
                    member,
                    frozenset([main.node_type]),
                    share=main.share,
                    batch_size=main.batch_size,
                    on_vcpus=main.on_vcpus,
                    shared=bool(main.shared),
                )
            )
    return tuple(pins)


def _with_explanations(best: _Option, peak_plan: Plan, options: Sequence[_Option]) -> Plan:
    """Complete the best option's plan with the options that it beat, and what still holds of the peak plan."""
    plan = best.plan
    rejected = _rejections(best, options)
    if plan.solver is peak_plan.solver:  # at most its floor differs
        return plan.model_copy(update={"rejected": (*rejected, *(f"At the peak, {text}" for text in plan.rejected))})

    # The peak plan's bound holds for every fleet that serves the peak at the same target utilization or a lower one.
    usd_per_hour = plan.cost.usd_per_hour_allocation
    has_bound = plan.workload.target_utilisation <= peak_plan.workload.target_utilisation
    bound_usd_per_hour = min(usd_per_hour, peak_plan.solver.bound_usd_per_hour) if has_bound else 0.0
    status = "proved" if bound_usd_per_hour > usd_per_hour - USD_TOLERANCE else "gap"
    solver = {"status": status, "usd_per_hour": usd_per_hour, "bound_usd_per_hour": bound_usd_per_hour}

    changes = {key: getattr(peak_plan, key) for key in ("baseline", "unproven", "cheapest_single")}
    changes["solver"] = peak_plan.solver.model_copy(update=solver)
    changes["rejected"] = rejected
    if plan.cascade.tiers == peak_plan.cascade.tiers and plan.nodes == peak_plan.nodes:
        changes["rejected"] += tuple(f"At the peak, {text}" for text in peak_plan.rejected)
    if plan.cascade.members == peak_plan.cascade.members:
        changes["saving_steps"] = peak_plan.saving_steps
    return plan.model_copy(update=changes)


def _rejections(best: _Option, options: Sequence[_Option]) -> tuple[str, ...]:
    """Describe the cheapest month of each other combination of models and instance types."""

    def name(option: _Option) -> str:
        node_types = " and ".join(nodes.node_type for nodes in option.plan.nodes)
        return f"{option.plan.cascade.in_words}, on {node_types}"

    cheapest: dict[str, _Option] = {}
    for option in sorted(options, key=lambda option: option.usd):
        if name(option) != name(best) and option.usd >= best.usd:
            cheapest.setdefault(name(option), option)

    chosen = f"versus {dollars(best.usd)} for the chosen plan"
    return tuple(f"{text}: at least {dollars(option.usd)} a month, {chosen}" for text, option in cheapest.items())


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
