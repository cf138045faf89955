"""The differences between the commands that deploy a project."""

from __future__ import annotations

from dataclasses import dataclass

from coe.cost import machines
from coe.deploy.services.identity import Intent
from coe.deploy.up.target_nodes import ADD_NODES
from coe.deploy.user_application import is_own_ray
from coe.errors import InvalidInput, Problem, command_application
from coe.project.file import FILE
from coe.project.folder import ProjectFolder


@dataclass(frozen=True)
class Entrance:
    """A way into the deployment sequence. The defaults are those of `serve run` on a cluster.

    Attributes:
        command: Its name, for messages.
        intent: How it finds its service. None stands for the cluster of `coe up --local`, which may not run yet.
        is_local: Whether every model runs on this machine.
        needs_nodes: Whether missing nodes are an error. Otherwise, replicas wait for them.
        node_remedy: The advice in that error.
        needs_applications: Whether the applications that the plan calls must be running. A config file or the user's
            code may deploy them together with the cascade.
        asks_about_rent: Whether a higher rent needs consent even if this clone's own check has measured it.
        ends_pin: Whether its success ends the pin of a rollback.
        is_rollback: Whether it ends another command's update that is waiting.
        awaits_ray_serve: Whether it waits for an update that Ray Serve is carrying out, instead of replacing it.
        reads_local_files: Whether replicas on this machine read their packages from `.coe` instead of from Ray.
        assumes_direct_ingress: Whether to allow for a proxy that calls routers over HTTP, whatever this process's
            environment says.
        has_http: Whether the router takes HTTP requests itself, instead of being bound in the user's application.
    """

    command: str
    intent: Intent | None = None
    is_local: bool = False
    needs_nodes: bool = True
    node_remedy: str = ADD_NODES
    needs_applications: bool = True
    asks_about_rent: bool = False
    ends_pin: bool = False
    is_rollback: bool = False
    awaits_ray_serve: bool = True
    reads_local_files: bool = False
    assumes_direct_ingress: bool = False
    has_http: bool = True


def builder_entrance(project: ProjectFolder, *, is_local: bool, needs_nodes: bool, is_config: bool) -> Entrance:
    """Return the entrance of an application builder, which a config file or the command line may name.

    Raises:
        InvalidInput: The project needs something that a builder cannot provide.
    """
    if project.file.name is None and project.name.startswith("_ray_pkg_"):
        rule = (
            "is required when `working_dir` supplies the project, because that folder's name changes with each upload"
        )
        raise InvalidInput(Problem(f"{FILE}: name", rule, remedy="add `name: shop`"))

    return Entrance(
        command="serve deploy" if is_config else "serve run",
        intent=Intent(
            "deploy" if command_application.get() else "read",
            is_builder=True,
            is_temporary=is_local and not is_config and is_own_ray(),
        ),
        is_local=is_local or machines.is_here(project.file.machines),
        needs_nodes=needs_nodes,
        needs_applications=not is_config,
        awaits_ray_serve=not is_config,  # Ray Serve has already replaced the earlier config
    )
