"""Chooses the plan that updates a running service, so that no clone forgets measurements or rents by surprise."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace

from coe.cost.money import SAME, dollars, monthly
from coe.deploy.fleets.tenancy import as_deployed
from coe.deploy.services.deployable import Deployable, deployable, missing_data, with_results
from coe.deploy.services.deployment_record import RECORD_FILE
from coe.deploy.services.project import ClassifierProject
from coe.deploy.services.service_record import SharedRecord
from coe.deploy.up.entrance import Entrance
from coe.deploy.up.kept_release import kept_record, planning_inputs
from coe.deploy.up.target_nodes import match_cluster
from coe.errors import CoeError, Command
from coe.placement.plan_changes import describe_risk, missing_evidence
from coe.project.folder import Notify, ProjectFolder, Question, service_name
from coe.project.history import RECORD, read_history
from coe.project.stages.observations import store_observations, stored_observations
from coe.serving.cluster.served_plans import plan_in
from coe.types import Plan
from coe.types.observations import Observations


def plan_to_deploy(project: ClassifierProject, entrance: Entrance, record: SharedRecord, notify: Notify) -> Deployable:
    """Return the project's plan or its part of a running fleet's, with the measurements of its service."""
    source = _measured_plan(as_deployed(project, is_local=entrance.is_local), entrance, record, notify)
    name = service_name(project)
    return source if source.plan.name == name else replace(source, record=source.record.renamed(name))


def _measured_plan(project: ClassifierProject, entrance: Entrance, record: SharedRecord, notify: Notify) -> Deployable:
    if entrance.is_local or missing_data(project):
        return deployable(project)

    served = served_plan(project)
    if served is not None and served.observations and stored_observations(project.cache) is None:
        store_observations(project.cache, served.observations)

    is_checked = project.cache.path(RECORD_FILE).exists()
    if not is_checked and (unchanged := _current_release(project, record, notify)) is not None:
        return unchanged

    source = deployable(project)
    if served is None or served.observations == source.plan.observations:
        return source

    if record.has_new_measurements and entrance.needs_nodes and match_cluster(source).missing():
        notify(f"The service's latest measurements need other nodes, so they are not applied yet: {Command('check')}")
        store_observations(project.cache, served.observations or Observations())
    else:
        needs_consent = entrance.asks_about_rent or record.has_new_measurements
        plan_for_update(project, source.plan, served, notify, needs_consent=needs_consent)
    return deployable(project)


def served_plan(project: ProjectFolder) -> Plan | None:
    """Return the plan of the resolved service on the connected cluster, if it is running."""
    service = project.cache.service
    return None if service is None else plan_in(service.application, service.project)


def _current_release(project: ClassifierProject, record: SharedRecord, notify: Notify) -> Deployable | None:
    """Return the current release if the project is unchanged since.

    Planning it again in a fresh clone could give another plan, from the noise in this machine's timings.
    """
    with suppress(CoeError):
        for release in read_history(project.cache, is_local=False).releases[-1:]:
            if release.inputs == planning_inputs(project) and RECORD not in record.fetch_release(release):
                notify(f"the project is unchanged since release {release.number}, so its plan is kept")
                return with_results(project, kept_record(project, release))
    return None


def plan_for_update(
    project: ClassifierProject, plan: Plan, served: Plan, notify: Notify, *, needs_consent: bool = True
) -> Plan:
    """Return the plan that replaces a served one.

    A folder without measurements takes over those of the served plan. If new measurements make an autoscaled plan more
    expensive and the user does not approve, the plan keeps the served ones too. A fixed fleet rents nothing by itself.
    """
    if plan.observations == served.observations:
        return plan

    if stored_observations(project.cache) is not None:
        estimates = project.stages.timings.uncorrected_profiles()
        if plan.observations and (awaited := missing_evidence(plan, served, estimates)):
            notify(f"warning: {describe_risk(awaited)}")

        usd, served_usd = monthly(plan).usd, monthly(served).usd
        if project.file.service.scaling is None or not plan.observations or usd <= (1 + SAME) * served_usd:
            return plan

        costs = (
            f"With the service's measurements, the plan costs {dollars(usd)} a month instead of {dollars(served_usd)}."
        )
        if not needs_consent:
            notify(f"warning: {costs}")
            return plan
        if project.go_on is not None and project.go_on(Question(costs, "Rent the additional nodes?")):
            return plan
        notify(f"{costs} It is not applied without consent: {Command('check')} && {Command('up', '--yes')}")

    store_observations(project.cache, served.observations or Observations())
    return project.plan()
