"""The part of the service's record that checks contribute: measurements, and the plans of live samples.

After `coe sample --recertify`, `coe.yaml` names rows that only one clone has. The others get its plan from here.
"""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from coe.deploy.services.deployable import has_live_data, missing_data
from coe.deploy.services.deployment_record import RECORD_FILE, DeploymentRecord, has_current_settings
from coe.errors import CoeError, InvalidInput, Problem
from coe.io.storage import files
from coe.io.storage.permissions import private_folder
from coe.io.storage.versioned import read_fields, write_fields
from coe.project.cache import ProjectCache, file_digest
from coe.project.folder import ProjectFolder
from coe.project.history import MAX_RELEASES, RELEASES, InnerPath, Sha256
from coe.project.stages.observations import store_observations, stored_observations
from coe.types import FrozenModel
from coe.types.observations import Observations
from coe.types.pool import STUDENTS

SHARED_RESULTS = f"{RELEASES}/shared.json"


class LivePlan(FrozenModel):
    """A plan that was certified on a sample of live queries.

    Attributes:
        checked_s: The time at which it was first shared.
        record: The plan, with the digests of its `coe.yaml`.
        students: The SHA-256 of its students' files, by their paths within the students' folder.
    """

    checked_s: float
    record: DeploymentRecord
    students: dict[InnerPath, Sha256]


class SharedResults(FrozenModel):
    """The latest results of any clone.

    Attributes:
        observations: The service's measurements.
        observed_s: The time of their last change.
        live_plans: The latest plan for each recent version of `coe.yaml`, oldest first.
    """

    observations: Observations = Observations()
    observed_s: float = 0.0
    live_plans: tuple[LivePlan, ...] = ()

    @property
    def used_files(self) -> set[str]:
        """The SHA-256 of every file that the plans need."""
        return {sha256 for plan in self.live_plans for sha256 in plan.students.values()}

    def merged(self, other: SharedResults) -> SharedResults:
        """Return the later measurements, and the plans of both."""
        by_time = sorted((*self.live_plans, *other.live_plans), key=lambda plan: plan.checked_s)
        latest = {frozenset(plan.record.settings.items()): plan for plan in by_time}
        plans = sorted(latest.values(), key=lambda plan: plan.checked_s)[-MAX_RELEASES:]

        newer = max(self, other, key=lambda results: results.observed_s)
        return newer.model_copy(update={"live_plans": tuple(plans)})


def read_results(cache: ProjectCache) -> SharedResults:
    """Return the copy in `.coe`, or raise `InvalidInput` if it cannot be read."""
    path = cache.path(SHARED_RESULTS)
    if not path.exists():
        return SharedResults()

    try:
        return SharedResults.model_validate(read_fields(path))
    except OSError, ValueError:
        raise InvalidInput(Problem(str(path), "cannot be read", remedy="delete it to use the service's copy")) from None


def adopt_results(cache: ProjectCache, other: SharedResults) -> bool:
    """Merge another copy into `.coe`, and return whether that has changed the measurements that plans use."""
    cached = read_results(cache)
    merged = cached.merged(other)

    is_new = merged.observed_s > cached.observed_s and merged.observations != stored_observations(cache)
    if is_new:
        store_observations(cache, merged.observations)

    if merged != cached:
        _write_results(cache, merged)
    return is_new


def share_observations(cache: ProjectCache) -> None:
    """Make the measurements that this folder's plans use the service's."""
    cached = read_results(cache)
    observations = stored_observations(cache)

    if observations is not None and observations != cached.observations:
        observed_s = max(time.time(), cached.observed_s + 0.001)
        _write_results(cache, cached.model_copy(update={"observations": observations, "observed_s": observed_s}))


def collect_results(project: ProjectFolder) -> tuple[SharedResults, dict[str, Path]]:
    """Add the project's last plan if its data is a live sample.

    Returns:
        The results to publish, and the files of that plan's students by their SHA-256.
    """
    results = read_results(project.cache)
    record = _own_live_plan(project)
    if record is None:
        return results, {}

    from coe.members.code import source_files

    folder = (project.folder / STUDENTS).resolve()
    paths = {path.resolve() for member in record.members for path in source_files(member, project.folder)}
    students = {str(path.relative_to(folder)): file_digest(path) for path in paths if path.is_relative_to(folder)}

    if all(plan.record != record for plan in results.live_plans):
        plan = LivePlan(checked_s=time.time(), record=record, students=students)
        results = results.merged(SharedResults(live_plans=(plan,)))
        _write_results(project.cache, results)
    return results, {sha256: folder / name for name, sha256 in students.items()}


def restore_live_plan(project: ProjectFolder, find_file: Callable[[str, str], Path | None]) -> None:
    """Give a clone that lacks its live sample the plan for its `coe.yaml`, and that plan's students.

    Args:
        project: The clone.
        find_file: Returns a copy of a file, given its path in the project and its SHA-256, or None.
    """
    if not missing_data(project):
        return

    latest_first = reversed(read_results(project.cache).live_plans)
    plan = next((plan for plan in latest_first if has_current_settings(plan.record, project)), None)
    if plan is None:
        return

    for name, sha256 in plan.students.items():
        path = project.folder / STUDENTS / name
        is_current = path.is_file() and file_digest(path) == sha256
        if not is_current and (copy := find_file(f"{STUDENTS}/{name}", sha256)) is not None:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.unlink(missing_ok=True)  # a staged package may have a hard link to it
            shutil.copyfile(copy, path)

    files.write(project.cache.path(RECORD_FILE), plan.record)


def _own_live_plan(project: ProjectFolder) -> DeploymentRecord | None:
    """Return the last checked plan if it is current, and rests on a live sample that this folder has."""
    from coe.members.code import check_unchanged

    with suppress(CoeError, OSError):
        current = ProjectFolder(project.folder)  # a round has just changed its `coe.yaml`
        if has_live_data(current) and not missing_data(current):
            record = files.read(current.cache.path(RECORD_FILE), DeploymentRecord)
            for member in record.members:
                check_unchanged(member, current.folder)
            return record if has_current_settings(record, current) else None
    return None


def _write_results(cache: ProjectCache, results: SharedResults) -> None:
    cache.make_folder()
    private_folder(cache.path(SHARED_RESULTS).parent)
    write_fields(cache.path(SHARED_RESULTS), results.model_dump(mode="json"))
