"""Decides which release is deployed.

A rollback drops the current release from the history, and pins the one before it. While there is a pin, every
command deploys that release instead of the project's plan, so that a schedule cannot bring back what was undone.
"""

from __future__ import annotations

import logging
import shlex
from collections.abc import Iterator
from contextlib import contextmanager

from coe.deploy.services.deployable import Deployable
from coe.deploy.services.project import ClassifierProject
from coe.deploy.services.service_record import SharedRecord
from coe.deploy.up.entrance import Entrance
from coe.deploy.up.kept_release import has_files_in_image, restored_release
from coe.deploy.up.replanned import plan_to_deploy, served_plan
from coe.deploy.up.verification import storing_refuted_log
from coe.errors import InvalidInput, Problem
from coe.project.approval import Approved, approve
from coe.project.file import FILE
from coe.project.folder import Notify, ProjectFolder, location
from coe.project.history import SAMPLES, SOURCES, History, Release, read_history
from coe.project.kind import Switch
from coe.project.release_files import STORE, stored_path

log = logging.getLogger("coe")

MAX_NAMES = 3


@contextmanager
def release_to_deploy(
    project: ClassifierProject, entrance: Entrance, switch: Switch | None, record: SharedRecord, notify: Notify
) -> Iterator[tuple[Approved[Deployable], Release | None]]:
    """Yield the project's own plan, or a kept release with its entry in the history if there is a rollback or a pin.

    Raises:
        InvalidInput: There is no such release, or something that it needs is gone or has changed.
        CoeError: The project's plan is not approved; see `approve`.
    """
    history = read_history(project.cache, is_local=entrance.is_local)
    if switch == "resume" or (switch is None and history.pinned is None):
        source = plan_to_deploy(project, entrance, record, notify)
        approved = approve(source, "service", history.without_pin() if switch == "resume" else history)
        with storing_refuted_log(source):
            yield approved, None
        return

    _refuse_files_in_image(project, history)
    if switch == "rollback" and history.releases:
        _name_replaced_files(project, history.releases[-1], record, notify)

    release = history.pinned if switch is None and history.pinned else _previous_release(project, history, notify)
    if switch is not None and not release.application and record.identity is not None and record.identity.relatives:
        others = " or ".join(record.identity.relatives)
        log.warning("release %d does not record its application, so it may have run as %s", release.number, others)

    is_running = switch is None and record.identity is not None and record.identity.served is not None
    with restored_release(project, _with_available_files(project, history, release, record)) as source:
        yield approve(source, "running_release" if is_running else "kept_release"), release

    # Python callers get no notes, but must learn that their changes were not deployed.
    notice = read_history(project.cache, is_local=entrance.is_local).pin_notice
    (notify if switch == "rollback" else log.warning)(notice)


def _previous_release(project: ProjectFolder, history: History, notify: Notify) -> Release:
    """Return the release that a rollback goes to, and announce it."""
    releases = history.releases
    served = None if history.is_local else served_plan(project)

    if not history.served:
        current = "an update that did not finish, or was not kept"
    elif served is not None and served.fingerprint() != history.served:
        current = "a plan that is not among the kept releases"
    else:
        current = str(releases[-1])

        # A fresh clone may have deployed the same again on a new cluster.
        while releases and history.is_current(releases[-1]):
            releases = releases[:-1]

    if not releases:
        place = "on this machine" if history.is_local else "on a cluster"
        kept = f"only the current one is kept, {history.releases[-1]}" if history.releases else "none is kept"
        command = history.up_command() if history.pinned is None else history.up_command("--resume")
        remedy = f"restore the earlier models and {FILE} yourself, then run: {command}"
        if not history.releases and (local := read_history(project.cache, is_local=True)).releases:
            remedy = f"for the releases on this machine, run: {local.up_command('--rollback')}"
        raise InvalidInput(Problem(str(project.folder), f"has no earlier release {place}: {kept}", remedy=remedy))

    notify(f"current: {current}")
    notify(f"rolling back to {releases[-1]}, with its models and certificate")
    if (service := project.cache.service) is not None and releases[-1].cluster not in ("", service.cluster):
        notify(f"it ran as {releases[-1].application} on the earlier cluster {releases[-1].cluster}")
    return releases[-1]


def _name_replaced_files(project: ProjectFolder, current: Release, record: SharedRecord, notify: Notify) -> None:
    """Say how to undo the changes that made no release, since a rollback skips them."""
    versions = {name: sha256 for version in current.replaced for name, sha256 in version.items()}
    missing = record.fetch_release(current.model_copy(update={"files": versions}))

    for name in sorted(versions.keys() - missing):
        copy = shlex.join(["cp", str(stored_path(project.cache, versions[name])), str(project.folder / name)])
        notify(f"{name} changed without a release, because no model mentions it. To get the former file: {copy}")


def _refuse_files_in_image(project: ProjectFolder, history: History) -> None:
    if has_files_in_image(project.file):
        rule = "names a folder in your own image, whose files coe cannot restore"
        remedy = f"deploy the image and the project that belong together, with: {history.up_command('--resume')}"
        raise InvalidInput(Problem(location(project, "service.code"), rule, str(project.file.service.code), remedy))


def _with_available_files(project: ProjectFolder, history: History, release: Release, record: SharedRecord) -> Release:
    """Fetch a release's files. It can do without the self-check's rows, which only one clone has."""
    missing = record.fetch_release(release)
    needed = [name for name in missing if name != SAMPLES or SOURCES not in release.files]

    if needed:
        more = f" and {len(needed) - MAX_NAMES} more files" if len(needed) > MAX_NAMES else ""
        rule = f"has no intact copy of {', '.join(needed[:MAX_NAMES])}{more}, which release {release.number} needs"
        remedy = (
            "use the clone that deployed it, put that version of the files into the project, or deploy the project as "
            f"it is: {history.up_command('--resume')}"
        )
        raise InvalidInput(Problem(str(project.cache.path(STORE)), rule, remedy=remedy))

    available = {name: sha256 for name, sha256 in release.files.items() if name not in missing}
    return release.model_copy(update={"files": available})
