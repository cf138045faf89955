"""The nodes that an application's replicas wait for, as `coe up` and `coe doctor` report them."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import NamedTuple

import ray

from coe.serving.cluster.autoscaler import AutoscalerState, read_autoscaler
from coe.serving.cluster.pending import DeploymentState, deployment_states, describe_missing_node
from coe.serving.cluster.serve_state import application_details

CHECK_INTERVAL_S = 10.0


class PendingDeployment(NamedTuple):
    """A deployment with replicas that have no node.

    Attributes:
        name: The deployment's name.
        model: The name of its model, or `router`.
        state: Its replicas.
        need: The node that it needs and the likely cause, in words.
        is_infeasible: Whether the autoscaler has reported that it cannot add such a node.
    """

    name: str
    model: str
    state: DeploymentState
    need: str
    is_infeasible: bool


def pending_deployments(application: str, autoscaler: AutoscalerState | None) -> list[PendingDeployment]:
    """Return an application's deployments that have pending replicas on the connected cluster."""
    details = application_details().get(application, {})

    deployments = []
    for name, state in deployment_states(details).items():
        if state.pending:
            model, _, node_type = name.partition("@")
            need = describe_missing_node(node_type, state.selector, autoscaler)
            is_infeasible = autoscaler is not None and autoscaler.cannot_add(state.selector)
            deployments.append(PendingDeployment(name, model, state, need, is_infeasible))
    return deployments


class PendingReplicas:
    """Reports the nodes that a starting application waits for on an autoscaling cluster."""

    def __init__(self, application: str, notify: Callable[[str], None]) -> None:
        self._application = application
        self._notify = notify
        self._checked_s = time.monotonic()
        self._reported: set[str] = set()
        self._infeasible: set[str] = set()

    def check(self) -> str:
        """Notify of new reasons to wait. Return the reason why a deployment can never start, or an empty string."""
        if time.monotonic() - self._checked_s < CHECK_INTERVAL_S or not ray.is_initialized():
            return ""
        self._checked_s = time.monotonic()

        if (autoscaler := read_autoscaler()) is None:
            return ""

        infeasible = set()
        for deployment in pending_deployments(self._application, autoscaler):
            line = f"{deployment.model} is waiting for {deployment.need}"
            if deployment.is_infeasible and not deployment.state.nodes:
                infeasible.add(line)

            has_cause = deployment.is_infeasible or autoscaler.starting or autoscaler.failures
            if has_cause and line not in self._reported:
                self._reported.add(line)
                self._notify(line)

        # A single reading may fall between the end of one node and the request for the next.
        confirmed = infeasible & self._infeasible
        self._infeasible = infeasible
        return "; ".join(sorted(confirmed))
