"""What a service has used in a window of time, and the check that its records belong to the plan that prices them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from coe.cost.fees import deployment_placements
from coe.errors import InvalidInput, Problem
from coe.ledger.report.sums.activity import Activity
from coe.ledger.report.sums.failures import Failures
from coe.ledger.report.sums.totals import NodeTime, Totals
from coe.ledger.report.types import TimeWindow
from coe.types import ABSTAINED, Plan
from coe.types.records import BatchRun
from coe.types.sums import CallSums, RouterFacts, cut, seconds_in

MIN_SERVED_SHARE = 0.05


@dataclass(frozen=True)
class Usage:
    """Everything that is needed to price a window, whatever the sums came from.

    Attributes:
        window: The time that is billed.
        totals: Its queries and calls.
        nodes: Its recorded node time, by instance type.
        activity: The load over time, which may extend beyond the window.
        other_answers: In a benchmark, the answers to other clients. They share the bill, but are not in `totals`.
        routers: The number of routers, if the queries and calls are those of only one. Nodes are those of all.
        facts: The service's start-up, and its simulated deployments.
        failures: When queries failed. A running router does not keep this.
        fallbacks: By tier, the answers that it had escalated, and gave because no later tier answered.
    """

    window: TimeWindow
    totals: Totals
    nodes: Mapping[str, NodeTime]
    activity: Activity
    other_answers: int = 0
    routers: int = 1
    facts: RouterFacts = field(default_factory=RouterFacts)
    failures: Failures = field(default_factory=Failures)
    fallbacks: Mapping[int, int] = field(default_factory=dict)

    @property
    def answers(self) -> int:
        """The answers that share the bill."""
        return self.totals.answers + self.other_answers

    @property
    def rate_per_s(self) -> float:
        """The answers per second of the whole service."""
        seconds = self.window.seconds
        return self.routers * self.answers / seconds if seconds else 0.0

    @property
    def startup_s(self) -> float:
        """The part of the window in which the service's models were loading for the first time."""
        startups = filter(None, [self.facts.startup])
        return seconds_in(cut(startups, self.window.start_s, self.window.end_s))

    @property
    def served_s(self) -> float:
        """The window without the start-up, unless so little remains that a rate would be distorted."""
        seconds = self.window.seconds
        served_s = seconds - self.startup_s
        return served_s if served_s > MIN_SERVED_SHARE * seconds else seconds

    @property
    def served_per_s(self) -> float:
        """`rate_per_s` without the start-up."""
        return self.routers * self.answers / self.served_s if self.served_s else 0.0


class PlanCheck:
    """Finds the models, instance types, tiers and classes that a plan lacks, whose dollars would be guesses.

    Each `accepts_*` method returns whether a value belongs to the plan, and otherwise remembers the problem.
    """

    def __init__(self, plan: Plan) -> None:
        self._tiers = len(plan.cascade.tiers)
        self._classes = len(plan.pool.classes)
        self._tier_of = tiers_by_model(plan)
        self._node_types = {node.node_type for node in plan.nodes} & {offer.node_type for offer in plan.offers}
        self._node_types |= {offer.node_type for offer in plan.standby_offers}
        self._node_types |= {str(placement.api) for placement in deployment_placements(plan)}
        self._problems: dict[str, Problem] = {}

    def accepts_tier(self, tier: int) -> bool:
        """Check the tier of an answer."""
        return 0 <= tier < self._tiers or self._reject("tier", f"an answer from tier {tier + 1}", "ledger or bench")

    def accepts_class(self, index: int) -> bool:
        """Check the class of an answer."""
        return ABSTAINED <= index < self._classes or self._reject("class", f"class {index}")

    def accepts_node(self, node_type: str) -> bool:
        """Check an instance type."""
        return node_type in self._node_types or self._reject("instance type", node_type)

    def accepts_call(self, run: BatchRun | CallSums) -> bool:
        """Check the instance type, the model and the tier of a call."""
        has_node = self.accepts_node(run.node_type)
        if self._tier_of.get(run.member) != run.tier:
            return self._reject("model in that tier", f"model '{run.member}' in tier {run.tier + 1}")
        return has_node

    def raise_problems(self) -> None:
        """Raise `InvalidInput` with the problems since the last call, if there are any."""
        if self._problems:
            problems = tuple(self._problems.values())
            self._problems.clear()
            raise InvalidInput(problems)

    def _reject(self, kind: str, value: str, source: str = "ledger") -> bool:
        remedy = "pass the plan that the service ran"
        self._problems[value] = Problem(source, f"the plan has no such {kind}", value, remedy)
        return False


def tiers_by_model(plan: Plan) -> dict[str, int]:
    """Return the index of the tier of each name that calls are billed under, in the order of the cascade."""
    billed_with = {placement.member: list(placement.cost_shares()) for placement in plan.placements}
    return {
        name: number
        for number, tier in enumerate(plan.cascade.tiers)
        for member in tier.members
        for name in billed_with.get(member, [member])
    }
