"""Seeded pairs of plans from the scheduler, and the nodes that they name."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cached_property

import coe
from coe.errors import Infeasible
from coe.placement.effort import Effort
from coe.placement.request import PlanRequest
from coe.placement.schedule import schedule
from coe.placement.solver.pins import Pin
from coe.serving.app import CascadeArgs, application_on
from coe.serving.cluster.labels import node_cpus, node_labels
from coe.serving.cluster.nodes import HEAD, NODE_ID_LABEL, Matching, Node
from coe.serving.cluster.private_api import BuiltApplication, build_app
from coe.serving.cluster.replica_memory import MEMORY_LABEL, declared_bytes
from coe.types import Cascade, Plan, Profiles, Tier
from tests.support import factories
from tests.support.planning.small_projects import scaled_profiles, small_project

VOTERS = ("small", "middle", "other")
MACHINES = (
    ("aws/g4dn.xlarge",),
    ("aws/g4dn.12xlarge",),
    ("aws/g4dn.xlarge", "aws/g6.xlarge"),
    ("aws/g4dn.xlarge", "aws/c7i.xlarge"),
    ("aws/c7i.2xlarge",),
)
GPU_SHARES = (0.125, 0.25, 0.3, 0.4, 0.5, 0.625, 0.75, 0.875, 1.0)
CPU_SHARES = (0.5, 1.0, 2.0, 4.0)


@dataclass(frozen=True)
class PlanPair:
    """Two plans of a project, and the models that have new weights in the second."""

    before: Plan
    after: Plan
    retrained: frozenset[str]

    def nodes(self) -> list[Node]:
        """Return the first plan's nodes, and those that the second needs in addition. None is spare."""
        counts = _node_counts(self.before) | _node_counts(self.after)
        offers = {offer.node_type: offer for offer in (*self.before.offers, *self.after.offers)}

        head_first = sorted(counts.elements(), key=lambda name: name != self.before.router.node_type)

        nodes = []
        for number, node_type in enumerate(head_first):
            offer = offers[node_type]
            labels = node_labels(offer) | MEMORY_LABEL | {NODE_ID_LABEL: str(number)}
            resources = {
                "CPU": node_cpus(offer),
                "GPU": offer.accelerators_per_node,
                "memory": declared_bytes(offer, is_head=number == 0),
            }
            nodes.append(Node(str(number), "", labels, resources | ({HEAD: 1} if number == 0 else {})))
        return nodes

    def first_nodes(self) -> list[Node]:
        """Return the nodes of the first plan."""
        by_type = [
            [node for node in self.nodes() if node.node_type == planned.node_type][: planned.count]
            for planned in self.before.nodes
        ]
        return [node for nodes in by_type for node in nodes]

    @cached_property
    def applications(self) -> tuple[BuiltApplication, BuiltApplication]:
        """The Serve applications of both plans."""
        return _application(self.before, self.first_nodes(), ()), _application(self.after, self.nodes(), self.retrained)


def drawn_pair(seed: int, machines: Sequence[Sequence[str]] = MACHINES, max_replicas: int = 4) -> PlanPair:
    """Return a replan for another speed and load if the seed is even, and else two placements written by hand."""
    rng = random.Random(seed)
    while True:
        requests = _written(rng, rng.choice(machines), max_replicas) if seed % 2 else _replanned(rng)
        with suppress(Infeasible):
            before, after = (schedule(replace(request, effort=Effort.ROUGH)) for request in requests)
            retrained = frozenset(name for name in (*VOTERS, "large") if rng.random() < 0.3)
            return PlanPair(before, after, retrained)


def _replanned(rng: random.Random) -> tuple[PlanRequest, PlanRequest]:
    project = small_project(rng.randrange(10**6))
    workload = project.workload.model_copy(update={"rate_per_s": project.workload.rate_per_s * rng.uniform(0.5, 2)})
    changed = replace(project, workload=workload, profiles=scaled_profiles(project.profiles, rng.uniform(0.7, 1.8)))
    return project.request, changed.request


def _written(rng: random.Random, machines: Sequence[str], max_replicas: int) -> tuple[PlanRequest, PlanRequest]:
    prices = coe.machines(list(machines))
    models = (*VOTERS, "large")
    profiles = [factories.profile(name, o.accelerator, 0.001, memory_gib=0.2) for name in models for o in prices.offers]
    workload = factories.workload(rate_per_s=2, latency_s=5)
    project = replace(small_project(0), prices=prices, profiles=Profiles(profiles=tuple(profiles)), workload=workload)

    def draw_pin(name: str) -> Pin:
        offer = rng.choice(prices.offers)
        share = rng.choice(GPU_SHARES if offer.accelerators_per_node else CPU_SHARES)
        return Pin(name, frozenset([offer.node_type]), rng.randint(1, max_replicas), share, batch_size=1, shared=False)

    def request(voters: Sequence[str], pins: Mapping[str, Pin]) -> PlanRequest:
        cascade = Cascade(tiers=(Tier(members=tuple(voters), rule="score", threshold=0.7), Tier(members=("large",))))
        return replace(project.request, cascades=(cascade,), pins=tuple(pins[name] for name in cascade.members))

    voters = rng.sample(VOTERS, rng.randint(1, 3))
    pins = {name: draw_pin(name) for name in models}
    new_voters = voters if rng.random() < 0.7 else rng.sample(VOTERS, rng.randint(1, 3))
    new_pins = {name: draw_pin(name) if rng.random() < 0.6 else pin for name, pin in pins.items()}
    return request(voters, pins), request(new_voters, new_pins)


def _node_counts(plan: Plan) -> Counter[str]:
    return Counter({planned.node_type: planned.count for planned in plan.nodes})


def _application(plan: Plan, nodes: Sequence[Node], retrained: Collection[str]) -> BuiltApplication:
    code = {p.deployment: f"file:///{any(name in retrained for name in p.members)}.zip" for p in plan.placements}
    return build_app(application_on(CascadeArgs(plan=plan, code=code), Matching(plan, nodes)), name="shop")
