"""Ray Serve's deployments, and the options that some versions of Ray lack."""

from __future__ import annotations

from functools import cache
from typing import Any, cast

from ray import serve
from ray.serve import Deployment

from coe.serving.cluster import capabilities


@cache
def deployment_of(replica_class: type) -> Deployment:
    """Return a class's deployment with the default options.

    Ray pickles its request router for each new deployment, which takes far longer than a copy by `Deployment.options`.
    """
    return serve.deployment(replica_class)


def with_surge(deployment: Deployment, percent: int) -> Deployment:
    """Return a deployment that starts this share of new replicas before it stops old ones, if Ray Serve can."""
    return deployment.options(max_surge_percent=percent) if capabilities.SURGE.is_available else deployment


def retry_after_options(delay_s: float) -> dict[str, Any]:
    """Return the options that add `Retry-After` to the 503 of Serve's proxy, if Ray Serve can."""
    if not capabilities.RETRY_AFTER.is_available:
        return {}
    return {"backpressure_config": serve.config.BackpressureConfig(status_code=503, retry_after_s=delay_s)}


def ingress[Replica: type](replica_class: Replica) -> Replica:
    """Make a class an ingress whose replicas each build their web application in `__serve_build_asgi_app__`."""
    return cast(Replica, serve.ingress()(replica_class))
