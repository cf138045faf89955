"""The one place that decides which kind of project a folder holds."""

from __future__ import annotations

from coe.deploy.commands import Classifiers
from coe.gateway.hosting.kind import SelfHosted
from coe.gateway.project.kind import Gateway
from coe.project.folder import ProjectFolder
from coe.project.kind import ProjectKind
from coe.types.servers import is_served


def kind_of(project: ProjectFolder) -> ProjectKind:
    """Return the implementation of the commands for this project."""
    if not project.file.routes:
        return Classifiers(project)
    if has_self_hosted_models(project):
        return SelfHosted(project)
    return Gateway(project)


def has_self_hosted_models(project: ProjectFolder) -> bool:
    """Return whether `coe` starts a server for any of the project's LLMs."""
    return any(is_served(entry) for entry in project.file.models.values())
