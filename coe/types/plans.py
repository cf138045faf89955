"""A plan, and its explanation in words."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from coe.types.base import (
    significant,
)
from coe.types.hardware import Profiles, provenance
from coe.types.load_limits import load_limits, needs_load_balancer, proxy_per_s
from coe.types.plan_parts import (
    CostLine,
    Placement,
    PlanFields,
)
from coe.types.provenance import describe_timing_origin
from coe.types.quotas import family_limits
from coe.utils.frames import to_frame
from coe.utils.moved_modules import renamed

if not TYPE_CHECKING:  # a type checker would accept any misspelled name
    __getattr__ = partial(renamed, __name__)

_BUSY_TIME = "  Small batches take more time per query, so busy time can exceed utilization, which assumes full ones."


class Plan(PlanFields):
    """A deployment plan: a cascade, its placement on nodes, and the predicted cost.

    Attributes:
        name: The name of the project.
        cascade: The cascade to serve.
        workload: The load and requirements that the plan meets.
        stats: The cascade's results on the certification split.
        scales: Each tier's probability calibration, if recorded.
        pool: The models.
        placements: The replicas and batch size of each model on each instance type.
        standbys: With autoscaling, each model's fallback for times when its planned replicas cannot start.
        outages: The response to the loss of each voter, with its reduced cascade, if recorded.
        router: The routers' instance type and number, and their vCPUs if they share nodes with models.
        nodes: The number and price of the nodes of each instance type.
        offers: The offers for those nodes, so that the plan needs no separate price list.
        apis: The prices of the hosted models that the plan calls.
        latency_bound_s: The predicted upper bound on latency at the SLO's quantile.
        tier_latency_s: The predicted latency of each tier.
        backlog_s: If a simulation sized the plan, the longest ordinary stay in each tier; routers admit that much work.
            `latency_bound_s` is then the simulated latency. Empty if the analytic bound sized the plan.
        cost: The predicted usage cost (busy time) and allocation cost (all nodes).
        usage_lines: The itemized usage cost per hour.
        allocation_lines: The itemized allocation cost per hour.
        solver: The optimizer's status and lower bound.
        baseline: The single model that savings are measured against: the user's cheapest one, or the reference. None if
            none of the user's models meets the requirements.
        unproven: A single model that costs no more than the plan and met the accuracy target on the sample, but could
            not be certified.
        cheapest_single: The model that would be the baseline if students, variants and faster engines counted. None if
            that is `baseline`.
        saving_steps: The changes that lead from the baseline to this plan, if recorded.
        month: The monthly costs under the project's load, with and without autoscaling. None for a constant load on a
            fixed fleet. All other costs of the plan are those at the peak load.
        audit_tier_usd_per_month: The part of the monthly cost that is due to the cascade's audit tier.
        one_threshold_usd_per_month: With `at_peak`, the cost of a fixed fleet without it. None if there is none.
        tenancy: The fleet that the plan shares with other projects, if it is deployed in one.
        after_shadow: In shadow mode, the costs of the plan that will follow it.
        python_path: The folder of the pool file, which must be importable where the models run.
        rejected: The cheapest alternatives that were not chosen, with reasons.
        sensitivities: The binding constraints, and the cost if each were relaxed slightly.
        loads: The cost of the cascade and the baseline at other loads, in increasing order of load.
        tried: The models and cascades considered, cheapest first, if recorded.
        profile_origins: By deployment, the origin of its timings (measured, interpolated, extrapolated, estimated or
            given), with source and date.
        batch_curves: The busy time that each deployment is expected to take, by batch size, if recorded.
        observations: The measurements of earlier services that the plan uses in place of estimates, if there are any.
        answer_profile: The first tier's decisions on the certification rows, for the shift alert, if recorded.
            None for the reference model alone.
        simulated: The result of simulating the plan, if it was simulated.
        inputs: The fingerprint of each input, by name.

    >>> plan = coe.open(".").plan()
    >>> [node.node_type for node in plan.nodes]
    ['c7i...']
    """

    def explain(self, profiles: Profiles | None = None, today: str | None = None) -> str:
        """Describe the plan: itemized cost, headroom, alternatives, and the sources of its figures.

        Args:
            profiles: If given, the origins and dates of these profiles are listed.
            today: If given (YYYY-MM-DD), prices are shown with their age.

        Returns:
            The text, with the costs of an hour at the peak.
        """
        reasons = [*reason_lines(self, lambda usd: f"${usd:.3f} per hour"), *self.rejected]
        sections = [
            _headline(self),
            "Tiers\n" + "\n".join(_tier_lines(self)),
            *_fallbacks(self),
            *_outages(self),
            "Allocation cost per hour (all nodes)\n" + _bill(self.allocation_lines),
            "Usage cost per hour (busy time only)\n" + "\n".join([_bill(self.usage_lines), _idle(self), _BUSY_TIME]),
            *_mistakes(self),
            "Guarantees and SLOs\n" + "\n".join([*requirement_lines(self), *certificate_lines(self)]),
            "Scaling limits (computed)\n" + "\n".join(f"  {limit}" for limit in load_limits(self)[:3]),
            "Why this plan\n" + "\n".join(f"  {line}" for line in reasons),
            *_what_would_change_it(self),
            f"Prices: {provenance(self.offers, today)}",
        ]
        if self.profile_origins:
            lines = [f"  {name}: {describe_timing_origin(origin)}" for name, origin in self.profile_origins.items()]
            sections.append("\n".join(["Timings", *lines]))
        if profiles is not None:
            origins = sorted({f"{p.origin} {p.date}" for p in profiles.profiles if p.member in self.cascade.members})
            sections.append(f"Profiles: {', '.join(origins)}")
        return "\n\n".join(sections) + "\n"

    def to_frame(self) -> Any:
        """Return a pandas DataFrame with a row for each deployment: its tier, models, device and replicas."""
        return to_frame(
            {
                "tier": self.cascade.tier_of(placement.member) + 1,
                "models": ", ".join(placement.members),
                "node_type": placement.node_type,
                "device": placement.api or self.device(placement).accelerator,
                "replicas": placement.replicas,
                "share": placement.share,
                "batch_size": placement.batch_size,
                "utilization": placement.utilisation,
            }
            for placement in self.placements
        )

    def __str__(self) -> str:
        return self.explain()

    @property
    def node_counts(self) -> dict[str, int]:
        """The number of nodes at the peak, by instance type."""
        return {node.node_type: node.count for node in self.nodes}

    def charges_usd(self, node_hours: Mapping[str, float]) -> float:
        """Return the price of disks and addresses, which no other cost of the plan includes.

        Args:
            node_hours: The hours of each instance type. With `node_counts`, the result is that of an hour at the peak.
        """
        return sum(hours * self.offer(node_type).charges_usd_per_hour for node_type, hours in node_hours.items())

    def replica_size(self, placement: Placement) -> str:
        """Describe what one replica owns, such as ``0.5 GPU`` or ``2 vCPUs``.

        Args:
            placement: One of `placements`.
        """
        unit = "GPU" if self.device(placement).accelerators_per_node else "vCPU"
        return f"{placement.share:g} {unit}{'s' if placement.share > 1 else ''}"

    def __repr__(self) -> str:
        nodes = ", ".join(f"{node.count} x {node.node_type}" for node in self.nodes)
        return f"<Plan '{self.name}': {self.cascade.in_words}; {nodes}>"


def _headline(plan: Plan) -> str:
    cost, load = plan.cost, significant(plan.workload.rate_per_s, 6)
    when = "" if plan.month is None or plan.month.load_kind == "constant" else ", at the peak"
    return (
        f"{plan.cascade.in_words}{when}: ${cost.usd_per_hour_allocation:.3f} per hour "
        f"(${significant(1000 * cost.usd_per_1k_allocation)} per million queries at {load}/s), of which "
        f"${cost.usd_per_hour_usage:.3f} is usage (${significant(1000 * cost.usd_per_1k_usage)} per million)"
    )


def _hosted_line(placement: Placement) -> str:
    name = placement.member
    if placement.calls_deployment:
        return f"{placement.servers} x your deployment {name}, batch size <= {placement.batch_size}"

    servers = f", on {placement.servers} of your servers" if placement.servers else ""
    return f"{name} through the API of {placement.api}, at most {placement.batch_size} requests in flight{servers}"


def _tier_lines(plan: Plan) -> list[str]:
    lines = []
    for number, tier in enumerate(plan.cascade.tiers):
        reach = f"reached by {plan.stats.reach[number]:.1%}"
        lines.append(f"  {number + 1}. {' + '.join(tier.members)}: {reach}, answers {tier.condition_with_threshold}")

        placements = [placement for placement in plan.placements if placement.member in tier.members]
        lines += [f"     {replica_line(plan, placement)}" for placement in placements]
    return lines


def replica_line(plan: Plan, placement: Placement) -> str:
    """Describe a deployment at the peak: its replicas, its batches and its utilization."""
    if placement.api:
        return _hosted_line(placement)

    parts = [f"{placement.replicas} x {placement.deployment} with {plan.replica_size(placement)} each"]
    if placement.memory_share:
        parts.append(f"and {placement.memory_share:.0%} of its memory")

    parts.append(f"batches of {placement.expected_batch:.1f} on average and {placement.batch_size} at most")
    parts.append(f"utilization {placement.utilisation:.0%}")
    if placement.is_overflow:
        parts.append("for the overflow")
    return ", ".join(parts)


def _fallbacks(plan: Plan) -> list[str]:
    """Return the section on each model's standby and its price; nothing if no model has one."""
    if not plan.standbys:
        return []

    lines = ["Fallbacks (rented only while planned replicas cannot start)"]
    for standby in plan.standbys:
        placement = standby.placement
        lines.append(
            f"  {placement.label}: {standby.nodes} x {placement.node_type} at the peak, "
            f"${standby.nodes * standby.offer.usd_per_hour:.3f} per hour; timings {standby.profile_origin}"
        )

    covered = {standby.placement.label for standby in plan.standbys}
    uncovered = dict.fromkeys(p.label for p in plan.placements if p.api is None and p.label not in covered)
    lines += [f"  {label}: none" for label in uncovered]
    return ["\n".join(lines)]


def _outages(plan: Plan) -> list[str]:
    """Return the section on the loss of each voter; nothing if the plan has no voters."""
    if not plan.outages:
        return []

    lines = ["Loss of a voter"]
    for outage in plan.outages:
        rule = "not certified"
        if outage.cascade is not None:
            *early, last = outage.cascade.tiers
            steps = [f"{' + '.join(tier.members)} {tier.condition_with_threshold}" for tier in early]
            rule = ", then ".join([*steps, " + ".join(last.members)])
        load = "" if outage.bottleneck is None else f", {outage.bottleneck} at {outage.utilization:.0%} utilization"
        lines.append(
            f"  without {' + '.join(outage.without)}: {rule}; {outage.escalated:.1%} reach the last tier{load}"
        )
    return ["\n".join(lines)]


def _bill(lines: Sequence[CostLine]) -> str:
    width = max(len(line.name) for line in lines)
    rows = [
        f"  {line.name:<{width}}  {line.quantity:>9.4f} {line.unit:<13} x ${line.unit_price_usd:.4f} = ${line.usd:.4f}"
        for line in lines
    ]
    return "\n".join(
        [*rows, f"  {'total':<{width}}  {'':>9} {'':<13}   {'':>7}   ${sum(line.usd for line in lines):.4f}"]
    )


def nodes_for_routers(plan: Plan) -> int:
    """The shared GPU nodes that are rented only because the routers need their vCPUs."""
    router = plan.router
    offer = plan.offer(router.node_type)
    rented = plan.node_counts.get(router.node_type, 0)
    if not (router.shares_node and offer.accelerators_per_node) or router.nodes < rented:
        return 0

    on_type = [p for p in plan.placements if p.node_type == router.node_type and p.api is None]
    if any(placement.on_vcpus for placement in on_type):
        return 0

    busy_gpus = sum(p.replicas * p.share * min(1.0, p.utilisation / plan.workload.target_utilisation) for p in on_type)
    for_models = math.ceil(busy_gpus / offer.accelerators_per_node - 1e-9) + int(plan.workload.survive_node_loss)
    return max(0, rented - max(1, for_models))


def router_node_share(plan: Plan) -> float:
    """The part of a node's price that each router is billed."""
    own_share = plan.router.node_share(plan.offer(plan.router.node_type))
    return own_share or nodes_for_routers(plan) / plan.router.replicas


def router_usd_per_hour(plan: Plan) -> float:
    """The routers' part of the rent at the peak."""
    return plan.router.replicas * router_node_share(plan) * plan.offer(plan.router.node_type).usd_per_hour


def _idle(plan: Plan) -> str:
    """The idle part of the rent, which reconciles the two cost bases."""
    rented, used = plan.cost.usd_per_hour_allocation, plan.cost.usd_per_hour_usage
    router = router_usd_per_hour(plan)
    return f"  allocation ${rented:.4f} = usage ${used:.4f} + router ${router:.4f} + idle ${rented - used - router:.4f}"


def _mistakes(plan: Plan) -> list[str]:
    """The price of mistakes, beside the bill; nothing where they have none."""
    if plan.stats.mistakes_usd is None:
        return []
    thousands = 3.6 * plan.workload.rate_per_s
    costs = [(plan.cascade.in_words, plan.stats.mistakes_usd)]
    if plan.baseline is not None and plan.baseline.mistakes_usd is not None:
        costs.append((f"{plan.baseline.member} alone", plan.baseline.mistakes_usd))
    lines = [
        f"  {name}: {thousands:,.4g} thousand queries x ${1000 * usd:,.4g} = ${1000 * thousands * usd:,.2f}"
        for name, usd in dict(costs).items()
    ]
    return ["Misclassification cost per hour\n" + "\n".join(lines)]


SURVIVES = "tolerates the loss of any one node; losing the Ray head node also requires `service.redis`"


def requirement_lines(plan: Plan) -> list[str]:
    """Every SLO and limit with its slack; one without slack is binding."""
    work = plan.workload
    slack = work.latency_s - plan.latency_bound_s
    busiest = max(plan.placements, key=lambda p: p.utilisation)
    quotas = [(n.count, plan.offer(n.node_type).quota, n.node_type) for n in plan.nodes]
    covered = ", ".join(placement.member for placement in plan.placements if placement.is_covered)
    basis = "sized by simulation for" if plan.backlog_s else "predicted bound"
    return [
        f"  latency: {work.latency_quantile:.0%} within {work.latency_s:g} s; {basis} "
        f"{plan.latency_bound_s:.3f} s, headroom {slack:.3f} s",
        f"  {plan.simulated or 'not simulated: queues and bursts may take longer than the bound'}",
        f"  utilization: at most {busiest.utilisation:.0%} ({busiest.deployment}); the limit is {work.target_utilisation:.0%}",
        *_router_lines(plan),
        *([f"  failures: {SURVIVES}"] if work.survive_node_loss else []),
        *([f"  voters without a spare replica, covered by reduced cascades: {covered}"] if covered else []),
        *(
            f"  quota: {count} of {quota} {node_type}" + (" (exhausted)" if count == quota else "")
            for count, quota, node_type in quotas
            if quota is not None
        ),
        *(f"  quota: {limit.needed(plan.node_counts)} of {limit.quota}" for limit in family_limits(plan.offers)),
    ]


def certificate_lines(plan: Plan) -> list[str]:
    """The counts and bounds of the certificate: the overall ones first, then those of strata and classes."""
    work, certificate = plan.workload, plan.cascade.certificate
    if certificate is None:
        return ["  accuracy: NOT CERTIFIED"]
    if certificate.claim == "error":
        return [f"  budget: {work.budget}", f"  accuracy: {certificate.explain()}"]

    gains = f", {certificate.gains} gains" if certificate.claim == "excess" else ""
    promised, lost = f"accuracy: at most {work.max_accuracy_loss:.2%} below {work.reference}", "losses"
    bound = f"an upper bound of {certificate.upper_bound:.2%}"
    if work.max_accuracy_loss < 0:
        promised = f"accuracy: at least {-work.max_accuracy_loss:.2%} above {work.reference}"
        bound = f"a gain of at least {-certificate.upper_bound:.2%}"
    if work.is_label_free:
        promised, lost = f"differs: at most {work.max_accuracy_loss:.2%} from {work.reference}", "differences"
    return [
        f"  {promised}, with {1 - certificate.delta:.0%} confidence; {certificate.losses} {lost}{gains} in "
        f"{certificate.items} rows{certificate.in_groups} give {bound}",
        *_borderline_lines(plan),
        *(
            f"  stratum {' or '.join(map(repr, each.classes[:2]))}{' or others' if len(each.classes) > 2 else ''} "
            f"(prevalence {each.share:.3g}): {each.losses} losses, {each.gains} gains in {each.items} rows, at most "
            f"{each.epsilon or 0:.2%} allowed"
            for each in certificate.strata
        ),
        *(
            f"  recall of class '{each.name}': at most {each.epsilon:.2%} lower; {each.losses} losses, {each.gains} "
            f"gains in {each.items} rows give an upper bound of {each.upper_bound or 0:.2%}"
            for each in certificate.classes
        ),
    ]


def _borderline_lines(plan: Plan) -> list[str]:
    borderline = plan.cascade.borderline
    if borderline is None:
        return []
    return [
        f"  at a peak: at most {borderline.peak_epsilon:.2%}, with an upper bound of {borderline.peak_upper_bound:.2%}; "
        f"tier {len(plan.cascade.tiers) - 1} then answers {plan.cascade.at_peak.tiers[-2].condition_with_threshold}",
        f"  credit: {borderline.share:.1%} of the queries are borderline; up to {borderline.credit:.1%} of those may be "
        "answered early",
    ]


def _router_lines(plan: Plan) -> list[str]:
    router = plan.router
    if router.utilisation is None:
        return []
    count = "1 router" if router.replicas == 1 else f"{router.replicas} routers, each"
    lines = [f"  {count} {router.utilisation:.0%} busy" + (f", on {router.in_words}" if router.shares_node else "")]
    if (most_per_s := proxy_per_s(plan)) is not None and needs_load_balancer(plan):
        most = significant(most_per_s, 2)
        lines.append(
            f"  PROXY OVERLOADED: the proxy on one {router.node_type} handles about {most}/s; each router node has "
            "its own proxy, so put a load balancer in front of them"
        )
    return lines


def _what_would_change_it(plan: Plan) -> list[str]:
    """Shadow prices in words, and the loads at which a single model is cheaper."""
    sections = []
    if plan.sensitivities:
        paid = plan.solver.usd_per_hour
        lines = [
            f"  {s.change} would save at least ${paid - s.usd_per_hour:.3f}/h (binding constraint: {s.promise})"
            for s in plan.sensitivities
        ]
        sections.append("Savings from relaxing a constraint\n" + "\n".join(lines))
    if plan.loads and len(plan.cascade.members) > 1:
        rows = [
            f"  {significant(rate_per_s, 4):>9}/s  {_usd(cascade):>12}  {_usd(single):>12}"
            for rate_per_s, cascade, single in costs_at_loads(plan)
        ]
        head = f"  {'load':>11}  {'cascade $/h':>12}  {'single $/h':>12}"
        fleets = "" if plan.month is None else ", on fixed fleets"
        title = f"At other loads{fleets} (at most; `--what-if load=…` plans one in full)"
        sections.append("\n".join([title, head, *rows, f"  {break_even(plan)}"]))
    return sections


def costs_at_loads(plan: Plan) -> list[tuple[float, float | None, float | None]]:
    """(queries per second, dollars per hour of the cascade, and of the one model) at other loads, with the price of mistakes."""
    ours, theirs = plan.stats.mistakes_usd or 0.0, 0.0 if plan.baseline is None else plan.baseline.mistakes_usd or 0.0
    found = []
    for point in plan.loads:
        queries = 3600 * point.rate_per_s
        cascade, single = point.cascade_usd_per_hour, point.single_usd_per_hour
        cascade = None if cascade is None else cascade + queries * ours
        found.append((point.rate_per_s, cascade, None if single is None else single + queries * theirs))
    return found


def break_even(plan: Plan) -> str:
    """The load above which the cascade is cheaper than one model alone, as far as the planned loads show."""
    known = [
        (rate_per_s, cascade, single) for rate_per_s, cascade, single in costs_at_loads(plan) if cascade is not None
    ]
    wins = [single is None or cascade < single - 1e-6 for _, cascade, single in known]
    if not known or not any(wins):
        return "The cascade is not cheaper than a single model at any of these loads."
    if all(wins):
        return "The cascade is cheaper than a single model at all of these loads."
    last_loss = max(i for i, win in enumerate(wins) if not win)
    if last_loss == len(known) - 1:
        first = next(i for i, win in enumerate(wins) if win)
        return f"The cascade is cheaper at {significant(known[first][0], 4)}/s, but not at every higher load; see the table."
    low, high = known[last_loss][0], known[last_loss + 1][0]
    below = "either may be cheaper" if any(wins[:last_loss]) else "a single model costs no more"
    return f"Break-even is between {significant(low, 4)}/s and {significant(high, 4)}/s; below that, {below}."


def _usd(value: float | None) -> str:
    return "no plan" if value is None else f"{value:.3f}"


def reason_lines(plan: Plan, price: Callable[[float], str]) -> list[str]:
    """Return the reasons for a plan's choices. `price` formats an amount in dollars per hour."""
    solver = plan.solver
    cascades = "this cascade" if solver.candidates == 1 else f"any of the {solver.candidates} candidate cascades"
    optimality = f"No placement of {cascades} costs less on these instance types."
    if solver.status != "proved":
        bound = price(solver.bound_usd_per_hour)
        optimality = f"This is the cheapest plan found. No placement of {cascades} can cost less than {bound}."

    lines = [f"{optimality} {solver.message}".strip()]
    is_for_month = plan.month is not None and plan.month.is_autoscaled and plan.month.load_kind != "constant"
    if is_for_month:
        lines = ["The lowest monthly cost found among instance types, shares, batch sizes and floors."]
    if charges_usd := plan.charges_usd(plan.node_counts):
        invoice_usd = plan.cost.usd_per_hour_allocation + charges_usd
        lines.append(f"Disks and addresses add {price(charges_usd)} at the peak, for {price(invoice_usd)} in all.")
    if plan.cascade.compared is not None and plan.cascade.compared.passed_over is not None:
        lines.append(str(plan.cascade.compared.passed_over))
    if is_for_month:
        return lines

    singles = filter(None, [plan.baseline, plan.cheapest_single])
    notes = [f"{single.in_words} costs {price(single.cost.usd_per_hour_allocation)}." for single in singles]
    if plan.month is not None:
        notes = [f"On a fixed fleet at the peak, {note}" for note in notes]
    return [*lines, *(notes or ["No single model meets the requirements on this hardware."])]
