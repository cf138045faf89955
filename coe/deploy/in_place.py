"""Replaces the cascade of a running application, whichever command has deployed it."""

from __future__ import annotations

from coe.deploy.blueprint import Blueprint
from coe.deploy.bound_updates import replace_cascade
from coe.deploy.flow import Log, deploy_and_wait
from coe.deploy.http_proxy import proxy_of
from coe.serving.cluster import applications
from coe.serving.cluster.deployment_names import prefix_of
from coe.serving.cluster.served_plans import plan_of, routers_of


def update_in_place(blueprint: Blueprint, name: str, command: str, log: Log) -> str:
    """Deploy a blueprint, and return the application's URL once it answers.

    Args:
        blueprint: The new version.
        name: The application's name.
        command: The command to repeat after a failure.
        log: Receives the progress.
    """
    route_prefix = applications.applications()[name].route_prefix
    url = proxy_of(applications.serve_details()).url(route_prefix)

    router = next(router for router in routers_of(name) if plan_of(router).name == blueprint.args.plan.name)
    environment = dict((router.ray_actor_options or {}).get("runtime_env") or {})
    environment.pop("working_dir", None)

    if "is_bound" in router.user_config:
        prefix = prefix_of(router.name)
        cascade = (
            blueprint.as_bound_update(name, prefix).with_envs_of(name, prefix).application(is_bound=True, prefix=prefix)
        )
        replace_cascade(applications.mounted(cascade, name, None, environment), prefix, command, log)
    else:
        cascade = blueprint.as_update_of(name).with_envs_of(name).application()
        application = applications.mounted(cascade, name, route_prefix, environment)
        deploy_and_wait(application, url, log, command=command)
    return url
