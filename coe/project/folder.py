"""A folder with a `coe.yaml`: what that file says, and the place for what is made from it."""

from __future__ import annotations

from pathlib import Path

from coe.project.cache import ProjectCache
from coe.project.file import ProjectFile, read_project
from coe.types.servers import is_served


class ProjectFolder:
    """All that a gateway needs of a project."""

    def __init__(self, folder: str | Path = ".") -> None:
        """Raises `InvalidInput` for a folder without a valid `coe.yaml`."""
        self.folder = Path(folder)
        self.file: ProjectFile = read_project(self.folder)
        self.cache = ProjectCache(self.folder)

    @property
    def has_servers(self) -> bool:
        """True where `coe` starts the server of one of the project's language models."""
        return any(map(is_served, self.file.models.values()))
