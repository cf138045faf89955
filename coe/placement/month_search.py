"""Chooses the autoscaled plan with the cheapest month.

The plan that is cheapest at the peak is the first option, so autoscaling never costs more than the fixed fleet. But it
may keep large nodes idle at night, or barely meet the SLO and so be unable to shrink. `coe.placement.month_layouts`
therefore lists the layouts that promise a cheaper month, and they are simulated from the cheapest upward. A layout must
meet the SLO at the peak, and with each smaller fleet that the policy may choose.

A trace has bursts, so `coe.placement.headroom` then chooses the target utilization and the floor of the best layouts.

Whole nodes at dozens of loads would be too large an integer program. Fixed fleets do not use this search: it gives each
model only the replicas that its load needs, while a tight SLO also needs the spare capacity of the nodes.
"""

from __future__ import annotations

import math
from collections.abc import Hashable, Iterator
from dataclasses import dataclass, field, replace
from functools import cached_property

from coe.cost.fees import hosted_model_names
from coe.cost.model import HOURS_PER_MONTH, SECONDS_PER_HOUR, node_lines
from coe.cost.money import SAME
from coe.placement.acceptance import Judge, late_deployments
from coe.placement.effort import Effort
from coe.placement.fleet import cheapest_fleet
from coe.placement.fleet_passes import UTILIZATION_STEP
from coe.placement.floors import (
    can_choose_floor,
    scaled_down_latency_s,
    with_floor_for_load,
    with_full_floor,
    with_simulated_floor,
)
from coe.placement.headroom import TARGETS, can_choose_headroom, choose_headroom, evaluate_headroom
from coe.placement.month_layouts import LoadLevels, MonthLayout, list_layouts
from coe.placement.request import PlanRequest
from coe.placement.simulator.month import Replay, replay_load
from coe.placement.solver.candidates import Candidate, PlacedCandidate, build_candidate
from coe.placement.solver.check import latency_faults
from coe.placement.solver.fitted_shares import with_equal_parts
from coe.placement.solver.hosted import with_application_replicas
from coe.placement.solver.pins import Pins, has_fixed_split
from coe.placement.solver.plan_builder import build_plan
from coe.placement.solver.problem import can_run
from coe.placement.solver.routers import can_run_router
from coe.router.scaling import node_bounds, paid_nodes, replica_bounds
from coe.types import Cascade, Plan, RouterPlacement, Scaling
from coe.types.loads import Headroom, LoadCurve

_MAX_TRIALS = 40
"""The most layouts of one list that are tried."""
_UTILIZATION_STEPS = 4
_MAX_MISS = 1.5
"""A layout that misses the SLO by a larger factor says no more about similar ones."""
_CENT = 0.01


@dataclass(frozen=True)
class Option:
    """A plan for the peak, with its autoscaled month."""

    plan: Plan
    replay: Replay
    layout: MonthLayout | None = None
    headroom: Headroom | None = None

    @cached_property
    def shortage(self) -> float:
        """The factor by which the plan needs more replicas than `max_replicas` allows; 1 if it does not."""
        scaling = self.replay.scaling
        return max(1.0, *(p.replicas / replica_bounds(self.plan, p, scaling).maximum for p in self.plan.placements))

    @cached_property
    def usd(self) -> float:
        """The monthly invoice, with the cost of misclassifications."""
        queries_per_hour = SECONDS_PER_HOUR * float(self.replay.rate_per_s.mean())
        mistakes_usd_per_hour = queries_per_hour * (self.plan.stats.mistakes_usd or 0.0)
        return HOURS_PER_MONTH * (float(self.replay.usd_per_hour.mean()) + mistakes_usd_per_hour) + self.charges_usd

    @cached_property
    def charges_usd(self) -> float:
        """The part of `usd` for disks and addresses."""
        billed = self.replay.billed
        return self.plan.charges_usd({name: HOURS_PER_MONTH * float(nodes.mean()) for name, nodes in billed.items()})

    @property
    def misses_trace(self) -> bool:
        """Whether the plan misses the SLO on the bursts of a trace."""
        return self.headroom is not None and not self.headroom.is_met

    def beats(self, other: Option) -> bool:
        """Return whether this option has a smaller shortage than another, or is clearly cheaper."""
        return (self.shortage, (1 + SAME) * self.usd) < (other.shortage, other.usd)


@dataclass(frozen=True)
class MonthSearch:
    """The search for one side of the comparison: the certified cascades, or the baseline.

    Attributes:
        request: The request for the plan.
        load: The load over time.
        scaling: The autoscaling settings.
        priced: The options that meet the SLO at the peak.
        allows_late: Whether layouts may have late deployments, because the peak has no plan without them.
    """

    request: PlanRequest
    load: LoadCurve
    scaling: Scaling
    priced: list[Option] = field(default_factory=list)
    allows_late: bool = False

    def best_option(self, peak_plan: Plan) -> Option:
        """Return the option with the cheapest month, given the cheapest plan at the peak."""
        if not self.allows_late and self.request.is_simulated and late_deployments(peak_plan, self.request.pins):
            return replace(self, allows_late=True).best_option(peak_plan)

        peak = self._peak_option(peak_plan)
        overrides_floor = bool(peak.plan.backlog_s) and not can_choose_floor(self.scaling)
        if self.load.kind == "constant" and not overrides_floor:
            return peak

        if has_fixed_split(self.request.pins):
            peak = self._with_best_router(peak, peak_plan)

        candidates = list(self._candidates(peak_plan))
        if can_choose_headroom(peak_plan, self.load, self.scaling, self.request.profiles):
            return self._best_for_trace(candidates, peak)

        best = None if overrides_floor else peak
        if not can_choose_floor(self.scaling):
            best = self._cheapest(candidates, best, by_bound=True)
        return self._cheapest(candidates, best, by_bound=False) or peak

    @cached_property
    def _judge(self) -> Judge:
        return Judge(self.request, allows_late=self.allows_late)

    @cached_property
    def _levels(self) -> LoadLevels:
        return LoadLevels.of(self.load, self.scaling)

    def _option(self, plan: Plan, layout: MonthLayout | None = None) -> Option:
        return Option(plan, replay_load(plan, self.load, self.scaling, self.request.profiles), layout)

    def _peak_option(self, plan: Plan) -> Option:
        """Return the peak plan at the user's target utilization, with the floor that its SLO needs."""
        request = self.request
        target = self.scaling.target_utilization
        if target not in (None, plan.workload.target_utilisation):
            plan = cheapest_plan(replace(request, model_utilization=target)) or plan
        if self.scaling.policy == "reach":
            plan = _with_overflows(plan, request.pins)

        if plan.backlog_s or (request.is_simulated and self.load.kind != "constant" and can_choose_floor(self.scaling)):
            plan = with_simulated_floor(plan, self.scaling, self._judge, has_margin=bool(plan.backlog_s))

        self.priced.append(self._option(plan))
        return self.priced[-1]

    def _with_best_router(self, best: Option, peak_plan: Plan) -> Option:
        """Try the routers on the plan's other instance types, as the layouts do unless a split is fixed.

        The choice is often a tie at the peak, but the routers' node is never released.
        """
        request = self.request
        if request.workload.router_node_type is not None:
            return best

        for offer in (peak_plan.offer(nodes.node_type) for nodes in peak_plan.nodes):
            if offer.node_type == peak_plan.router.node_type or not can_run_router(offer, request.workload):
                continue

            search = replace(self, request=request.with_workload(router_node_type=offer.node_type))
            plan = cheapest_plan(search.request)
            if plan is not None and (option := search._peak_option(plan)).beats(best):
                workload = option.plan.workload.model_copy(update={"router_node_type": None})
                best = replace(option, plan=option.plan.model_copy(update={"workload": workload}))
        return best

    def _candidates(self, peak_plan: Plan) -> Iterator[Candidate]:
        """Yield each cascade in each cluster. The peak plan's is first, so it wins at about the same cost."""
        request = self.request
        if request.scaling is None:  # the evidence for a fixed fleet says nothing about bursts at low load
            request = replace(request, member_targets={})

        at_peak = {p.member: p.servers for p in peak_plan.placements if p.calls_deployment and p.servers}
        hosted = hosted_model_names(request.pool, request.prices)
        first = next(cascade for cascade in request.cascades if cascade.tiers == peak_plan.cascade.tiers)

        for cascade in (first, *(rival for rival in _rivals(request) if rival is not first)):
            if all(
                name in hosted or can_run(name, request.profiles, request.prices.offers) for name in cascade.members
            ):
                candidate = build_candidate(cascade, request)
                replicas = at_peak if cascade is first else {}
                for problem in sorted((candidate.problem, *candidate.other_clusters), key=lambda p: -len(p.shared)):
                    # The beam does not foresee the memory of later models, so it would give the first ones too much.
                    if problem.is_fitted and not problem.fitted_types:  # its other columns cannot be autoscaled
                        continue
                    for variant in filter(None, (with_equal_parts(problem), problem)):
                        yield replace(
                            candidate, problem=with_application_replicas(variant, replicas), other_clusters=()
                        )

    # --- Layouts ---

    def _cheapest(self, candidates: list[Candidate], best: Option | None, *, by_bound: bool) -> Option | None:
        """Return the cheapest layout that beats `best`, or else `best`.

        Args:
            candidates: The cascades.
            best: The option to beat, if there is one.
            by_bound: Whether layouts must be within the latency bound, and then need no simulation below the peak.
        """
        request = self.request
        needs_bound = by_bound or not request.is_simulated
        is_open = self.scaling.target_utilization is None and request.effort is Effort.FULL

        for step in range(_UTILIZATION_STEPS if is_open else 1):
            has_missed = []
            for candidate in candidates:
                highest = self.scaling.target_utilization or candidate.problem.target_utilisation
                problem = candidate.problem.at_utilization(highest * UTILIZATION_STEP**step)
                best, is_limited = self._try_layouts(replace(candidate, problem=problem), best, by_bound=needs_bound)
                has_missed += [candidate] if is_limited else []

            # A lower target helps only against queues.
            candidates = has_missed
        return best

    def _try_layouts(self, candidate: Candidate, best: Option | None, *, by_bound: bool) -> tuple[Option | None, bool]:
        """Return the best option after trying a candidate's layouts, and whether a cheaper layout missed the SLO."""
        trials_left = _MAX_TRIALS
        max_latency_s: dict[Hashable, float] = {}

        layouts = list(
            list_layouts(candidate, self._levels, self.scaling, _limit_usd_per_hour(best), by_bound=by_bound)
        )
        for layout in layouts:
            if not trials_left:
                break
            if layout.usd_per_hour > _limit_usd_per_hour(best):
                continue
            if layout.latency_s >= max_latency_s.get(layout.hardware, math.inf) or (placed := layout.place()) is None:
                continue

            trials_left -= 1
            option = self._option(self._plan(layout, placed), layout)
            if best is not None and not option.beats(best):
                continue

            miss = self._screen(option.plan, placed, by_bound=by_bound) / placed.problem.latency_s
            if miss <= 1 and (accepted := self._accepted(layout, placed)) is not None:
                best = accepted
                self.priced.append(accepted)
            else:
                max_latency_s[layout.hardware] = _next_latency_s(layout, miss, layouts)
        return best, bool(max_latency_s)

    def _screen(self, plan: Plan, placed: PlacedCandidate, *, by_bound: bool) -> float:
        """Return the latency of a short run at the peak, unless that meets the SLO and a smaller fleet does not."""
        if not self.request.is_simulated:
            return 0.0

        peak_s = self._judge.screen(placed)
        if by_bound or peak_s > placed.problem.latency_s:
            return peak_s

        has_margin = bool(latency_faults(placed.problem, placed.solution))
        return scaled_down_latency_s(plan, self.scaling, self._judge, has_margin=has_margin) or peak_s

    def _accepted(self, layout: MonthLayout, placed: PlacedCandidate | None) -> Option | None:
        """Return a layout's option if it passes the test of every plan at the peak."""
        if placed is not None and self.request.is_simulated:
            placed = self._judge.accept(placed)
        return None if placed is None else self._option(self._plan(layout, placed), layout)

    def _plan(self, layout: MonthLayout, placed: PlacedCandidate) -> Plan:
        plan = build_plan(placed, self.request)
        placements = tuple(
            placement.model_copy(update={"min_replicas": deployment.floor, "is_overflow": deployment.is_overflow})
            for placement, deployment in zip(plan.placements, layout.deployments, strict=True)
        )
        return _with_shared_router(plan.model_copy(update={"placements": placements}), placed)

    # --- Traces ---

    def _best_for_trace(self, candidates: list[Candidate], peak: Option) -> Option:
        """Tune the best layout within the latency bound, whose slack may allow a high target, and the best of all."""
        bounded = self._cheapest(candidates, None, by_bound=True)
        cheapest = self._cheapest(candidates, bounded, by_bound=False)
        finalists = [bounded] if cheapest is bounded else [bounded, cheapest]

        options = [tuned for finalist in filter(None, finalists) for tuned in self._tuned(finalist)]
        best = min(options, key=lambda option: (option.shortage, option.misses_trace, option.usd), default=None)
        if best is not None and not can_choose_floor(self.scaling):
            return best

        # On nodes that are never released, the peak plan wins ties, because it takes the fewest GPUs.
        margin_usd = _CENT if len(paid_nodes(peak.plan)) == len(peak.plan.nodes) else -_CENT
        for option in (peak, self._option(with_full_floor(peak.plan))):
            if best is not None and (option.shortage, option.usd) > (best.shortage, best.usd + margin_usd):
                return best
            if not (evaluated := self._evaluated(option)).misses_trace:
                break
        return evaluated

    def _tuned(self, option: Option) -> Iterator[Option]:
        """Yield a layout at the target and the floor that the trace allows, and as it is unless that is worse."""
        request = self.request
        choice = choose_headroom(option.plan, self.load, self.scaling, request.profiles, request.sample)
        if choice is None or option.layout is None:
            yield option
            return

        # The peak is rare in a trace, so it may need a lower target than the trace as a whole.
        for target in (choice.utilization, *(target for target in TARGETS if target < choice.utilization)):
            layout = option.layout.at_utilization(target)
            if (resized := self._accepted(layout, layout.place())) is not None:
                tuned = self._option(with_floor_for_load(resized.plan, choice.floor_per_s, self.scaling))
                yield self._evaluated(tuned, choice)
                if tuned.usd <= option.usd or not option.plan.backlog_s:
                    return
                break
        yield self._evaluated(option)

    def _evaluated(self, option: Option, choice: Headroom | None = None) -> Option:
        request = self.request
        headroom = evaluate_headroom(option.plan, self.load, self.scaling, request.profiles, request.sample, choice)
        return replace(option, headroom=headroom)


def _next_latency_s(missed: MonthLayout, miss: float, layouts: list[MonthLayout]) -> float:
    """Return the estimate that the next layout on the same hardware must beat, after a miss by this factor.

    It must promise to close half of the gap, or be halfway to the fastest one.
    """
    fastest_s = min(layout.latency_s for layout in layouts if layout.hardware == missed.hardware)
    return max(missed.latency_s / math.sqrt(min(max(1.0, miss), _MAX_MISS)), (missed.latency_s + fastest_s) / 2)


def _limit_usd_per_hour(best: Option | None) -> float:
    """Return the highest mean cost that beats an option. One with a shortage is cheap only because it sheds load."""
    return math.inf if best is None or best.shortage > 1 else best.usd / (1 + SAME) / HOURS_PER_MONTH


def _with_overflows(plan: Plan, pins: Pins) -> Plan:
    """Return a plan in which each model fills its base first: what its pins say, or else its replicas on paid nodes."""
    placements = []
    for placement in plan.placements:
        peers = [other for other in plan.placements if other.member == placement.member]
        base = [peer for peer in peers if plan.offer(peer.node_type).paid]
        if overflows := [pin for pin in pins if pin.is_overflow and pin.member in placement.members]:
            base = [peer for peer in peers if not any(peer.node_type in pin.node_types for pin in overflows)]

        has_base = sum(peer.replicas for peer in base) >= plan.workload.min_replicas
        is_overflow = has_base and placement not in base and not any(peer.api for peer in peers)
        placements.append(placement.model_copy(update={"is_overflow": True, "min_replicas": 0} if is_overflow else {}))
    return plan.model_copy(update={"placements": tuple(placements)})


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
