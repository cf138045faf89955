"""A model of Ray Serve's rollout, in virtual time. `tests/serving/test_update_pairs.py` compares it with Ray.

`_reconcile` follows `DeploymentState.scale_deployment_replicas`. Pending replicas start in any order, on any node with
room, which covers both of Ray Serve's scheduling strategies. The model counts resources without `coe.deploy.room`.

The router's GPU packing is reduced to its moves. `tests/serving/test_gpu_packing.py` covers its reservations.
"""

from __future__ import annotations

import itertools
import math
import random
from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any
from unittest import mock

from coe.deploy import rolling_update
from coe.deploy.live_cluster import ClusterReading
from coe.deploy.room import Demand, ReplicaClaim
from coe.errors import Unavailable
from coe.router.preemption import Gpu, Resident, moves_to_fit
from coe.serving.cluster.autoscaler import AutoscalerState
from coe.serving.cluster.nodes import Node, is_selected
from coe.serving.cluster.private_api import (
    BuiltApplication,
    autoscaling_config,
    deployment_version,
    max_replicas_per_node,
)

UNITS = 10_000
"""The parts into which Ray divides each resource."""
STOP_S = 1.0
REPACK_AFTER_S = 10.0


class UpdateHangs(Exception):
    """Ray Serve would wait forever."""


@dataclass(frozen=True)
class Version:
    """The properties for which Ray Serve replaces a replica."""

    code: str
    options: dict[str, Any]
    max_per_node: int | None


@dataclass(eq=False)
class Actor:
    """A replica. It holds resources from `placed_s` on, and Ray Serve learns its node `setup_s` later."""

    id: str
    deployment: str
    version: Version
    state: str = "STARTING"
    node: Node | None = None
    gpus: tuple[int, ...] = ()
    placed_s: float = math.inf
    stopped_s: float = math.inf

    def __post_init__(self) -> None:
        options = self.version.options
        amounts = {"GPU": options.get("num_gpus"), "CPU": options.get("num_cpus"), "memory": options.get("memory")}
        amounts |= options.get("resources") or {}
        if self.version.max_per_node:
            amounts[self.deployment] = 1 / self.version.max_per_node

        self.units = Counter({name: int(amount * UNITS + 1e-6) for name, amount in amounts.items() if amount})
        self.selector = options.get("label_selector") or {}
        self.demand = Demand.of(self.deployment, options, self.version.max_per_node)


@dataclass
class Target:
    """The state that Ray Serve aims at for one deployment."""

    version: Version
    replicas: int
    surge_percent: int


class RayModel:
    """A cluster with one application. It stands in for `coe.deploy.live_cluster.LiveCluster`.

    Attributes:
        setup_s: The time from a replica's reservation to the start of its process.
        load_s: The time from then until it runs.
        loading_s: The start-up times that `coe` knows from an earlier deployment.
        broken: The code versions whose replicas fail to load.
        steps: The applications that the latest update submitted.
        notes: Its messages.
        fewest: The fewest replicas that each deployment had during it, while the router's plan used that deployment.
    """

    def __init__(self, nodes: Sequence[Node], seed: int = 0) -> None:
        self.nodes = list(nodes)
        self.setup_s = 2.0
        self.load_s = 3.0
        self.loading_s: dict[str, float] = {}
        self.broken: set[str] = set()

        self.actors: list[Actor] = []
        self.targets: dict[str, Target] = {}
        self.failed: set[str] = set()
        self.used: defaultdict[str, Counter[str | int]] = defaultdict(Counter)
        """The reserved units of each node, by resource and by the position of a GPU."""

        self.steps: list[BuiltApplication] = []
        self.notes: list[str] = []
        self.fewest: dict[str, int] = {}

        self._rng = random.Random(seed)
        self._ids = map(str, itertools.count())
        self._now_s = 0.0
        self._changed_s = 0.0
        self._routed: set[str] = set()

    def start(self, application: BuiltApplication) -> RayModel:
        """Deploy a first version, whose replicas start in the order of their size."""
        self.submit(application)
        for name in self.targets:
            self._reconcile(name)
        for actor in sorted(self.actors, key=lambda actor: (-actor.units["GPU"], -actor.units["CPU"])):
            self._place(actor)

        self.wait()
        return self

    def update(self, after: BuiltApplication, *, at_once: bool = False) -> RayModel:
        """Let `coe` update the application."""
        running = [] if at_once else self.steps[-1].deployments
        self.steps = []
        self.notes = []
        self.fewest = {}

        with mock.patch.object(rolling_update, "LiveCluster", return_value=self):
            rolling_update.update_in_steps(running, after, self.submit, self.wait, self.notes.append, self.loading_s)
        return self

    def serving(self, name: str) -> set[str]:
        """Return the IDs of a deployment's replicas that take calls."""
        return {actor.id for actor in self._of(name, "RUNNING", "PENDING_MIGRATION")}

    def submit(self, application: BuiltApplication) -> None:
        """Set the targets."""
        self.steps.append(application)
        self._changed_s = self._now_s
        previous = self.targets
        self.targets = {name: replace(target, replicas=0) for name, target in previous.items()}

        for deployment in application.deployments:
            name, details = deployment.name, deployment_version(deployment)
            version = Version(details.code_version, deployment.ray_actor_options, max_replicas_per_node(deployment))

            replicas = deployment.num_replicas
            if scaling := autoscaling_config(deployment):
                replicas = scaling.initial_replicas or (previous[name].replicas if name in previous else 0)
                replicas = min(max(replicas, scaling.min_replicas), scaling.max_replicas)
            self.targets[name] = Target(version, replicas, details.deployment_config.max_surge_percent)

            if plan := (deployment.user_config or {}).get("plan"):
                self._routed = {name, *(f"{p['member']}@{p['node_type']}" for p in plan["placements"])}

        self.failed = {
            n for n in self.failed if self.targets[n].replicas and self.targets[n].version.code in self.broken
        }

    def wait(self) -> None:
        """Return once all targets are met."""
        self.pause(1.0)
        while unmet := [name for name in self.targets if not self._is_met(name)]:
            if self.failed:
                raise Unavailable(f"failed to start: {sorted(self.failed)}")
            if self._now_s - self._changed_s > self.setup_s + self.load_s + 2 * REPACK_AFTER_S:
                raise UpdateHangs(", ".join(unmet))
            self.pause(1.0)

    # --- The methods of `LiveCluster` ---

    def read(self) -> ClusterReading:
        """Return what Ray reports."""
        replicas = [
            ReplicaClaim(
                id=actor.id,
                deployment=actor.deployment,
                demand=actor.demand,
                state=actor.state,
                node_id=actor.node.id if actor.node and self._now_s >= actor.placed_s + self.setup_s else "",
                is_outdated=actor.version != self.targets[actor.deployment].version,
            )
            for actor in self.actors
        ]
        free = {
            node.id: {name: total - self.used[node.id][name] / UNITS for name, total in node.resources.items()}
            for node in self.nodes
        }
        targets = {name: target.replicas for name, target in self.targets.items()}
        return ClusterReading(tuple(self.nodes), free, replicas, targets, frozenset(self.failed))

    def locate(self, reading: ClusterReading) -> list[ReplicaClaim]:
        """Return the replicas, with the GPUs of those that can be asked."""
        gpus = {actor.id: actor.gpus for actor in self.actors if actor.state != "STARTING"}
        return [replace(replica, gpus=gpus.get(replica.id, ())) for replica in reading.replicas]

    def stop(self, replica: ReplicaClaim) -> None:
        """Stop a replica."""
        self._stop([actor for actor in self.actors if actor.id == replica.id])

    def autoscaler(self) -> AutoscalerState | None:
        """Return None, since the nodes are fixed."""
        return None

    def now_s(self) -> float:
        """Return the virtual time."""
        return self._now_s

    def pause(self, duration_s: float) -> None:
        """Advance the time, and run one round of the control loop."""
        self._now_s += duration_s
        for actor in list(self.actors):
            self._advance(actor)
        for name in [name for name in self.targets if name not in self.failed]:
            self._reconcile(name)

        pending = self.pending()
        for actor in self._rng.sample(pending, len(pending)):
            self._place(actor)
        if self._now_s - self._changed_s >= REPACK_AFTER_S:
            self._repack()

        for name in self._routed:
            self.fewest[name] = min(self.fewest.get(name, UNITS), len(self.serving(name)))

    # --- Ray Serve's controller ---

    def _reconcile(self, name: str) -> None:
        target = self.targets[name]
        active = self._of(name, "STARTING") + self._of(name, "RUNNING")
        old = [actor for actor in active if actor.version != target.version]
        running = self._of(name, "RUNNING")
        batch = max(int(0.2 * target.replicas), 1)

        if len(running) >= target.replicas:
            self._stop(self._of(name, "PENDING_MIGRATION"))

        if old and target.replicas and target.surge_percent:
            surge = math.ceil(target.surge_percent * target.replicas / 100)
            self._add(name, target.replicas - len(active) + min(len(old), surge))

            surplus = max(len(running) - target.replicas, 0)
            self._stop(old[: min(batch, surplus + sum(actor.state == "STARTING" for actor in old))])
            return

        old_stopping = [actor for actor in self._of(name, "STOPPING") if actor.version != target.version]
        if target.replicas >= len(old) + len(old_stopping):
            in_transition = target.replicas - len({*running, *old})
            self._stop(old[: max(batch - in_transition, 0)])

        active = self._of(name, "STARTING") + self._of(name, "RUNNING")
        self._add(name, target.replicas - len(active))
        self._stop(active[: max(len(active) - target.replicas, 0)])

    def _advance(self, actor: Actor) -> None:
        if self._now_s >= actor.stopped_s + STOP_S:
            self._reserve(actor, -1)
            self.actors.remove(actor)
        elif actor.state == "STARTING" and self._now_s >= actor.placed_s + self.setup_s + self.load_s:
            actor.state = "RUNNING"
            self._changed_s = self._now_s
            if actor.version.code in self.broken:
                self.failed.add(actor.deployment)
                self._stop([actor])

    def _add(self, name: str, count: int) -> None:
        self.actors += [Actor(next(self._ids), name, self.targets[name].version) for _ in range(count)]

    def _stop(self, actors: Sequence[Actor]) -> None:
        for actor in actors:
            actor.state = "STOPPING"
            actor.stopped_s = self._now_s

    def _of(self, name: str, *states: str) -> list[Actor]:
        return [actor for actor in self.actors if actor.deployment == name and actor.state in states]

    def _is_met(self, name: str) -> bool:
        target = self.targets[name]
        actual = [(actor.state, actor.version) for actor in self.actors if actor.deployment == name]
        return actual == [("RUNNING", target.version)] * target.replicas

    # --- Ray's scheduler, and the router's GPU packing ---

    def pending(self) -> list[Actor]:
        """Return the replicas that hold no resources yet."""
        return [actor for actor in self.actors if actor.node is None and actor.state == "STARTING"]

    def _place(self, actor: Actor) -> None:
        for node in self._rng.sample(self.nodes, len(self.nodes)):
            if self._place_on(actor, node, range(node.gpus)):
                return

    def _place_on(self, actor: Actor, node: Node, gpus: Sequence[int]) -> bool:
        used = self.used[node.id]
        totals = {actor.deployment: 1, **node.resources}
        if any(used[name] + units > totals.get(name, 0) * UNITS for name, units in actor.units.items()):
            return False

        count = math.ceil(actor.units["GPU"] / UNITS)
        fitting = [gpu for gpu in gpus if used[gpu] + min(actor.units["GPU"], UNITS) <= UNITS]
        if len(fitting) < count or not is_selected(node.labels, actor.selector):
            return False

        actor.node = node
        actor.gpus = tuple(sorted(fitting, key=lambda gpu: -used[gpu])[:count])
        actor.placed_s = self._now_s
        self._reserve(actor, 1)
        return True

    def _reserve(self, actor: Actor, sign: int) -> None:
        self._changed_s = self._now_s
        if actor.node is not None:
            units = {**actor.units, **dict.fromkeys(actor.gpus, min(actor.units["GPU"], UNITS))}
            self.used[actor.node.id].update({name: sign * amount for name, amount in units.items()})

    def _repack(self) -> None:
        """Start the first move that the smallest pending replica of each instance type needs."""
        largest_first = sorted((a for a in self.pending() if a.units["GPU"]), key=lambda actor: -actor.units["GPU"])
        movable = [actor for actor in self.actors if self._is_met(actor.deployment)]

        for blocked in {actor.deployment.partition("@")[2]: actor for actor in largest_first}.values():
            places = [(n, gpu) for n in self.nodes if is_selected(n.labels, blocked.selector) for gpu in range(n.gpus)]
            gpus = [self._gpu(node, position, movable) for node, position in places]

            if moves := moves_to_fit(gpus, blocked.demand.gpus):
                moved = next(actor for actor in movable if actor.id == moves[0].resident.replica_id)
                successor = Actor(next(self._ids), moved.deployment, moved.version)
                node, position = places[moves[0].target]
                if self._place_on(successor, node, [position]):
                    moved.state = "PENDING_MIGRATION"
                    self.actors.append(successor)

    def _gpu(self, node: Node, position: int, actors: Sequence[Actor]) -> Gpu:
        on_gpu = [actor for actor in actors if actor.node == node and position in actor.gpus]
        residents = tuple(Resident(actor.deployment, actor.id, actor.demand.gpus) for actor in on_gpu)
        return Gpu(1 - self.used[node.id][position] / UNITS, residents, node.id)
