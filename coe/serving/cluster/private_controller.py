"""Operations for which Ray Serve has no API, and which therefore run inside its controller.

Like `coe.serving.cluster.private_api`, this depends on Ray's internals, and `tests/utils/test_private_api.py` checks
each use.

The controller runs a function between two steps of its control loop. These functions are nested, and use nothing from
`coe`, so that they are pickled by value: the head node may have another release of `coe`, or none. All calls block.
None of them runs on an untested Ray.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Mapping
from importlib import import_module
from typing import Any, NamedTuple

from coe.errors import Unavailable
from coe.serving.cluster import private_api
from coe.serving.cluster.capabilities import private_api_remedy, uses_private_apis

TIMEOUT_S = 30.0
HANDOVER_S = 3.0
"""The time for which a migrating replica runs beside its successor, so that all routers can connect to that."""
MIGRATION_S = 1800.0
"""The time after which a migration is canceled. Ray Serve gives a compaction as long."""


class LeavingNodes(NamedTuple):
    """The IDs of the nodes that Ray is draining, and of the node that Ray Serve is trying to empty."""

    draining: frozenset[str] = frozenset()
    compacting: str | None = None


def _call[Result](function: Callable[[Any], Result]) -> Result:
    if not uses_private_apis():
        raise Unavailable(f"this needs private APIs of Ray Serve's controller; {private_api_remedy()}")

    reference = private_api.serve_controller().__ray_call__.remote(function)
    result: Result = import_module("ray").get(reference, timeout=TIMEOUT_S)
    return result


def leaving_nodes() -> LeavingNodes:
    """Return the nodes from which Ray Serve is moving replicas."""

    def read(controller: Any) -> tuple[frozenset[str], str | None]:
        compaction = controller.deployment_state_manager._deployment_scheduler._compacting_node
        draining = frozenset(controller.cluster_node_info_cache.get_draining_nodes())
        return draining, None if compaction is None else compaction.target_node_id

    return LeavingNodes(*_call(read))


def cancel_compaction() -> None:
    """Make Ray Serve give up emptying a node. It waits twice as long before each further attempt."""

    def cancel(controller: Any) -> None:
        scheduler = controller.deployment_state_manager._deployment_scheduler
        if scheduler._compacting_node is not None:
            scheduler._fail_compaction()

    _call(cancel)


def migrate_replica(application: str, deployment: str, replica: str) -> None:
    """Make Ray Serve start a successor for a replica, and stop the replica once that runs.

    Ray Serve does this only for whole nodes, and returns any other migrating replica to its former state in each step.
    The replica is therefore hidden from that step until it stops. An update of the deployment, or a restart of the
    controller, cancels the migration.
    """
    replica_id = private_api.ReplicaID(replica, private_api.DeploymentID(deployment, application))
    states = import_module("ray.serve.schema").ReplicaState

    def begin(controller: Any) -> None:
        state = controller.deployment_state_manager._deployment_states[replica_id.deployment_id]
        migrate_nodes = type(state).migrate_replicas_on_draining_nodes
        deadline_s = time.monotonic() + MIGRATION_S
        unreplaced_s = time.monotonic()

        def step(draining_nodes: Mapping[str, float], **options: Any) -> None:
            nonlocal unreplaced_s
            del state.migrate_replicas_on_draining_nodes  # so that an error here cannot recur

            now_s = time.monotonic()
            leaving = state._replicas.get_by_id(replica_id)
            if (
                leaving is None
                or leaving.actor_details.state not in (states.RUNNING, states.PENDING_MIGRATION)
                or leaving.version != state.target_version
                or leaving.actor_node_id in draining_nodes
                or now_s > deadline_s
            ):
                migrate_nodes(state, draining_nodes, **options)
                return

            state._replicas.remove([replica_id])
            try:
                migrate_nodes(state, draining_nodes, **options)
            finally:
                state._replicas.add(states.PENDING_MIGRATION, leaving)

            if state._replicas.count(states=[states.RUNNING]) < state.target_num_replicas:
                unreplaced_s = now_s
            if now_s - unreplaced_s >= HANDOVER_S:
                state.stop_replicas([replica_id])
            else:
                state.migrate_replicas_on_draining_nodes = step

        state.migrate_replicas_on_draining_nodes = step

    _call(begin)


def cancel_migration(application: str, deployment: str) -> None:
    """Undo `migrate_replica`. Ray Serve then removes the successor."""
    deployment_id = private_api.DeploymentID(deployment, application)

    def cancel(controller: Any) -> None:
        state = controller.deployment_state_manager._deployment_states[deployment_id]
        vars(state).pop("migrate_replicas_on_draining_nodes", None)

    _call(cancel)


def restart_replica(application: str, deployment: str, replica: str) -> None:
    """Stop a replica gracefully, unless no other one of its deployment is running. Ray Serve then replaces it."""
    replica_id = private_api.ReplicaID(replica, private_api.DeploymentID(deployment, application))

    def stop(controller: Any) -> None:
        state = controller.deployment_state_manager._deployment_states[replica_id.deployment_id]
        if set(state.get_running_replica_ids()) - {replica_id}:
            state.stop_replicas([replica_id])

    _call(stop)


def stop_replica(application: str, deployment: str, replica: str) -> None:
    """Stop a replica gracefully. If Ray Serve replaces it, the successor has the deployment's latest version."""
    replica_id = private_api.ReplicaID(replica, private_api.DeploymentID(deployment, application))

    def stop(controller: Any) -> None:
        state = controller.deployment_state_manager._deployment_states[replica_id.deployment_id]
        state.stop_replicas([replica_id])

    _call(stop)


def deployment_replicas(application: str) -> dict[str, dict[str, Any]]:
    """Return the status, target and replicas of an application's deployments. Ray's details omit replicas' versions."""

    def describe(replica: Any, target_version: Any) -> dict[str, Any]:
        return {
            "id": replica.replica_id.unique_id,
            "state": replica.actor_details.state.value,
            "node_id": replica.actor_node_id or "",
            "is_outdated": replica.version.requires_actor_restart(target_version),
            "options": replica.version.ray_actor_options or {},
            "max_per_node": replica.version.max_replicas_per_node,
        }

    def read(controller: Any) -> dict[str, dict[str, Any]]:
        return {
            key.name: {
                "status": state.curr_status_info.status.value,
                "target": state.target_num_replicas,
                "replicas": [describe(replica, state.target_version) for replica in state._replicas.get()],
            }
            for key, state in controller.deployment_state_manager._deployment_states.items()
            if key.app_name == application
        }

    return _call(read)


def deployment_statuses(application: str) -> dict[str, str]:
    """Return the status of each of an application's deployments, even while Ray Serve rebuilds it."""

    def read(controller: Any) -> dict[str, str]:
        states = controller.deployment_state_manager._deployment_states
        return {
            key.name: state.curr_status_info.status.value
            for key, state in states.items()
            if key.app_name == application and not state._target_state.deleting
        }

    return _call(read)


def submit_beside(application: str, deployments: Collection[Any], kept: Collection[str]) -> None:
    """Start deploying a part of a running application.

    Ray Serve's client would have to unpickle the code of the other deployments, which may no longer be importable.

    Args:
        application: The application's name.
        deployments: The new `Deployment` objects. None of them is the ingress.
        kept: The names of the deployments that stay as they are. All others are deleted.
    """
    infos = private_api.deployment_infos(application, deployments)
    kept_ids = [private_api.DeploymentID(name, application) for name in kept]

    def submit(controller: Any) -> None:
        running = {key.name: controller.deployment_state_manager.get_deployment(key) for key in kept_ids}
        manager = controller.application_state_manager
        has_external_scaler = manager.get_external_scaler_enabled(application)

        manager._application_states[application].deploy_app(infos | running, has_external_scaler)
        manager.save_checkpoint()

    _call(submit)
