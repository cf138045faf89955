"""The project around a cluster folder, which may have learned of a refutation or a pin since it wrote the folder."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from coe.errors import InvalidInput
from coe.project.approval import ProjectPlan, approve
from coe.project.file import FILE
from coe.project.fleet_file import is_fleet, read_fleet
from coe.project.folder import ProjectFolder, service_name
from coe.project.history import read_history
from coe.serving.cluster.served_plans import plan_in
from coe.types import Plan


def approve_in_project(plan: Plan, written_folder: str | None, application: str) -> None:
    """Call `approve` for a saved plan, if its folder is inside its project or its fleet.

    The head node has the cluster's pin. A plan that the application serves is exempt, because Ray builds it again
    after a restart.
    """
    project = None if written_folder is None else _project_around(Path(written_folder).expanduser(), plan.name)
    if project is not None and plan_in(application, plan.name) != plan:
        approve(ProjectPlan(project, plan), "service", read_history(project.cache, is_local=True))


def _project_around(folder: Path, name: str) -> ProjectFolder | None:
    for parent in folder.resolve().parents:
        with suppress(InvalidInput, OSError):  # the folder is complete without a readable project
            candidates = [parent / each for each in read_fleet(parent).projects] if is_fleet(parent) else [parent]
            for candidate in candidates:
                if (candidate / FILE).is_file() and service_name(project := ProjectFolder(candidate)) == name:
                    return project
    return None
