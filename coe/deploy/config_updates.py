"""Updates of an application that a Serve config file deploys through one of our builders.

By default, Ray Serve calls a builder only if the application's entry in the file has changed, and then restarts all
replicas at once. The builder changes both:

- It adds a `version` to the entry that Ray Serve keeps. The user's file then differs from that entry, so every
  `serve deploy` calls the builder.
- It keeps the deployments' own versions, so that only changed replicas restart, and it restarts them step by step.

Each of these submits the config again, which makes Ray Serve discard the current build and start another.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import NoReturn

import ray
from pydantic import BaseModel, ValidationError
from ray.serve import Application
from ray.serve.exceptions import RayServeException
from ray.serve.schema import ServeApplicationSchema

from coe.deploy.blueprint import Blueprint
from coe.deploy.rolling_update import is_serving, replaces_replicas, update_at_once, update_in_steps
from coe.errors import InvalidInput, Problem
from coe.serving.cluster import applications, private_api, service
from coe.serving.cluster.capabilities import uses_private_apis
from coe.serving.cluster.private_api import keep_versions, replica_counts, with_config_overrides

LATEST = "read-on-every-deploy"
"""The `version` of entries that have none in the user's file."""


def find_entry(builder: str, args: BaseModel) -> ServeApplicationSchema | None:
    """Return the config entry that this task is building, or None if other code has called the builder."""
    if not ray.is_initialized():
        return None

    for name, details in applications.serve_details().get("applications", {}).items():
        entry = details.get("deployed_app_config")
        is_building = details["status"] == "DEPLOYING" and not details["deployments"]
        is_ours = private_api.application_being_built() in (None, name)  # two entries may have the same arguments
        if (
            is_building
            and is_ours
            and entry
            and _names_builder(entry["import_path"], builder)
            and _has_args(entry, args)
        ):
            return applications.config_entries().get(name)
    return None


def _names_builder(import_path: str, builder: str) -> bool:
    return import_path.replace(":", ".") == f"coe.serve.{builder}"


def _has_args(entry: dict[str, object], args: BaseModel) -> bool:
    try:
        return type(args).model_validate(entry.get("args", {})) == args
    except ValidationError:
        return False


def rebuild_with_version() -> NoReturn:
    """Give a version to every entry of `coe.serve:app` that has none, and end this build."""
    entries = applications.config_entries().values()
    for entry in entries:
        if _names_builder(entry.import_path, "app") and entry.args.get("version") is None:
            entry.args = {**entry.args, "version": LATEST}
    rebuild(entries)


def rebuild(entries: Iterable[ServeApplicationSchema]) -> NoReturn:
    """Submit the config again, which cancels this build."""
    # Ray also cancels the descendants of a task, here the next build. Calls from another thread are not descendants.
    with ThreadPoolExecutor(1) as thread:
        thread.submit(applications.submit_config, entries).result()
    raise RayServeException("This build was superseded by another.")


def check_entry(blueprint: Blueprint, entry: ServeApplicationSchema) -> None:
    """Raise `InvalidInput` if the project has a route prefix that the config file would silently ignore."""
    if "route_prefix" not in entry.model_fields_set and blueprint.route_prefix not in (None, "/"):
        prefix = blueprint.route_prefix
        rule = f"must be set, because Ray Serve does not read service.route_prefix ({prefix}) from coe.yaml"
        remedy = f"add `route_prefix: {prefix}` to the application in the config file"
        raise InvalidInput(Problem(f"application {entry.name}: route_prefix", rule, remedy=remedy))


def prepare_update(blueprint: Blueprint, entry: ServeApplicationSchema, log: Callable[[str], None]) -> Blueprint | None:
    """Return a blueprint that restarts no running replica, or None after replacing the changed replicas.

    Raises:
        Unavailable: If a new replica does not start.
    """
    blueprint = blueprint.as_update_of(entry.name, entry.runtime_env)
    return None if uses_private_apis() and _restart_in_steps(blueprint, entry, log) else blueprint


def finish_build(blueprint: Blueprint | None) -> Application:
    """Return the application for Ray Serve to deploy, given the result of `prepare_update`."""
    if blueprint is None:
        # The steps have marked the application as deployed by a program, which a later config file could not delete.
        rebuild(applications.config_entries().values())

    # After a build, Ray Serve forgets all autoscaling policies, and registers only those of changed deployments again.
    application = blueprint.application(build_id=uuid.uuid4().hex)
    keep_versions(application)
    return application


def _restart_in_steps(blueprint: Blueprint, entry: ServeApplicationSchema, log: Callable[[str], None]) -> bool:
    """Replace the running replicas that have changed, and return whether there were any."""
    running = applications.submitted_deployments(entry.name)
    replicas = replica_counts(entry.name)
    if not any(replicas.values()):
        return False

    after = private_api.build_app(
        blueprint.application(),
        name=entry.name,
        route_prefix=entry.route_prefix,
        logging_config=entry.logging_config,
        default_runtime_env=ray.get_runtime_context().runtime_env,
    )
    after = replace(after, deployments=with_config_overrides(after.deployments, entry))
    if not replaces_replicas(running, after.deployments):
        return False

    def wait() -> None:
        service.wait_until_ready(entry.name, "", is_partial=True, command="serve deploy")

    if is_serving(running, replicas):
        update_in_steps(running, after, applications.submit, wait, log)
    else:
        update_at_once(after, applications.submit, log)
    return True
