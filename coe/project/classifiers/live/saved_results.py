"""A copy of a project's students and cached results, which outlasts the trial of other data."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

from coe.project.classifiers.deployment_record import RECORD_FILE
from coe.project.classifiers.stages.error_budget import LOOKS_FILE, SAMPLES_FILE
from coe.project.folder import ProjectFolder
from coe.project.layout import MANIFEST
from coe.project.project_data import EXPORTS
from coe.storage.permissions import private_folder
from coe.types.pool import STUDENTS

_FOLDER = f"{EXPORTS}/saved-results"
"""It is among the exports, so the next one deletes what a killed command has left."""


class SavedResults:
    """Copies the files behind the current plan. Computing them again could give other timings, and need a new test."""

    def __init__(self, project: ProjectFolder) -> None:
        self._folder = private_folder(project.cache.path(_FOLDER))
        self._copies = {path: self._folder / str(number) for number, path in enumerate(_result_paths(project))}

        for path, copy in self._copies.items():
            if path.is_dir():
                shutil.copytree(path, copy, symlinks=True)
            elif path.exists():
                shutil.copy2(path, copy)

    def restore(self) -> None:
        """Put the files back as they were."""
        for path, copy in self._copies.items():
            if path.is_dir():
                shutil.rmtree(path)
            if copy.exists():
                shutil.move(copy, path)
            else:
                path.unlink(missing_ok=True)
        self.discard()

    def discard(self) -> None:
        """Delete the copies."""
        shutil.rmtree(self._folder, ignore_errors=True)


def _result_paths(project: ProjectFolder) -> Iterator[Path]:
    cache = project.cache
    cached = cache.read_json(MANIFEST) if cache.path(MANIFEST).exists() else ()

    yield (project.folder / STUDENTS).resolve()
    for name in (*cached, LOOKS_FILE, SAMPLES_FILE, RECORD_FILE, MANIFEST):
        if cache.path(name).resolve().is_relative_to(cache.folder.resolve()):
            yield cache.path(name)
