"""The constraints on *covered* voters, which have one replica and rely on a reduced cascade if its node is lost.

No node may hold two of them. Ray has no anti-affinity between deployments, so that must follow from the placement:
either they fill their nodes, or there is only one on an instance type. The other members must handle the load of the
reduced cascade, even without their own replicas on the lost node.

`CoverConstraints` states this for the solver, and `cover_faults` checks a solution.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import combinations
from typing import NamedTuple

from coe.placement.solver.columns import Column
from coe.placement.solver.linear_model import LinearModel, Terms
from coe.placement.solver.problem import PlacementProblem
from coe.types import SURVIVING_UTILISATION

_TOLERANCE = 1e-6


class _Cover(NamedTuple):
    """The placement of a covered voter."""

    voter: str
    node_type: str
    fills_node: bool

    def may_share_node(self, other: _Cover) -> bool:
        return self.node_type == other.node_type and not (self.fills_node and other.fills_node)

    def may_host(self, column: Column) -> bool:
        """Return whether the voter's node may also have replicas of a column."""
        is_same_type = column.api is None and column.offer.node_type == self.node_type
        return is_same_type and (column.on_vcpus or not self.fills_node)


def _cover_of(problem: PlacementProblem, column: Column) -> _Cover | None:
    """Return the cover that a single replica of a column would have, or None if it cannot have one."""
    if not problem.survive_node_loss or column.member not in problem.outage_per_s:
        return None
    if column.api is not None or column.offer.part_of:
        return None

    fills_node = not column.on_vcpus and column.share >= column.devices_per_node
    if not fills_node and not problem.covers_shared_nodes:
        return None
    return _Cover(column.member, column.offer.node_type, fills_node)


def _covers(problem: PlacementProblem, replicas: Mapping[int, int]) -> list[_Cover]:
    covers = []
    for voter in problem.outage_per_s:
        own = [problem.columns[c] for c in problem.columns_of[voter] for _ in range(replicas.get(c, 0))]
        if len(own) == 1 and (cover := _cover_of(problem, own[0])) is not None:
            covers.append(cover)
    return covers


def covered_voters(problem: PlacementProblem, replicas: Mapping[int, int]) -> list[str]:
    """Return the covered voters of a solution."""
    return [cover.voter for cover in _covers(problem, replicas)]


def cover_faults(problem: PlacementProblem, replicas: Mapping[int, int], member: str) -> Iterator[str]:
    """Yield each way in which the loss of a covered voter's node would be too much for a member."""
    covers = _covers(problem, replicas)
    for first, second in combinations(covers, 2):
        if first.voter == member and first.may_share_node(second):
            yield f"{member} and {second.voter} have one replica each, and may share a {first.node_type}"

    own = [(problem.columns[c], replicas[c]) for c in problem.columns_of[member] if replicas.get(c)]
    class_shares = problem.classes[member]
    total_per_s = sum(count * column.mixed_per_s(class_shares) for column, count in own)
    is_covered = any(cover.voter == member for cover in covers)

    for cover in covers:
        exposed = [(column, count) for column, count in own if cover.may_host(column) and not is_covered]
        lost_per_s = (
            min(count, column.replicas_per_node) * column.mixed_per_s(class_shares) for column, count in exposed
        )
        left_per_s = total_per_s - max(lost_per_s, default=0.0)
        if left_per_s * SURVIVING_UTILISATION < problem.outage_per_s[cover.voter].get(member, 0.0) * (1 - _TOLERANCE):
            yield f"{member} cannot handle its load after the loss of {cover.voter}"


class CoverConstraints:
    """The variables y_v of `coe.placement.solver.milp`, one for each cover, and its constraints (6').

    Args:
        problem: The placement problem.
        model: The program.
        x: The variable of each column's replicas.
    """

    def __init__(self, problem: PlacementProblem, model: LinearModel, x: Mapping[int, int]) -> None:
        self._problem = problem
        self._model = model

        replicas_by_cover: dict[_Cover, list[int]] = {}
        for c, variable in x.items() if problem.outage_per_s else ():
            if (cover := _cover_of(problem, problem.columns[c])) is not None:
                replicas_by_cover.setdefault(cover, []).append(variable)

        # A cover needs one of its own replicas, and allows the voter no other.
        self._y = {cover: model.add_binary() for cover in replicas_by_cover}
        for cover, y in self._y.items():
            model.add_constraint([*((variable, 1.0) for variable in replicas_by_cover[cover]), (y, -1.0)], lower=0)

            all_replicas = [x[c] for c in problem.columns_of[cover.voter] if c in x]
            big_m = sum(model.upper_bounds[variable] for variable in all_replicas)
            model.add_constraint([*((variable, 1.0) for variable in all_replicas), (y, big_m)], upper=1 + big_m)

        for first, second in combinations(self._y, 2):
            if first.may_share_node(second):
                model.add_constraint([(self._y[first], 1.0), (self._y[second], 1.0)], upper=1)

    def exemption(self, member: str, coefficient: float) -> list[tuple[int, float]]:
        """Return terms that add up to `coefficient` if a member is covered, and to 0 otherwise."""
        return [(y, coefficient) for cover, y in self._y.items() if cover.voter == member]

    def add_outage_demand(self, member: str, capacity: Terms, z: int | None, lost: Column | None = None) -> None:
        """Require a member's capacity to meet its demand without each covered voter.

        Args:
            member: The member.
            capacity: Its throughput in items per second.
            z: The variable of the batch size for which that holds, if there is one.
            lost: The column of which a node's replicas are missing from `capacity`. Only covers on that node count.
        """
        for cover, y in self._y.items():
            required_per_s = self._problem.outage_per_s[cover.voter].get(member, 0.0) / SURVIVING_UTILISATION
            if not required_per_s or (lost is not None and not cover.may_host(lost)):
                continue

            # The row is capacity / required >= y + z - 1. A covered member is never on another voter's node.
            terms = [(variable, min(1.0, per_s / required_per_s)) for variable, per_s in capacity]
            terms += self.exemption(member, 1.0) if lost is not None else []
            conditions: Sequence[tuple[int, float]] = [(y, -1.0)] if z is None else [(y, -1.0), (z, -1.0)]
            self._model.add_constraint([*terms, *conditions], lower=1 - len(conditions))
