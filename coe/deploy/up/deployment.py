"""The one sequence that deploys a project of classifiers: approve, fit, package, submit, verify, record.

`coe up`, `serve run`, `serve deploy` and `Project.bind` each get a `Deployment`, and submit it in their own way:

    with deploying(project, entrance, notify) as deployment:    # locks the service, approves, fits and packages
        deployment.begin(route_prefix)
        ...                                                     # submits `deployment.blueprint`
        deployment.finish(application)                          # verifies and records

If Ray Serve deploys only after the entrance has returned, it calls `hand_over` instead of `finish`. The next command
then records the release if it finds it running. This is the only module that records a deployment.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Collection, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import cached_property, partial

from coe.deploy.blueprint import Blueprint
from coe.deploy.services.deployable import Deployable, missing_data, recorded_deployment
from coe.deploy.services.deployed_files import has_file_record, record_files
from coe.deploy.services.identity import Identity, Intent
from coe.deploy.services.on_cluster import remember
from coe.deploy.services.other_applications import announce_start, announce_update, warn_of_second_fleet
from coe.deploy.services.project import ClassifierProject
from coe.deploy.services.refused_log import store_late_refusal
from coe.deploy.services.registry import register_service
from coe.deploy.services.resolution import resolve_service
from coe.deploy.services.service_record import SharedRecord, locked_record
from coe.deploy.services.shared_results import share_observations
from coe.deploy.services.stop_requests import watch_requests
from coe.deploy.up.check_samples import sample_files
from coe.deploy.up.entrance import Entrance
from coe.deploy.up.kept_release import try_to_keep, with_current_digests, with_replaced_files
from coe.deploy.up.replanned import served_plan
from coe.deploy.up.rollback import release_to_deploy
from coe.deploy.up.serve_config import (
    file_references,
    fleet_notes,
    project_digests,
    project_serve_config,
)
from coe.deploy.up.target_nodes import Target, choose_target
from coe.deploy.up.verification import verify_service
from coe.errors import Unavailable, command_application
from coe.members.checks.self_check import Samples
from coe.members.code import unload_modules
from coe.project.approval import Approved
from coe.project.check.plan_text import plan_summary
from coe.project.code_packages import packages
from coe.project.folder import Notify, ProjectFolder, locked
from coe.project.history import History, Release, Submission, read_history, write_history
from coe.project.release_files import delete_unused_files
from coe.project.running import Where
from coe.serving.app import CascadeArgs
from coe.serving.cluster import service
from coe.serving.cluster.cancellation import cancellable
from coe.serving.cluster.capabilities import warn_of_public_apis
from coe.serving.cluster.deployment_access import absent_applications, warn_of_absent_applications
from coe.serving.cluster.node_use import spreading_warning
from coe.serving.cluster.pending import deployment_states
from coe.serving.cluster.serve_state import application_details
from coe.serving.cluster.served_plans import is_ready_with, wait_for_outcome
from coe.serving.inventory import read_nodes
from coe.types import Plan, Pool

log = logging.getLogger("coe")


@dataclass(frozen=True)
class PackagedPlan:
    """A plan that is fitted to its nodes, and whose files they can read. Nothing of it is recorded yet."""

    source: Deployable
    entrance: Entrance
    target: Target
    samples: Samples
    blueprint: Blueprint
    replaced: Plan | None
    ledger_subfolder: str

    def verify(self, application: str, notify: Notify) -> None:
        """Query the deployed models, and raise `Unavailable` if they fail."""
        verify_service(self.source, self.target, self.samples, application, self.entrance, notify)

        if not self.target.is_local and self.source.file.service.scaling is None:
            deployments = deployment_states(application_details().get(application, {}))
            if warning := spreading_warning(self.target.plan, deployments, read_nodes()):
                notify(warning)


@contextmanager
def deploying(project: ClassifierProject, entrance: Entrance, notify: Notify) -> Iterator[Deployment]:
    """Lock the service on the connected cluster, and prepare the deployment of its plan or its pinned release."""
    unload_modules(project.folder)  # after `serve run --reload`, this process may have the previous version

    with (
        locked_service(project, entrance, notify) as record,
        release_to_deploy(project, entrance, None, record, notify) as (approved, restored),
    ):
        packaged = package(approved, fit(approved.source, entrance, notify), entrance, record.identity, notify)
        yield Deployment(packaged, record, notify, restored)


@contextmanager
def locked_service(
    project: ProjectFolder, entrance: Entrance, notify: Notify, *, announces: bool = True
) -> Iterator[SharedRecord]:
    """Resolve the service, wait for its other deployments, and bring its history up to date."""
    with ExitStack() as stack:
        stack.enter_context(locked(project, entrance.command))
        stack.callback(delete_unused_files, project.cache)

        find_own_requester = watch_requests(project)

        resolve = None if entrance.intent is None else partial(resolve_for_deployment, project, entrance.intent)
        if entrance.is_local:  # the history of this machine is not shared
            record = SharedRecord(project, identity=None if resolve is None else resolve())
        else:
            lock = locked_record(project, entrance.command, notify, resolve, ends_update=entrance.is_rollback)
            record = stack.enter_context(lock)

        if record.identity is not None and announces:
            announce_update(record.identity, notify)

        def find_requester() -> str:
            requester = find_own_requester() or record.stop_requester()
            is_futile = (
                "--rollback" in requester and not read_history(project.cache, is_local=entrance.is_local).releases
            )
            return "" if is_futile else requester

        stack.enter_context(cancellable(find_requester))
        _settle_submission(project, entrance, record.identity, notify)
        yield record


def resolve_for_deployment(project: ProjectFolder, intent: Intent) -> Identity:
    """Resolve a service for a command that may run the project's models."""

    def read_pool() -> Pool:
        if isinstance(project, ClassifierProject) and not missing_data(project):
            return project.pool
        return recorded_deployment(project).plan.pool

    return resolve_service(project, replace(intent, read_pool=read_pool))


def fit(source: Deployable, entrance: Entrance, notify: Notify) -> Target:
    """Fit a plan to the connected cluster's nodes, or raise `Unavailable` if they cannot run it."""
    target = choose_target(
        source, is_local=entrance.is_local, needs_nodes=entrance.needs_nodes, notify=notify, remedy=entrance.node_remedy
    )

    if not entrance.needs_applications:
        warn_of_absent_applications(target.plan, notify)
    elif absent := list(absent_applications(target.plan)):
        raise Unavailable("\n".join(absent))
    return target


def package(
    approved: Approved[Deployable], target: Target, entrance: Entrance, identity: Identity | None, notify: Notify
) -> PackagedPlan:
    """Put a plan's files where its nodes can read them, and build its Serve config."""
    source = approved.source
    plan = target.plan
    settings = source.file.service
    where: Where = "local" if target.is_local else "cluster"
    code_place: Where = "local" if target.is_local and entrance.reads_local_files else "cluster"

    warn_of_public_apis(notify)
    replaced = served_plan(source.project)
    notify(plan_summary(plan, replaced))
    for note in fleet_notes(source, plan):
        notify(note)

    samples = sample_files(source, plan, notify)
    references = file_references(plan, settings.access.tokens)
    code = packages(source, code_place, references, notify, samples, warn=notify, is_local=target.is_local)

    owner = None if identity is None else identity.service.with_own_ledger()
    is_apart = target.may_be_apart and (entrance.assumes_direct_ingress or service.has_direct_ingress())
    config = project_serve_config(
        source, plan, where, code, is_apart=is_apart, has_http=entrance.has_http, service=owner
    )
    blueprint = Blueprint(
        args=CascadeArgs.model_validate(config["applications"][0]["args"]),
        places=target.places,
        digests=project_digests(source, plan, code_place, samples),
        config=config,
        name=source.file.name,
        route_prefix=settings.route_prefix if "route_prefix" in settings.model_fields_set else None,
    )
    return PackagedPlan(
        source, entrance, target, samples, blueprint, replaced, "" if owner is None else owner.ledger_subfolder
    )


class Deployment:
    """The steps around the submission of a packaged plan. The caller holds `locked_service`.

    Args:
        packaged: The plan.
        record: The service's record.
        notify: Receives progress messages and warnings.
        restored: The kept release that the plan comes from, in a rollback or under a pin.
    """

    def __init__(
        self, packaged: PackagedPlan, record: SharedRecord, notify: Notify, restored: Release | None = None
    ) -> None:
        assert record.identity is not None
        self.identity = record.identity
        self.packaged = packaged
        self.blueprint = packaged.blueprint
        self._project = packaged.source.project
        self._entrance = packaged.entrance
        self._plan = packaged.target.plan
        self._record = record
        self._notify = notify
        self._restored = restored

    @cached_property
    def _release(self) -> Release | None:
        """The release, whose files are kept when this is first read. None if they cannot be."""
        source = self.packaged.source
        planned = source.plan if self._entrance.is_local else self._plan  # a rollback fits it to this machine again
        release = try_to_keep(source, planned, self.packaged.samples, self._notify, self._restored)

        place = self.identity.service.model_dump(include={"application", "cluster"})
        return None if release is None else release.model_copy(update=place)

    def begin(self, route_prefix: str | None = None, replaced: Collection[str] = ()) -> None:
        """Keep the release's files, and note that the service is about to change.

        A rollback is recorded now. If it is interrupted, repeating it therefore goes to the same release.

        Args:
            route_prefix: The application's route, if it is known.
            replaced: The other applications that are about to be stopped.
        """
        announce_start(self.identity, route_prefix, self._notify)
        if not self._entrance.is_local and self._entrance.intent is not None:
            warn_of_second_fleet(self.identity, self._plan, replaced, self._entrance.intent, self._notify)

        self._register()
        history = self._read_history()
        if self._restored is not None:
            history = history.rolled_back_to(self._restored)
        else:
            history = with_current_digests(history, self.packaged.source, self._release)
            self._warn_of_rollback(history)

        is_repeated = self._release is not None and history.is_current(self._release)
        write_history(self._project.cache, history.changed(served=history.served if is_repeated else ""))
        self._record.publish()

    def finish(self, application: str) -> None:
        """Verify the service, which now runs the plan, and make that the current release."""
        self._record_plan()  # it is billed even if it fails the test
        self.packaged.verify(application, self._notify)

        history = self._read_history()
        if self._entrance.ends_pin:
            history = history.without_pin()

        self._share_release()
        _record_release(self._project, history, self._release, self._plan.fingerprint(), self._notify)

    def hand_over(self) -> None:
        """Leave the plan to Ray Serve. It becomes a release when a command finds it running."""
        self._record_plan()  # scripts read `served-plan.yaml` after `serve deploy`

        if command_application.get() is not None:  # otherwise, the user's code has yet to name the application
            self._register()

        self._share_release()
        logged = self.packaged.source.log
        submission = Submission(
            release=self._release, plan=self._plan.fingerprint(), log=None if logged is None else logged.fingerprints
        )
        write_history(self._project.cache, self._read_history().changed(submission=submission))

    def _register(self) -> None:
        register_service(
            self._project,
            self.identity.service,
            deployed_s=time.time(),
            deployed_from=str(self._project.folder.resolve()),
            ledger_subfolder=self.packaged.ledger_subfolder,
        )

    def _warn_of_rollback(self, history: History) -> None:
        if self._release is not None and (undone := history.find_undone(self._release)) is not None:
            # Python callers get no notes, but must learn of this.
            log.warning("this brings back the models of %s, which a rollback has undone", undone)

    def _record_plan(self) -> None:
        remember(self._project.cache, self._plan)
        if self._restored is None:
            record_files(self._project, self._plan)

    def _share_release(self) -> None:
        if self._release is not None:
            self._record.share_release(self._release)

        # A check shares no measurements while its models differ from the served ones.
        replaced = self.packaged.replaced
        has_new_measurements = self._plan.observations != (replaced and replaced.observations)
        if has_new_measurements and self.packaged.source.results is not None and not self._entrance.is_local:
            share_observations(self._project.cache)

    def _read_history(self) -> History:
        return read_history(self._project.cache, is_local=self._entrance.is_local)


def _settle_submission(project: ProjectFolder, entrance: Entrance, identity: Identity | None, notify: Notify) -> None:
    """Record the release that was handed over to Ray Serve if it is running, and forget it otherwise."""
    history = read_history(project.cache, is_local=entrance.is_local)
    submission = history.submission
    if submission is None:
        return

    application = "" if identity is None or identity.served is None else identity.service.application
    if application and entrance.awaits_ray_serve:
        wait_for_outcome(application, notify)

    if application and is_ready_with(application, submission.plan):
        _record_release(project, history, submission.release, submission.plan, lambda _: None)
        return

    if identity is not None:
        store_late_refusal(project, identity, is_local=entrance.is_local)

    write_history(project.cache, history.changed(submission=None))
    if (served := served_plan(project)) is not None and has_file_record(project, served):
        remember(project.cache, served)


def _record_release(
    project: ProjectFolder, before: History, release: Release | None, served: str, notify: Notify
) -> None:
    if release is not None:
        release = with_replaced_files(release, before, project.folder)

    after = before.with_release(release, served)
    write_history(project.cache, after)

    if before.releases and after.last_number > before.last_number:
        previous = before.releases[-1].number
        notify(f"this is release {after.last_number}; to return to {previous}: {after.up_command('--rollback')}")
