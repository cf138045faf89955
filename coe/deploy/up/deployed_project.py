"""A folder of cluster files as a project for `coe report`.

A report needs no models or data: the plans are stored with the ledger, and the settings in `report.yaml`.
"""

from __future__ import annotations

from coe.deploy.services.project import ClassifierProject
from coe.io.storage import files
from coe.project.file import ProjectFile
from coe.project.folder import ProjectFolder
from coe.types.billing import REPORT_SETTINGS


class DeployedProject(ClassifierProject):
    """A project that can only report its costs."""

    def _read_file(self) -> ProjectFile:
        return files.read_plain(self.folder / REPORT_SETTINGS, ProjectFile)


def report_settings(project: ProjectFolder) -> str:
    """Return the part of `coe.yaml` that reports depend on. The models' entries are left out, since they name keys."""
    service = project.file.service.model_dump(mode="json", include={"billing", "ledger"}, exclude_defaults=True)
    models = dict.fromkeys(project.file.models, "deployed")
    return files.to_yaml({"name": project.name, "models": models, "service": service})
