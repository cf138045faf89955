"""A project as an application that Ray Serve deploys itself, after `serve run` or `serve deploy`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from coe.cluster.nodes import OneNode
from coe.cost import machines
from coe.deploy import applications, service
from coe.deploy.node_groups import LOOPBACKS, check_guarded
from coe.errors import InvalidInput, Problem, Unavailable
from coe.project.classifiers.check import in_a_line
from coe.project.classifiers.deployment import named_files, on_this_machine, other_offers, serve_file_of
from coe.project.file import FILE
from coe.project.folder import Tell
from coe.project.on_cluster import remember
from coe.project.rollout import packages
from coe.serving.app import CascadeArgs, application_on

if TYPE_CHECKING:
    from ray.serve import Application

    from coe.project.classifiers.results import ProjectResults


def application(project: ProjectResults, *, is_local: bool, needs_nodes: bool, tell: Tell) -> Application:
    """The application of the project's plan on the connected cluster.

    is_local: run every model on this process's node. needs_nodes: raise `Unavailable` where nodes of the plan are missing.
    """
    _refuse_unsupported(project)
    is_local = is_local or machines.is_here(project.file.machines)
    plan = on_this_machine(project.plan()) if is_local else project.plan()
    tell(in_a_line(plan, None))
    matching = service.matching(plan, other_offers(project, plan))
    if is_local:
        tell("All models run on this machine; costs are estimates for the planned instance types.")
    elif needs_nodes and matching.missing():
        raise Unavailable(f"{matching.shortage()} Add them, or pass local=true to run every model on one machine.")
    for note in () if is_local else matching.assumptions():
        tell(note)
    # the packages go through Ray even for one node, whose other processes cannot import from the project's folder
    code = packages(project, "cluster", named_files(plan, project.file.service.access.tokens), tell)
    is_apart = not is_local and service.routers_may_be_apart(matching) and service.has_direct_ingress()
    config = serve_file_of(project, plan, "local" if is_local else "cluster", code, is_apart=is_apart)
    if not applications.serve_details():  # after `serve run FILE` it is running, with the options of that file
        applications.start_serve(config)
    _refuse_open_host(project, config["http_options"]["host"])
    args = CascadeArgs.model_validate(config["applications"][0]["args"])
    remember(project.cache, plan)
    logging = config["applications"][0]["logging_config"]
    return application_on(args, OneNode(service.own_node_id()) if is_local else matching, logging)


def _refuse_unsupported(project: ProjectResults) -> None:
    """Raise `InvalidInput` for what an application builder cannot do."""
    where, scaling = project.folder / FILE, project.file.service.scaling
    if scaling is not None and scaling.policy != "ongoing":
        rule = "needs an application-level autoscaling policy, which Ray Serve does not accept from a builder"
        remedy = "write `policy: ongoing`, or deploy with coe up, or with the serve.yaml of coe plan --write"
        raise InvalidInput(Problem(f"{where}: service.scaling.policy", rule, scaling.policy, remedy))
    if project.file.name is None and project.name.startswith("_ray_pkg_"):
        rule = (
            "is required when `working_dir` supplies the project, because that folder's name changes with each upload"
        )
        raise InvalidInput(Problem(f"{FILE}: name", rule, remedy="add `name: shop`"))


def _refuse_open_host(project: ProjectResults, wanted: str) -> None:
    """Raise `InvalidInput` where Ray Serve listens for other machines without a token, or cannot reach the routers."""
    host = applications.serve_details()["http_options"]["host"]
    if host not in LOOPBACKS:
        reach = f"Ray Serve listens on {host} (`http_options: {{host: 127.0.0.1}}` restricts it to the head node)"
        check_guarded(project.file.service.access, "serve.yaml: http_options.host", reach)
    elif wanted not in LOOPBACKS:
        rule, remedy = f"must be {wanted}, as {FILE} requires", "change it, and run `serve shutdown` before you deploy"
        raise InvalidInput(Problem("serve.yaml: http_options.host", rule, host, remedy))
