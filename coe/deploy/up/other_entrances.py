"""`coe up --rollback` and `--resume` for a service that another command or clone has deployed.

The application keeps its name, route prefix, environment variables and owner, and Ray Serve keeps its options.
"""

from __future__ import annotations

from dataclasses import replace

from coe.cost import machines
from coe.deploy.blueprint import Blueprint
from coe.deploy.bound_updates import replace_cascade
from coe.deploy.flow import Log, deploy_and_wait
from coe.deploy.http_proxy import proxy_of
from coe.deploy.services.project import ClassifierProject
from coe.deploy.up.deployment import Deployment, fit, locked_service, package, resolve_for_deployment
from coe.deploy.up.entrance import Entrance
from coe.deploy.up.rollback import release_to_deploy
from coe.errors import Command
from coe.ledger.report.pricing.timeline import is_local
from coe.project.folder import Notify
from coe.project.kind import Switch
from coe.project.running import RunningService, running
from coe.serving.cluster import applications
from coe.serving.cluster.connection import connected
from coe.serving.cluster.deployment_names import prefix_of
from coe.serving.cluster.local_cluster import default_address
from coe.serving.cluster.reachability import is_reachable
from coe.serving.cluster.served_plans import plan_of, routers_of
from coe.types import Plan


def switch_in_place(
    project: ClassifierProject, entrance: Entrance, switch: Switch, address: str | None, notify: Notify
) -> RunningService | None:
    """Switch the release of such a service, or return None if the cluster has none."""
    # Ray leaves the address of a stopped cluster behind, and a service on this machine needs no cluster.
    is_required = address is not None and not entrance.is_local
    address = address or default_address()
    if address is None or not (is_required or is_reachable(address)):
        return None

    with connected(address):
        assert entrance.intent is not None
        identity = resolve_for_deployment(project, entrance.intent)
        if identity.served is None or identity.served.plan is None:
            return None

        name = identity.service.application
        is_bound = identity.served.is_bound
        state = running(project)
        if state is not None and state.application == name and not is_bound:
            return None

        entrance = replace(
            entrance,
            is_local=is_local(Plan.model_validate(identity.served.plan)) or machines.is_here(project.file.machines),
            reads_local_files=is_bound,
            assumes_direct_ingress=False,
            has_http=not is_bound,
        )
        with (
            locked_service(project, entrance, notify) as record,
            release_to_deploy(project, entrance, switch, record, notify) as (approved, restored),
        ):
            packaged = package(approved, fit(approved.source, entrance, notify), entrance, record.identity, notify)
            if not is_bound:
                packaged.blueprint.check_proxy(proxy_of(applications.serve_details()))

            deployment = Deployment(packaged, record, notify, restored)
            deployment.begin()
            url = update_in_place(packaged.blueprint, name, str(Command("up", f"--{switch}")), notify)
            deployment.finish(name)

    return _SwitchedService(url=url, address=address, where="cluster", owns_cluster=False, application=name)


class _SwitchedService(RunningService):
    """A service that `coe down` does not stop."""

    def __str__(self) -> str:
        place = f" at {self.url}/" if self.url else ""
        return f"Application '{self.application}' is ready{place}\nCosts: {Command('report')}"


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
