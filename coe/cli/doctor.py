"""The command `coe doctor`."""

from __future__ import annotations

import os
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

if TYPE_CHECKING:
    from coe.project.folder import ProjectFolder
    from coe.types import Offer, Plan


def doctor(
    address: Annotated[
        str | None,
        typer.Option("--address", help="Ray cluster address; defaults to the project's cluster or RAY_ADDRESS."),
    ] = None,
) -> None:
    """Diagnose this machine or a Ray cluster, and list what is missing.

    In a project folder, check the running service and its cluster.

    \b
    Example:
      coe doctor
      coe doctor --address 127.0.0.1:6379
    """
    from coe.deploy.doctor import examine
    from coe.deploy.services.shutdown import served_as
    from coe.opening import kind_of
    from coe.project.file import FILE
    from coe.project.folder import ProjectFolder
    from coe.project.running import running
    from coe.serving.cluster import local_cluster

    project = ProjectFolder(".") if address is None and Path(FILE).exists() else None
    service = None if project is None else running(project)
    address = address or (_deployed_address(project) if service is None else service.address)
    plan_file = None if project is None else project.cache.path("plan.yaml")
    plan, machines = _planned_nodes() if address and Path(FILE).exists() else (None, [])
    diagnose = partial(examine, address, plan_file=plan_file, plan=plan, machines=machines)
    if project is None or service is None:
        print(diagnose().text)
        _print_if_outdated(project)
        return
    cluster = local_cluster.current()
    logs = f"the logs in {cluster.temp_dir}/*/session_latest/logs/serve" if cluster else "Ray's logs"
    name = partial(served_as, project, service)
    print(diagnose(url=service.url, logs=logs, served_as=name).text)
    _print_if_outdated(project)
    if status := kind_of(project).status(service):
        print(status)


def _deployed_address(project: ProjectFolder | None) -> str | None:
    """Return `RAY_ADDRESS`, or else the cluster of the project's latest deployment if it is still there."""
    from coe.serving.cluster.reachability import is_reachable

    service = None if project is None else project.cache.service
    is_deployed = service is not None and is_reachable(service.cluster)
    return os.environ.get("RAY_ADDRESS") or (service.cluster if service and is_deployed else None)


def _planned_nodes() -> tuple[Plan | None, list[Offer]]:
    """Return the plan that was deployed or else checked last, and the instance types that the project names."""
    from coe.deploy.services.deployment_record import RECORD_FILE, DeploymentRecord
    from coe.errors import InvalidInput
    from coe.io.storage import files
    from coe.project.folder import ProjectFolder
    from coe.project.offers import named_offers
    from coe.project.served_plan import last_served

    served = None
    try:
        project = ProjectFolder(".")
        served = last_served(project.cache)
        record = files.read(project.cache.path(RECORD_FILE), DeploymentRecord)
        return served or record.plan, named_offers(project.file, record.prices)
    except InvalidInput, OSError:
        return served, []


def _print_if_outdated(project: ProjectFolder | None) -> None:
    """Print a notice if the project is being served, and its files have changed since."""
    from coe.deploy.services.deployed_files import outdated_notice
    from coe.deploy.services.on_cluster import collect
    from coe.errors import Unavailable
    from coe.project.served_plan import last_served

    plan = None if project is None else last_served(project.cache)
    if project is None or plan is None or not outdated_notice(project, plan):
        return

    with suppress(Unavailable):  # the diagnosis has already reported an unreachable cluster
        if notice := collect(project).outdated:
            print(f"problem   {notice}")
