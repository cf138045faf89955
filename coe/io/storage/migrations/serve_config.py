"""The parts of a stored `serve.yaml` that are no longer written."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any


def application_policy[Deployment](
    contexts: Mapping[Deployment, Any],
) -> tuple[dict[Deployment, float], dict[Deployment, Any]]:
    """Leave each deployment's number of replicas to its own autoscaling policy.

    Files of 0.4.0 and earlier name a policy for the whole application, which Ray Serve then calls instead of those.

    Args:
        contexts: Ray Serve's `AutoscalingContext` of each deployment.

    Returns:
        The replicas of each deployment, and the state for the next call.
    """
    replicas = {}
    states = {}
    for deployment, context in contexts.items():
        policy = context.config.policy.get_policy()
        replicas[deployment], states[deployment] = policy(context)
    return replicas, states
