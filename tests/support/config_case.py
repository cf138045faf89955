"""Serve configs for tests that talk to Ray Serve directly."""

from typing import Any

from coe.serving.scaling_policy import ROUTER
from coe.types import Plan


def with_router_plan(config: dict[str, Any], plan: Plan) -> dict[str, Any]:
    """Return a deployed config whose router changes to another plan for the same replicas, without a restart."""
    (application,) = config["applications"]
    router = {"name": ROUTER, "user_config": {"plan": plan.model_dump(mode="json", exclude_none=True)}}
    return {**config, "applications": [{**application, "deployments": [router]}]}
