"""A test of the models in service with a row of the data: each is asked once, so that one that fails there is known at once.

Unlike the sample of `coe.members.checks.self_check`, this row is written to no file.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import Any

import numpy as np
import ray
from numpy.typing import NDArray
from ray.serve.exceptions import RayServeException
from ray.serve.handle import DeploymentHandle, DeploymentResponse

from coe.errors import Unavailable
from coe.members.checks.output_changes import output_changes
from coe.members.checks.self_check import LOW_PRECISION_TOLERANCE
from coe.serving.cluster.applications import quiet
from coe.serving.cluster.private_api import route_in_separate_loop
from coe.serving.cluster.served_plans import prefix_in
from coe.serving.replica_discovery import running_replicas
from coe.types import Placement, Plan
from coe.types.records import MAX_STARTUP_S
from coe.types.tables import PredictionTable
from coe.utils.event_loop import outside_event_loop

log = logging.getLogger("coe")

Predict = Callable[[NDArray[Any]], NDArray[Any]]

ANSWER_S = 60.0
"""Seconds in which a model has to answer one row."""
ALERT_S = 5.0
CALL_S = 5.0
"""The time for which a replica is watched before its running call is suspected of hanging."""
HUNG = "TimeoutError: its replica hung or crashed"
_AFTER_FRAMES = re.compile(r'^  File "[^\n]*\n(?:[ \t][^\n]*\n|\n)*+([^\W\d][\w.<>]*(?::.*)?)$', re.MULTILINE)
"""An exception in a traceback: the first line after the frames that is not indented."""
_EXCEPTION_LINE = re.compile(r"^(?:[\w<>]+\.)*[A-Z]\w*: .*", re.MULTILINE)


@outside_event_loop
def faults(application: str, plan: Plan, row: NDArray[Any], certified: PredictionTable | None = None) -> dict[str, str]:
    """Member -> its exception on this row (1, *input_shape), on the connected cluster. Hosted models are not asked: they cost.

    certified: predictions that begin with this row, which models of the hub must repeat.
    """
    found: dict[str, str] = {}
    with _model_handles(application, plan) as handles:
        asked = {placement.members: (handle, handle.predict.remote(row)) for placement, handle in handles}
        for members, (handle, response) in asked.items():
            try:
                reply = _await_reply(handle, response, plan)
            except TimeoutError:  # no replica has started, or a hung one is not restarted
                continue
            except ray.exceptions.RayActorError:
                found |= dict.fromkeys(members, HUNG)
            except ray.exceptions.RayTaskError as error:
                found |= dict.fromkeys(members, exception_in(str(error)))
            except Exception as error:  # what the model raised, where replies come past Ray
                found |= dict.fromkeys(members, exception_in(f"{type(error).__name__}: {error}"))
            else:
                for member, probs in zip(members, reply.probs, strict=True):
                    entry = plan.pool.member(member)
                    if certified is not None and entry.traits.loads_hub_model and not entry.logged:
                        found |= _difference(member, probs, certified, len(plan.pool.labels))
                found |= reply.model_errors or {}
    return found


def _await_reply(handle: DeploymentHandle, response: DeploymentResponse, plan: Plan) -> Any:
    """Return a model's reply. A slow call gets more time only if a hung one would end with its replica."""
    try:
        return response.result(timeout_s=ANSWER_S)
    except TimeoutError:
        if not plan.workload.restarts_hung_replicas:
            _warn_of_hang(handle)
            raise

    _wait_for_calls(handle)
    return response.result(timeout_s=CALL_S)


def _warn_of_hang(handle: DeploymentHandle) -> None:
    """Warn of a test query without a reply, unless the model has yet to start."""
    name = handle.deployment_name
    if running_replicas(handle.app_name).get(name):
        log.warning("%s did not answer a test query within %g s, so it may be hung", name, ANSWER_S)


@outside_event_loop
def wait_for_hung_replicas(application: str, plan: Plan, notify: Callable[[str], None]) -> None:
    """Wait until no replica is stuck in a call, if the plan restarts such replicas.

    Ray Serve calls a hung replica healthy until its watchdog's limit.
    """
    if not plan.workload.restarts_hung_replicas:
        return

    if not ray.is_initialized():  # a handle would start a cluster of its own
        return

    with _model_handles(application, plan) as handles:
        for placement, handle in handles:
            if not _wait_for_calls(handle, CALL_S):
                suspicion = f"a call to {placement.label} has not returned"
                notify(f"{suspicion}; waiting until it does, or its replica is replaced")
                _wait_for_replacements(handle)


def _wait_for_calls(handle: DeploymentHandle, timeout_s: float | None = None) -> bool:
    """Wait for the calls that a deployment is running now. Return whether all have ended, and no replica with them."""
    if not running_replicas(handle.app_name).get(handle.deployment_name):
        return True

    try:
        handle.broadcast("finish_calls").results(timeout_s=timeout_s)
    except TimeoutError, ray.exceptions.RayActorError:
        return False
    except RayServeException:  # Serve rejects the call, as under overload, which says nothing about a hang
        pass
    return True


def _wait_for_replacements(handle: DeploymentHandle) -> None:
    """Wait until a deployment's hung replicas have ended and another one responds, or raise `Unavailable`."""
    for _ in running_replicas(handle.app_name).get(handle.deployment_name, ()):
        if _wait_for_calls(handle):
            break

    try:
        handle.self_check_alerts.remote().result(timeout_s=MAX_STARTUP_S)
    except TimeoutError, ray.exceptions.RayActorError:
        raise Unavailable(f"{handle.deployment_name} hung, and no new replica has started. Run: serve status") from None


@outside_event_loop
def self_check_alerts(application: str, plan: Plan) -> list[str]:
    """Return the self-check alerts of one replica per deployment. The router collects those of all replicas."""
    alerts: list[str] = []
    with _model_handles(application, plan) as handles:
        replies = [handle.self_check_alerts.remote() for _, handle in handles]
        for reply in replies:
            with suppress(Exception):  # a deployment may have no replica yet
                alerts += reply.result(timeout_s=ALERT_S).values()
    return alerts


@outside_event_loop
def with_served_model(application: str, plan: Plan, member: str, use: Callable[[Predict], None]) -> None:
    """Call `use` with a function that returns a deployed model's probabilities, if the plan has that model."""
    with _model_handles(application, plan, with_deployments=True) as handles:
        served = next(((placement, handle) for placement, handle in handles if member in placement.members), None)
        if served is not None:
            use(partial(_served_probabilities, *served, member))


def _served_probabilities(
    placement: Placement, handle: DeploymentHandle, member: str, row: NDArray[Any]
) -> NDArray[Any]:
    """Return the probabilities for a batch of one row. A shared replica replies with a row for each of its models."""
    reply = handle.predict.remote(row).result(timeout_s=ANSWER_S)
    return np.asarray(reply.probs)[[placement.members.index(member)]]


def _difference(member: str, probs: NDArray[Any], certified: PredictionTable, n_labels: int = 0) -> dict[str, str]:
    """The fault of a member that answers otherwise than for its certificate, as with another version of a library."""
    assert certified.probs is not None
    before = certified.probs[0, certified.members.index(member)]
    most = int((probs - before).argmax())
    increase = output_changes(probs[None], before[None], n_labels)[0] if n_labels else probs[most] - before[most]
    if increase <= LOW_PRECISION_TOLERANCE:
        return {}
    change = f"from the certified {before[most]:.2f} to {probs[most]:.2f}"
    return {
        member: f"the probability of '{certified.classes[most]}' {change} (check that the node has the same package versions)"
    }


@contextmanager
def _model_handles(
    application: str, plan: Plan, *, with_deployments: bool = False
) -> Iterator[list[tuple[Placement, DeploymentHandle]]]:
    """Open a handle for each self-hosted placement, and shut them down on exit.

    A handle reports autoscaling metrics from a background thread, which would connect to Ray again after this process
    has disconnected. The handles of `serve.get_deployment_handle` cannot be shut down, because Ray Serve shares them.
    Overflow deployments are left out, because a call would rent a node for them. With `with_deployments`, the
    replicas that call the user's own deployments are included.
    """
    placements = [p for p in plan.placements if p.api is None or (with_deployments and p.calls_deployment)]
    prefix = prefix_in(application, plan.name)
    handles = [(p, DeploymentHandle(prefix + p.deployment, application)) for p in placements if not p.is_overflow]
    with quiet(), ExitStack() as stack:
        for _, handle in handles:
            route_in_separate_loop(handle)
            stack.callback(handle.shutdown)
        yield handles


def exception_in(message: str) -> str:
    """Return the exception of a message's last traceback, whatever its name, such as ``KeyError: 'age'``.

    Without a traceback, this is the last line in the form of an exception, or else the last line.
    """
    lines = _AFTER_FRAMES.findall(message) or _EXCEPTION_LINE.findall(message) or message.strip().splitlines()
    return str(lines[-1]) if lines else ""
