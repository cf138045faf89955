"""The view of a project that packaging needs. A project's folder provides it, and so does a restored release."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from coe.project.cache import ProjectCache
from coe.project.file import ProjectFile
from coe.project.folder import Progress

if TYPE_CHECKING:
    from coe.project.project_data import ProjectData


class ModelFiles(Protocol):
    """A folder of models, with the settings and the data that decide which of its files are uploaded."""

    @property
    def folder(self) -> Path:
        """The folder."""

    @property
    def file(self) -> ProjectFile:
        """The settings of `coe.yaml`."""

    @property
    def cache(self) -> ProjectCache:
        """The `.coe` folder, in which packages are staged."""

    @property
    def data_files(self) -> list[Path]:
        """The places in the folder that `data` names."""

    @property
    def progress(self) -> Progress:
        """The callback that shows warnings."""

    def list_data(self) -> ProjectData:
        """Return the files that count as data."""
