"""The room that replicas take and leave on a cluster's nodes, as Ray counts it. Independent of Ray."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any

from coe.cost.gpu_count import ray_share
from coe.serving.cluster.nodes import Node, is_selected

_ROUNDING = 1e-6
_SLOTS = "slots of "
"""The prefix of the resource by which Ray limits a deployment's replicas per node. Every node has 1 of it."""

Resources = Mapping[str, float]


@dataclass(frozen=True)
class Demand:
    """The resources that one replica reserves, and the label selector of its nodes."""

    resources: Resources
    selector: Mapping[str, str]

    @classmethod
    def of(cls, deployment: str, options: Mapping[str, Any], max_per_node: int | None = None) -> Demand:
        """Return the demand of a deployment with these `ray_actor_options` and `max_replicas_per_node`."""
        resources = {
            "GPU": ray_share(options.get("num_gpus") or 0),
            "CPU": ray_share(options.get("num_cpus") or 0),
            "memory": options.get("memory") or 0,
            _SLOTS + deployment: ray_share(1 / max_per_node) if max_per_node else 0,
            **(options.get("resources") or {}),
        }
        return cls({name: amount for name, amount in resources.items() if amount}, options.get("label_selector") or {})

    @property
    def gpus(self) -> float:
        """A share of one GPU, or a number of whole ones."""
        return self.resources.get("GPU", 0.0)

    @property
    def size(self) -> tuple[float, float]:
        """The GPUs and the CPUs, for sorting."""
        return self.gpus, self.resources.get("CPU", 0.0)

    def __str__(self) -> str:
        amounts = [f"{self.resources[name]:g} {name}" for name in ("GPU", "CPU") if name in self.resources]
        if "memory" in self.resources:
            amounts.append(f"{self.resources['memory'] / 2**30:.1f} GiB of memory")
        return " and ".join(amounts) or "a node"


@dataclass(frozen=True)
class ReplicaClaim:
    """A replica and its place.

    Attributes:
        id: The replica's ID.
        deployment: Its deployment's name.
        demand: What it reserves.
        state: Its state in Ray Serve, such as `RUNNING`.
        node_id: Its node. Empty until its process runs, even if Ray has already reserved its resources.
        is_outdated: Whether its deployment has a newer version, for which it must be replaced.
        gpus: The positions of its GPUs on the node, if they are known.
    """

    id: str
    deployment: str
    demand: Demand
    state: str = "RUNNING"
    node_id: str = ""
    is_outdated: bool = False
    gpus: tuple[int, ...] = ()


@dataclass(frozen=True)
class NodeSpace:
    """A node's free resources, and the free share of each of its GPUs. A replica cannot combine such gaps."""

    node: Node
    free: Resources
    gaps: tuple[float, ...]

    def accepts(self, demand: Demand) -> bool:
        """Return whether a replica may run on this node, if it has room."""
        has_resources = all(name in self.node.resources or name.startswith(_SLOTS) for name in demand.resources)
        return has_resources and is_selected(self.node.labels, demand.selector)

    def fits(self, demand: Demand) -> bool:
        """Return whether a replica can start here now."""
        return (
            all(self._free(name) >= amount - _ROUNDING for name, amount in demand.resources.items())
            and len(self.gpus_for(demand)) >= demand.gpus
            and self.accepts(demand)
        )

    def gpus_for(self, demand: Demand) -> tuple[int, ...]:
        """Return the GPUs that Ray gives a replica: those with the smallest gaps that are large enough."""
        fitting = [gpu for gpu, gap in enumerate(self.gaps) if gap >= min(demand.gpus, 1) - _ROUNDING]
        return tuple(sorted(fitting, key=self.gaps.__getitem__)[: math.ceil(demand.gpus)])

    def with_replica(self, replica: ReplicaClaim) -> NodeSpace:
        """Return the space that is left beside a replica."""
        return self._changed([replica], -1)

    def without(self, replicas: Iterable[ReplicaClaim]) -> NodeSpace:
        """Return the space once some of the node's replicas have stopped."""
        return self._changed(replicas, 1)

    def with_other_jobs(self, reserved: Resources) -> NodeSpace:
        """Return the space that other jobs leave. Ray does not name their GPUs, so the emptiest are assumed."""
        gaps = list(self.gaps)
        remaining = reserved.get("GPU", 0.0)
        for gpu in sorted(range(len(gaps)), key=self.gaps.__getitem__, reverse=True):
            taken = min(gaps[gpu], remaining)
            gaps[gpu] -= taken
            remaining -= taken

        free = {name: amount - reserved.get(name, 0.0) for name, amount in self.free.items()}
        return NodeSpace(self.node, free, tuple(gaps))

    def _changed(self, replicas: Iterable[ReplicaClaim], sign: int) -> NodeSpace:
        free = dict(self.free)
        gaps = list(self.gaps)
        for replica in replicas:
            for name, amount in replica.demand.resources.items():
                free[name] = free.get(name, self._free(name)) + sign * amount
            for gpu in replica.gpus:
                gaps[gpu] += sign * min(replica.demand.gpus, 1)
        return NodeSpace(self.node, free, tuple(gaps))

    def _free(self, resource: str) -> float:
        return self.free.get(resource, 1.0 if resource.startswith(_SLOTS) else 0.0)


@dataclass(frozen=True)
class Room:
    """The replicas of an application that have a node, and the space that is left, by node ID."""

    spaces: Mapping[str, NodeSpace]
    replicas: tuple[ReplicaClaim, ...] = ()

    @classmethod
    def of(cls, nodes: Sequence[Node], replicas: Iterable[ReplicaClaim] = ()) -> Room:
        """Return the room on nodes that run only these replicas."""
        room = cls({node.id: NodeSpace(node, node.resources, (1.0,) * node.gpus) for node in nodes})

        # Replicas whose GPUs are unknown are assumed to fill the gaps of the others, largest first.
        for replica in sorted(replicas, key=lambda replica: (not replica.gpus, -replica.demand.gpus)):
            if replica.node_id in room.spaces:
                room = room._with(replica)
        return room

    @cached_property
    def counts(self) -> Counter[str]:
        """The number of replicas, by deployment."""
        return Counter(replica.deployment for replica in self.replicas)

    @cached_property
    def current_counts(self) -> Counter[str]:
        """The number of replicas that are not outdated, by deployment."""
        return Counter(replica.deployment for replica in self.replicas if not replica.is_outdated)

    def fits(self, demand: Demand) -> bool:
        """Return whether a replica can start on any node."""
        return any(space.fits(demand) for space in self.spaces.values())

    def with_other_jobs(self, reserved: Mapping[str, Resources]) -> Room:
        """Return the room that is left if other jobs have reserved these resources, by node ID."""
        spaces = {node_id: space.with_other_jobs(reserved.get(node_id, {})) for node_id, space in self.spaces.items()}
        return Room(spaces, self.replicas)

    def with_new(self, deployment: str, demand: Demand, count: int = 1) -> Room | None:
        """Return the room with more replicas, or None if they do not all fit."""
        room = self
        for _ in range(count):
            node_id = next((node_id for node_id, space in room.spaces.items() if space.fits(demand)), None)
            if node_id is None:
                return None
            room = room._with(ReplicaClaim("", deployment, demand, node_id=node_id))
        return room

    def without(self, replicas: Collection[ReplicaClaim]) -> Room:
        """Return the room once some running replicas have stopped."""
        spaces = dict(self.spaces)
        for replica in replicas:
            spaces[replica.node_id] = spaces[replica.node_id].without([replica])

        stopped = {replica.id for replica in replicas}
        return Room(spaces, tuple(replica for replica in self.replicas if replica.id not in stopped))

    def _with(self, replica: ReplicaClaim) -> Room:
        space = self.spaces[replica.node_id]
        replica = replace(replica, gpus=replica.gpus or space.gpus_for(replica.demand))
        return Room({**self.spaces, replica.node_id: space.with_replica(replica)}, (*self.replicas, replica))
