"""A folder with a `coe.yaml`: what that file says, and the place for what is made from it."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from coe.project.cache import ProjectCache
from coe.project.file import ProjectFile, read_project

Progress = Callable[[str, int, int], None]
"""A function called during long steps: with their name, the work done, and the work in all.

A name that ends with a full stop is a finding on the way, for the user to read."""

GoOn = Callable[[str], bool]
"""A function that is shown the cost of a step, and returns True to go on."""

Tell = Callable[[str], None]
"""A function that shows a message to the user at once."""


class ProjectFolder:
    """What every kind of project has: its folder, its `coe.yaml`, its name and its cache."""

    def __init__(self, folder: str | Path = ".", progress: Progress | None = None, go_on: GoOn | None = None) -> None:
        """Raises `InvalidInput` for a folder without a valid `coe.yaml`.

        go_on: asked before hosted models get requests that cost money; without it no such requests are sent.
        """
        self.folder = Path(folder)
        self.file: ProjectFile = read_project(self.folder)
        self.cache = ProjectCache(self.folder)
        self.name = self.file.name or "-".join(self.folder.resolve().name.split())
        self.progress: Progress = progress or _no_progress
        self.go_on = go_on

    def __repr__(self) -> str:
        return f"<coe project '{self.name}' in {self.folder.resolve()}: {', '.join(self.file.models)}>"

    @property
    def data_files(self) -> list[Path]:
        """The files of `data`, which models do not need in service."""
        data = self.file.data
        return [] if data is None else [self.folder / name for name in (data.file, *data.trained_on)]


def _no_progress(step: str, done: int, total: int) -> None:
    """The default for `progress`: do nothing."""
