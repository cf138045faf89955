"""A draft, in which a project tries other data without touching its own results and students.

The draft is committed by one rename: that of the `coe.yaml` that names its data. `settle_draft` then moves its files
into place, or deletes them if it was not committed. After a kill, the next command does the same.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path

from coe.io.storage.permissions import private_folder
from coe.io.storage.versioned import read_fields, write_fields
from coe.project.cache import Fingerprints, ProjectCache
from coe.project.rounds import Rounds, merge_rounds
from coe.project.store_entries import DRAFT, ENTRIES, entry_of, is_per_service
from coe.types.pool import DRAFT_STUDENTS, GATES, STUDENTS

_INTENT = f"{DRAFT}/draft.json"
_DRAFTED = tuple(path.rstrip("/") for entry in ENTRIES if entry.is_drafted for path in entry.paths)


class DraftCache(ProjectCache):
    """A view of `.coe` with its own copy of everything that follows from the data.

    Args:
        project: The project folder.
        shared: Results that are written to the project itself, because they are paid for and suit any data.
    """

    def __init__(self, project: Path, shared: Collection[str] = ()) -> None:
        super().__init__(project)
        self._original = ProjectCache(project)
        self._shared = shared

    def path(self, name: str) -> Path:
        """Return the path of the draft's copy of a file, or that of the original if it needs none."""
        is_copy = entry_of(name).is_drafted and name not in self._shared
        if is_per_service(name) and self.service is not None and self.service.subfolder:
            is_copy = False  # the command that settles a draft may mean another service
        return super().path(f"{DRAFT}/{name}" if is_copy else name)

    def store(self, name: str, inputs: Fingerprints, write: Callable[[Path], object]) -> None:
        """Write a file and record its inputs."""
        super().store(name, inputs, write)
        if name in self._shared:
            self._original.store(name, inputs, write=lambda _: None)

    def begin(self, data_file: str, released_until_s: float) -> None:
        """Copy the project's results. The caller holds the project's lock.

        Args:
            data_file: The value of `data.file` that commits the draft.
            released_until_s: The value that `Rounds.released_until_s` then reaches.
        """
        private_folder(self.path(DRAFT))
        gates = [path.name for path in (self.folder.parent / GATES).glob("*")]
        write_fields(self.path(_INTENT), {"data_file": data_file, "released_until_s": released_until_s, "gates": gates})

        for name in (name for name in _DRAFTED if self.path(name).is_relative_to(self.path(DRAFT))):
            source = self._original.path(name)
            if source.is_dir():
                shutil.copytree(source, self.path(name))
            elif source.exists():
                shutil.copy2(source, self.path(name))

    def keep(self, name: str) -> None:
        """Give the project the draft's version of a file, whether or not the draft will be committed."""
        if self.path(name).exists():
            self.path(name).replace(self._original.path(name))


def settle_draft(cache: ProjectCache, data_file: str | None) -> None:
    """Move a committed draft into place, and delete any other. An interrupted call can be repeated.

    Args:
        cache: The project's `.coe`, whose lock the caller holds.
        data_file: The current value of `data.file` in `coe.yaml`.
    """
    project = cache.folder.parent
    if not cache.path(DRAFT).exists():
        return

    try:
        intent = read_fields(cache.path(_INTENT))
        is_committed = intent["data_file"] == data_file
    except FileNotFoundError, ValueError, KeyError:  # it was being created or deleted
        pass
    else:
        if is_committed:
            _promote(cache, Rounds(released_until_s=intent["released_until_s"]))
        else:
            _delete_other_gates(project, intent["gates"])
        cache.path(_INTENT).unlink()

    shutil.rmtree(project / DRAFT_STUDENTS, ignore_errors=True)
    with suppress(OSError):  # it has students
        (project / STUDENTS).rmdir()
    shutil.rmtree(cache.path(DRAFT))


def _promote(cache: ProjectCache, release: Rounds) -> None:
    project = cache.folder.parent
    for student in sorted((project / DRAFT_STUDENTS).glob("[!.]*")):
        _move(student, project / STUDENTS / student.name)

    for name in _DRAFTED:
        if (source := cache.path(f"{DRAFT}/{name}")).exists():
            _move(source, cache.path(name))

    merge_rounds(cache, release)


def _move(source: Path, target: Path) -> None:
    if target.is_symlink():
        target.unlink()
    elif target.is_dir():
        shutil.rmtree(target)
    source.replace(target)


def _delete_other_gates(project: Path, kept: Collection[str]) -> None:
    """Delete a draft's learned gates. They are named by content, so they lie among those of the project."""
    for path in (project / GATES).glob("*.safetensors"):
        if path.name not in kept:
            path.unlink()
