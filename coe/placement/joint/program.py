"""The integer program that picks a layout for each project, the head node, the slot of each pool, and the nodes.

    minimize    the mean invoice, over the peak and a few lower levels of load
    subject to  each project has one layout, with one part for each tier, within its limit on the estimated latency
                all processes of a pool have its slot
                the single routers fit on the head node together
                the nodes of each type hold its GPUs, vCPUs and memory at each level, and are within the quotas

The solver is slow on all of that at once, so there are two steps. The first finds the nodes, while projects may mix
their layouts and parts. Its cost is a lower bound. The second takes the most accurate layouts that fit on those nodes,
and also replaces any that fail their simulations. Only if none fit is the whole program solved.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

import numpy as np

from coe.cost.capacity import SHARES
from coe.placement.joint.layouts import Layout, Part
from coe.placement.joint.slots import Processes, nodes_without_router, router_on_head
from coe.placement.queueing import Pool
from coe.placement.solver.linear_model import LinearModel
from coe.placement.solver.routers import can_run_router, router_vcpus
from coe.types import FloatArray, Offer, Plan, Workload
from coe.types.hardware import ALWAYS_PAID
from coe.types.load_limits import MAX_NODES
from coe.types.quotas import family_limits

_OPTIONS = {"node_limit": 200, "mip_rel_gap": 0.005}
_FREE_NODE_USD_PER_HOUR = 1e-4
"""A price for paid nodes, so that none is used without need."""
_TOLERANCE = 1e-6

_Terms = list[tuple[int, float]]


class Head(NamedTuple):
    """The instance type of Ray's head node, and the slot on its vCPUs."""

    offer: Offer
    slot: float

    def carries(self, cores: float, workload: Workload) -> bool:
        """Return whether a router that keeps so many cores busy stays within its target utilization."""
        return self.slot == 1 or cores <= workload.target_utilisation * self.slot

    def router_vcpus(self, cores: float) -> float:
        """Return the vCPUs of a router that keeps so many cores busy."""
        return self.slot if self.slot < 1 else max(1.0, router_vcpus(self.offer, cores))


@dataclass(frozen=True)
class Options:
    """The layouts of one project.

    Attributes:
        workload: Its load and requirements.
        layouts: The layouts.
        is_fixed: Whether the only layout is a running plan, whose router must stay as it is.
    """

    workload: Workload
    layouts: Sequence[Layout]
    is_fixed: bool = False

    def allows(self, layout: Layout, head: Head) -> bool:
        """Return whether a layout's router can run on a head."""
        if not layout.router_cores:
            return True

        if self.is_fixed and isinstance(layout.source, Plan):
            router = layout.source.router
            return (router.node_type, min(1.0, router.vcpus or 1.0)) == (head.offer.node_type, head.slot)

        is_named = self.workload.router_node_type in (None, head.offer.node_type)
        return is_named and head.carries(layout.router_cores, self.workload)


class Choice(NamedTuple):
    """A project's layout, with one part for each tier."""

    layout: Layout
    parts: tuple[Part, ...]


class Selection(NamedTuple):
    """A solution: the head, each project's choice, the nodes of each type at each level, and the mean invoice."""

    head: Head
    choices: list[Choice]
    nodes: dict[str, FloatArray]
    usd_per_hour: float


def choose(
    projects: Sequence[Options], offers: Sequence[Offer], weights: FloatArray, earlier: Selection | None = None
) -> Selection | None:
    """Return the cheapest selection that was found, or None.

    Args:
        projects: The layouts of each project.
        offers: The instance types.
        weights: The levels' parts of the time, beginning with the peak. Further levels are ignored.
        earlier: The result before some layouts were restricted. Its nodes are tried first, since none cost less.
    """
    if not all(project.layouts for project in projects):
        return None

    program = partial(_Program, projects, offers, weights)
    if earlier is not None and (same := program().preferred(earlier)):
        return same

    bound = program(may_mix=True).cheapest()
    if bound is None:
        return None
    if at_bound := program().preferred(bound):
        return at_bound

    cheapest = program().cheapest()
    return cheapest and (program().preferred(cheapest) or cheapest)


class _Program:
    def __init__(
        self, projects: Sequence[Options], offers: Sequence[Offer], weights: FloatArray, *, may_mix: bool = False
    ) -> None:
        self._projects = projects
        self._may_mix = may_mix
        self._levels = len(weights)
        self._model = LinearModel()
        self._usd_per_hour: _Terms = []
        self._preferences: _Terms = []
        self._nodes: dict[str, list[int]] = {}
        self._slots: dict[Pool, dict[float | str, int]] = defaultdict(dict)
        self._filled: dict[tuple[str, int, int], _Terms] = defaultdict(list)
        """The terms that fill nodes, by instance type, resource and level."""
        self._layouts: dict[Layout, int] = {}
        self._parts: dict[Part, int] = {}

        self._add_nodes(offers, weights)
        for project in projects:
            self._add_layouts(project)

        workload = projects[0].workload
        heads = [Head(offer, slot) for offer in offers if can_run_router(offer, workload) for slot in SHARES]
        self._heads = {head: self._model.add_binary() for head in heads}
        self._add_routers()

        for slots in self._slots.values():
            self._model.add_constraint([(variable, 1.0) for variable in slots.values()], upper=1)
        for (node_type, _, level), terms in self._filled.items():
            self._model.add_constraint([*terms, (self._nodes[node_type][level], -1.0)], upper=_TOLERANCE / 2)

    def cheapest(self) -> Selection | None:
        result = self._model.minimize(self._objective(self._usd_per_hour), _OPTIONS)
        return None if result.x is None else self._selection(result.x, result.fun)

    def preferred(self, limit: Selection) -> Selection | None:
        """Return the most accurate selection within the nodes and the cost of another."""
        for node_type, counts in limit.nodes.items():
            for variable, count in zip(self._nodes[node_type], counts, strict=True):
                self._model.upper_bounds[variable] = count
        self._model.add_constraint(self._usd_per_hour, upper=(1 + _TOLERANCE) * limit.usd_per_hour + _TOLERANCE)

        result = self._model.minimize(self._objective(self._preferences), _OPTIONS)
        return None if result.x is None else self._selection(result.x, limit.usd_per_hour)._replace(nodes=limit.nodes)

    def _selection(self, values: FloatArray, usd_per_hour: float) -> Selection:
        choices = []
        for project in self._projects:
            layout = max(project.layouts, key=lambda layout: values[self._layouts[layout]])
            parts = (max(tier, key=lambda part: values[self._parts[part]]) for tier in layout.parts)
            choices.append(Choice(layout, tuple(parts)))

        head = max(self._heads, key=lambda head: values[self._heads[head]])
        nodes = {node_type: values[variables].round() for node_type, variables in self._nodes.items()}
        return Selection(head, choices, nodes, usd_per_hour)

    def _objective(self, terms: _Terms) -> FloatArray:
        objective = np.zeros(self._model.num_variables)
        for variable, coefficient in terms:
            objective[variable] += coefficient
        return objective

    def _add_nodes(self, offers: Sequence[Offer], weights: FloatArray) -> None:
        model = self._model
        machines: dict[str, list[int]] = {}
        for offer in offers:
            most = MAX_NODES if offer.quota is None else offer.quota
            nodes = [model.add_variable(most, integer=True) for _ in weights]
            if offer.market in ALWAYS_PAID:
                nodes = [nodes[0]] * len(weights)

            # The parts of a machine are rented together.
            nodes = self._nodes[offer.node_type] = machines.setdefault(offer.part_of or offer.node_type, nodes)
            usd_per_hour = offer.invoice_usd_per_hour or _FREE_NODE_USD_PER_HOUR
            self._usd_per_hour += [(count, weight * usd_per_hour) for count, weight in zip(nodes, weights, strict=True)]

        for limit in family_limits(offers):
            model.add_constraint(
                [(self._nodes[name][0], n) for name, n in limit.per_node.items()], upper=limit.available
            )

    def _add_layouts(self, project: Options) -> None:
        model = self._model
        best_accuracy = max(layout.source.stats.accuracy for layout in project.layouts)
        in_slot: dict[tuple[int, int], _Terms] = defaultdict(list)

        for layout in project.layouts:
            chosen = self._layouts[layout] = model.add_variable(1, integer=not self._may_mix)
            self._usd_per_hour.append((chosen, layout.usd_per_hour))

            # The reference model runs today, so it ranks above every cascade.
            is_reference = layout.source.cascade.members == (project.workload.reference,)
            rank = 0.0 if is_reference else 1 + 1000 * (best_accuracy - layout.source.stats.accuracy)
            self._preferences.append((chosen, rank))

            latency: _Terms = []
            for tier, parts in enumerate(layout.parts):
                for part in parts:
                    variable = self._add_part(part, project.workload)
                    latency.append((variable, part.latency_s / layout.max_latency_s))
                    for slot in self._slots_of(part.processes):
                        in_slot[slot, tier].append((variable, 1.0))
                model.add_constraint([*((self._parts[part], 1.0) for part in parts), (chosen, -1.0)], lower=0, upper=0)
            model.add_constraint([*latency, (chosen, -1.0)], upper=0)

            if isinstance(layout.source, Plan):  # it may have spread its replicas, or left gaps
                for node_type, count in nodes_without_router(layout.source).items():
                    model.add_constraint([(chosen, count), (self._nodes[node_type][0], -1.0)], upper=0)

        model.add_constraint([(self._layouts[layout], 1.0) for layout in project.layouts], lower=1, upper=1)
        for (slot, _), terms in in_slot.items():
            model.add_constraint([*terms, (slot, -1.0)], upper=0)

    def _add_part(self, part: Part, workload: Workload) -> int:
        variable = self._parts[part] = self._model.add_variable(1, integer=not self._may_mix)
        self._usd_per_hour.append((variable, part.usd_per_hour))

        processes = sum(each.counts[0] for each in part.processes)
        self._preferences.append((variable, 0.02 * part.latency_s / workload.latency_s + 0.002 * processes))
        for each in part.processes:
            self._fill(variable, each)
        return variable

    def _add_routers(self) -> None:
        model = self._model
        model.add_constraint([(variable, 1.0) for variable in self._heads.values()], lower=1, upper=1)

        for project in self._projects:
            for layout in project.layouts:
                allowed = [(variable, -1.0) for head, variable in self._heads.items() if project.allows(layout, head)]
                model.add_constraint([(self._layouts[layout], 1.0), *allowed], upper=0)

        # A project's cascades differ little in their routers' time, so each counts with that of its busiest.
        busiest = [max(layout.router_cores for layout in project.layouts) for project in self._projects]
        for head, variable in self._heads.items():
            routers = [router_on_head(head.offer, head.router_vcpus(cores), self._levels) for cores in busiest if cores]
            if sum((each.node_fractions for each in routers), np.zeros(1)).max() > 1 + _TOLERANCE:
                model.upper_bounds[variable] = 0

            for each in routers:
                self._fill(variable, each)
            for slot in self._slots_of(routers):
                model.add_constraint([(variable, 1.0), (slot, -1.0)], upper=0)

            model.add_constraint([(variable, 1.0), (self._nodes[head.offer.node_type][0], -1.0)], upper=0)
            self._preferences.append((variable, 0.01 * (1 - head.slot)))

    def _fill(self, variable: int, processes: Processes) -> None:
        for (resource, level), fraction in np.ndenumerate(processes.node_fractions[:, : self._levels]):
            if fraction:
                self._filled[processes.offer.node_type, resource, level].append((variable, fraction))

    def _slots_of(self, processes: Iterable[Processes]) -> list[int]:
        """Return the variables that say whether the pools of some processes have their slots."""
        variables = []
        for each in processes:
            if each.slot is not None:
                slots = self._slots[each.pool]
                if each.slot not in slots:
                    slots[each.slot] = self._model.add_binary()
                variables.append(slots[each.slot])
        return list(dict.fromkeys(variables))
