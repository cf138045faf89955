"""The one test that a plan passes before it answers anything. It contacts no cluster.

Whatever predicts, scores, serves or writes a deployment takes an `Approved`, which only `approve` can build.
`tests/project/test_refusal_matrix.py` crosses every entrance with every refusal.
"""

from __future__ import annotations

import logging
from dataclasses import dataclass
from typing import Literal, Protocol, final

from coe.errors import CannotCertify, InvalidInput, Problem, Remedy, Unavailable
from coe.io.storage.proposed_keys import Keys
from coe.project.folder import ProjectFolder, Question, location
from coe.project.history import History, pinned_histories
from coe.project.refutation import is_unguarded, live_evidence
from coe.project.stages.logged_reference import LoggedReference, require_unrefuted, stored_comparison
from coe.types import Plan

log = logging.getLogger("coe")

Use = Literal["in_process", "job", "service", "files", "files_with_rows", "kept_release", "running_release", "replica"]
"""What a plan is approved for.

- `in_process`, `job`: answers that no audit watches.
- `service`: a deployment, whose monitoring may protect its clients.
- `files`: a cluster folder, whose service no command will test. `files_with_rows` if it can hold rows of the log.
- `kept_release`: a rollback or its pin. That may be the way out of an incident, so the user can overrule a refutation.
- `running_release`: the pinned release of a service that runs it. Evidence against it is only a warning.
- `replica`: a restart of what has been deployed, which must not fail.
"""

_JOB_REMEDY = "Until then, certify the table itself with --differs"
_KEY = object()


class PlanSource(Protocol):
    """A plan, with the places that may hold evidence against it."""

    @property
    def plan(self) -> Plan:
        """The plan."""

    @property
    def project(self) -> ProjectFolder | None:
        """Its project. The plan of a cluster folder has none."""

    @property
    def log(self) -> LoggedReference | None:
        """The reference model's log, if there is one and its rows are at hand."""


@dataclass(frozen=True)
class ProjectPlan:
    """The `PlanSource` of a project's plan that is not deployed."""

    project: ProjectFolder
    plan: Plan
    log: LoggedReference | None = None


@final
class Approved[Source: PlanSource]:
    """A plan that has passed `approve`."""

    __slots__ = ("_source",)

    def __init__(self, source: Source, key: object = None) -> None:
        if key is not _KEY:
            raise TypeError("only `approve` builds an approved plan")
        self._source = source

    @property
    def source(self) -> Source:
        """The value that was approved."""
        return self._source

    @property
    def plan(self) -> Plan:
        """Its plan."""
        return self._source.plan


def approve[Source: PlanSource](
    source: Source, use: Use = "in_process", history: History | None = None
) -> Approved[Source]:
    """Approve a plan, unless a rollback has undone it or evidence refutes it.

    Args:
        source: The plan.
        use: What it is needed for.
        history: The releases of the service that it would update. By default, a pin of any place counts.

    Raises:
        Unavailable: A rollback has pinned another release.
        CannotCertify: Live evidence refutes the certificate.
        InvalidInput: The reference model contradicts its log, or would be served without any comparison.
    """
    project = source.project

    if use in ("kept_release", "running_release"):
        assert project is not None
        _judge_kept_release(project, source.plan, use)
    elif use != "replica":
        _refuse_pinned(source, use, history)
        if project is not None:
            _refuse_refuted(project, source.plan, use)
            _refuse_doubtful_log(project, source, use)

    return Approved(source, _KEY)


def _judge_kept_release(project: ProjectFolder, plan: Plan, use: Use) -> None:
    evidence = live_evidence(project, plan)

    if evidence.refutation and use == "kept_release" and is_unguarded(project.file, plan):
        refutation = f"The kept release may give wrong answers. {evidence.refutation}."
        if project.go_on is None or not project.go_on(Question(refutation, "Deploy it anyway?")):
            remedy = "repeat `coe up` with its options and --yes, or pass `go_on` to `coe.open`"
            raise CannotCertify(f"{refutation}\nTo deploy it anyway, {remedy}")

    if doubt := evidence.refutation or evidence.warning:
        log.warning("the kept release: %s", doubt)


def _refuse_pinned(source: PlanSource, use: Use, history: History | None) -> None:
    if history is None and source.project is not None:
        history = next(pinned_histories(source.project.cache), None)
    if history is None or history.pinned is None:
        return

    # Ray builds the plan of a cluster folder again after a restart, and that may be the pinned one.
    if source.project is None and history.served == source.plan.fingerprint():
        return

    until_then = f"\n{_JOB_REMEDY}" if use == "job" else ""
    raise Unavailable(history.pin_notice + until_then)


def _refuse_refuted(project: ProjectFolder, plan: Plan, use: Use) -> None:
    is_monitored = use not in ("in_process", "job")
    needs_certificate = is_unguarded(project.file, plan) if is_monitored else plan.cascade.shadow_of is None

    if needs_certificate and (refutation := live_evidence(project, plan).refutation):
        with_reference = f"Until then, you can use {Keys(cascade=[plan.workload.reference])}"
        raise CannotCertify(f"{refutation}. {_JOB_REMEDY if use == 'job' else with_reference}")


def _refuse_doubtful_log(project: ProjectFolder, source: PlanSource, use: Use) -> None:
    plan = source.plan
    name = plan.workload.reference
    if not any(member.logged for member in plan.pool.members):
        return

    comparison = stored_comparison(project) if source.log is None else source.log.comparison()
    require_unrefuted(project, name, comparison)

    if comparison.rows or use not in ("files", "files_with_rows") or name not in plan.cascade.members:
        return

    self_check = project.file.service.self_check
    if self_check is False or (self_check == "rows" and use == "files_with_rows"):
        return

    rule = f"has never been compared with {name}, and nothing in a cluster folder would stop a model that differs"
    remedy = Remedy("to trust the log, and test no replica, write ", Keys(service={"self_check": False}))
    if use == "files_with_rows":
        with_rows = Keys(service={"self_check": "rows"})
        remedy = Remedy("write ", with_rows, " to give its replicas rows of the log; or, ", remedy)
    raise InvalidInput(Problem(location(project, "data.answers"), rule, remedy=remedy))
