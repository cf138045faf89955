"""The circumstances in which a user's own application is being built: the `serve` command, and the cluster."""

from __future__ import annotations

import click
import ray
from ray import serve
from ray.serve import Application as Application
from ray.serve.exceptions import RayServeException

from coe.router.balancing import ROUTER
from coe.serving.cluster.local_cluster import default_address
from coe.serving.cluster.nodes import living
from coe.serving.cluster.private_api import application_being_built
from coe.serving.router import BoundRouter


def config_placeholder(prefix: str) -> Application | None:
    """Under `serve build`, return a router without options; otherwise None.

    A config file overrides the options that it lists, so it would pin today's plan and nodes. The cluster imports the
    application again when it deploys the file, and then gets the whole cascade.
    """
    command = _serve_command()
    if command is None or command.command.name != "build":
        return None
    return serve.deployment(name=prefix + ROUTER)(BoundRouter).bind()


def target_address() -> str | None:
    """Return the address of the cluster that `serve.run` will use, or None if it will start one."""
    if ray.is_initialized():
        return str(ray.get_runtime_context().gcs_address)

    command = _serve_command()
    address = (None if command is None else command.params.get("address")) or default_address()
    return None if address == "local" else address


def target_application() -> str | None:
    """Return the application's name if a config file or `serve run` gives it. `serve.run` gets it only later."""
    command = _serve_command()
    return application_being_built() or (None if command is None else command.params.get("name"))


def is_own_ray() -> bool:
    """Return whether this process is connected to a single node that it started itself."""
    return bool(ray.is_initialized()) and default_address() is None and len(living(ray.nodes())) == 1


def is_replica() -> bool:
    """Return whether this process is a replica of a Serve deployment."""
    try:
        serve.get_replica_context()
    except RayServeException:
        return False
    return True


def _serve_command() -> click.Context | None:
    context = click.get_current_context(silent=True)
    is_serve = context is not None and getattr(context.command.callback, "__module__", "").startswith("ray.serve")
    return context if is_serve else None
