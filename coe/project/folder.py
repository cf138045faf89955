"""What every kind of project has: a folder, its `coe.yaml`, a cache, and callbacks to the user."""

from __future__ import annotations

import logging
import re
import unicodedata
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING

from coe.members.loaded_files import keeping_loaded_files
from coe.project.cache import ProjectCache, digest
from coe.project.cluster_choice import recall_service
from coe.project.file import FILE, ProjectFile, read_project
from coe.project.lock import LockState, hold_lock
from coe.project.progress import Activity, Announcement
from coe.project.reading import Reader
from coe.project.upkeep import tidy, tidy_unless_busy
from coe.types.base import NAME
from coe.types.pool import STUDENTS

if TYPE_CHECKING:
    from coe.project.project_data import ProjectData

log = logging.getLogger("coe")


Progress = Callable[[str, int, int], None]
"""A callback for long steps, which gets the step's name, the work done and the total work.

A name that ends with a period is a message for the user, such as an early result."""

Confirm = Callable[[str], bool]
"""A callback that gets the estimated cost of a step, and returns True to approve it."""


class Question(str):
    """The cost of a step other than paid requests, for a `Confirm`. A terminal asks `prompt` after it."""

    prompt: str

    def __new__(cls, cost: str, prompt: str) -> Question:
        question = super().__new__(cls, cost)
        question.prompt = prompt
        return question


Notify = Callable[[str], None]
"""A callback that shows a message to the user immediately."""


class ProjectFolder:
    """A folder with a `coe.yaml`.

    Args:
        folder: The project folder.
        progress: Called during long steps.
        go_on: Called before paid requests are sent to hosted models. Without it, none are sent.

    Raises:
        InvalidInput: The folder has no valid `coe.yaml`.
    """

    students_folder = STUDENTS

    def __init__(
        self, folder: str | Path = ".", progress: Progress | None = None, go_on: Confirm | None = None
    ) -> None:
        self.folder = Path(folder)
        tidy_unless_busy(self.folder)

        self.file: ProjectFile = self._read_file()
        self.cache = ProjectCache(self.folder)
        self.name = self.file.name or default_name(self.folder.resolve().name)
        self.progress: Progress = progress or ignore_progress
        self.go_on = go_on
        recall_service(self)

    def _read_file(self) -> ProjectFile:
        return read_project(self.folder)

    def _reread_file(self) -> None:
        """Read `coe.yaml` again, and forget what was computed from it."""
        self.file = self._read_file()
        self._forget_results()

    def _forget_results(self) -> None:
        self.cache.forget_loaded()
        for name in list(vars(self)):
            if isinstance(getattr(type(self), name, None), cached_property):
                delattr(self, name)

    def __repr__(self) -> str:
        return f"<coe project '{self.name}' in {self.folder.resolve()}: {', '.join(self.file.models)}>"

    @property
    def data_files(self) -> list[Path]:
        """The files that `data` names. Serving does not need them."""
        data = self.file.data
        if data is None:
            return []
        return [self.folder / name for name in (data.file, *data.trained_on)]

    def list_data(self) -> ProjectData:
        """Return the files that count as data, which decide what may be deployed."""
        from coe.project.project_data import ProjectData  # imports the table readers

        return ProjectData(self.folder, tuple(self.data_files))


def service_name(project: ProjectFolder) -> str:
    """Return the name under which the project is served. A renamed folder's service keeps its first one."""
    service = project.cache.service
    return project.file.name or (project.name if service is None else service.project)


@contextmanager
def locked(project: ProjectFolder, purpose: str) -> Iterator[None]:
    """Hold the project's lock, and tidy `.coe`. Other processes wait, and show `purpose`, such as ``coe check``.

    If the command that this one waited for has changed `coe.yaml`, the project follows it.
    """
    with suppress(OSError):  # a read-only folder
        project.cache.make_folder()

    version = file_version(project.folder / FILE)
    notify = log.warning if project.progress is ignore_progress else partial(announce, project)
    with hold_lock(project.cache.folder, purpose, notify) as state:
        if state is LockState.ACQUIRED:
            tidy(project.folder)
            if file_version(project.folder / FILE) != version:
                project._reread_file()
        yield


def run_as_reader[T](project: ProjectFolder, purpose: str, command: Callable[[], T]) -> T:
    """Return the result of a command that enters `locked` only if it has to write; see `coe.project.reading`."""
    tidy_unless_busy(project.folder)
    version = file_version(project.folder / FILE)
    records = project.cache.record_states()

    def is_edited() -> bool:
        return file_version(project.folder / FILE) != version

    reader = Reader(
        project.cache.folder,
        hold_lock=partial(locked, project, purpose),
        is_outdated=lambda: is_edited() or project.cache.record_states() != records,
        forget=lambda: project._reread_file() if is_edited() else project._forget_results(),
    )
    with keeping_loaded_files():
        return reader.run(command)


def file_version(path: Path) -> tuple[int, bytes] | None:
    """Return a file's time and content, or None if it cannot be read. The time alone can miss a quick edit."""
    with suppress(OSError):
        return path.stat().st_mtime_ns, path.read_bytes()
    return None


def location(project: ProjectFolder, key: str = "") -> str:
    """Return the place of a key of `coe.yaml`, or of the whole file, as error messages name it."""
    path = str(project.folder / FILE)
    return f"{path}: {key}" if key else path


def announce(project: ProjectFolder, sentence: str) -> None:
    """Show a sentence to the user during a long step. It must end with a period, for users' own callbacks."""
    project.progress(Announcement(sentence), 1, 1)


@contextmanager
def showing(project: ProjectFolder, activity: str) -> Iterator[None]:
    """Report the start and the end of a step of unknown length."""
    project.progress(Activity(activity), 0, 1)
    try:
        yield
    finally:
        project.progress(Activity(activity), 1, 1)


def default_name(folder_name: str) -> str:
    """Derive a project's name from its folder's: ``Kündigung März`` becomes ``Kundigung-Marz``."""
    name = "-".join(folder_name.split())
    if re.fullmatch(NAME, name) and len(name) <= 100:
        return name

    decomposed = unicodedata.normalize("NFKD", name.replace("ß", "ss"))
    unaccented = "".join(char for char in decomposed if not unicodedata.combining(char))
    ascii_name = "-".join(re.findall(r"[A-Za-z0-9]+", unaccented))[:80]
    has_all_letters = ascii_name.replace("-", "") == "".join(filter(str.isalnum, unaccented))
    if ascii_name and has_all_letters:
        return ascii_name

    # Letters were lost, so a hash keeps the names of different folders apart.
    return f"{ascii_name or 'project'}-{digest(unaccented)[:6]}"


def ignore_progress(step: str, done: int, total: int) -> None:
    """Do nothing, for a caller that shows no progress."""
