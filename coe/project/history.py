"""The releases that have been deployed, so that `coe up` can roll back.

A *release* is a set of models with its certified cascade and its placement. Each service has one history for
this machine and one for its cluster, so that a cluster never rolls back to a local trial. The second one is a part of
the service's record (`coe.deploy.services.service_record`).
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Annotated

from pydantic import AfterValidator, Field

from coe.cost import formatting
from coe.errors import Command, InvalidInput, Problem
from coe.io.storage.permissions import private_folder
from coe.io.storage.versioned import read_fields, write_fields
from coe.project.cache import ProjectCache
from coe.types import FrozenModel
from coe.types.base import ExtendedModel

RELEASES = "releases"
"""The folder in `.coe` with the histories."""
MAX_RELEASES = 5
"""The length of a history, including the current release. A merge may exceed it until the next deployment."""
MAX_UNDONE = 50
HISTORY_VERSION = 2

RECORD = ".deployment.json"
SOURCES = ".sources.json"
SAMPLES = ".data.json"
"""Further files of a release. Only the last one has rows, so it never leaves the folder that kept it."""


def _check_inside(name: str) -> str:
    if Path(name).is_absolute() or ".." in Path(name).parts:
        raise ValueError("must be a path inside the project")
    return name


Sha256 = Annotated[str, Field(pattern=r"^[0-9a-f]{64}$")]
InnerPath = Annotated[str, AfterValidator(_check_inside)]


class Release(FrozenModel):
    """A successful deployment.

    Attributes:
        number: Its number, which no other release of the history has had.
        deployed_s: The time of its first deployment.
        summary: Its cascade and cost, in words.
        content: A digest of what it serves. Deploying the same content again makes no new release.
        files: The SHA-256 of each file, by its path in the project.
        executables: The files that may be executed.
        models: A digest of its models alone, if that is known.
        inputs: A digest of what its plan was made from, if that is known.
        replaced: The files that later deployments of this release have changed or removed, oldest first. No model
            mentions them, but one may find them by itself.
        application: The Ray Serve application that ran it, if that is known.
        cluster: The address of that application's cluster, likewise.
    """

    number: int
    deployed_s: float
    summary: str
    content: str
    files: dict[InnerPath, Sha256]
    executables: tuple[str, ...] = ()
    models: str = ""
    inputs: str = ""
    replaced: tuple[dict[InnerPath, Sha256], ...] = ()
    application: str = ""
    cluster: str = ""

    def __str__(self) -> str:
        return f"release {self.number} of {formatting.moment(self.deployed_s)} ({self.summary})"


class Submission(ExtendedModel):
    """A release that Ray Serve was left to deploy. It joins the history once it is seen running.

    Attributes:
        release: The release, or None if it could not be kept.
        plan: The fingerprint of the plan that serves it.
        log: The fingerprints of the model and the log that its replicas compare, if there is a log.
    """

    added = ("log",)

    release: Release | None = None
    plan: str
    log: dict[str, str] | None = None


class History(FrozenModel):
    """The releases on this machine, or those on clusters.

    Attributes:
        is_local: Whether they ran on this machine.
        releases: Those that were not undone, oldest first.
        last_number: The highest number so far.
        served: The fingerprint of the plan that serves the last release. It is empty from the start of an update until
            its success.
        pinned_s: The time of a rollback, after which `coe up` deploys only one release; None if there is no pin.
        pinned_release_s: The `deployed_s` of that release.
        pin_changed_s: The time at which the pin was last set or ended.
        undone: The releases that rollbacks have removed, without their files.
        submission: The latest deployment, while its outcome is unknown.
        changed_s: The time of the last change. It increases even if the clocks of two clones differ.
    """

    is_local: bool
    releases: tuple[Release, ...] = ()
    last_number: int = 0
    served: str = ""
    pinned_s: float | None = None
    pinned_release_s: float | None = None
    pin_changed_s: float = 0.0
    undone: tuple[Release, ...] = ()
    submission: Submission | None = None
    changed_s: float = 0.0

    @property
    def pinned(self) -> Release | None:
        """The release that a rollback has pinned, or the one before it if another clone has undone that."""
        if self.pinned_s is None or self.pinned_release_s is None or not self.releases:
            return None

        return next((r for r in reversed(self.releases) if r.deployed_s <= self.pinned_release_s), self.releases[0])

    @property
    def used_files(self) -> set[str]:
        """The SHA-256 of every file that a rollback may need."""
        submitted = None if self.submission is None else self.submission.release
        releases = filter(None, (*self.releases, *self.undone[-1:], submitted))
        versions = (files for release in releases for files in (release.files, *release.replaced))
        return {sha256 for files in versions for sha256 in files.values()}

    def is_current(self, release: Release) -> bool:
        """Return whether a release serves the same as the last one."""
        return bool(self.releases) and self.releases[-1].content == release.content

    def changed(self, **fields: object) -> History:
        """Return a copy with other values, which counts as newer than this one."""
        changed_s = max(time.time(), self.changed_s + 0.001)
        pin_changed_s = changed_s if "pinned_s" in fields else self.pin_changed_s
        return self.model_copy(update={**fields, "changed_s": changed_s, "pin_changed_s": pin_changed_s})

    def with_release(self, release: Release | None, served: str) -> History:
        """Return the history after a successful deployment.

        Args:
            release: The release, which gets its number here. None if it could not be kept.
            served: The fingerprint of its plan.
        """
        if release is None:
            return self.changed(served="", submission=None)

        earlier = self.releases
        if self.is_current(release):
            identity = {"number": earlier[-1].number, "deployed_s": earlier[-1].deployed_s}
            earlier = earlier[:-1]
        else:
            after_s = earlier[-1].deployed_s + 0.001 if earlier else 0.0
            identity = {"number": self.last_number + 1, "deployed_s": max(release.deployed_s, after_s)}

        releases = [*earlier, release.model_copy(update=identity)]
        return self.changed(served=served, submission=None)._with_releases(releases)

    def rolled_back_to(self, release: Release) -> History:
        """Return the history with a pin on one of its releases. The later ones are undone."""
        end = self.releases.index(release) + 1
        undone = [later.model_copy(update={"files": {}, "executables": ()}) for later in self.releases[end:]]

        # Deploying the pinned release again must not outdate another clone's `--resume`.
        pin = {} if release == self.pinned else {"pinned_s": time.time(), "pinned_release_s": release.deployed_s}
        return self.changed(
            releases=self.releases[:end],
            undone=(*self.undone, *undone)[-MAX_UNDONE:],
            served="" if undone else self.served,
            **pin,
        )

    def without_pin(self) -> History:
        """Return the history after `coe up --resume`."""
        return self.changed(pinned_s=None, pinned_release_s=None)

    def find_undone(self, release: Release) -> Release | None:
        """Return the undone release that deploying this one would bring back, whole or by its models."""
        if self.is_current(release):
            return None

        has_kept_models = any(kept.models == release.models for kept in self.releases)
        for undone in reversed(self.undone):
            if undone.content == release.content or (undone.models == release.models and not has_kept_models):
                return undone
        return None

    def shares_release_with(self, other: History) -> bool:
        """Return whether two histories descend from one."""
        times_s = {release.deployed_s for release in (*self.releases, *self.undone)}
        return any(release.deployed_s in times_s for release in (*other.releases, *other.undone))

    def merged(self, other: History) -> History:
        """Combine two copies, in either order: all releases that neither has undone, and the latest pin."""
        older, newer = sorted((self, other), key=lambda history: (history.changed_s, history.model_dump_json()))
        undone = (*older.undone, *newer.undone)
        undone_s = {release.deployed_s for release in undone}

        union = _numbered_union((*older.releases, *newer.releases, *undone))
        releases = tuple(release for release in union if release.deployed_s not in undone_s)
        has_same_end = [r.deployed_s for r in releases[-1:]] == [r.deployed_s for r in newer.releases[-1:]]
        pin = max(newer, older, key=lambda history: history.pin_changed_s)

        fields = {
            "releases": releases,
            "undone": tuple(release for release in union if release.deployed_s in undone_s)[-MAX_UNDONE:],
            "last_number": max([older.last_number, newer.last_number, *(release.number for release in union)]),
            "served": newer.served if has_same_end else "",
            "pinned_s": pin.pinned_s,
            "pinned_release_s": pin.pinned_release_s,
            "pin_changed_s": pin.pin_changed_s,
        }
        return newer.model_copy(update=fields)

    def _with_releases(self, releases: list[Release]) -> History:
        """Keep the latest of some releases, and the pinned one."""
        pinned_s = self.pinned_release_s if self.pinned is None else self.pinned.deployed_s
        kept = tuple(r for r in releases if r in releases[-MAX_RELEASES:] or r.deployed_s == pinned_s)

        last_number = max([self.last_number, *(release.number for release in kept)])
        return self.model_copy(update={"releases": kept, "last_number": last_number})

    def up_command(self, *options: str) -> Command:
        """Return `coe up` with some options, for the service that this history describes."""
        return Command("up", "--local", *options) if self.is_local else Command("up", *options)

    @property
    def pin_notice(self) -> str:
        """The effect of the pin and how to end it, or an empty string."""
        if self.pinned_s is None or self.pinned is None:
            return ""
        return (
            f"Since the rollback of {formatting.moment(self.pinned_s)}, the {'local ' if self.is_local else ''}service "
            f"is pinned to release {self.pinned.number}, so changes to the project's models, data and plan are "
            f"not deployed. To deploy them: {self.up_command('--resume')}"
        )


def _numbered_union(releases: Sequence[Release]) -> list[Release]:
    """Return the last copy of each release, oldest first. Numbers rise if diverged clones have used one twice."""
    by_time = {release.deployed_s: release for release in releases}

    union = []
    number = 0
    for time_s in sorted(by_time):
        number = max(number + 1, *(release.number for release in releases if release.deployed_s == time_s))
        union.append(by_time[time_s].model_copy(update={"number": number}))
    return union


def read_history(cache: ProjectCache, *, is_local: bool) -> History:
    """Return a history, which is empty before the first deployment.

    Raises:
        InvalidInput: Its file cannot be read. Without it, an undone release could be deployed again.
    """
    path = _history_path(cache, is_local=is_local)
    if not path.exists():
        return History(is_local=is_local)

    try:
        return History.model_validate(read_fields(path, HISTORY_VERSION, kind="history"))
    except OSError, ValueError:
        rule = "cannot be read; it lists the releases, and whether a rollback has pinned one"
        raise InvalidInput(Problem(str(path), rule, remedy="restore it, or delete it to forget them")) from None


def write_history(cache: ProjectCache, history: History) -> None:
    """Replace a history."""
    cache.make_folder()
    path = _history_path(cache, is_local=history.is_local)
    private_folder(path.parent)
    write_fields(path, history.model_dump(), HISTORY_VERSION)


def pinned_histories(cache: ProjectCache) -> Iterator[History]:
    """Yield the histories that have a pin. One that cannot be read is left to `coe up`, which reports it."""
    for is_local in (False, True):
        with suppress(InvalidInput):
            history = read_history(cache, is_local=is_local)
            if history.pinned is not None:
                yield history


def pin_notice(cache: ProjectCache) -> str:
    """Return the notice of a rollback's pin, or an empty string."""
    return next((history.pin_notice for history in pinned_histories(cache)), "")


def _history_path(cache: ProjectCache, *, is_local: bool) -> Path:
    return cache.path(f"{RELEASES}/{'local' if is_local else 'cluster'}.json")
