"""`coe check` in one of several clones: it starts from the service's record, and adds its results to it."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace

from coe.deploy.retraining.observing import observe_service
from coe.deploy.services.deployable import has_live_data, missing_data, recorded_deployment
from coe.deploy.services.on_cluster import collect
from coe.deploy.services.project import ClassifierProject
from coe.deploy.services.service_record import is_record_open, shared_record
from coe.deploy.services.shared_results import collect_results, read_results, share_observations
from coe.errors import CoeError
from coe.project.check.result import Check
from coe.project.check.served_version import changed_models
from coe.project.history import pin_notice
from coe.project.kind import Load, WhatIf
from coe.project.reading import lock_reader
from coe.project.refutation import live_evidence
from coe.project.served_plan import last_served
from coe.types.notes import Note, with_code

_BUSY = "Another command is using this project, so the plan ignores what its service has measured since the last check."


def check_with_record(project: ClassifierProject, load: Load, what_if: WhatIf, *, is_brief: bool) -> Check:
    """Check a project with all that its service has learned. A record that is out of reach is only a warning."""
    may_write = lock_reader(project.cache.folder, waits=False)
    problems = _exchange_record(project) if may_write else [_BUSY]
    notes = list(with_code("release_pinned", [pin_notice(project.cache)]))

    if missing_data(project) and has_live_data(project) and load is None and not what_if:
        check = _recorded_check(project)
    else:
        if may_write:
            notes = [*observe_service(project, project.stages), *notes]
        check = project.estimate(load=load, what_if=what_if, is_brief=is_brief)
        if may_write and not is_record_open(project) and _add_results(project) and not problems:
            problems = _exchange_record(project)

    return replace(check, notes=(*notes, *with_code("record_unreachable", problems), *check.notes))


def _exchange_record(project: ClassifierProject) -> list[str]:
    """Merge and publish the record, and return the warnings."""
    warnings: list[str] = []
    with shared_record(project, "coe check", warnings.append, waits=False):
        pass

    texts = (warning.removeprefix("warning: ") for warning in warnings)
    return [text[0].upper() + text[1:] for text in texts]


def _add_results(project: ClassifierProject) -> bool:
    """Add a check's results to the record in `.coe`, and return whether any are new."""
    with suppress(CoeError, OSError):  # a read-only folder
        before = read_results(project.cache)
        if _is_served_version(project):
            share_observations(project.cache)
        return collect_results(project)[0] != before
    return False


def _is_served_version(project: ClassifierProject) -> bool:
    """Return whether the project has the served models, rows and types. A check drops the measurements of others."""
    served = last_served(project.cache)
    if served is None:
        return False

    listed_types = {offer.machine_type for offer in project.prices.offers}
    has_types = all(served.offer(placement.node_type).machine_type in listed_types for placement in served.placements)
    return has_types and not changed_models(project, project.stages, served)


def _recorded_check(project: ClassifierProject) -> Check:
    """Show the plan that another clone has certified on its live sample, with the audits since."""
    plan = recorded_deployment(project).plan
    with suppress(CoeError):
        collect(project, is_optional=True)

    live = live_evidence(project, plan)
    text = (
        f"This is the plan of the clone that has {missing_data(project)}. The models and settings are unchanged, so it "
        "can be deployed from here. Only that clone can plan again, also for new measurements."
    )
    notes = (Note("recorded_plan", text), *filter(None, [live.warning]))
    return Check(
        project.name, plan, None, notes=notes, is_written=bool(project.file.cascade), refutation=live.refutation
    )
