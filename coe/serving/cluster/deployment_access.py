"""Reaches a model that is a Ray Serve deployment from outside a service, as `coe check` and `Project.predict` do."""

from __future__ import annotations

import asyncio
import threading
import uuid
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, nullcontext
from typing import Any, Literal

import ray
from ray import serve
from ray.exceptions import RayError

from coe.errors import CoeError, Unavailable, model_location
from coe.members.deployment_entry import ReplicaSettings, running_applications
from coe.members.runners.deployment_runner import Connection, DeploymentRunner
from coe.serving.cluster.applications import quiet, serve_details
from coe.serving.cluster.connection import connected, start_here
from coe.serving.cluster.deployment_client import DeploymentClient, Target
from coe.serving.cluster.local_cluster import default_address
from coe.serving.cluster.own_applications import start_application
from coe.serving.cluster.private_api import forget_serve_client, stop_long_polls
from coe.types import Member, Plan
from coe.types.hardware import ServerScaling

TIMEOUT_S = 300.0
"""The time limit of a call, which may have to start an application that has scaled to zero."""


def has_cluster() -> bool:
    """Return whether this process is connected to Ray, or knows of a cluster to join."""
    return bool(ray.is_initialized()) or default_address() is not None


def running_settings(member: Member) -> ReplicaSettings | None:
    """Return the settings of a running application's model, or None if the cluster does not show them."""
    target = Target.from_options(member.options)
    try:
        with quiet(), nullcontext() if ray.is_initialized() else connected(str(default_address())):
            application = serve_details().get("applications", {}).get(target.application, {})
    except CoeError, RayError, ConnectionError:  # a log and stated timings need no cluster
        return None

    deployments = application.get("deployments", {})
    name = target.replicas_of or target.deployment
    if name is None and len(deployments) == 1:
        (name,) = deployments
    if not (config := deployments.get(name, {}).get("deployment_config")):
        return None

    stated = config | (config.get("ray_actor_options") or {})
    stated["scaling"] = None if application.get("external_scaler_enabled") else _scaling_in(config)
    keys = ReplicaSettings.model_fields.keys() - {"version"}
    return ReplicaSettings(**{key: stated[key] for key in keys if stated.get(key) is not None})


def _scaling_in(config: Mapping[str, Any]) -> ServerScaling | Literal["fixed"]:
    """Return the scaling in a deployment's config. Serve has already expanded `num_replicas="auto"`."""
    stated = config.get("autoscaling_config") or {}
    scaling = ServerScaling(**{key: stated[key] for key in ServerScaling.model_fields if key in stated})
    return scaling if scaling.min_replicas < scaling.max_replicas else "fixed"


def absent_applications(plan: Plan) -> Iterator[str]:
    """Yield a message for each running application that a plan calls, and that the connected cluster lacks."""
    for member in running_applications(plan):
        try:
            Target.from_options(member.options).status()
        except Unavailable as error:
            yield f"{model_location(member.name)}: {error}"


def warn_of_absent_applications(plan: Plan, notify: Callable[[str], None]) -> None:
    """Name the `absent_applications`, for a deployment that may start together with them."""
    for message in absent_applications(plan):
        notify(f"warning: {message}. Its calls fail until it runs")


@contextmanager
def open_deployment(runner: DeploymentRunner) -> Iterator[Connection]:
    """Connect to a running application, or run a bound deployment for the duration of the block.

    Raises:
        Unavailable: The cluster or the application is absent, or the bound deployment does not start.
    """
    with ExitStack() as stack:
        stack.enter_context(quiet())
        try:
            target = _reach(runner, stack)
        except Unavailable as error:
            raise Unavailable(f"{model_location(runner.member.name)}: {error}") from None

        connection = _BlockingClient(DeploymentClient(target, runner.load_call()))
        stack.callback(connection.close)
        yield connection


def _reach(runner: DeploymentRunner, stack: ExitStack) -> Target:
    is_bound = runner.options.bound is not None
    is_private = not has_cluster()
    if is_private and not is_bound:
        raise Unavailable(
            f"the application '{runner.options.application}' must be called, but no Ray cluster is running here. Run "
            "this on one of its nodes, or set RAY_ADDRESS. Without the cluster, give `data.answers` and `timings`"
        )

    if is_private:
        stack.enter_context(_private_ray())
    elif not ray.is_initialized():
        stack.enter_context(connected(str(default_address())))

    target = Target.from_options(runner.member.options, f"coe-trial-{uuid.uuid4().hex[:8]}")
    if is_bound:
        stack.enter_context(_trial_application(runner, target.application, is_private=is_private))

    target.status()
    return target


@contextmanager
def _private_ray() -> Iterator[None]:
    start_here()
    forget_serve_client()
    try:
        yield
    finally:
        stop_long_polls()
        ray.shutdown()


@contextmanager
def _trial_application(runner: DeploymentRunner, name: str, *, is_private: bool) -> Iterator[None]:
    """Run a bound deployment. If that starts Ray Serve, it ends with it, so that the user can still configure it."""
    before = serve.status()
    starts_serve = not before.applications and not before.proxies
    if starts_serve:
        serve.start(proxy_location="Disabled")

    try:
        start_application(runner.load_bound(), name, waits_for_nodes=not is_private)
        yield
    except Unavailable as error:
        if not is_private or "did not start" not in str(error):
            raise
        raise Unavailable(f"{error} To run it on a cluster instead of this machine, set RAY_ADDRESS") from None
    finally:
        serve.delete(name)
        if starts_serve and not serve.status().applications:
            serve.shutdown()


class _BlockingClient:
    """Runs a client in an event loop of its own, since the caller's thread may have one, as in a notebook."""

    def __init__(self, client: DeploymentClient) -> None:
        self._client = client
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="coe-deployment", daemon=True)
        self._thread.start()

    def call(self, batches: Sequence[tuple[Any, int]]) -> tuple[list[Any], list[float]]:
        async def call_all() -> list[tuple[list[Any], list[float]]]:
            return await asyncio.gather(*(self._client.call(items, count, TIMEOUT_S) for items, count in batches))

        results = self._run(call_all())
        outputs = [output for of_batch, _ in results for output in of_batch]
        seconds = [duration_s for _, of_batch in results for duration_s in of_batch]
        return outputs, seconds

    def count_replicas(self) -> int:
        return self._client.target.count_replicas(["RUNNING"])

    def close(self) -> None:
        self._run(self._client.close())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def _run[Result](self, coroutine: Coroutine[Any, Any, Result]) -> Result:
        future = asyncio.run_coroutine_threadsafe(coroutine, self._loop)
        try:
            return future.result()
        finally:
            future.cancel()  # after Ctrl-C, the calls must not go on
