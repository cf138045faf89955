"""Calls to a user's Ray Serve deployment, through Serve's public API. Nothing here changes an application."""

from __future__ import annotations

import asyncio
import inspect
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from ray import serve
from ray.exceptions import RayActorError
from ray.serve.exceptions import RayServeException
from ray.serve.handle import DeploymentHandle, DeploymentResponse
from ray.serve.schema import ApplicationStatusOverview

from coe.errors import Unavailable, did_you_mean

LOOKUP_INTERVAL_S = 5.0
"""The least time between two lookups of an application whose calls fail. Its owner may have replaced the ingress."""

_RENTED_STATES = ("RUNNING", "UPDATING", "RECOVERING", "PENDING_MIGRATION", "STOPPING")
"""The states of replicas that hold hardware. A starting one may still be waiting for it."""


class CallFailed(Exception):
    """A call to a deployment raised an error or timed out. The message has one line."""


@dataclass(frozen=True)
class Target:
    """A deployment, and the way to call it. `coe.members.deployment_entry` describes the fields."""

    application: str
    deployment: str | None = None
    replicas_of: str | None = None
    method: str | None = None
    batch: bool = False

    @classmethod
    def from_options(cls, options: Mapping[str, Any], own_application: str = "") -> Target:
        """Create the target of a member. A bound deployment runs as `own_application`."""
        fields = {key: options[key] for key in ("deployment", "replicas_of", "method", "batch") if key in options}
        return cls(options.get("application") or own_application, **fields)

    def status(self) -> ApplicationStatusOverview:
        """Return the application's status. Raise `Unavailable` if it is absent, or lacks a named deployment."""
        applications = serve.status().applications
        if self.application not in applications:
            others = (
                did_you_mean(self.application, list(applications)) or f"it has: {', '.join(applications) or 'none'}"
            )
            raise Unavailable(f"the Ray cluster has no Serve application named '{self.application}'; {others}")

        status = applications[self.application]
        for name in (self.deployment, self.replicas_of):
            if name is not None and name not in status.deployments:
                names = ", ".join(status.deployments)
                raise Unavailable(f"the application '{self.application}' has no deployment '{name}'; it has: {names}")
        return status

    def count_replicas(self, states: Collection[str] = _RENTED_STATES) -> int:
        """Return the number of the model's replicas in some states, or raise `Unavailable`."""
        deployments = self.status().deployments
        name = self.replicas_of or self.deployment
        if name is None and len(deployments) != 1:
            raise Unavailable(
                f"the application '{self.application}' has the deployments {', '.join(deployments)}; add "
                "`replicas_of: NAME` to the model's entry, with the one that runs the model"
            )

        counts = deployments[name or next(iter(deployments))].replica_states
        return sum(count for state, count in counts.items() if state in states)


class DeploymentClient:
    """Sends items to a deployment. Use it in one event loop.

    Args:
        target: The deployment. It is looked up on the first call, so it may start later than this client.
        custom_call: The user's function of a handle and an item, if any.
    """

    def __init__(self, target: Target, custom_call: Callable[..., Any] | None = None) -> None:
        self.target = target
        self._custom_call = custom_call
        self._handle: DeploymentHandle | None = None
        self._is_failing = False
        self._looked_up_s = 0.0

    async def call(self, items: Any, count: int, timeout_s: float) -> tuple[list[Any], list[float]]:
        """Return the output or `CallFailed` for each of `count` items, and its seconds. Late calls are canceled.

        Raises:
            Unavailable: The application is not running.
        """
        handle = await self._current_handle()
        arguments = [items] if self.target.batch else items
        results = await asyncio.gather(*(self._timed_call(handle, argument, timeout_s) for argument in arguments))

        outputs = [output for output, _ in results]
        seconds = [duration_s for _, duration_s in results]
        if self.target.batch:
            outputs = _by_item(outputs[0], count)
            seconds *= count

        self._is_failing = all(isinstance(output, CallFailed) for output in outputs)
        return outputs, seconds

    async def close(self) -> None:
        """Stop the handle's background tasks."""
        if self._handle is not None:
            await self._handle.shutdown_async()
        self._handle = None

    async def _current_handle(self) -> DeploymentHandle:
        is_due = self._is_failing and time.monotonic() - self._looked_up_s > LOOKUP_INTERVAL_S
        if self._handle is None or is_due:
            self._looked_up_s = time.monotonic()
            name = await asyncio.to_thread(self._look_up)

            # The handles that Serve returns are shared with the user's code, and so could not be shut down.
            if self._handle is None or self._handle.deployment_name != name:
                await self.close()
                self._handle = DeploymentHandle(name, self.target.application)
        return self._handle

    def _look_up(self) -> str:
        if self.target.deployment is not None:
            return self.target.deployment
        try:
            return str(serve.get_app_handle(self.target.application).deployment_name)
        except RayServeException as error:
            raise Unavailable(f"the Serve application '{self.target.application}' is not running") from error

    async def _timed_call(self, handle: DeploymentHandle, argument: Any, timeout_s: float) -> tuple[Any, float]:
        start_s = time.perf_counter()
        try:
            async with asyncio.timeout(timeout_s):
                output = await self._call_with_retry(handle, argument)
        except TimeoutError:
            output = CallFailed(f"no reply within {timeout_s:g} s")
        except Exception as error:  # the user's code may raise anything
            output = CallFailed(_one_line(error))
        return output, time.perf_counter() - start_s

    async def _call_with_retry(self, handle: DeploymentHandle, argument: Any) -> Any:
        """Make a call, and repeat it once if its replica dies. Serve then chooses another."""
        with suppress(RayActorError, getattr(serve.exceptions, "ReplicaUnavailableError", RayActorError)):
            return await self._call_once(handle, argument)
        return await self._call_once(handle, argument)

    async def _call_once(self, handle: DeploymentHandle, argument: Any) -> Any:
        method = handle if self.target.method is None else getattr(handle, self.target.method)
        result = method.remote(argument) if self._custom_call is None else self._custom_call(method, argument)

        # A user's coroutine may return a response that it has not awaited.
        while inspect.isawaitable(result):
            try:
                result = await result
            except asyncio.CancelledError:
                if isinstance(result, DeploymentResponse):
                    result.cancel()
                raise
        return result


def _by_item(output: Any, count: int) -> list[Any]:
    """Split the output of a call with a whole batch. A dict has one list per key."""
    if isinstance(output, CallFailed):
        return [output] * count

    columns = output if isinstance(output, Mapping) else {None: output}
    columns = {key: values for key, values in columns.items() if _has_length(values, count)}
    if not columns:
        return [CallFailed(f"with `batch: true`, it must return {count} outputs, got {output!r:.60}")] * count
    if not isinstance(output, Mapping):
        return list(output)
    return [{key: values[row] for key, values in columns.items()} for row in range(count)]


def _has_length(values: Any, count: int) -> bool:
    with suppress(TypeError):
        return not isinstance(values, str | bytes | Mapping) and len(values) == count
    return False


def _one_line(error: Exception) -> str:
    cause = getattr(error, "cause", None) or error  # Ray wraps a replica's exception in its traceback
    return f"{type(cause).__name__}: {' '.join(str(cause).split())[:200]}".rstrip(". ")
