"""Updates a running application in steps, with as little downtime as possible.

1. Changed and new models start beside the running ones: on a node with room, or else on an additional node.
2. Models that can get neither restart one at a time, while the others answer.
3. The router switches to the new plan. It restarts only if its own settings have changed.

If the only router fills its node, a new one starts there without reserving resources. Once the old router has stopped,
a third one takes over with the reservation.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from types import MappingProxyType

import ray
from ray.serve import Deployment

from coe.cluster.autoscaler import read_autoscaler
from coe.cluster.deployment_names import planned_name
from coe.cluster.keeper import BESIDE, KEEPER
from coe.cluster.labels import NODE_TYPE_LABEL
from coe.cluster.nodes import HEAD, is_selected, living
from coe.deploy.applications import GATEWAY, applications, deployed, send, submitted_deployments
from coe.deploy.initial_replicas import sized_for_current_load, starting_at
from coe.deploy.surge import wait_for_nodes
from coe.errors import Unavailable
from coe.serving.gpu_layout import Reservations, gpus_of, read_reservations
from coe.serving.replica_discovery import Replicas
from coe.serving.scaling_policy import ROUTER
from coe.utils.private_api import (
    BuiltApplication,
    autoscaling_config,
    available_resources_per_node,
    deployment_version,
    max_replicas_per_node,
    replica_counts,
    running_replica_ids,
)

_ROUNDING = 1e-6
NODE_SURGE_PERCENT = 20
"""The share of a deployment's replicas, rounded up, for which an update rents additional nodes."""
ENDED_S = 15.0
"""Seconds that replicas which have just been told to end may still use their machines."""


def roll_out(
    after: BuiltApplication,
    wait: Callable[[], None],
    notify: Callable[[str], None],
    loading_s: Mapping[str, float] = MappingProxyType({}),
    *,
    needs_room: bool = True,
) -> None:
    """Deploy a built application, or update it step by step if it is running.

    Args:
        after: The new version.
        wait: Returns when Ray Serve has completed a step.
        notify: Receives notes on the expected downtime.
        loading_s: Each model's previous start-up time.
        needs_room: Whether to reject a new application for which the nodes have no capacity.
    """
    is_new = after.name not in applications()
    if is_new and needs_room and not _can_grow(after):
        _wait_for_room(after)

    running = [] if is_new else deployed(after.name) or _left_by_unfinished_update(after)
    update_in_steps(running, after, send, wait, notify, loading_s)


def update_in_steps(
    running: Sequence[Deployment],
    after: BuiltApplication,
    submit: Callable[[BuiltApplication], None],
    wait: Callable[[], None],
    notify: Callable[[str], None],
    loading_s: Mapping[str, float] = MappingProxyType({}),
) -> None:
    """Replace the `running` deployments. `submit` passes a step to Ray Serve; see `roll_out` for the others."""
    before = replace(after, deployments=list(running)) if running else None
    room = room_on_cluster(after.name)
    replicas = replica_counts(after.name)
    can_grow = _can_grow(after)

    # The first step asks for additional nodes. If one is refused, plan the update again without it.
    without_node: set[str] = set()
    while True:
        change = changeover(before, after, room, replicas, can_grow=can_grow, without_node=without_node)
        for note in change.notes(loading_s):
            notify(note)

        first_step, *later_steps = change.steps()
        submit(first_step)
        refused = _wait_for_new_replicas(change, notify) if can_grow else set()
        if not refused:
            break

        notify(f"the cluster added no node for {_model_names(refused)}, so the old replicas must stop first")
        without_node |= refused

    wait()
    for step in later_steps:
        submit(step)
        wait()


def update_at_once(
    after: BuiltApplication, submit: Callable[[BuiltApplication], None], notify: Callable[[str], None]
) -> None:
    """Start all changes to a broken application, and make room for them. Ray Serve reports whether they repair it."""
    update_in_steps([], after, submit, lambda: None, notify)


def _wait_for_new_replicas(change: Changeover, notify: Callable[[str], None]) -> set[str]:
    """Wait for the models of the first step, and return those that need the place of running replicas."""
    watched = {name for name in change.beside if "@" in name}
    while watched and (refused := wait_for_nodes(change.after.name, watched, notify)):
        if refused & change.on_new_nodes:
            return refused & change.on_new_nodes
        watched -= refused
    return set()


def is_serving(deployments: Sequence[Deployment], replicas: Mapping[str, int]) -> bool:
    """Return whether there are deployments, and each has a running replica unless it may scale to zero."""
    # A model may be running on its standby alone.
    running = {d.name.partition("@")[0] for d in deployments if replicas.get(d.name)}
    return bool(deployments) and all(d.name.partition("@")[0] in running or not min_replicas(d) for d in deployments)


def replaces_replicas(running: Sequence[Deployment], new: Sequence[Deployment]) -> bool:
    """Return whether a new version adds, removes or restarts any deployment."""
    old = {deployment.name: deployment for deployment in running}
    return old.keys() != {d.name for d in new} or any(_restarts(old[d.name], d) for d in new)


def is_bound_router(deployment: Deployment) -> bool:
    """Return whether a deployment is the router of a cascade inside the user's application."""
    config = deployment.user_config
    return planned_name(deployment.name) == ROUTER and isinstance(config, dict) and bool(config.get("is_bound"))


def _can_grow(application: BuiltApplication) -> bool:
    return any(map(autoscaling_config, application.deployments)) and read_autoscaler() is not None


def _left_by_unfinished_update(after: BuiltApplication) -> list[Deployment]:
    """Return the deployments of an application whose old replicas still serve after a failed or interrupted update."""
    submitted = submitted_deployments(after.name)
    is_resumable = _unfinished(submitted, after.deployments) and is_serving(submitted, replica_counts(after.name))
    return submitted if is_resumable else []


def _model_names(deployments: Iterable[str]) -> str:
    return ", ".join(sorted({name.partition("@")[0] for name in deployments}))


def _wait_for_room(application: BuiltApplication) -> None:
    """Return when the machines have room for a new application. Raises `Unavailable` where others use them."""
    deadline_s = time.monotonic() + ENDED_S
    while lacking := without_room(application, room_on_cluster()):
        if time.monotonic() > deadline_s:
            where = ", ".join(f"{name} on {node_type}" for name, node_type in lacking.items())
            remedy = "check `ray status` and `serve status`, then free these nodes or add more of the same types"
            raise Unavailable(f"the plan's nodes are in use by other applications: no capacity for {where}; {remedy}")
        time.sleep(0.5)


@dataclass(frozen=True)
class FreeResources:
    """The free resources of a machine of the cluster."""

    labels: Mapping[str, str]
    cpus: float
    gpus: float
    is_head: bool = False
    memory_bytes: float = math.inf
    gpu_gaps: tuple[float, ...] | None = None
    """The free share of each GPU, if that is known. A replica cannot combine several."""

    def without(self, deployment: Deployment) -> FreeResources | None:
        """The rest beside one more replica; None where it does not fit."""
        options = deployment.ray_actor_options or {}
        if not is_selected(self.labels, options.get("label_selector", {})):
            return None
        if HEAD in (options.get("resources") or {}) and not self.is_head:
            return None
        cpus, gpus = self.cpus - (options.get("num_cpus") or 0), self.gpus - (options.get("num_gpus") or 0)
        memory_bytes = self.memory_bytes - (options.get("memory") or 0)
        if min(cpus, gpus, memory_bytes) < -_ROUNDING:
            return None

        rest = replace(self, cpus=cpus, gpus=gpus, memory_bytes=memory_bytes)
        share = options.get("num_gpus") or 0
        if self.gpu_gaps is None or not share:
            return rest

        # Like Ray, take the smallest gap that is large enough.
        gaps = sorted(self.gpu_gaps)
        for number, gap in enumerate(gaps):
            if gap >= share - _ROUNDING:
                gaps[number] -= share
                return replace(rest, gpu_gaps=tuple(gaps))
        return None


def room_on_cluster(application: str | None = None) -> list[FreeResources]:
    """Return the free resources of each machine, with the gaps that an application's replicas leave on its GPUs."""
    free = available_resources_per_node()
    nodes = living(ray.nodes())
    has_gpu_server = any(node.gpus > 1 for node in nodes)
    reservations = _gpu_reservations(application) if application and has_gpu_server else None

    room = []
    for node in nodes:
        resources = free.get(node.id, {})
        cpus, gpus, memory_bytes = (resources.get(name, 0.0) for name in ("CPU", "GPU", "memory"))
        gaps = tuple(gpu.free for gpu in gpus_of(node, gpus, reservations)) if reservations else None
        room.append(FreeResources(node.labels, cpus, gpus, node.is_head, memory_bytes, gaps))
    return room


def _gpu_reservations(application: str) -> Reservations | None:
    """Return the GPU of each running replica of a model, or None if one does not answer."""
    models = {
        deployment.name
        for deployment in submitted_deployments(application)
        if "@" in deployment.name and (deployment.ray_actor_options or {}).get("num_gpus")
    }
    ids = [
        (name, replica) for name, ids in running_replica_ids(application).items() if name in models for replica in ids
    ]

    # The caller's thread may have an event loop, as in a notebook.
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(asyncio.run, read_reservations(ids, Replicas(application).ask)).result()


@dataclass(frozen=True)
class Changeover:
    """The steps to a new version of an application."""

    before: BuiltApplication | None
    """The version that runs; None where none does, or not all of it, or nothing of it can go on."""
    after: BuiltApplication
    beside: frozenset[str] = frozenset()
    """Deployments whose new replicas start beside the old, and those that are new."""
    in_place: tuple[str, ...] = ()
    """Deployments whose old replicas end first."""
    is_router_crowded: bool = False
    """True where the new router starts beside the old one on a machine that has room for one."""
    replicas: Mapping[str, int] = field(default_factory=dict)
    """The running replicas before the update, by deployment."""
    initial_replicas: Mapping[str, int] = field(default_factory=dict)
    """The replicas with which new autoscaling deployments start, to take over the current load."""
    on_new_nodes: frozenset[str] = frozenset()
    """Those of `beside` that need an additional node, or else the place of a running replica."""

    @property
    def _first(self) -> str:
        """The deployment that clients ask: the router, or a gateway."""
        return str(self.after.ingress_deployment_name)

    def notes(self, loading_s: Mapping[str, float] = MappingProxyType({})) -> Iterator[str]:
        """Lines for users before it begins: the models that restart, those that are away meanwhile, and the remedy."""
        if self.before is None:
            return
        if beside := {name for name in self.beside - self.on_new_nodes if planned_name(name) != KEEPER}:
            yield f"starting next to the running replicas, without downtime: {_model_names(beside)}"
        if self.on_new_nodes:
            yield f"requesting additional nodes while the running replicas answer: {_model_names(self.on_new_nodes)}"
        new = {d.name: d for d in self.after.deployments}
        single = [name.partition("@")[0] for name in self.in_place if _replicas(new[name], self.replicas) == 1]
        if models := [name for name in single if name != self._first]:
            away = [f"{name} (for about {loading_s[name]:.0f} s)" if name in loading_s else name for name in models]
            yield (
                "restarting one at a time, because their nodes have no capacity for a second replica: "
                f"{', '.join(away)}. The other models keep answering. "
                "Two replicas per model would avoid this downtime"
            )
        if self._first in single:
            yield (
                f"restarting the {self._first}, whose settings or release changed: for a few seconds, "
                "all queries are rejected with 503 and Retry-After"
            )

    def steps(self) -> Iterator[BuiltApplication]:
        """The states that Serve has to bring about, each before the next."""
        new, first = {d.name: d for d in self.after.deployments}, self._first
        new |= {name: starting_at(new[name], count) for name, count in self.initial_replicas.items()}
        surge = dict.fromkeys(self.beside, BESIDE) | dict.fromkeys(self.on_new_nodes, NODE_SURGE_PERCENT)
        beside = {name: new[name].options(max_surge_percent=percent) for name, percent in surge.items()}
        now = dict(new) if self.before is None else {d.name: d for d in self.before.deployments}
        if self.before is not None:
            now |= {name: d for name, d in (new | beside).items() if name != first and name not in self.in_place}
            if self.beside - {first}:
                yield self._with(now)
            for name in self.in_place:
                if name != first:
                    now[name] = new[name]
                    yield self._with(now)
        if self.before is None or first in self.in_place:
            # without a router Serve's proxy would keep all requests until they time out
            now[first] = new[first] if is_bound_router(new[first]) else new[first].options(max_queued_requests=1)
            yield self._with(now)
        if self.is_router_crowded:
            now[first] = _without_claim(beside[first])
            yield self._with(now)
        if now.keys() != new.keys() or first in self.beside:
            now[first] = beside.get(first, new[first])
            yield self._with(now)  # the router must leave what ends
        yield self.after

    def _with(self, deployments: Mapping[str, Deployment]) -> BuiltApplication:
        return replace(self.after, deployments=[*deployments.values()])


def changeover(
    before: BuiltApplication | None,
    after: BuiltApplication,
    room: Sequence[FreeResources],
    replicas: Mapping[str, int] = MappingProxyType({}),
    *,
    can_grow: bool = False,
    without_node: Collection[str] = (),
) -> Changeover:
    """Return the steps from one version of an application to the next.

    Args:
        before: The running version, if any.
        after: The new version.
        room: The free resources while `before` runs.
        replicas: The running replicas of `before`, by deployment.
        can_grow: Whether Ray's autoscaler adds nodes for pending replicas.
        without_node: The deployments for which it has not added one.
    """
    if before is None:
        return Changeover(None, after)

    running = {d.name: d for d in before.deployments}
    initial = sized_for_current_load(before.deployments, after.deployments, replicas)
    left = list(room)
    beside: set[str] = set()
    on_new_nodes: set[str] = set()
    in_place: list[str] = []
    is_crowded = False

    for deployment in after.deployments:
        old = running.get(deployment.name)
        if old is not None and not _restarts(old, deployment):
            continue
        if old is not None and replicas.get(deployment.name) == 0 == min_replicas(deployment):
            continue  # there is no replica to replace
        rest = _placed(deployment, 1 if old is not None else _replicas(deployment, initial), left)
        if old is not None and max_replicas_per_node(deployment):
            rest = None  # every node of its type may already have one

        if rest is not None and (old is None or deployment.name != GATEWAY):
            left = rest
            beside.add(deployment.name)
        elif old is not None and planned_name(deployment.name) == ROUTER and min_replicas(deployment) == 1:
            beside.add(deployment.name)
            is_crowded = True
        elif old is None and can_grow and not _takes_over_nodes(deployment, before, after):
            beside.add(deployment.name)
        elif can_grow and deployment.name not in without_node and _is_model_on_any_node(deployment):
            beside.add(deployment.name)
            on_new_nodes.add(deployment.name)
        elif old is None:  # it needs the place of one that ends
            return Changeover(None, after, initial_replicas=initial)
        else:
            in_place.append(deployment.name)

    # The version that an unfinished update left may be broken, so no step can complete before it is replaced.
    ingress = after.ingress_deployment_name
    in_first_step = beside - {ingress} or set(in_place[:1]) or {ingress}
    if _unfinished(before.deployments, after.deployments) & ({*beside, *in_place} - in_first_step):
        return Changeover(None, after, initial_replicas=initial)

    return Changeover(
        before, after, frozenset(beside), tuple(in_place), is_crowded, replicas, initial, frozenset(on_new_nodes)
    )


def _is_model_on_any_node(deployment: Deployment) -> bool:
    """Return whether a deployment is a model that is not bound to the head node."""
    resources = (deployment.ray_actor_options or {}).get("resources") or {}
    return "@" in deployment.name and HEAD not in resources


def _unfinished(running: Sequence[Deployment], new: Sequence[Deployment]) -> set[str]:
    """Return the deployments that an earlier update began to replace. Its last step would have removed their surge."""
    return {d.name for d in running if has_surge(d)} & {d.name for d in new if not has_surge(d)}


def has_surge(deployment: Deployment) -> bool:
    """Return whether a deployment starts new replicas before it stops the old ones."""
    return bool(deployment_version(deployment).deployment_config.max_surge_percent)


def _takes_over_nodes(deployment: Deployment, before: BuiltApplication, after: BuiltApplication) -> bool:
    """Return whether a new deployment has the instance type of one that ends, whose node group may be at its limit."""
    ending = {d.name for d in before.deployments} - {d.name for d in after.deployments}
    return any(name.partition("@")[2] == deployment.name.partition("@")[2] for name in ending)


def without_room(application: BuiltApplication, room: Sequence[FreeResources]) -> dict[str, str]:
    """The deployments for which the machines have no room -> the type of machine that they need."""
    left, lacking = list(room), dict[str, str]()
    for deployment in application.deployments:
        rest = _placed(deployment, min_replicas(deployment), left)
        if rest is None:
            name, _, node_type = deployment.name.partition("@")
            selector = (deployment.ray_actor_options or {}).get("label_selector", {})
            lacking[name] = selector.get(NODE_TYPE_LABEL, node_type or "any node")
        left = left if rest is None else rest
    return lacking


def _restarts(old: Deployment, new: Deployment) -> bool:
    """Return whether Ray Serve may have to replace replicas."""
    if max_replicas_per_node(old) != max_replicas_per_node(new) or _unfinished([old], [new]):
        return True
    return bool(deployment_version(old).requires_actor_restart(deployment_version(new)))


def _without_claim(deployment: Deployment) -> Deployment:
    options = {**(deployment.ray_actor_options or {}), "num_cpus": 0, "num_gpus": 0}
    return deployment.options(ray_actor_options=options, max_replicas_per_node=None)


def _replicas(deployment: Deployment, counts: Mapping[str, int]) -> int:
    """Return a deployment's fixed number of replicas, or its entry in `counts` if it autoscales."""
    minimum = min_replicas(deployment)
    return minimum if autoscaling_config(deployment) is None else max(minimum, counts.get(deployment.name, 0))


def min_replicas(deployment: Deployment) -> int:
    """Return a deployment's fixed number of replicas, or its minimum if it autoscales."""
    scaling = autoscaling_config(deployment)
    return int(deployment.num_replicas or 1) if scaling is None else int(scaling.min_replicas)


def _placed(deployment: Deployment, count: int, room: Iterable[FreeResources]) -> list[FreeResources] | None:
    """The resources left free by so many more replicas; None where they do not fit."""
    left = list(room)
    for _ in range(count):
        for number, machine in enumerate(left):
            if (rest := machine.without(deployment)) is not None:
                left[number] = rest
                break
        else:
            return None
    return left
