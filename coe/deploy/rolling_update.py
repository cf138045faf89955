"""Updates a running application in steps, with as little downtime as possible. Every way to deploy takes these steps.

1. Changed and new models start beside the running ones: together if they have room, or else one at a time.
2. If a new replica gets neither room nor an additional node, the fewest old replicas stop for it.
3. The router switches to the new plan. It restarts only if its own settings have changed.
4. The replicas that the new plan does not need stop.

On a Ray that cannot start new replicas first, the changed models restart one after the other instead.

`coe.deploy.update_steps` makes the decisions, and `coe.deploy.step_watch` finds the replicas that are blocked.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from types import MappingProxyType

from ray.serve import Deployment

from coe.deploy.initial_replicas import sized_for_current_load, starting_at
from coe.deploy.live_cluster import LiveCluster
from coe.deploy.room import Demand, ReplicaClaim, Room
from coe.deploy.step_watch import StepWatch, model_names
from coe.deploy.update_steps import Disruption, Goal, StepPlanner
from coe.errors import Unavailable
from coe.router.balancing import ROUTER
from coe.router.scaling import Bounds
from coe.serving.cluster import capabilities
from coe.serving.cluster.applications import GATEWAY, applications, deployed, send, submitted_deployments
from coe.serving.cluster.deployment_names import planned_name
from coe.serving.cluster.keeper import BESIDE, KEEPER
from coe.serving.cluster.labels import NODE_TYPE_LABEL
from coe.serving.cluster.node_notes import ENLARGE_NODES
from coe.serving.cluster.nodes import Node
from coe.serving.cluster.private_api import (
    BuiltApplication,
    autoscaling_config,
    deployment_version,
    max_replicas_per_node,
    replica_counts,
    with_fixed_replicas,
)
from coe.serving.cluster.serve_options import with_surge

NODE_SURGE_PERCENT = 20
"""The share of a deployment's replicas, rounded up, for which an update rents additional nodes."""
ENDED_S = 15.0
"""Seconds that replicas which have just been told to end may still use their machines."""
REPACK_S = 150.0
"""The time that the router gets to begin moving a replica to another GPU."""

_FREE_NODES = "check `ray status` and `serve status`, then free these nodes or add more of the same types"
_SHARE_NODES = (
    "If they are projects of coe, plan them together, so that they share nodes and GPUs: list their folders under "
    "`projects:` in a coe.yaml beside them, with `machines`, and deploy that folder"
)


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
    if is_new and needs_room:
        _wait_for_room(after, LiveCluster(after.name, notify))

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
    """Replace the `running` deployments. Without any, as for a broken application, all changes start at once.

    `submit` passes a step to Ray Serve; see `roll_out` for the other arguments.
    """
    _Update(running, after, submit, wait, notify, loading_s).run()


def update_at_once(
    after: BuiltApplication, submit: Callable[[BuiltApplication], None], notify: Callable[[str], None]
) -> None:
    """Start all changes to a broken application, and make room for them. Ray Serve reports whether they repair it."""
    update_in_steps([], after, submit, lambda: None, notify)


class _Update:
    """One update. `_step` holds the deployments that Ray Serve gets, and changes from the old ones to the new."""

    def __init__(
        self,
        running: Sequence[Deployment],
        after: BuiltApplication,
        submit: Callable[[BuiltApplication], None],
        wait: Callable[[], None],
        notify: Callable[[str], None],
        loading_s: Mapping[str, float],
    ) -> None:
        self._after = after
        self._submit = submit
        self._wait = wait
        self._notify = notify
        self._loading_s = loading_s
        self._cluster = LiveCluster(after.name, notify)
        self._watch = StepWatch(self._cluster, notify, can_grow=_can_grow(after, self._cluster))

        self._router = str(after.ingress_deployment_name)
        self._step = {deployment.name: deployment for deployment in running}
        self._new = {deployment.name: deployment for deployment in after.deployments}

        self._old_counts = {name: self._watch.reading.running(name) for name in self._step | self._new}
        self._initial = sized_for_current_load(running, after.deployments, self._old_counts)
        self._goals = {name: Goal(demand_of(deployment), 0, 0) for name, deployment in self._step.items()}
        self._goals |= {name: self._goal_of(deployment) for name, deployment in self._new.items()}

        self._waiting = {name for name in self._new if name != self._router and self._needs_replicas(name)}
        self._started: set[str] = set()
        """The deployments that start replicas in the current step."""
        self._displaced: set[str] = set()
        """The deployments that have given up replicas in the current step, and must get them back."""
        self._has_switched = False

    def run(self) -> None:
        """Take all steps."""
        if self._step:
            self._update_models()
            self._update_router()
        else:
            self._start_all()

        self._submit(self._after)
        self._wait()

    # --- The steps ---

    def _start_all(self) -> None:
        self._step = self._new | {self._router: _rejecting(self._new[self._router])}
        self._has_switched = True

        if any(self._old_counts.values()):
            self._started.add(self._router)
            for name in sorted(self._waiting):
                self._start(name)
        self._complete_step()

    def _update_models(self) -> None:
        # A model that shrinks keeps its replicas for as long as the old plan is served.
        for name in self._new.keys() - self._waiting - {self._router}:
            if self._goals[name].replicas >= self._old_counts[name]:
                self._step[name] = self._new[name]

        self._resume_unfinished()
        for name in [name for name in self._waiting if planned_name(name) == KEEPER]:
            self._start(name)

        while self._waiting or self._started:
            if all(planned_name(name) == KEEPER for name in self._started):
                self._start_next_models()
            self._complete_step()

    def _resume_unfinished(self) -> None:
        """Put what an earlier update left unfinished into the first step, which could not complete beside it."""
        for name in list(filter(self._is_unfinished, self._step)):
            if name == self._router:
                self._switch_router_early()
                for model in sorted(self._waiting):
                    self._start(model)
            elif name in self._new:
                self._start(name)
            elif self._is_half_replaced(name):
                del self._step[name]
            else:
                self._step[name] = with_fixed_replicas(self._step[name], self._old_counts[name])

    def _start_next_models(self) -> None:
        if not capabilities.SURGE.is_available and (replaced := sorted(filter(self._is_replaced, self._waiting))):
            self._restart_in_place(replaced[0])
            return

        planner = self._planner()
        crowded = {name for name in self._waiting if planner.forecast(name) != Disruption()}
        renting = {name for name in crowded if self._watch.may_rent(name, self._goals[name].demand)}
        chosen = set(planner.next_models(self._waiting - crowded if renting else self._waiting))

        if seamless := chosen - crowded:
            self._notify(f"starting next to the running replicas, without downtime: {model_names(seamless)}")
        if renting:
            self._notify(f"requesting additional nodes while the running replicas answer: {model_names(renting)}")

        for name in chosen | renting:
            rents = self._watch.may_rent(name, self._goals[name].demand) and not planner.fit_at_once([name])
            self._start(name, NODE_SURGE_PERCENT if rents else BESIDE)

    def _restart_in_place(self, name: str) -> None:
        effect = "is unavailable" if self._old_counts[name] <= 1 else "has fewer replicas"
        remedy = f"Ray {capabilities.SURGE.since} and later start the new replicas first"
        self._notify(f"restarting {model_names([name])}, which {effect} meanwhile; {remedy}")
        self._start(name)

    def _update_router(self) -> None:
        """Switch the router, or the gateway, to the new version before the replicas that it no longer calls stop."""
        router = self._new[self._router]
        if not self._needs_replicas(self._router):
            shrinks = any(goal.replicas < self._old_counts[name] for name, goal in self._goals.items())
            if shrinks or self._step.keys() != self._new.keys():
                self._deploy_router(router)
            return

        # A gateway holds the state of its routes, so there are never two.
        has_room = self._planner().forecast(self._router) == Disruption()
        is_single = min(self._old_counts[self._router], self._goals[self._router].replicas) <= 1
        if self._router == GATEWAY or not capabilities.SURGE.is_available or not (has_room or is_single):
            if is_single and self._is_replaced(self._router):
                header = " and Retry-After" if capabilities.RETRY_AFTER.is_available else ""
                self._notify(
                    f"restarting the {self._router}, whose settings or release changed: for a few seconds, "
                    f"all queries are rejected with 503{header}"
                )
            self._deploy_router(_rejecting(router))
            return

        self._notify(f"starting next to the running replicas, without downtime: {self._router}")
        if not has_room and self._is_replaced(self._router):
            self._deploy_router(_without_claim(router))
        self._deploy_router(with_surge(router, BESIDE))

    def _deploy_router(self, router: Deployment) -> None:
        if self._router != GATEWAY and self._needs_replicas(self._router):
            self._started.add(self._router)

        self._step[self._router] = router
        self._has_switched = True
        self._complete_step()

    def _switch_router_early(self) -> None:
        router = self._new[self._router]
        is_replaced = self._is_replaced(self._router) or self._is_half_replaced(self._router)
        self._step[self._router] = _without_claim(router) if is_replaced and self._router != GATEWAY else router
        self._started.add(self._router)
        self._has_switched = True

    def _start(self, name: str, surge_percent: int = BESIDE) -> None:
        """Put a deployment's new version into the step, such that its replicas start before the old ones stop."""
        deployment = self._new[name]
        if name in self._initial:
            deployment = starting_at(deployment, self._initial[name])

        self._step[name] = with_surge(deployment, surge_percent)
        self._waiting.discard(name)
        self._displaced.discard(name)
        self._started.add(name)

    def _submit_step(self) -> None:
        # Ray Serve starts new deployments in this order, which has the largest shares first.
        names = [name for name in self._new | self._step if name in self._step]
        self._submit(replace(self._after, deployments=[self._step[name] for name in names]))

    def _complete_step(self) -> None:
        self._submit_step()
        has_room = self._make_room_until(self._is_placed)

        while self._displaced:
            self._start(max(sorted(self._displaced), key=lambda name: self._goals[name].demand.size))
            self._submit_step()
            has_room = has_room and self._make_room_until(self._is_placed)
        self._wait()

        # Ray Serve reports success as soon as autoscaling resizes a deployment, even in the middle of its update.
        if has_room and not self._make_room_until(self._is_updated):
            self._wait()
        self._waiting |= self._displaced
        self._started.clear()

    # --- Making room ---

    def _make_room_until(self, is_done: Callable[[str], bool]) -> bool:
        """Return whether all deployments of the step get done. If not, `wait` has the time limit and the error."""
        if not self._started:
            return True

        for _ in self._watch.poll(self._started):
            if all(map(is_done, self._started)):
                return True

            blocked = self._watch.blocked(self._started)
            if blocked and not any(self._make_room(name, blocked) for name in blocked):
                for name in blocked:
                    self._notify(f"{self._shortage(name)}, even without the old replicas; {_FREE_NODES}")
                return False
        return False

    def _make_room(self, name: str, blocked: Collection[str]) -> bool:
        """Take one action for a deployment's blocked replica, and return whether there was any."""
        planner = self._planner()
        replicas = planner.replicas_to_stop(name)
        disruption = planner.disruption(replicas)

        is_harmless = replicas and not (disruption.kept or disruption.outages)
        may_move = capabilities.REPLICA_MOVES.is_available and self._watch.quiet_s < REPACK_S
        if not is_harmless and may_move and planner.can_repack(name, blocked):
            self._watch.notify_once(f"{self._shortage(name)}; waiting for the router to move smaller replicas")
        elif not replicas:
            return False
        elif not self._has_switched and (disruption.routers or self._is_new_plan_ahead(replicas)):
            self._notify(f"{self._shortage(name)}; switching the router to the new plan first")
            self._switch_router_early()
            self._submit_step()
        else:
            self._notify(f"{self._shortage(name)}; {self._describe_stop(replicas, planner)}")
            self._stop(replicas, planner.room)
        return True

    def _stop(self, replicas: Sequence[ReplicaClaim], room: Room) -> None:
        """Stop replicas, and keep Ray Serve from starting the same version in their place."""
        superseded = {replica.id for replica in self._watch.reading.replicas if replica.is_outdated}
        resized = Counter(replica.deployment for replica in replicas if replica.id not in superseded)

        # If the number fell first, Ray Serve would choose the replicas. This way it cancels their successors.
        for replica in replicas:
            if resized[replica.deployment] < room.counts[replica.deployment]:
                self._cluster.stop(replica)

        for name, count in resized.items():
            remaining = room.counts[name] - count
            self._step[name] = with_fixed_replicas(self._step[name], remaining)
            if remaining < self._goals[name].replicas:
                self._displaced.add(name)
        if resized:
            self._submit_step()

    def _is_new_plan_ahead(self, stopped: Sequence[ReplicaClaim]) -> bool:
        """Return whether a stop leaves a removed model a smaller part of its replicas than all new models have."""
        running = self._watch.reading.running
        removed = Counter(replica.deployment for replica in stopped if replica.deployment not in self._new)
        old_parts = [(running(name) - count) / max(1, self._old_counts[name]) for name, count in removed.items()]
        new_parts = [running(name) / goal.replicas for name, goal in self._goals.items() if goal.replicas]
        return bool(removed) and min(old_parts) < min(new_parts)

    def _shortage(self, name: str) -> str:
        demand = self._goals[name].demand
        return f"no room on {_node_type(name, demand)} for a new replica of {model_names([name])}, which needs {demand}"

    def _describe_stop(self, replicas: Sequence[ReplicaClaim], planner: StepPlanner) -> str:
        counts = Counter(replica.deployment for replica in replicas)
        parts = [f"{count} of {planner.room.counts[name]} of {model_names([name])}" for name, count in counts.items()]
        sentences = [f"stopping running replicas first: {', '.join(parts)}"]

        for name in planner.outages(replicas):
            model = model_names([name])
            duration = f"for about {self._loading_s[model]:.0f} s" if model in self._loading_s else "meanwhile"
            if name in self._new or not self._has_switched:
                sentences.append(f"{model} is unavailable {duration}, which another node would avoid")
        return "; ".join(sentences)

    # --- The state of a deployment ---

    def _planner(self) -> StepPlanner:
        room = self._watch.room()
        replaced = set(filter(self._is_replaced, self._new))
        replicas = tuple(replace(r, is_outdated=True) if r.deployment in replaced else r for r in room.replicas)
        return StepPlanner(Room(room.spaces, replicas), self._goals, self._router)

    def _goal_of(self, deployment: Deployment) -> Goal:
        bounds = _replica_bounds(deployment)
        replicas = bounds.clamp(self._initial.get(deployment.name, self._old_counts[deployment.name]))
        return Goal(demand_of(deployment), replicas, bounds.minimum)

    def _needs_replicas(self, name: str) -> bool:
        if name not in self._step:
            return True

        # An unchanged model that already waits for a node, as beside its standby, does not hold up the update.
        kept = 0 if self._is_replaced(name) else max(self._old_counts[name], min_replicas(self._step[name]))
        return kept < self._goals[name].replicas

    def _is_replaced(self, name: str) -> bool:
        return name in self._step and _restarts(self._step[name], self._new[name])

    def _is_half_replaced(self, name: str) -> bool:
        reading = self._watch.reading
        return name in reading.failed or any(replica.is_outdated for replica in reading.of(name))

    def _is_unfinished(self, name: str) -> bool:
        deployment = self._step[name]
        is_starting = has_surge(deployment) and self._old_counts[name] < min_replicas(deployment)
        return is_starting or self._is_half_replaced(name)

    def _is_placed(self, name: str) -> bool:
        reading = self._watch.reading
        placed = sum(bool(replica.node_id) and not replica.is_outdated for replica in reading.of(name))
        return placed >= reading.targets.get(name, 1)

    def _is_updated(self, name: str) -> bool:
        reading = self._watch.reading
        needed = min(reading.targets.get(name, 1), self._goals[name].replicas)
        return not self._is_half_replaced(name) and reading.running(name) >= needed


def is_serving(deployments: Sequence[Deployment], replicas: Mapping[str, int]) -> bool:
    """Return whether there are deployments, and each has a running replica unless it may scale to zero."""
    # A model may be running on its standby alone.
    running = {d.name.partition("@")[0] for d in deployments if replicas.get(d.name)}
    return bool(deployments) and all(d.name.partition("@")[0] in running or not min_replicas(d) for d in deployments)


def replaces_replicas(running: Sequence[Deployment], new: Sequence[Deployment]) -> bool:
    """Return whether a new version adds, removes, enlarges or restarts any deployment."""
    old = {deployment.name: deployment for deployment in running}
    if old.keys() != {d.name for d in new} or _unfinished(running, new):
        return True
    return any(_restarts(old[d.name], d) or min_replicas(d) > min_replicas(old[d.name]) for d in new)


def is_bound_router(deployment: Deployment) -> bool:
    """Return whether a deployment is the router of a cascade inside the user's application."""
    config = deployment.user_config
    return planned_name(deployment.name) == ROUTER and isinstance(config, dict) and bool(config.get("is_bound"))


def has_surge(deployment: Deployment) -> bool:
    """Return whether a deployment starts new replicas before it stops the old ones."""
    return capabilities.SURGE.is_available and bool(deployment_version(deployment).deployment_config.max_surge_percent)


def min_replicas(deployment: Deployment) -> int:
    """Return a deployment's fixed number of replicas, or its minimum if it autoscales."""
    return _replica_bounds(deployment).minimum


def demand_of(deployment: Deployment) -> Demand:
    """Return what each replica of a deployment reserves."""
    return Demand.of(deployment.name, deployment.ray_actor_options or {}, max_replicas_per_node(deployment))


def without_room(application: BuiltApplication, room: Room) -> dict[str, str]:
    """Return the models of a new application that do not fit, with the instance type that each needs."""
    lacking = {}
    for deployment in application.deployments:
        demand = demand_of(deployment)
        if (rest := room.with_new(deployment.name, demand, min_replicas(deployment))) is None:
            lacking[model_names([deployment.name])] = _node_type(deployment.name, demand)
        else:
            room = rest
    return lacking


def _wait_for_room(application: BuiltApplication, cluster: LiveCluster) -> None:
    """Return when the nodes have room for a new application, or can grow. Raise `Unavailable` if others use them."""
    deadline_s = cluster.now_s() + ENDED_S
    while not _can_grow(application, cluster):
        reading = cluster.read()
        lacking = without_room(application, Room.of(reading.nodes).with_other_jobs(reading.unexplained()))
        if not lacking:
            return

        if cluster.now_s() > deadline_s:
            _refuse_small_nodes(application, reading.nodes)
            where = ", ".join(f"{name} on {node_type}" for name, node_type in lacking.items())
            problem = f"the plan's nodes are in use by other applications: no capacity for {where}"
            raise Unavailable(f"{problem}; {_FREE_NODES}. {_SHARE_NODES}")
        cluster.pause(0.5)


def _refuse_small_nodes(application: BuiltApplication, nodes: Sequence[Node]) -> None:
    """Raise `Unavailable` if an application would not fit even if nothing else ran on the nodes."""
    if lacking := without_room(application, Room.of(nodes)):
        where = ", ".join(f"{name} on {node_type}" for name, node_type in lacking.items())
        raise Unavailable(f"the plan's nodes declare too few resources: no capacity for {where}; {ENLARGE_NODES}")


def _can_grow(application: BuiltApplication, cluster: LiveCluster) -> bool:
    return any(map(autoscaling_config, application.deployments)) and cluster.autoscaler() is not None


def _left_by_unfinished_update(after: BuiltApplication) -> list[Deployment]:
    """Return the deployments of an application whose old replicas still serve after a failed or interrupted update."""
    submitted = submitted_deployments(after.name)
    has_begun = any(has_surge(d) and planned_name(d.name) != KEEPER for d in submitted)
    return submitted if has_begun and replica_counts(after.name).get(after.ingress_deployment_name) else []


def _unfinished(running: Sequence[Deployment], new: Sequence[Deployment]) -> set[str]:
    """Return the deployments that an earlier update began to replace. Its last step would have removed their surge."""
    return {d.name for d in running if has_surge(d)} & {d.name for d in new if not has_surge(d)}


def _restarts(old: Deployment, new: Deployment) -> bool:
    """Return whether Ray Serve has to replace replicas."""
    if max_replicas_per_node(old) != max_replicas_per_node(new):
        return True
    return bool(deployment_version(old).requires_actor_restart(deployment_version(new)))


def _rejecting(router: Deployment) -> Deployment:
    """Return a router whose queries Serve's proxy rejects while no replica runs, instead of letting them time out."""
    return router if is_bound_router(router) else router.options(max_queued_requests=1)


def _without_claim(router: Deployment) -> Deployment:
    """Return a router that starts beside the old one on a full node. A third one takes over with the reservation."""
    options = {**(router.ray_actor_options or {}), "num_cpus": 0, "num_gpus": 0}
    return with_surge(router.options(ray_actor_options=options, max_replicas_per_node=None), BESIDE)


def _replica_bounds(deployment: Deployment) -> Bounds:
    if (scaling := autoscaling_config(deployment)) is not None:
        return Bounds(scaling.min_replicas, scaling.max_replicas)

    replicas = int(deployment.num_replicas or 0)
    return Bounds(replicas, replicas)


def _node_type(deployment: str, demand: Demand) -> str:
    return demand.selector.get(NODE_TYPE_LABEL, deployment.partition("@")[2] or "any node")
