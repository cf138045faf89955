"""Watches a step of an update, and tells replicas that are slow to start from those that never will.

Ray Serve names a replica's node only once its process runs, which may follow minutes of downloads. Until then, its
reservation looks like another job's. A replica is therefore *blocked* only if it does not fit beside the application's
other replicas and the jobs that were there before the update.

Ray does not publish the limits of its node groups either. On a cluster that can grow, a blocked replica first waits for
the autoscaler's answer.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping

from coe.deploy.live_cluster import ClusterReading, LiveCluster
from coe.deploy.room import Demand, ReplicaClaim, Room
from coe.serving.cluster.nodes import HEAD
from coe.serving.cluster.service import LOADING_S

POLL_S = 0.25
"""The pause after a change, which covers a round of Ray Serve's control loop. It grows while nothing changes."""
MAX_POLL_S = 2.0
REFUSAL_S = 12.0
"""How long the autoscaler must keep refusing a node. It looks at the cluster every five seconds."""
NODE_TIMEOUT_S = 1200.0
"""How long a replica may wait for a node that the autoscaler keeps trying to launch."""
SETUP_S = 600.0
"""Ray's time limit for setting up a runtime environment. A replica that is pending for longer has lost its room."""

_IN_FLUX = ("STOPPING", "PENDING_MIGRATION", "RECOVERING")
"""The states of replicas that are about to release their room, or that a restarted controller has yet to find."""


class StepWatch:
    """Follows the replicas of an application through an update.

    Attributes:
        reading: The latest state of the cluster.
        quiet_s: The time since the nodes or the watched replicas last changed.
    """

    def __init__(self, cluster: LiveCluster, notify: Callable[[str], None], *, can_grow: bool) -> None:
        self._cluster = cluster
        self._notify = notify
        self._can_grow = can_grow
        self.reading = cluster.read()
        self.quiet_s = 0.0

        self._other_jobs = self.reading.unexplained()
        self._refused_since_s: dict[str, float] = {}
        self._without_node: set[str] = set()
        self._notified: set[str] = set()

    def poll(self, deployments: Collection[str]) -> Iterator[ClusterReading]:
        """Yield each reading that confirms the one before, until Ray Serve gives up or nothing changes any more."""
        previous = None
        changed_s = self._cluster.now_s()
        self.quiet_s = 0.0

        while self.quiet_s < LOADING_S:
            self._cluster.pause(min(POLL_S + self.quiet_s / 10, MAX_POLL_S))
            self.reading = self._cluster.read()

            # Other deployments count only while they release room, since autoscaling may change them all the time.
            replicas = [r for r in self.reading.replicas if r.deployment in deployments or r.state in _IN_FLUX]
            states = {(replica.id, replica.state, replica.node_id) for replica in replicas}
            node_ids = {node.id for node in self.reading.nodes}
            if (states, node_ids) != previous:
                previous = states, node_ids
                changed_s = self._cluster.now_s()
                self.quiet_s = 0.0
                self._refused_since_s.clear()
            elif self.reading.failed.intersection(deployments):
                return
            else:
                self.quiet_s = self._cluster.now_s() - changed_s
                self._update_other_jobs()
                yield self.reading

    def room(self) -> Room:
        """Return the room at the latest reading, once the stopping replicas have left."""
        staying = [replica for replica in self._cluster.locate(self.reading) if replica.state != "STOPPING"]
        return Room.of(self.reading.nodes, staying).with_other_jobs(self._other_jobs)

    def blocked(self, deployments: Collection[str]) -> list[str]:
        """Return the deployments whose pending replicas cannot start, smallest first; none while any makes progress."""
        watched = [replica for name in deployments for replica in self.reading.of(name)]
        pending = [replica for replica in watched if not replica.node_id]
        is_loading = any(replica.node_id and replica.state in ("STARTING", "UPDATING") for replica in watched)
        if not pending or is_loading or (self._is_in_flux() and self.quiet_s < SETUP_S):
            return []

        room = self.room()
        demands = {replica.deployment: replica.demand for replica in pending}
        if any(map(room.fits, demands.values())):
            return []

        self._note_refusals({name: demand for name, demand in demands.items() if self.may_rent(name, demand)}, pending)
        if any(self.may_rent(name, demand) for name, demand in demands.items()):
            return []
        return sorted(demands, key=lambda name: (demands[name].size, name))

    def may_rent(self, deployment: str, demand: Demand) -> bool:
        """Return whether the autoscaler may still add a node for a deployment."""
        return self._can_grow and HEAD not in demand.resources and deployment not in self._without_node

    def notify_once(self, reason: str) -> None:
        """Report a reason to wait, unless an earlier reading had the same."""
        if reason not in self._notified:
            self._notified.add(reason)
            self._notify(reason)

    def _note_refusals(self, demands: Mapping[str, Demand], pending: Collection[ReplicaClaim]) -> None:
        """Record the deployments for which the autoscaler adds no node."""
        autoscaler = self._cluster.autoscaler() if demands else None
        now_s = self._cluster.now_s()

        refused = set()
        for name, demand in demands.items():
            # Any replica that does get a node will release the place of an old one.
            neighbors = sum(replica.demand.selector == demand.selector for replica in pending)
            if autoscaler is not None and autoscaler.count_infeasible(demand.selector) < neighbors:
                self._refused_since_s[name] = now_s
            if now_s - self._refused_since_s.setdefault(name, now_s) >= REFUSAL_S or self.quiet_s >= NODE_TIMEOUT_S:
                refused.add(name)

        if refused:
            self._notify(f"the cluster added no node for {model_names(refused)}")
            self._without_node |= refused

    def _is_in_flux(self) -> bool:
        return any(replica.state in _IN_FLUX for replica in self.reading.replicas)

    def _update_other_jobs(self) -> None:
        """Count what other jobs have released at once, and what they have taken only if no replica can explain it."""
        if self._is_in_flux():
            return

        is_certain = self.quiet_s >= SETUP_S
        for node_id, reserved in self.reading.unexplained().items():
            known = reserved if is_certain else self._other_jobs.get(node_id, {})
            self._other_jobs[node_id] = {name: min(amount, known.get(name, 0.0)) for name, amount in reserved.items()}


def model_names(deployments: Iterable[str]) -> str:
    """Return the models of some deployments, as a list for a message."""
    return ", ".join(sorted({name.partition("@")[0] for name in deployments}))
