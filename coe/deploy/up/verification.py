"""Queries the models of a service that has just been deployed."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from coe.deploy.services.deployable import Deployable
from coe.deploy.services.project import ClassifierProject
from coe.deploy.up.entrance import Entrance
from coe.deploy.up.target_nodes import Target
from coe.errors import Command, InvalidInput, Unavailable
from coe.members.checks.logged_answers import LogComparison
from coe.members.checks.self_check import Samples, sample_file
from coe.members.checks.synthetic_rows import synthetic_rows
from coe.project.folder import Notify
from coe.project.stages.logged_reference import store_comparison
from coe.serving.cluster.smoke_check import faults, self_check_alerts, wait_for_hung_replicas, with_served_model
from coe.types import Plan


def verify_service(
    source: Deployable, target: Target, samples: Samples, application: str, entrance: Entrance, notify: Notify
) -> None:
    """Raise `Unavailable` if the deployed models fail, or contradict their certificate."""
    plan = target.plan
    withheld_reason = "" if target.is_local else source.data.withheld_reason

    wait_for_hung_replicas(application, plan, notify)
    if source.results is not None and not withheld_reason:
        _raise_faults(_faults_on_data(source.results, plan, application), "a row of the data", entrance)
        _compare_with_log(source.results, plan, application, notify)
    else:
        _raise_faults(_faults_on_synthetic_input(plan, application, samples), "a synthetic input", entrance)
        _note_uncompared_log(source, plan, notify)

    for alert in self_check_alerts(application, plan) if samples.texts else ():
        notify(alert)


@contextmanager
def storing_refuted_log(source: Deployable) -> Iterator[None]:
    """Enclose a deployment. If a replica does not start because it contradicts the log, later commands refuse too."""
    try:
        yield
    except Unavailable as error:
        if source.log is not None and (comparison := LogComparison.find_in(str(error))) is not None:
            store_comparison(source.project, source.log.fingerprints, comparison)
        raise


def _reason_to_send_no_rows(source: Deployable) -> str:
    if source.data.missing:
        return f"{source.data.missing} is not on this machine"
    return "this is a kept release" if source.results is None else source.data.withheld_reason


def _faults_on_data(project: ClassifierProject, plan: Plan, application_name: str) -> dict[str, str]:
    """Send a row to the deployed models, and return the error of each one that fails."""
    row = project.stages.students.held_out.x[:1]
    certified = project.stages.predictions.held_out_table()
    return faults(application_name, plan, row, certified)


def _faults_on_synthetic_input(plan: Plan, application_name: str, samples: Samples) -> dict[str, str]:
    """Return the error of each deployed model that fails on a synthetic input that it accepted on this machine."""
    if not samples.texts or samples.origin != "synthetic":
        return {}

    errors = faults(application_name, plan, synthetic_rows(plan.pool, 1))
    return {member: error for member, error in errors.items() if sample_file(member) in samples.texts}


def _raise_faults(errors: Mapping[str, str], item: str, entrance: Entrance) -> None:
    if not errors:
        return

    details = "; ".join(f"{member} raised {error}" for member, error in errors.items())
    is_builder = entrance.intent is not None and entrance.intent.is_builder
    retry = "deploy it again" if is_builder else f"run: {Command('up')}"
    raise Unavailable(f"the plan was deployed, but {details} on {item}. Fix the error, then {retry}")


def _note_uncompared_log(source: Deployable, plan: Plan, notify: Notify) -> None:
    """Say that a deployed model is not compared with its logged answers, unless that has been done on this machine."""
    name = plan.workload.reference
    if name not in plan.cascade.members or not plan.pool.member(name).logged:
        return

    if source.log is None or not source.log.comparison().rows:
        reason = _reason_to_send_no_rows(source)
        notify(f"the certificate rests on the log: the deployed {name} is not compared with it, because {reason}")


def _compare_with_log(project: ClassifierProject, plan: Plan, application_name: str, notify: Notify) -> None:
    """Compare the deployed reference model with its logged answers, unless that has been done."""
    log = project.stages.students.log
    if log is None or log.comparison().rows:
        return

    try:
        with_served_model(application_name, plan, plan.workload.reference, log.compare_deployed)
    except TimeoutError:
        notify(f"{plan.workload.reference} did not answer in time")
    except InvalidInput as error:
        raise Unavailable(f"the certificate does not hold, so stop the service ({Command('down')}). {error}") from None
    notify(log.describe())
