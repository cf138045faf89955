"""The `timings` key of `coe.yaml`, which either states latencies or names a file of imported profiles."""

from __future__ import annotations

from coe.io.storage import files
from coe.project.file import ProjectFile
from coe.project.folder import ProjectFolder
from coe.types import Profile, Profiles
from coe.types.servers import is_served


def stated_timings(file: ProjectFile) -> dict[tuple[str, str], dict[int, float]]:
    """Return the seconds per batch size that `coe.yaml` states, by model and accelerator."""
    if isinstance(file.timings, str):
        return {}
    return {
        (model, accelerator): seconds
        for model, by_accelerator in file.timings.items()
        for accelerator, seconds in by_accelerator.items()
    }


def imported_profiles(project: ProjectFolder) -> tuple[Profile, ...]:
    """Return the profiles in the file that `timings` names, if it names one."""
    if not isinstance(project.file.timings, str) or names_server_speeds(project):
        return ()
    return files.read(project.folder / project.file.timings, Profiles).profiles


def names_server_speeds(project: ProjectFolder) -> bool:
    """Return whether `timings` names a file of `coe import speeds`, in a project that has a server to apply it to."""
    file = project.file
    if not isinstance(file.timings, str) or not any(map(is_served, file.models.values())):
        return False
    return files.yaml_mapping(project.folder / file.timings).get("kind") == "server_speeds"


def timing_keys(project: ProjectFolder) -> set[tuple[str, str]]:
    """Return the model and the accelerator of every entry in `timings`, as they are spelled there."""
    imported = {(profile.member, profile.accelerator) for profile in imported_profiles(project)}
    return {*stated_timings(project.file), *imported}
