"""The running replicas of an application, as Ray Serve lists them.

Serve and Ray are queried from a thread, since the answer takes some milliseconds and, while a controller restarts, longer.
"""

from __future__ import annotations

import asyncio
import logging
import math
import pickle
import threading
import time
import uuid
from collections.abc import Collection, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import lru_cache
from typing import Any

import ray
from ray import serve
from ray.serve.schema import ReplicaState

from coe.serving.cluster import private_api
from coe.serving.cluster.capabilities import uses_private_apis
from coe.serving.cluster.deployment_names import with_prefix
from coe.serving.cluster.private_api import serve_controller
from coe.serving.cluster.serve_state import deployment_details

EVERY_S = 1.0
UNCHANGED_S = 30.0
"""Seconds after which Serve is asked for the replicas although it has announced no change."""
ALIVE = {ReplicaState.RUNNING, ReplicaState.UPDATING, ReplicaState.RECOVERING, ReplicaState.PENDING_MIGRATION}
"""States of replicas that take calls. A controller that has restarted calls them `RECOVERING` until it has asked each of them."""

log = logging.getLogger("coe.router")


def running_replicas(application: str, prefix: str = "") -> Mapping[str, Collection[str]]:
    """Deployment of an application -> ids of its running replicas; empty while Serve does not know the application."""
    return {name: list(replicas) for name, replicas in with_prefix(prefix, _nodes_of_replicas(application)).items()}


def unhealthy_deployments(application: str, prefix: str = "") -> list[str]:
    """Return the deployments that have lost a replica. Serve gives this status only to those that were once healthy."""
    deployments = with_prefix(prefix, deployment_details(application))
    return [name for name, deployment in deployments.items() if deployment["status"] == "UNHEALTHY"]


def _nodes_of_replicas(application: str) -> dict[str, dict[str, str]]:
    """Deployment -> id of a running replica -> id of its node.

    Reads the same data as `serve.status()`, without its checks, which take forty times as long (30 ms of the router's processor).
    """
    return {
        name: {r["replica_id"]: r.get("node_id") or "" for r in deployment["replicas"] if r["state"] in ALIVE}
        for name, deployment in deployment_details(application).items()
    }


class Addressable:
    """A replica that `Replicas.ask` can reach through public APIs."""

    async def call_if_addressed(self, replica: str, method: str, *args: Any) -> list[Any]:
        """Answer a broadcast: with a list of the method's result if this is the replica, or else an empty one."""
        if replica != serve.get_replica_context().replica_id.unique_id:
            return []
        return [await getattr(self, method)(*args)]


class Replicas:
    """The running replicas of an application, and calls to single ones.

    Serve's controller is one process, and a list of all replicas is much work for it. So it is asked after it has announced a
    change, and not by every router every second. Public APIs have no announcements, so they are polled.

    Deployments are named without `prefix`, and those of the application's other cascades are left out.
    """

    def __init__(self, application: str, prefix: str = "") -> None:
        self._application = application
        self._prefix = prefix
        self._known: dict[str, dict[str, str]] = {}
        self._asked_s = -math.inf
        self._versions: dict[Any, int] = {}
        self._change: Any = None
        """The controller's next announcement."""
        self._lock = threading.Lock()
        self._looking_up = ThreadPoolExecutor(1, "replicas")  # it blocks for as long as the head is away
        self._actor = lru_cache(maxsize=1024)(self._looked_up)

    def running(self) -> Mapping[str, Mapping[str, str]]:
        """Deployment -> id of a running replica -> id of its node. May block."""
        with self._lock:
            if self._has_changed():
                self._asked_s = -math.inf
            if time.monotonic() - self._asked_s > UNCHANGED_S:
                before = self._known
                # Serve lists no deployments while it rebuilds an application from a config, although the replicas run.
                self._known = with_prefix(self._prefix, _nodes_of_replicas(self._application)) or before
                self._asked_s = time.monotonic()
                if before.keys() != self._known.keys():
                    self._change = None
            if self._change is None and self._known and uses_private_apis():
                keys = [(private_api.LongPollNamespace.DEPLOYMENT_TARGETS, self._id_of(name)) for name in self._known]
                versions = {key: self._versions.get(key, -1) for key in keys}
                self._change = serve_controller().listen_for_change.remote(versions)
            return self._known

    def refresh(self) -> Mapping[str, Mapping[str, str]]:
        """Return `running` without the cache, since Serve does not announce new deployments."""
        with self._lock:
            self._change = None
            self._asked_s = -math.inf
        return self.running()

    def _has_changed(self) -> bool:
        if not uses_private_apis():
            return time.monotonic() - self._asked_s > EVERY_S
        if self._change is None:
            return True
        if not ray.wait([self._change], timeout=0)[0]:
            return False
        change, self._change = self._change, None
        updates = ray.get(change)
        if not isinstance(updates, dict):  # the time for a poll was over
            return False
        self._versions |= {key: update.snapshot_id for key, update in updates.items()}
        return True

    async def ask(self, deployment: str, replica: str, method: str, *args: Any, timeout_s: float) -> Any:
        """The result of a method of one replica, which Serve's handles cannot address; None where it gives none in time."""
        call = self._call_actor if uses_private_apis() else self._broadcast
        try:
            async with asyncio.timeout(timeout_s):
                return await call(deployment, replica, method, *args)
        except Exception as error:  # it may have ended with its machine
            log.warning("%s: replica %s is not responding (%s)", deployment, replica, type(error).__name__)
            return None

    async def _call_actor(self, deployment: str, replica: str, method: str, *args: Any) -> Any:
        name = uuid.uuid4().hex
        request = pickle.dumps(private_api.RequestMetadata(name, name, call_method=method, app_name=self._application))
        actor = await asyncio.get_running_loop().run_in_executor(self._looking_up, self._actor, deployment, replica)
        return await actor.handle_request.remote(request, *args)

    async def _broadcast(self, deployment: str, replica: str, method: str, *args: Any) -> Any:
        handle = await asyncio.get_running_loop().run_in_executor(
            self._looking_up, serve.get_deployment_handle, self._prefix + deployment, self._application
        )
        broadcast = handle.broadcast("call_if_addressed", replica, method, *args)
        replies = await broadcast.results_async(return_exceptions=True)
        return next((reply[0] for reply in replies if isinstance(reply, list) and reply), None)

    def _looked_up(self, deployment: str, replica: str) -> Any:
        name = private_api.ReplicaID(replica, self._id_of(deployment)).to_full_id_str()
        return ray.get_actor(name, namespace=private_api.SERVE_NAMESPACE)

    def _id_of(self, deployment: str) -> Any:
        return private_api.DeploymentID(self._prefix + deployment, self._application)
