"""Decides which models an update starts next, and which replicas stop if a new one has no room. Independent of Ray.

Ray Serve stops an old replica only while more than the *new* number of replicas run. Going from two replicas to three
thus takes room for two new ones, and the third must fit where an old one was. With less room, Ray Serve waits forever.

Ray chooses each replica's node, so every decision is made on the cluster as it is after the previous one.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from coe.deploy.room import Demand, NodeSpace, ReplicaClaim, Room
from coe.router.preemption import Gpu, Resident, moves_to_fit


class Goal(NamedTuple):
    """A deployment after the update.

    Attributes:
        demand: What each replica reserves.
        replicas: The number of replicas; 0 if the update removes the deployment.
        min_replicas: The number that it must have. This is lower only with autoscaling.
    """

    demand: Demand
    replicas: int
    min_replicas: int


class Disruption(NamedTuple):
    """The harm of stopping replicas. Each field outweighs the later ones.

    Attributes:
        kept: The replicas that the new version still needs, and that must therefore start again.
        routers: The routers, which must switch to the new plan early.
        outages: The deployments that lose their last replica.
        replicas: All stopped replicas.
    """

    kept: int = 0
    routers: int = 0
    outages: int = 0
    replicas: int = 0


@dataclass(frozen=True)
class StepPlanner:
    """The decisions of an update at one moment.

    Attributes:
        room: The cluster. All replicas that the update replaces are marked as outdated.
        goals: The goal of each deployment. Replicas of other deployments never stop.
        router: The name of the router's deployment.
    """

    room: Room
    goals: Mapping[str, Goal]
    router: str

    def next_models(self, waiting: Collection[str]) -> list[str]:
        """Return the deployment whose update disrupts least, and the next ones if all new replicas fit at once."""

        # A model that grows keeps the spare room, which the others only borrow.
        def priority(name: str) -> tuple[bool, Disruption, bool]:
            disruption = self.forecast(name)
            return disruption is None, disruption or Disruption(), self._grows(name)

        order = sorted(self._largest_first(waiting), key=priority)
        while len(order) > 1 and not self.fit_at_once(order):
            order.pop()
        return order

    def fit_at_once(self, deployments: Collection[str]) -> bool:
        """Return whether all new replicas of some deployments fit beside the running ones."""
        return self._all_fit(self.room, {name: self._missing(name) for name in deployments})

    def forecast(self, name: str) -> Disruption | None:
        """Return the worst disruption while one deployment is updated, or None if there is no room for it."""
        goal = self.goals[name]
        room = self.room
        worst = Disruption()

        for _ in range(self._missing(name)):
            outdated = [replica for replica in room.replicas if replica.deployment == name and replica.is_outdated]
            room = room.without(outdated[: max(0, room.counts[name] - goal.replicas)])  # Ray Serve's own rule

            if not room.fits(goal.demand):
                planner = replace(self, room=room)
                blockers = planner._blockers(name)
                worst = max(worst, planner.disruption(blockers))
                room = room.without(blockers)

            if (with_replica := room.with_new(name, goal.demand)) is None:
                return None
            room = with_replica
        return worst

    def replicas_to_stop(self, name: str) -> list[ReplicaClaim]:
        """Return the replicas to stop next for a deployment's pending replica; none if no stop would help."""
        blockers = self._blockers(name)
        if not self.disruption(blockers).kept:
            return blockers

        # A replica that stays can move without a pause, once those that leave anyway have made room for it.
        leaving = [replica for replica in self._candidates(name) if not self.disruption([replica]).kept]
        rivals = [replica for replica in leaving if _compete(replica.demand, self.goals[name].demand)]
        if not rivals:
            return blockers
        return [min(rivals, key=lambda replica: (self.disruption([replica]), replica not in blockers))]

    def disruption(self, stopped: Sequence[ReplicaClaim]) -> Disruption:
        """Return the harm of stopping some replicas."""
        current = Counter(replica.deployment for replica in stopped if not replica.is_outdated)
        kept = sum(min(count, max(0, count + self._missing(name))) for name, count in current.items())
        routers = sum(replica.deployment == self.router for replica in stopped)
        return Disruption(kept, routers, len(self.outages(stopped)), len(stopped))

    def outages(self, stopped: Sequence[ReplicaClaim]) -> list[str]:
        """Return the deployments that have no other replicas than these, unless the router can do without them."""
        counts = Counter(replica.deployment for replica in stopped)
        emptied = [name for name, count in counts.items() if count == self.room.counts[name]]

        can_switch = all(self.room.counts[name] for name, goal in self.goals.items() if goal.replicas)
        return [name for name in emptied if self.goals[name].replicas or not can_switch]

    def can_repack(self, name: str, updating: Collection[str]) -> bool:
        """Return whether the router can make room by moving smaller replicas, except those that are `updating`."""
        demand = self.goals[name].demand
        residents = defaultdict(list)
        for replica in self.room.replicas:
            if replica.gpus and replica.deployment in self.goals and replica.deployment not in updating:
                resident = Resident(replica.deployment, replica.id, replica.demand.gpus)
                residents[replica.node_id, replica.gpus[0]].append(resident)

        gpus = [
            Gpu(gap, tuple(residents[space.node.id, position]), space.node.id)
            for space in self._spaces_for(name)
            for position, gap in enumerate(space.gaps)
        ]
        return bool(demand.gpus and moves_to_fit(gpus, demand.gpus))

    def _blockers(self, name: str) -> list[ReplicaClaim]:
        """Return the least disruptive replicas without which one more replica fits, or none if there are no such."""

        def cost(replicas: Sequence[ReplicaClaim]) -> tuple[Disruption, int]:
            return self.disruption(replicas), sum(replica.deployment != name for replica in replicas)

        by_node = defaultdict(list)
        largest_first = sorted(self._candidates(name), key=lambda replica: replica.demand.size, reverse=True)
        for replica in sorted(largest_first, key=lambda replica: self.disruption([replica])):
            by_node[replica.node_id].append(replica)

        options = (
            option
            for node_id, candidates in by_node.items()
            for option in _ways_to_clear(self.room.spaces[node_id], candidates, self.goals[name].demand)
        )
        return min(options, key=cost, default=[])

    def _candidates(self, name: str) -> list[ReplicaClaim]:
        """Return the replicas that may stop for a deployment.

        Other models give way only if they are sure to get their room back. Those that stay give way only to larger
        replicas, or down to their minimum, so no two displace each other in turn.
        """
        goal = self.goals[name]
        node_ids = {space.node.id for space in self._spaces_for(name)}
        can_finish = self._can_finish(name)
        is_required = self.room.current_counts[name] < goal.min_replicas

        def may_stop(replica: ReplicaClaim) -> bool:
            other = self.goals[replica.deployment]
            if replica.deployment == name:
                return replica.is_outdated
            if not can_finish or (other.replicas and not is_required):
                return False
            if replica.is_outdated or self.room.current_counts[replica.deployment] > other.min_replicas:
                return True
            return replica.deployment != self.router and replica.demand.size < goal.demand.size

        return [r for r in self.room.replicas if r.node_id in node_ids and r.deployment in self.goals and may_stop(r)]

    def _can_finish(self, name: str) -> bool:
        """Return whether the new version's replicas fit on a deployment's nodes once all old ones have stopped."""
        spaces = self._spaces_for(name)
        emptied = self.room.without([replica for replica in self.room.replicas if replica.deployment in self.goals])
        neighbors = {
            other: goal.min_replicas
            for other, goal in self.goals.items()
            if any(space.accepts(goal.demand) for space in spaces)
        }
        return self._all_fit(emptied, neighbors)

    def _all_fit(self, room: Room, counts: Mapping[str, int]) -> bool:
        fewest_nodes_first = sorted(self._largest_first(counts), key=lambda name: len(self._spaces_for(name)))
        for name in fewest_nodes_first:
            if (rest := room.with_new(name, self.goals[name].demand, counts[name])) is None:
                return False
            room = rest
        return True

    def _spaces_for(self, name: str) -> list[NodeSpace]:
        return [space for space in self.room.spaces.values() if space.accepts(self.goals[name].demand)]

    def _largest_first(self, deployments: Collection[str]) -> list[str]:
        return sorted(sorted(deployments), key=lambda name: self.goals[name].demand.size, reverse=True)

    def _missing(self, name: str) -> int:
        """Return the number of replicas that a deployment has yet to start. It is negative if it has too many."""
        return self.goals[name].replicas - self.room.current_counts[name]

    def _grows(self, name: str) -> bool:
        goal = self.goals[name]
        held = sum(sum(replica.demand.size) for replica in self.room.replicas if replica.deployment == name)
        return round(goal.replicas * sum(goal.demand.size) - held, 6) > 0


def _compete(first: Demand, second: Demand) -> bool:
    """Return whether two replicas both need GPUs, or both need CPUs."""
    return any(all(amounts) for amounts in zip(first.size, second.size, strict=True))


def _ways_to_clear(space: NodeSpace, candidates: list[ReplicaClaim], demand: Demand) -> Iterator[list[ReplicaClaim]]:
    """Yield sets of a node's replicas that make room, and of which none can be spared. Earlier ones are preferred."""
    emptied = space.without(candidates)
    if not emptied.fits(demand):
        return

    distinct = {(replica.deployment, replica.is_outdated, replica.gpus): replica for replica in candidates}
    for first in distinct.values():
        preferred = sorted(candidates, key=lambda replica: (replica is not first, replica.gpus != first.gpus))
        rest = emptied
        needed = []
        for replica in reversed(preferred):
            if (with_replica := rest.with_replica(replica)).fits(demand):
                rest = with_replica
            else:
                needed.append(replica)
        yield needed
