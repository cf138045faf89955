"""Updates a cascade that is bound inside the user's application, in the steps of `coe.deploy.rolling_update`.

Ray Serve would restart all changed deployments at once. So just before it gets the new application, the cascade's
deployments are replaced step by step, while the user's keep running. Ray Serve then has only the user's left to update.

Binding itself must change nothing, since tests and the user's replicas import the application too. The steps are taken
only when `serve.run` deploys it, or when Ray Serve builds it for a config file.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import replace
from functools import partial
from typing import Protocol

import ray
from ray.serve import Application, Deployment
from ray.serve.exceptions import RayServeException

from coe.deploy.blueprint import Blueprint
from coe.deploy.config_updates import rebuild
from coe.deploy.rolling_update import (
    has_surge,
    is_bound_router,
    is_serving,
    replaces_replicas,
    update_at_once,
    update_in_steps,
)
from coe.errors import Unavailable
from coe.router.balancing import ROUTER
from coe.serving.cluster import applications, private_api, service
from coe.serving.cluster.capabilities import private_api_remedy, uses_private_apis
from coe.serving.cluster.deployment_names import name_conflict, planned_name, prefix_of
from coe.serving.cluster.keeper import KEEPER
from coe.serving.cluster.private_api import (
    BuiltApplication,
    application_being_built,
    call_around_serve_run,
    keep_versions,
    replica_counts,
    with_config_overrides,
)
from coe.serving.cluster.private_controller import deployment_statuses, submit_beside
from coe.serving.cluster.served_plans import plan_of

_WORKING = ("HEALTHY", "UPSCALING", "DOWNSCALING")

Notify = Callable[[str], None]


class DeploymentSteps(Protocol):
    """The steps that a bound project takes when its application is deployed."""

    def submitting(self, application: str) -> AbstractContextManager[None]:
        """Enclose the update of the cascade, after which Ray Serve gets the whole application."""

    def confirm(self, application: str) -> None:
        """Follow a `serve.run` that has succeeded. Raises `Unavailable` if the deployed models fail their test."""


_steps_by_plan: dict[str, DeploymentSteps] = {}
"""The projects that this process has bound, by the fingerprints of their plans."""


def bound_application(blueprint: Blueprint, prefix: str, notify: Notify, steps: DeploymentSteps) -> Application:
    """Build a cascade for the user's application, such that deploying that again updates the cascade in steps."""
    if not uses_private_apis():
        return blueprint.application(is_bound=True, prefix=prefix)
    if (name := application_being_built()) is not None:
        return _prepare_config_update(blueprint, name, prefix, notify, steps)

    _steps_by_plan[blueprint.args.plan.fingerprint()] = steps
    call_around_serve_run(partial(_prepare_run, notify=notify), _confirm_run)
    return blueprint.application(is_bound=True, prefix=prefix)


def replace_cascade(cascade: BuiltApplication, prefix: str, command: str, notify: Notify) -> None:
    """Update a running application's cascade, and leave the user's deployments as they are."""
    name = cascade.name
    if not uses_private_apis():
        remedy = f"deploy the whole application, or {private_api_remedy()}"
        raise Unavailable(f"Ray Serve has no public API that replaces only the cascade inside {name}; {remedy}")

    _update_cascade(cascade, prefix, command, notify)

    kept = [key for key in deployment_statuses(name) if not _is_of_cascade(key, prefix)]
    submit_beside(name, cascade.deployments, kept=kept)
    service.wait_until_ready(name, "", is_partial=True, command=command)


def _steps_of(router: Deployment) -> DeploymentSteps | None:
    return _steps_by_plan.get(plan_of(router).fingerprint())


def _confirm_run(application: BuiltApplication) -> None:
    with _failing_like_serve_run(application):
        for steps in filter(None, map(_steps_of, filter(is_bound_router, application.deployments))):
            steps.confirm(application.name)


def _prepare_run(application: BuiltApplication, notify: Notify) -> None:
    """Update each cascade in an application that `serve.run` is about to deploy."""
    routers = list(filter(is_bound_router, application.deployments))

    # Ray Serve appends a number to the second of two equal names. The routers would notice only after the update.
    names = {deployment.name for deployment in application.deployments}
    for router in routers:
        if f"{router.name}_1" in names:
            raise name_conflict(router.name)

    with _failing_like_serve_run(application):
        for router in routers:
            steps = _steps_of(router)
            with nullcontext() if steps is None else steps.submitting(application.name):
                _update_cascade(application, prefix_of(router.name), "serve run", notify)


@contextmanager
def _failing_like_serve_run(application: BuiltApplication) -> Iterator[None]:
    """Convert `Unavailable` to the error that `serve.run` raises for a failed deployment."""
    try:
        yield
    except Unavailable as error:
        raise RuntimeError(f"Deploying application {application.name} failed: {error}") from None


def _prepare_config_update(
    blueprint: Blueprint, name: str, prefix: str, notify: Notify, steps: DeploymentSteps
) -> Application:
    """Update the cascade in a config file's application, and return it in a form that restarts nothing again."""
    entry = applications.config_entries()[name]
    default_env = ray.get_runtime_context().runtime_env
    after = private_api.build_app(
        blueprint.application(is_bound=True, prefix=prefix), name=name, default_runtime_env=default_env
    )

    names = {deployment.name for deployment in after.deployments}
    entry = entry.model_copy(update={"deployments": [listed for listed in entry.deployments if listed.name in names]})
    after = replace(after, deployments=with_config_overrides(after.deployments, entry))

    try:
        with steps.submitting(name):
            has_changed = _update_cascade(after, prefix, "serve deploy", notify)
    except Unavailable as error:
        raise RayServeException(str(error)) from None  # Ray Serve would retry the build after any other error

    # See `coe.deploy.config_updates.prepare_update` for both the second build and its ID.
    if has_changed:
        rebuild(applications.config_entries().values())

    application = blueprint.application(build_id=uuid.uuid4().hex, is_bound=True, prefix=prefix)
    keep_versions(application)
    return application


def _update_cascade(application: BuiltApplication, prefix: str, command: str, notify: Notify) -> bool:
    """Replace the running replicas of an application's cascade that have changed, and return whether there were any.

    Raises:
        Unavailable: If a new replica does not start.
    """
    name = application.name
    running = _of_cascade(applications.submitted_deployments(name), prefix)
    deployments = _of_cascade(application.deployments, prefix)
    after = replace(application, deployments=deployments, ingress_deployment_name=prefix + ROUTER)

    # A module may also bind projects for other applications than the one that a config file deploys.
    if _projects_of(running) != _projects_of(deployments) or not replaces_replicas(running, after.deployments):
        return False

    # An application that is being deleted has no deployments to keep.
    statuses = deployment_statuses(name)
    if after.ingress_deployment_name not in statuses:
        return False

    # No step would complete beside a broken deployment, and this update may be its repair. The steps resume an
    # update whose new replicas started beside the old ones.
    resumed = {deployment.name for deployment in running if has_surge(deployment)}
    broken = [f"{key} is {status}" for key, status in statuses.items() if status not in _WORKING and key not in resumed]
    if broken:
        notify(f"restarting all changed models at once, because {', '.join(broken)}")

    def submit(step: BuiltApplication) -> None:
        submit_beside(name, step.deployments, kept=[key for key in statuses if not _is_of_cascade(key, prefix)])

    def wait() -> None:
        service.wait_until_ready(name, "", is_partial=True, command=command)

    if broken or not is_serving(running, replica_counts(name)):
        update_at_once(after, submit, notify)
    else:
        update_in_steps(running, after, submit, wait, notify)
    return True


def _projects_of(deployments: Sequence[Deployment]) -> list[str]:
    return [router.user_config["plan"]["name"] for router in filter(is_bound_router, deployments)]


def _of_cascade(deployments: Sequence[Deployment], prefix: str) -> list[Deployment]:
    return [deployment for deployment in deployments if _is_of_cascade(deployment.name, prefix)]


def _is_of_cascade(deployment: str, prefix: str) -> bool:
    return prefix_of(deployment) == prefix and (planned_name(deployment) in (ROUTER, KEEPER) or "@" in deployment)
