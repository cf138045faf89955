"""Plans for a month of varying load: the placement and target utilization with the lowest autoscaled cost.

A plan always serves the peak. But the placement that is cheapest at the peak may use large nodes that are mostly idle
at night. So the placements that are cheapest at lower loads are also sized for the peak, and a replay of the month
decides among them. The fixed fleet is always one of the options, so autoscaling never costs more.
The baseline is treated in the same way.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import NamedTuple

import numpy as np

from coe.cascade.class_probabilities import scales_for_workload
from coe.cost.model import HOURS_PER_MONTH, SECONDS_PER_HOUR, node_lines
from coe.errors import Infeasible
from coe.planner.candidates import PlacedCandidate, PlanningInputs, TargetUtilizations, build_candidate, place_candidate
from coe.planner.hosted import hosted_model_names
from coe.planner.pins import Pin, Pins, without_replica_counts
from coe.planner.plan_builder import build_bare_plan
from coe.planner.problem import can_run
from coe.report.money import SAME, timing_error_factors
from coe.router.scaling import replica_bounds
from coe.scheduler.acceptance import SimulationJudge
from coe.scheduler.api import verified
from coe.scheduler.baseline import single_model_cascade
from coe.scheduler.fleet_search import cheapest_by_simulation
from coe.scheduler.floors import can_choose_floor, with_floor_for_load, with_full_floor, with_simulated_floor
from coe.scheduler.headroom import can_choose_headroom, choose_headroom, evaluate_headroom
from coe.simulator.month import Replay, price_month, rent_steps, replay_load, resize_for_peak
from coe.simulator.verify import judged
from coe.types import Baseline, Cascade, FloatArray, Plan, Scaling, Workload
from coe.types.loads import Headroom, LoadCurve, Month, MonthSeries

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


def plan_month(
    peak_plan: Plan,
    cascades: Sequence[Cascade],
    inputs: PlanningInputs,
    load: LoadCurve,
    scaling: Scaling | None,
    *,
    simulated: bool = True,
) -> Plan:
    """Return the plan to serve under a load, with the monthly costs in `Plan.month`.

    Args:
        peak_plan: The cheapest plan for a constant load at the peak. It is the one to serve without autoscaling.
        cascades: The cascades that it was chosen from.
        inputs: The inputs that it was made from.
        load: The load over time.
        scaling: The autoscaling settings, or None for a fixed fleet. The autoscaled costs then use the defaults.
        simulated: Whether to check the autoscaled plan's latency SLO at the peak by simulation.
    """
    search = _Search(inputs, load, scaling or Scaling())
    best = search.best_option(peak_plan, cascades, is_served=simulated)
    best = _single_model_if_cheaper(search, cascades, best, is_served=simulated)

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
    plan = peak_plan if scaling is None else _with_explanations(best.plan, peak_plan, inputs)
    return plan.model_copy(update={"month": month})


def _single_model_if_cheaper(
    search: _Search, cascades: Sequence[Cascade], best: _Option, *, is_served: bool
) -> _Option:
    """Return a certified single model if its month costs no more than the best cascade's, since it is simpler."""
    singles = [cascade for cascade in cascades if len(cascade.members) == 1]
    if len(best.plan.cascade.members) == 1 or search.inputs.pins or search.load.kind == "constant":
        return best

    # The month costs at least the busy time at the mean load, which usually rules the single models out.
    peak_plan = cheapest_placement(singles, replace(search.inputs, judge=None))
    if peak_plan is None or price_month(peak_plan, search.load, None).busy_usd > (1 + SAME) * best.usd:
        return best

    peak_plan = cheapest_placement(singles, search.inputs) or peak_plan
    single = search.best_option(peak_plan, singles, is_served=is_served)
    meets_slo = single.shortage == 1 and (single.plan.simulated is not None or not is_served)
    return single if meets_slo and single.usd <= (1 + SAME) * best.usd else best


def _price_single(
    search: _Search, baseline: Baseline | None, peak_plan: Plan, best: _Option
) -> tuple[Plan | None, _Option | None]:
    """Return a single model's cheapest fixed plan and its best autoscaled option, or None for both if it has none."""
    if baseline is None:
        return None, None

    # The user's placement and ceilings are meant for the plan, and would only handicap the baseline.
    inputs = replace(search.inputs, pins=())
    if baseline.engine and inputs.baseline_profiles is not None:
        inputs = replace(inputs, profiles=inputs.baseline_profiles)
    unlimited = search.scaling.model_copy(update={"max_replicas": None})

    alone = single_model_cascade(baseline.member)
    is_placed_alike = not search.inputs.pins and not baseline.engine
    fixed = (
        peak_plan if is_placed_alike and peak_plan.cascade.tiers == alone.tiers else cheapest_placement([alone], inputs)
    )
    if fixed is None:
        return None, None

    if is_placed_alike and best.plan.cascade.tiers == alone.tiers and best.shortage == 1:
        return fixed, best
    return fixed, _Search(inputs, search.load, unlimited).best_option(fixed, [alone], is_served=False)


@dataclass(frozen=True)
class _Search:
    """The search for one side of the comparison: the certified cascades, or the baseline."""

    inputs: PlanningInputs
    load: LoadCurve
    scaling: Scaling

    def best_option(self, peak_plan: Plan, cascades: Sequence[Cascade], *, is_served: bool) -> _Option:
        """Return the placement and target utilization with the cheapest month.

        Args:
            peak_plan: The cheapest plan at the peak.
            cascades: The cascades to choose from.
            is_served: Whether the result must meet the SLO in a simulation of the peak. The baseline need not.
        """
        best = self._bounded_or_peak_option(peak_plan, cascades, is_served=is_served)

        # A peak plan that the simulator sized barely meets the SLO, so it can hardly shrink. With more slack, it can.
        for layout in self._simulated_layouts(peak_plan, cascades):
            for utilization in _SIMULATED_TARGETS:
                with suppress(Infeasible):
                    option = self.place(layout, utilization, is_served=False)
                    if not option.beats(best):
                        break  # A floor or a lower target only adds to its cost.
                    best = self._simulated_if_better(option, best)
        return best

    def _simulated_if_better(self, option: _Option, best: _Option) -> _Option:
        """Return an option with its simulated floor if it then beats `best` and meets the SLO; otherwise `best`."""
        inputs = self.inputs
        judge = inputs.judge or SimulationJudge(inputs.sample)
        plan = with_simulated_floor(option.plan, self.scaling, inputs.profiles, judge)
        option = self._option(plan, option.layout)
        if not option.beats(best):
            return best

        option = self._evaluated(option)
        if option.headroom is None or not option.headroom.is_met:
            return best

        verdict = judged(plan, inputs.profiles, inputs.sample)
        return replace(option, plan=plan.model_copy(update={"simulated": str(verdict)})) if verdict.kept else best

    def _simulated_layouts(self, peak_plan: Plan, cascades: Sequence[Cascade]) -> Iterator[_Layout]:
        """Yield the layouts for the mean and the peak, if the simulator sized the peak and a trace can test them."""
        inputs = self.inputs
        if not peak_plan.backlog_s or inputs.judge is None or not can_choose_floor(self.scaling):
            return
        if not can_choose_headroom(peak_plan, self.load, self.scaling, inputs.profiles):
            return

        peak_layout = self._layout_of(peak_plan, cascades)
        workload = inputs.workload.model_copy(update={"rate_per_s": self.load.mean_per_s})
        at_mean = replace(inputs, workload=workload, pins=without_replica_counts(inputs.pins))
        plans = filter(None, [cheapest_placement([peak_layout.cascade], at_mean), peak_plan])
        hardware = dict.fromkeys(_hardware_pins(plan, inputs.pins) for plan in plans)

        for pins in hardware:
            yield peak_layout._replace(pins=pins)

    def _bounded_or_peak_option(self, peak_plan: Plan, cascades: Sequence[Cascade], *, is_served: bool) -> _Option:
        """Return the best option within the latency bound, or the peak plan with a floor if that is cheaper."""
        scaling = self.scaling
        best = self._best_within_bound(peak_plan, cascades, is_served=is_served)
        if best is not None and (scaling.target_utilization is not None or not can_choose_floor(scaling)):
            return best

        layout = self._layout_of(peak_plan, cascades)
        for plan in self._with_floors(peak_plan):
            option = self._option(plan, layout)
            if best is not None and (option.shortage, option.usd) >= (best.shortage, best.usd - _CENT):
                return best

            option = self._evaluated(option)
            if option.headroom is None or option.headroom.is_met:
                break

        if not is_served or peak_plan.simulated is not None:
            return option

        verdict = judged(peak_plan, self.inputs.profiles, self.inputs.sample)
        if not verdict.kept:
            return best or option
        return replace(option, plan=option.plan.model_copy(update={"simulated": str(verdict)}))

    def _with_floors(self, peak_plan: Plan) -> Iterator[Plan]:
        """Yield the peak plan with the floors that need no latency bound, lowest first."""
        if peak_plan.backlog_s:
            judge = self.inputs.judge or SimulationJudge(self.inputs.sample)
            yield with_simulated_floor(peak_plan, self.scaling, self.inputs.profiles, judge)
        yield with_full_floor(peak_plan)

    def _evaluated(self, option: _Option) -> _Option:
        """Return an option with the results of its own target and floor, if the load is a trace."""
        plan = option.plan
        if not can_choose_headroom(plan, self.load, self.scaling, self.inputs.profiles):
            return option

        headroom = evaluate_headroom(plan, self.load, self.scaling, self.inputs.profiles, self.inputs.sample)
        return replace(option, headroom=headroom)

    def _layout_of(self, plan: Plan, cascades: Sequence[Cascade]) -> _Layout:
        """Return a plan's cascade with only the user's own constraints."""
        cascade = next(cascade for cascade in cascades if cascade.tiers == plan.cascade.tiers)
        return _Layout(cascade, self.inputs.pins, self.inputs.workload.router_node_type)

    def _best_within_bound(self, peak_plan: Plan, cascades: Sequence[Cascade], *, is_served: bool) -> _Option | None:
        """Return the best option within the analytic latency bound, or None if there is none."""
        search = replace(self, inputs=replace(self.inputs, judge=None))
        if not peak_plan.backlog_s:
            return search.best_layout(peak_plan, cascades, is_served=is_served)

        bounded = cheapest_placement(cascades, search.inputs)
        if bounded is None:
            return None

        try:
            layout = self._layout_of(bounded, cascades)
            if is_served:
                bounded = search.place(layout, bounded.workload.target_utilisation, is_served=True).plan
        except Infeasible:
            return None
        return search.best_layout(bounded, cascades, is_served=is_served)

    def best_layout(self, peak_plan: Plan, cascades: Sequence[Cascade], *, is_served: bool) -> _Option:
        """Return the cheapest of the peak plan and the layouts for lower loads. See `best_option` for the arguments."""
        peak_layout = self._layout_of(peak_plan, cascades)
        peak_cascade = peak_layout.cascade
        peak_option = self._option(peak_plan, peak_layout)
        if self.load.kind == "constant" and self.scaling.target_utilization is None:
            return peak_option

        utilization = self.scaling.target_utilization or peak_plan.workload.target_utilisation
        options = [peak_option]
        for layout in self._layouts(peak_plan, peak_cascade, cascades):
            with suppress(Infeasible):
                options.append(self.place(layout, utilization, is_served=False))

        # An option that `max_replicas` cuts is cheap only because it sheds load. Of those that cost about the same,
        # the one with the fewest processes wins, and then the peak plan.
        same_usd = (1 + SAME) * min((option.shortage, option.usd) for option in options)[1]

        def rank(option: _Option) -> tuple[float, float, int]:
            replicas = sum(placement.replicas for placement in option.plan.placements)
            return option.shortage, max(option.usd, same_usd), replicas

        for option in sorted(options, key=rank):
            with suppress(Infeasible):
                return self._with_headroom(option, is_served=is_served)
        return peak_option

    def place(self, layout: _Layout, utilization: float, *, is_served: bool) -> _Option:
        """Size a layout for the peak. If it is served, the utilization is lowered until a simulation meets the SLO.

        Raises:
            Infeasible: The layout cannot serve the peak.
        """
        inputs = self.inputs
        workload = inputs.workload.model_copy(update={"router_node_type": layout.router_node_type})

        def plan_at(workload: Workload, lowered: TargetUtilizations) -> Plan:
            # As an override, the utilization applies only to the models. The routers do not scale with it.
            utilizations = {layout.cascade.tiers: utilization, **lowered}
            pinned = replace(inputs, workload=workload, utilizations=utilizations, pins=layout.pins)
            plan = cheapest_placement([layout.cascade], pinned) if all(utilizations.values()) else None
            if plan is None:
                raise Infeasible([f"{layout.cascade.in_words} cannot serve the peak on these instance types"])
            return plan

        plan = verified(plan_at, workload, inputs.profiles, inputs.sample) if is_served else plan_at(workload, {})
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
        return _Option(plan, layout, replay_load(plan, self.load, self.scaling, self.inputs.profiles))

    def _with_headroom(self, option: _Option, *, is_served: bool) -> _Option:
        """Return an option at its final target utilization.

        Raises:
            Infeasible: It misses the SLO at the peak.
        """
        inputs = self.inputs
        headroom = choose_headroom(option.plan, self.load, self.scaling, inputs.profiles, inputs.sample)

        planned = option.plan.workload.target_utilisation
        utilization = self.scaling.target_utilization or planned if headroom is None else headroom.utilization
        if utilization != planned or (is_served and option.plan.simulated is None):
            option = self.place(option.layout, utilization, is_served=is_served)

        if headroom is not None:
            option = self._option(with_floor_for_load(option.plan, headroom.floor_per_s, self.scaling), option.layout)
            headroom = evaluate_headroom(option.plan, self.load, self.scaling, inputs.profiles, inputs.sample, headroom)
        return replace(option, headroom=headroom)

    def _layouts(self, peak_plan: Plan, peak_cascade: Cascade, cascades: Sequence[Cascade]) -> Iterator[_Layout]:
        """Yield the distinct layouts of the plans that are cheapest at the peak, at the mean, and at quiet times."""
        inputs = self.inputs.within_budget(peak_plan.cost.usd_per_hour_allocation)
        offers = inputs.prices.offers
        on_nodes = {member for member in inputs.sample.members if can_run(member, inputs.profiles, offers)}
        runnable = on_nodes.union(hosted_model_names(inputs.pool, inputs.prices))
        cascades = [cascade for cascade in cascades if runnable.issuperset(cascade.members)]

        quiet_per_s = float(np.quantile(self.load.rate_per_s, 0.1))
        by_tiers = {cascade.tiers: cascade for cascade in cascades}

        plans = [peak_plan]
        for rate_per_s in dict.fromkeys([self.load.mean_per_s, quiet_per_s]):
            rate_per_s = max(rate_per_s, _MIN_PROBE * self.load.peak_per_s)
            workload = inputs.workload.model_copy(update={"rate_per_s": rate_per_s})
            probe = replace(inputs, workload=workload, pins=without_replica_counts(inputs.pins))

            cheapest = cheapest_placement(cascades, probe)
            if cheapest is None:
                continue
            plans.append(cheapest)

            is_other_cascade = cheapest.cascade.tiers != peak_cascade.tiers
            if is_other_cascade and (same_cascade := cheapest_placement([peak_cascade], probe)) is not None:
                plans.append(same_cascade)

        # Replicas on the vCPUs of GPU nodes are free at the peak, but may keep those nodes rented at night.
        if any(placement.on_vcpus for plan in plans for placement in plan.placements):
            plans += filter(None, [cheapest_placement([peak_cascade], _without_gpu_node_vcpus(probe))])

        layouts: list[_Layout] = []
        for plan in plans:
            for router_node_type in self._router_node_types(peak_plan, plan):
                layout = _Layout(by_tiers[plan.cascade.tiers], _hardware_pins(plan, inputs.pins), router_node_type)
                if layout not in layouts:
                    layouts.append(layout)
                    yield layout

    def _router_node_types(self, peak_plan: Plan, plan: Plan) -> list[str | None]:
        """Return the routers' instance types to try. None leaves the choice to the planner.

        A router keeps its node running. That matters on GPU nodes that the models could otherwise release.
        """
        required = self.inputs.workload.router_node_type
        may_reach_zero = any(self.scaling.min_replicas_of(member) == 0 for member in plan.cascade.members)
        if required is not None or (peak_plan.router.replicas == 1 and not may_reach_zero):
            return [required]

        region = plan.offer(plan.router.node_type).region
        cpu_offers = [
            offer
            for offer in self.inputs.prices.offers
            if not offer.accelerators_per_node and offer.region == region and offer.market == "on_demand"
        ]
        if not cpu_offers:
            return [None]
        return [None, min(cpu_offers, key=lambda offer: offer.usd_per_hour).node_type]


def cheapest_placement(cascades: Sequence[Cascade], inputs: PlanningInputs) -> Plan | None:
    """Return the cheapest plan without a baseline or explanations; None if there is none."""
    candidates = [build_candidate(cascade, inputs) for cascade in cascades]

    best: PlacedCandidate | None = None
    for candidate in candidates:
        placed = place_candidate(candidate, best.total_usd_per_hour if best else math.inf)
        if isinstance(placed, PlacedCandidate) and (best is None or placed.rank < best.rank):
            best = placed

    best = cheapest_by_simulation(candidates, inputs, best.total_usd_per_hour if best else math.inf) or best
    return None if best is None else _with_shared_router(build_bare_plan(best, inputs), best)


def _without_gpu_node_vcpus(inputs: PlanningInputs) -> PlanningInputs:
    """Return inputs that confine each model without pins to CPU nodes and GPUs."""
    node_types = frozenset(offer.node_type for offer in inputs.prices.offers)
    exempt = {pin.member for pin in inputs.pins}
    pins = (Pin(member.name, node_types) for member in inputs.pool.members if member.name not in exempt)
    return replace(inputs, pins=(*inputs.pins, *pins))


def _with_shared_router(plan: Plan, placed: PlacedCandidate) -> Plan:
    """Let models use the routers' nodes even if the peak does not need that, so that a small fleet saves a node."""
    offer = plan.offer(plan.router.node_type)
    runs_models = any(p.node_type == offer.node_type and p.api is None for p in plan.placements)
    if plan.router.shares_node or not runs_models:
        return plan

    router = plan.router.model_copy(update={"vcpus": placed.problem.router_vcpus(offer)})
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


def _with_explanations(plan: Plan, peak_plan: Plan, inputs: PlanningInputs) -> Plan:
    """Complete a plan with the name and the single models of the peak plan. Its other explanations would not apply."""
    if plan.solver is peak_plan.solver:  # at most its floor differs
        return plan

    kept = ("name", "baseline", "unproven", "cheapest_single", "python_path", "inputs")
    changes = {key: getattr(peak_plan, key) for key in kept}
    if plan.cascade.members == peak_plan.cascade.members:
        changes["saving_steps"] = peak_plan.saving_steps

    is_same_cascade = plan.cascade.tiers == peak_plan.cascade.tiers
    changes["scales"] = peak_plan.scales
    if peak_plan.scales and not is_same_cascade:  # plans that are only priced have none
        changes["scales"] = scales_for_workload(plan.cascade, inputs.sample, inputs.workload)
    return plan.model_copy(update=changes)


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
