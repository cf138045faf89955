"""Builds a project's cascade as a part of the user's own Ray Serve application, for `Project.bind`.

Binding only fits and packages the plan. The other steps follow if Ray Serve deploys the application.

A second cascade needs `prefix_names`, because Ray Serve numbers equal names by their order, and an update could point a
router at another cascade's model. Binding cannot choose the prefix, since it does not know its application.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial

from coe.deploy.bound_updates import bound_application
from coe.deploy.services.deployable import Deployable, deployable
from coe.deploy.services.identity import Intent
from coe.deploy.services.project import ClassifierProject
from coe.deploy.services.resolution import resolve_service
from coe.deploy.services.service_record import SharedRecord, locked_record
from coe.deploy.up.deployment import Deployment, PackagedPlan, fit, locked_service, package
from coe.deploy.up.entrance import Entrance, builder_entrance
from coe.deploy.up.replanned import plan_to_deploy
from coe.deploy.up.target_nodes import Target
from coe.deploy.up.this_machine import plan_for_new_nodes
from coe.deploy.up.verification import storing_refuted_log
from coe.deploy.user_application import (
    Application,
    config_placeholder,
    is_own_ray,
    is_replica,
    target_address,
    target_application,
)
from coe.errors import Unavailable
from coe.members.devices import local_hardware
from coe.project.approval import Approved, approve
from coe.project.folder import locked
from coe.project.history import read_history
from coe.project.services import naming_application
from coe.serving.cluster.connection import connected, is_autoscaled
from coe.serving.cluster.deployment_names import SEPARATOR
from coe.serving.cluster.nodes import AnyNode
from coe.serving.cluster.private_api import application_being_built


def bind(project: ClassifierProject, *, local: bool | None, wait_for_nodes: bool, prefix_names: bool) -> Application:
    """Build the cascade for the cluster that `serve.run` will use. See `Project.bind` for the arguments."""
    with naming_application(target_application()):
        return _bind(project, local=local, wait_for_nodes=wait_for_nodes, prefix_names=prefix_names)


def _bind(project: ClassifierProject, *, local: bool | None, wait_for_nodes: bool, prefix_names: bool) -> Application:
    address = target_address()
    entrance = builder_entrance(
        project,
        is_local=address is None or (is_own_ray() if local is None else local),
        needs_nodes=not (wait_for_nodes or is_autoscaled()),
        is_config=application_being_built() is not None,
    )
    prefix = project.name + SEPARATOR if prefix_names else ""

    # The user's replicas import the application, but deploy nothing.
    assert entrance.intent is not None
    intent = replace(entrance.intent, is_temporary=entrance.intent.is_temporary or address is None or is_replica())
    entrance = replace(entrance, intent=intent, needs_applications=False, reads_local_files=True, has_http=False)

    with locked(project, "Project.bind"):
        if (placeholder := config_placeholder(prefix)) is not None:
            deployable(project)  # so that `serve build` fails if the project cannot be deployed
            return placeholder

        if address is not None:
            with connected(address):
                packaged, application = _package_for_cluster(project, entrance, intent)
                prefix = prefix and packaged.target.plan.name + SEPARATOR  # the folder may have been renamed
                blueprint = (
                    packaged.blueprint if is_replica() else packaged.blueprint.as_bound_update(application, prefix)
                )
        elif local is False:
            remedy = "call ray.init(address=...) before bind, or set RAY_ADDRESS"
            raise Unavailable(f"no Ray cluster is running here; {remedy}")
        else:
            packaged = _package_before_ray_starts(project, entrance)
            blueprint = packaged.blueprint.as_bound_update("", prefix)

    return bound_application(blueprint, prefix, _notify, _BoundDeployment(packaged))


def _package_for_cluster(project: ClassifierProject, entrance: Entrance, intent: Intent) -> tuple[PackagedPlan, str]:
    """Return the packaged plan, and the name of the application that it is expected to update."""
    resolve = partial(resolve_service, project, intent)
    with ExitStack() as stack:
        if entrance.is_local or is_replica():
            record = SharedRecord(project, identity=resolve())
        else:
            record = stack.enter_context(locked_record(project, "Project.bind", _notify, resolve, waits=False))

        assert record.identity is not None
        source = plan_to_deploy(project, entrance, record, _notify)
        approved = _approve(source, entrance)

        packaged = package(approved, fit(source, entrance, _notify), entrance, record.identity, _notify)
        return packaged, record.identity.service.application


def _package_before_ray_starts(project: ClassifierProject, entrance: Entrance) -> PackagedPlan:
    """Package the plan for the single node that `serve.run` is about to start."""
    project.cache.service = None
    source = deployable(project)
    approved = _approve(source, entrance)
    if len(local_hardware.hardware().gpus) > 1:
        raise Unavailable("this machine has several GPU types, which need one Ray node each; start them before bind")

    plan = plan_for_new_nodes(source, _notify).model_copy(update={"standbys": ()})
    return package(approved, Target(plan, AnyNode(), is_local=True), entrance, None, _notify)


def _approve(source: Deployable, entrance: Entrance) -> Approved[Deployable]:
    """The user's replicas bind the project's own plan again, so a pinned release cannot take its place."""
    if is_replica():
        return approve(source, "replica")
    return approve(source, "service", read_history(source.cache, is_local=entrance.is_local))


@dataclass(frozen=True)
class _BoundDeployment:
    """The `DeploymentSteps` of a bound cascade.

    No lock is held while Ray Serve starts the user's replicas, because they bind the project again.
    """

    packaged: PackagedPlan

    @contextmanager
    def submitting(self, application: str) -> Iterator[None]:
        with self._locked(application, announces=True) as record, storing_refuted_log(self.packaged.source):
            deployment = Deployment(self.packaged, record, _notify)
            deployment.begin()
            yield
            deployment.hand_over()

    def confirm(self, application: str) -> None:
        with self._locked(application, announces=False):  # records the release
            self.packaged.verify(application, _notify)

    @contextmanager
    def _locked(self, application: str, *, announces: bool) -> Iterator[SharedRecord]:
        entrance = self.packaged.entrance
        assert entrance.intent is not None
        entrance = replace(entrance, intent=replace(entrance.intent, action="deploy"))

        with (
            naming_application(application),
            locked_service(self.packaged.source.project, entrance, _notify, announces=announces) as record,
        ):
            yield record


def _notify(text: str) -> None:
    print(text, file=sys.stderr, flush=True)
