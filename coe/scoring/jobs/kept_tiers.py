"""The first tiers that jobs keep for later jobs, with their students' files, in `.coe/jobs/tiers`."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

from filelock import BaseFileLock, FileLock
from pydantic import ValidationError

from coe.io.storage.atomic import write_text
from coe.io.storage.permissions import private_folder
from coe.project.folder import ProjectFolder
from coe.project.job_records import JOBS
from coe.types.jobs import KeptTier
from coe.types.pool import STUDENT

RECORD = "tier.json"
_FOLDER_PLACEHOLDER = "{students}"


class TierShelf:
    """The kept tier of one set of models.

    A job works on its own copy of the students, so a concurrent job may replace the kept ones at any time.

    Args:
        project: The project.
        key: The fingerprint of the models.
        students_folder: The folder of the job's students, relative to the project.
    """

    def __init__(self, project: ProjectFolder, key: str, students_folder: str) -> None:
        self._folder = project.cache.path(f"{JOBS}/tiers/{key}")
        self._job_folder = project.folder / students_folder
        self._job_prefix = json.dumps(students_folder)[1:-1]

    def check_out(self) -> KeptTier | None:
        """Copy the kept students into the job's folder, and return their tier. None if there is no usable one."""
        if not self._folder.exists():
            return None

        with self._lock():
            try:
                text = (self._folder / RECORD).read_text(encoding="utf-8")
                kept = KeptTier.model_validate_json(text.replace(_FOLDER_PLACEHOLDER, self._job_prefix))
                _copy_students(kept, self._folder, self._job_folder)
            except (FileNotFoundError, UnicodeError, ValidationError):
                return None
        return kept

    def save(self, kept: KeptTier) -> None:
        """Replace the kept tier with the job's. The record is written last, so a killed job leaves none."""
        with self._lock():
            self._delete()
            _copy_students(kept, self._job_folder, private_folder(self._folder))
            write_text(self._folder / RECORD, kept.model_dump_json().replace(self._job_prefix, _FOLDER_PLACEHOLDER))

    def discard(self) -> None:
        """Delete the kept tier, so that the next job chooses a new one."""
        with self._lock():
            self._delete()

    def _delete(self) -> None:
        (self._folder / RECORD).unlink(missing_ok=True)
        shutil.rmtree(self._folder, ignore_errors=True)

    def _lock(self) -> BaseFileLock:
        return FileLock(private_folder(self._folder.parent) / "lock")


def _copy_students(kept: KeptTier, source: Path, destination: Path) -> None:
    for student in kept.students:
        recipe = student.name.removeprefix(STUDENT)
        shutil.copytree(source / recipe, destination / recipe, dirs_exist_ok=True)
