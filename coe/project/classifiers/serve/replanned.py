"""The measurements with which `coe up` updates a running service. It rents no more for them without consent."""

from __future__ import annotations

from typing import TYPE_CHECKING

from coe.deploy import applications
from coe.errors import Command
from coe.project.classifiers.stages.observations import store_observations, stored_observations
from coe.project.folder import Notify, Question
from coe.project.other_applications import own_application
from coe.project.running import running
from coe.report.money import SAME, dollars, monthly
from coe.types import Plan
from coe.types.observations import Observations

if TYPE_CHECKING:
    from coe.project.classifiers.project import ClassifierProject


def approved_plan(project: ClassifierProject, plan: Plan, notify: Notify) -> Plan:
    """Return the plan to deploy on the connected cluster, given the project's own."""
    application = applications.applications().get(own_application(project, plan, running(project)))
    if application is None or application.plan is None:
        return plan
    return plan_for_update(project, plan, Plan.model_validate(application.plan), notify)


def plan_for_update(project: ClassifierProject, plan: Plan, served: Plan, notify: Notify) -> Plan:
    """Return the plan that replaces a served one.

    A folder without measurements takes over those of the served plan. If new measurements make an autoscaled plan more
    expensive and the user does not approve, the plan keeps the served ones too. A fixed fleet rents nothing by itself.
    """
    if plan.observations == served.observations:
        return plan

    if stored_observations(project.cache) is not None:
        usd, served_usd = monthly(plan).usd, monthly(served).usd
        if project.file.service.scaling is None or not plan.observations or usd <= (1 + SAME) * served_usd:
            return plan

        costs = (
            f"With the service's measurements, the plan costs {dollars(usd)} a month instead of {dollars(served_usd)}."
        )
        if project.go_on is not None and project.go_on(Question(costs, "Rent the additional nodes?")):
            return plan
        notify(f"{costs} It is not applied without consent: {Command('check')} && {Command('up', '--yes')}")

    store_observations(project.cache, served.observations or Observations())
    return project.plan()
