"""Candidates: a cascade with its statistics and placement problems, and the search for its cheapest placement."""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Literal, NamedTuple

from coe.cascade.evaluate import mistakes_usd, route, routing_stats, validate_cascade
from coe.cost.capacity import routers_needed
from coe.cost.fees import hosted_model_names
from coe.cost.item_work import relative_work, with_work
from coe.cost.model import SECONDS_PER_HOUR
from coe.cost.network import routers_for_bandwidth
from coe.cost.paid_capacity import paid_usd_per_hour
from coe.cost.sites import call_traffic, with_routers_at
from coe.errors import InvalidInput, Problem, Unavailable
from coe.placement.solver.batch_sizes import with_shared_batch_sizes
from coe.placement.solver.branch_and_bound import (
    USD_TOLERANCE,
    RemainingTime,
    least_latency_s,
    lower_bound_usd_per_hour,
)
from coe.placement.solver.check import allocation_usd_per_hour, charges_usd_per_hour, check, price, usage_usd_per_hour
from coe.placement.solver.columns import Hosted
from coe.placement.solver.conflicts import explain_unplaceable_members, format_rounded_up
from coe.placement.solver.dominance import without_dominated_offers
from coe.placement.solver.fitted_shares import with_fitted_shares
from coe.placement.solver.hosted import hosted_member
from coe.placement.solver.pins import Pins, pinned_elsewhere
from coe.placement.solver.problem import PlacementProblem, Solution, build_problem, can_run, clusters
from coe.placement.solver.regions import LATENCY_TOLERANCE_S
from coe.placement.solver.routers import can_run_router, router_choices, router_cores, routers_per_node
from coe.placement.solver.sharing import Groups, sharing_choices, with_group_profiles, with_leads_only
from coe.placement.solver.wider_search import interval_relaxation, solve_widely
from coe.types import BoolArray, Cascade, CascadeStats, Offer, Pool, PredictedCost, Prices, Profiles, Tier, Workload
from coe.types.tables import PredictionTable

OutageCalls = Mapping[str, Mapping[str, float]]
"""For each voter, the calls per query to every other model while it is down."""


@dataclass(frozen=True)
class PlanningInputs:
    """The inputs that all candidates of a plan share."""

    pool: Pool
    sample: PredictionTable
    profiles: Profiles
    prices: Prices
    workload: Workload
    pins: Pins = ()
    model_utilization: float | None = None
    """Replaces the workload's target utilization for the models, but not for the routers."""
    outage_calls: Mapping[tuple[Tier, ...], OutageCalls] = field(default_factory=dict)
    """By a cascade's tiers, the voters that need no spare replica; see `coe.placement.spare_voters`."""
    covers_shared_nodes: bool = False
    """Whether such a voter may leave room on its node for other models."""
    member_targets: Mapping[str, float] = field(default_factory=dict)
    """The models with a target utilization of their own; see `coe.placement.automatic_target` and `schedule`."""
    keeps_dominated_offers: bool = False
    """Whether problems keep the offers that no plan would rent alone. Another project may leave room there."""


class Acceptance(NamedTuple):
    """The results of a placement that meets its SLO in the simulator.

    Attributes:
        latency_s: The worst latency at the SLO's quantile.
        backlog_s: See `Plan.backlog_s`. It is empty if the placement is within the analytic latency bound.
        summary: The result in words.
    """

    latency_s: float
    backlog_s: tuple[float, ...]
    summary: str


@dataclass(frozen=True)
class Rejection:
    """The reason why a candidate has no placement.

    Attributes:
        cause: ``cost`` if it was searched only up to a price, and ``infeasible`` if no price would help.
        text: The reason as a phrase.
    """

    cause: Literal["cost", "infeasible"]
    text: str


NO_PLACEMENT = Rejection("infeasible", "no placement meets the requirements")


@dataclass(frozen=True)
class Candidate:
    """A cascade that is ready to be placed.

    Attributes:
        cascade: The cascade.
        stats: Its accuracy and reach on the sample.
        problem: The problem of placing it in one cluster.
        workload: The workload as the user gave it, without a lower target utilization or added routers.
        other_clusters: The same problem in other cloud regions, with shared replicas, more routers or fitted shares.
    """

    cascade: Cascade
    stats: CascadeStats
    problem: PlacementProblem
    workload: Workload = field(kw_only=True)
    other_clusters: tuple[PlacementProblem, ...] = field(default=(), kw_only=True)

    @property
    def mistakes_usd_per_hour(self) -> float:
        """The misclassification cost at the planned load; 0 if the workload has none."""
        return SECONDS_PER_HOUR * self.workload.rate_per_s * (self.stats.mistakes_usd or 0.0)

    @property
    def late_shares(self) -> list[float]:
        """For each tier, the share of its queries that may miss the latency SLO."""
        late_share = 1 - self.workload.latency_quantile
        return [late_share / max(reach, 2 * late_share) for reach in self.stats.reach]

    def with_solution(self, solution: Solution) -> PlacedCandidate:
        """Return the candidate with a solution of `problem`."""
        return PlacedCandidate(self.cascade, self.stats, self.problem, solution, workload=self.workload)


@dataclass(frozen=True)
class PlacedCandidate(Candidate):
    """A candidate with a solution of its placement problem."""

    solution: Solution
    acceptance: Acceptance | None = None
    """The simulator's result, if the solution has been simulated."""

    @property
    def usd_per_hour(self) -> float:
        """The invoice: rent, disks, addresses and fees."""
        return price(self.problem, self.solution)

    @property
    def allocation_usd_per_hour(self) -> float:
        """The allocation cost, which a plan reports: rent plus fees."""
        return allocation_usd_per_hour(self.problem, self.solution)

    @property
    def charges_usd_per_hour(self) -> float:
        """The price of disks and addresses."""
        return charges_usd_per_hour(self.problem, self.solution)

    @property
    def total_usd_per_hour(self) -> float:
        """The invoice plus the misclassification cost. The plan minimizes this over all candidates."""
        return self.usd_per_hour + self.mistakes_usd_per_hour

    @property
    def cost(self) -> PredictedCost:
        """The usage cost and the allocation cost at the planned load."""
        first_member = self.cascade.tiers[0].members[0]
        queries_per_s = self.problem.demand_per_s[first_member]
        usage = usage_usd_per_hour(self.problem, self.solution)
        return PredictedCost.of(usage, self.allocation_usd_per_hour, queries_per_s, self.stats.accuracy)

    @property
    def rounded_total_usd_per_hour(self) -> float:
        """The total cost rounded to the solver's tolerance, so that equal costs compare as equal."""
        return round(self.total_usd_per_hour / USD_TOLERANCE) * USD_TOLERANCE

    def describe_cost(self) -> str:
        """Return the allocation cost, the usage cost and the other parts of the objective as a phrase."""
        phrase = f"${self.allocation_usd_per_hour:.3f} per hour (usage cost ${self.cost.usd_per_hour_usage:.3f})"
        if self.charges_usd_per_hour:
            phrase += f" plus ${self.charges_usd_per_hour:.3f} for disks and addresses"
        if self.mistakes_usd_per_hour:
            phrase += f", and ${self.mistakes_usd_per_hour:.3f} for mistakes"
        return phrase

    def node_type_of(self, column_number: int) -> str:
        """Return the node type on which a column's replicas run. Hosted models are called from the routers' nodes."""
        column = self.problem.columns[column_number]
        return self.solution.router if column.api else column.offer.node_type

    def with_lower_bound(self, bound_usd_per_hour: float) -> PlacedCandidate:
        """Return the candidate with a lower bound in place of a proof of optimality."""
        return replace(self, solution=replace(self.solution, proved=False, bound_usd_per_hour=bound_usd_per_hour))


# --- Building candidates ---


def build_candidate(cascade: Cascade, inputs: PlanningInputs) -> Candidate:
    """Evaluate a cascade on the sample, and build its placement problem for each cluster.

    Raises:
        InvalidInput: The cascade has no correct answer, or the inputs lack something that its problem needs.
    """
    validate_cascade(cascade, inputs.sample)
    routing = route(cascade, inputs.sample)
    usd_per_query = mistakes_usd(routing.answer, inputs.sample, inputs.workload.mistake_usd)
    stats = routing_stats(cascade, routing, inputs.sample).model_copy(update={"mistakes_usd": usd_per_query})
    if stats.accuracy == 0:
        rule = "has no correct answer on the certification split, so the cost per correct answer is undefined"
        remedy = "are classes and labels in the same order?"
        raise InvalidInput(Problem(f"cascade '{cascade.in_words}'", rule, remedy=remedy))

    is_called = dict(zip(cascade.members, routing.asked.T, strict=True))
    hosted = hosted_members(cascade.members, is_called, inputs)

    work = relative_work(inputs.sample, is_called, inputs.profiles)
    stats = stats.model_copy(update={"work": work or None})
    inputs = replace(inputs, profiles=with_work(inputs.profiles, work))

    least_shared, *other_choices = sharing_choices(cascade, inputs.profiles, inputs.pins)
    problems = _problems_with(least_shared, cascade, stats, inputs, hosted)
    for groups in other_choices:
        with suppress(InvalidInput):  # the models of a group may have no device in common
            problems += _problems_with(groups, cascade, stats, inputs, hosted)
    return Candidate(cascade, stats, problems[0], workload=inputs.workload, other_clusters=tuple(problems[1:]))


def _problems_with(
    groups: Groups, cascade: Cascade, stats: CascadeStats, inputs: PlanningInputs, hosted: Mapping[str, Hosted]
) -> list[PlacementProblem]:
    """Return a cascade's problem in each cluster, if these groups of models share replicas."""
    leads = with_leads_only(cascade, groups)
    stats = stats.model_copy(update={"calls": {member: stats.calls[member] for member in leads.members}})

    profiles = with_group_profiles(inputs.profiles, groups)
    inputs = replace(inputs, profiles=with_shared_batch_sizes(leads, profiles, inputs.prices, inputs.pins))
    utilization = inputs.model_utilization or inputs.workload.target_utilisation
    targets = {
        lead: min(inputs.member_targets.get(member, utilization) for member in groups.get(lead, (lead,)))
        for lead in (leads.members if inputs.member_targets else ())
    }
    utilization = max(targets.values(), default=utilization)

    changes = {"router_replicas": _min_routers(stats, inputs), "target_utilisation": utilization}
    workload = inputs.workload.model_copy(update=changes)

    # Only a voter with replicas of its own can be covered.
    sharing = {member for members in groups.values() for member in members}
    outage_per_s = {
        voter: {member: workload.rate_per_s * share for member, share in calls.items()}
        for voter, calls in inputs.outage_calls.get(cascade.tiers, {}).items()
        if voter not in sharing
    }

    # Routers run where the queries arrive, or with all models at another site.
    remote = [] if hosted else list(_remote_clusters(leads, inputs, workload))
    local = []
    if not remote or any(can_run_router(offer, workload) for offer in inputs.prices.offers):
        local = [(workload, offers) for offers in _usable_clusters(leads, inputs, workload, hosted)]

    return [
        replace(problem, shared=groups, member_targets=targets)
        for at_routers, offers in (*local, *remote)
        for problem in _cluster_problems(leads, stats, inputs, at_routers, offers, hosted, outage_per_s)
    ]


def _remote_clusters(
    cascade: Cascade, inputs: PlanningInputs, workload: Workload
) -> Iterator[tuple[Workload, tuple[Offer, ...]]]:
    """Yield the workload and the offers of each linked site that can run the routers and all members."""
    sites = workload.sites
    for link in () if sites is None or sites.bytes_per_request is None else sites.links:
        remote = with_routers_at(workload, link.to_site)
        offers = tuple(offer for offer in inputs.prices.offers if offer.site == link.to_site)
        if remote is None or not any(can_run_router(offer, remote) for offer in offers):
            continue
        if all(can_run(member, inputs.profiles, offers) for member in cascade.members):
            yield remote, offers


def hosted_members(
    members: Sequence[str], is_called: Mapping[str, BoolArray], inputs: PlanningInputs
) -> dict[str, Hosted]:
    """Return the hosted ones among `members`, each priced on the items of the sample for which it is called."""
    models = hosted_model_names(inputs.pool, inputs.prices)
    hosted = {}
    for name in members:
        if name in models:
            api = inputs.prices.api(models[name])
            hosted[name] = hosted_member(name, api, is_called[name], inputs.sample, inputs.profiles, inputs.workload)
    return hosted


def dispatch_variants(cascade: Cascade) -> Iterator[Cascade]:
    """Yield the cascade, then its variants with each other combination of parallel and staged tiers.

    All give the same answers, with different latencies and numbers of calls. A tier whose votes are carried into a
    later tier keeps its dispatch, because staging may skip votes.
    """
    switchable = [
        number for number, tier in enumerate(cascade.tiers) if len(tier.members) > 1 and not cascade.is_carried(number)
    ]
    for switches in itertools.product((False, True), repeat=len(switchable)):
        if not any(switches):
            yield cascade
            continue

        tiers = list(cascade.tiers)
        for number in itertools.compress(switchable, switches):
            dispatch = "parallel" if tiers[number].dispatch == "staged" else "staged"
            tiers[number] = tiers[number].model_copy(update={"dispatch": dispatch})
        yield cascade.model_copy(update={"tiers": tuple(tiers)})


def _min_routers(stats: CascadeStats, inputs: PlanningInputs) -> int:
    """Return the number of routers that the load needs if each member uses its largest batch size."""
    loads = []
    for member, calls in stats.calls.items():
        timings = [timing for p in inputs.profiles.profiles if p.member == member for timing in p.timings]
        largest_batch = max((timing.batch_size for timing in timings), default=1)
        loads.append((inputs.workload.rate_per_s * calls, largest_batch))
    return routers_needed(inputs.workload, loads)


def _usable_clusters(
    cascade: Cascade, inputs: PlanningInputs, workload: Workload, hosted: Mapping[str, Hosted]
) -> list[tuple[Offer, ...]]:
    """Return the clusters in which every member can run; failing that, the first, whose error names what is missing."""
    all_clusters = clusters(inputs.prices.offers, workload)
    usable = [
        offers
        for offers in all_clusters
        if all(member in hosted or can_run(member, inputs.profiles, offers) for member in cascade.members)
    ]

    # The first cluster explains why a cascade is infeasible, so it should be one that the pins allow.
    usable.sort(key=lambda offers: bool(pinned_elsewhere(cascade.members, offers, inputs.pins)))
    return usable or all_clusters[:1]


def _cluster_problems(
    cascade: Cascade,
    stats: CascadeStats,
    inputs: PlanningInputs,
    workload: Workload,
    offers: tuple[Offer, ...],
    hosted: Mapping[str, Hosted],
    outage_per_s: Mapping[str, Mapping[str, float]],
) -> Iterator[PlacementProblem]:
    """Yield the presolved problem of placing a cascade in one cluster, for each number of routers worth trying."""
    prices = inputs.prices.model_copy(update={"offers": offers})
    problem = build_problem(cascade, stats, inputs.profiles, prices, workload, hosted, inputs.pins)
    problem = replace(
        problem,
        offers=_at_marginal_prices(problem.offers),
        routers=_at_marginal_prices(problem.routers),
        paid_usd_per_hour=paid_usd_per_hour(inputs.prices.offers),
        outage_per_s=outage_per_s,
        covers_shared_nodes=inputs.covers_shared_nodes,
    ).with_node_charges()
    if (clients := call_traffic(workload.sites, "", is_first_member=True)) is not None:
        first = cascade.members[0]
        columns = (replace(c, fee_usd_per_item=clients.usd) if c.member == first else c for c in problem.columns)
        problem = replace(problem, columns=tuple(columns))

    # The routers keep the workload's own target utilization.
    router_load = inputs.workload.model_copy(update={"router_replicas": workload.router_replicas})
    choices = router_choices(problem.routers, router_load, sum(problem.demand_per_s.values()))
    fitted = with_fitted_shares(problem, cascade, inputs.profiles, workload, inputs.pins)
    for choice, variant in itertools.product(choices, filter(None, (problem, fitted))):
        restricted = replace(variant, routers=choice.offers, spare_routers=choice.spare)
        routed = with_routers(restricted, choice.replicas, inputs.workload)
        yield routed if inputs.keeps_dominated_offers else without_dominated_offers(routed)


def _at_marginal_prices(offers: Sequence[Offer]) -> tuple[Offer, ...]:
    return tuple(offer.model_copy(update={"usd_per_hour": 0.0}) if offer.paid else offer for offer in offers)


def with_routers(problem: PlacementProblem, routers: int, workload: Workload) -> PlacementProblem:
    """Return the problem with the workload divided among this number of routers."""
    cores = router_cores(workload.model_copy(update={"router_replicas": routers}), problem.demand_per_s.values())
    items_per_s = sum(problem.demand_per_s.values())
    per_node = {
        offer.node_type: routers_per_node(offer, workload, items_per_s, routers, problem.spare_routers)
        for offer in problem.routers
    }
    return replace(problem, router_replicas=routers, router_cores=cores, routers_per_node=per_node)


# --- Placing candidates ---


def infeasible_problem(candidate: Candidate) -> PlacementProblem:
    """Return the problem whose infeasibility explains why a candidate has no placement.

    This is the candidate's problem, or that problem with the additional routers that its solution would need.
    """
    solved = solve_widely(candidate.problem, math.inf)
    if solved is None:
        return candidate.problem

    problem, solution = solved
    routers = routers_needed_for(replace(candidate, problem=problem).with_solution(solution))
    if routers <= candidate.problem.router_replicas:
        return candidate.problem

    problem = with_routers(candidate.problem, routers, candidate.workload)
    return infeasible_problem(replace(candidate, problem=problem))


def place_candidate(
    candidate: Candidate,
    cutoff_usd_per_hour: float = math.inf,
    remaining: RemainingTime | None = None,
    *,
    may_add_routers: bool = True,
) -> PlacedCandidate | Rejection:
    """Find the cheapest solution of `candidate.problem` within the analytic latency bound.

    Args:
        candidate: The candidate to place.
        cutoff_usd_per_hour: The highest rent and fees of interest.
        remaining: Returns the seconds left.
        may_add_routers: Whether small batches may get the additional routers that they need.

    Returns:
        The placed candidate, or the reason why it has no placement up to the cutoff.

    Raises:
        Unavailable: Time ran out before any placement was found.
    """
    problem = candidate.problem
    bound = lower_bound_usd_per_hour(interval_relaxation(problem))
    if bound is None:
        return infeasibility_of(problem)
    if bound > cutoff_usd_per_hour + USD_TOLERANCE:
        return _cutoff_rejection(cutoff_usd_per_hour, problem)

    # Ties with the cutoff are allowed, because usage cost decides them.
    solved = solve_widely(problem, cutoff_usd_per_hour + 2 * USD_TOLERANCE, remaining)
    if solved is None:
        return _cutoff_rejection(cutoff_usd_per_hour, problem)

    problem, solution = solved
    violations = check(problem, solution)
    if violations:
        raise Unavailable(f"the solver's placement of {candidate.cascade.in_words} is invalid: {'; '.join(violations)}")

    # The problem's number of routers assumes the largest batches. Smaller ones mean more calls, and maybe more routers.
    placed = replace(candidate, problem=problem).with_solution(solution)
    routers = routers_needed_for(placed)
    if routers <= problem.router_replicas:
        return placed
    if not may_add_routers:
        return _place_with_larger_batches(placed, cutoff_usd_per_hour, remaining) or NO_PLACEMENT

    # Larger batches win at equal cost, because they need fewer processes.
    with_more_routers = _place_with_more_routers(placed, routers, remaining)
    limit_usd_per_hour = math.inf if isinstance(with_more_routers, Rejection) else with_more_routers.usd_per_hour
    result = _place_with_larger_batches(placed, limit_usd_per_hour, remaining) or with_more_routers
    if isinstance(result, PlacedCandidate) and result.usd_per_hour > cutoff_usd_per_hour + 2 * USD_TOLERANCE:
        return _cutoff_rejection(cutoff_usd_per_hour, problem)
    return result


def is_valid_without_slo(placed: PlacedCandidate) -> bool:
    """Return whether a layout meets all of the solver's constraints but the latency bound, and has enough routers."""
    problem = placed.problem
    if check(replace(problem, latency_s=math.inf), placed.solution):
        return False
    return routers_needed_for(placed) <= problem.router_replicas


def routers_needed_for(placed: PlacedCandidate) -> int:
    """Return the number of routers that the load needs at the solution's batch sizes, and on its nodes."""
    problem = placed.problem
    batch_sizes = {problem.columns[c].member: problem.columns[c].batch_size for c in placed.solution.replicas}
    loads = [(problem.demand_per_s[member], batch_size) for member, batch_size in batch_sizes.items()]
    per_node = problem.routers_per_node.get(placed.solution.router, 1)
    return max(routers_needed(placed.workload, loads, per_node), _routers_beside_replicas(placed))


def _routers_beside_replicas(placed: PlacedCandidate) -> int:
    """Return the number of routers for the bandwidth that the replicas on their nodes leave them."""
    problem = placed.problem
    solution = placed.solution
    offer = next(offer for offer in problem.routers if offer.node_type == solution.router)

    received_per_s = sum(
        rate for c, rate in solution.traffic_per_s.items() if placed.node_type_of(c) == offer.node_type
    )
    is_only_node = sum(solution.nodes.values()) == 1
    local_per_s = 0.0 if is_only_node else received_per_s / solution.nodes[offer.node_type]
    return routers_for_bandwidth(placed.workload, offer, sum(problem.demand_per_s.values()), local_per_s)


def _place_with_larger_batches(
    placed: PlacedCandidate, limit_usd_per_hour: float, remaining: RemainingTime | None
) -> PlacedCandidate | None:
    """Return a placement up to a cost that avoids the smallest batch size in use, or None if there is none."""
    problem = placed.problem
    smallest = min((problem.columns[c] for c in placed.solution.replicas), key=lambda column: column.batch_size)
    columns = tuple(c for c in problem.columns if c.tier != smallest.tier or c.batch_size > smallest.batch_size)

    restricted = replace(placed, problem=replace(problem, columns=columns))
    result = place_candidate(restricted, limit_usd_per_hour, remaining, may_add_routers=False)
    if isinstance(result, Rejection):
        return None

    # The restricted problem's proof holds for the full problem only if it matches an optimum of that.
    if placed.solution.proved and result.usd_per_hour <= placed.usd_per_hour + USD_TOLERANCE:
        return result
    return result.with_lower_bound(placed.solution.bound_usd_per_hour)


def _place_with_more_routers(
    placed: PlacedCandidate, routers: int, remaining: RemainingTime | None
) -> PlacedCandidate | Rejection:
    """Return the cheapest placement with this number of routers. If it costs more, `placed` gives its lower bound."""
    problem = with_routers(placed.problem, routers, placed.workload)
    result = place_candidate(replace(placed, problem=problem), math.inf, remaining)
    if isinstance(result, Rejection) or result.usd_per_hour <= placed.usd_per_hour + USD_TOLERANCE:
        return result
    return result.with_lower_bound(min(placed.solution.bound_usd_per_hour, result.solution.bound_usd_per_hour))


def describe_invoice(usd_per_hour: float, problem: PlacementProblem) -> str:
    """Return a value of a problem's objective as a phrase."""
    return f"${usd_per_hour:.3f} per hour{' with disks and addresses' if problem.rents else ''}"


def _cutoff_rejection(cutoff_usd_per_hour: float, problem: PlacementProblem) -> Rejection:
    if cutoff_usd_per_hour == math.inf:
        return NO_PLACEMENT
    return Rejection(
        "cost", f"costs more than {describe_invoice(cutoff_usd_per_hour, problem)}, or {NO_PLACEMENT.text}"
    )


def infeasibility_of(problem: PlacementProblem) -> Rejection:
    """Return a quick reason, without solving: members that fit on no node, or an SLO that no replica can meet."""
    if problem.homeless:
        return Rejection("infeasible", explain_unplaceable_members([problem]))

    min_latency_s = least_latency_s(problem)
    if problem.latency_s < min_latency_s < math.inf:
        sufficient = format_rounded_up(min_latency_s - LATENCY_TOLERANCE_S)
        return Rejection(
            "infeasible", f"needs a latency SLO of at least {sufficient} s instead of {problem.latency_s:g} s"
        )
    return NO_PLACEMENT
