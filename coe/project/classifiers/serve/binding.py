"""Builds a project's cascade as a part of the user's own Ray Serve application, for `Project.bind`."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

from coe.cluster.deployment_names import SEPARATOR
from coe.cluster.nodes import AnyNode
from coe.deploy.bound_updates import bound_application
from coe.deploy.connection import connected, is_autoscaled
from coe.deploy.deployment_access import warn_of_absent_applications
from coe.deploy.user_application import Application, config_placeholder, is_own_ray, target_address
from coe.errors import Unavailable
from coe.members.devices import local_hardware
from coe.project.classifiers.planned_project import deployable
from coe.project.classifiers.serve.application import blueprint_for, check_builder_support
from coe.project.classifiers.serve.target_nodes import Target, choose_target
from coe.project.classifiers.serve.this_machine import plan_for_new_nodes
from coe.project.deployed_files import record_files
from coe.project.on_cluster import remember
from coe.project.running import Where

if TYPE_CHECKING:
    from coe.project.classifiers.project import ClassifierProject


def bind(project: ClassifierProject, *, local: bool | None, wait_for_nodes: bool, prefix_names: bool) -> Application:
    """Build the cascade for the cluster that `serve.run` will use. See `Project.bind` for the arguments."""
    check_builder_support(project)
    project = deployable(project)
    project.certified_plan()  # so that `serve build` fails if the project cannot be deployed

    prefix = project.name + SEPARATOR if prefix_names else ""
    if (placeholder := config_placeholder(prefix)) is not None:
        return placeholder

    address = target_address()
    if address is None and local is False:
        raise Unavailable("no Ray cluster is running here; call ray.init(address=...) before bind, or set RAY_ADDRESS")
    if address is None:
        return _bind_to(project, _target_before_ray_starts(project), prefix)

    is_local = is_own_ray() if local is None else local
    needs_nodes = not (wait_for_nodes or is_autoscaled())
    with connected(address):
        target = choose_target(project, is_local=is_local, needs_nodes=needs_nodes, notify=_notify)
        warn_of_absent_applications(target.plan, _notify)
        return _bind_to(project, target, prefix)


def _target_before_ray_starts(project: ClassifierProject) -> Target:
    """Return the single node that `serve.run` is about to start."""
    if len(local_hardware.hardware().gpus) > 1:
        raise Unavailable("this machine has several GPU types, which need one Ray node each; start them before bind")

    plan = plan_for_new_nodes(project, _notify).model_copy(update={"standbys": ()})
    return Target(plan, AnyNode(), is_local=True)


def _bind_to(project: ClassifierProject, target: Target, prefix: str) -> Application:
    code_place: Where = "local" if target.is_local else "cluster"
    blueprint = blueprint_for(project, target, code_place, _notify, has_http=False)
    remember(project.cache, target.plan)
    record_files(project, target.plan)
    return bound_application(blueprint, prefix, _notify)


def _notify(text: str) -> None:
    print(text, file=sys.stderr, flush=True)
