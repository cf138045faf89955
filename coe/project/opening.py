"""The one place that decides which kind of project a folder holds."""

from __future__ import annotations

from coe.project.classifiers.kind import Classifiers
from coe.project.folder import ProjectFolder
from coe.project.gateway.kind import Gateway
from coe.project.kind import ProjectKind
from coe.project.servers.kind import SelfHosted
from coe.types.servers import is_served


def kind_of(project: ProjectFolder) -> ProjectKind:
    """The implementation of the commands for this project."""
    if not project.file.routes:
        return Classifiers(project)
    return SelfHosted(project) if any(map(is_served, project.file.models.values())) else Gateway(project)
