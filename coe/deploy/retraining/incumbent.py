"""What a live sample has to match and to beat: the format of the project's current data, and its plan.

Once `data` names a live sample, only one clone has its rows. The others take these facts from the service's record.
No certificate depends on them, because it is tested on the new sample alone.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property

from coe.deploy.retraining.observing import observe_service
from coe.deploy.retraining.sample_shortfall import Shortfall, expected_shortfall
from coe.deploy.services.deployable import has_live_data, missing_data, recorded_deployment
from coe.deploy.services.deployment_record import DeploymentRecord, settings_digests, with_current_settings
from coe.deploy.services.on_cluster import collect
from coe.deploy.services.project import ClassifierProject
from coe.deploy.services.shared_results import read_results
from coe.errors import CannotCertify, Infeasible, InvalidInput, Unavailable
from coe.io.data.dataset import DataSet
from coe.project.project_data import ProjectData
from coe.project.refutation import live_evidence
from coe.project.stages.inputs import Inputs
from coe.project.stages.pricing import Pricing
from coe.types import Plan, Pool


@dataclass(frozen=True)
class Incumbent:
    """A project before a new sample replaces its data."""

    project: ClassifierProject

    @cached_property
    def has_rows(self) -> bool:
        """Whether the data is to be read here, which it is unless it is another clone's live sample."""
        return not (missing_data(self.project) and has_live_data(self.project))

    @cached_property
    def pool(self) -> Pool:
        """The classes, the input format and the models. Without the rows, it has only the models of the plan."""
        if self.has_rows:
            return self.project.stages.inputs.pool

        pool = self._record.plan.pool
        members = tuple(member.model_copy(update={"sha256": None}) for member in pool.members)
        return pool.model_copy(update={"members": members})

    @property
    def features(self) -> tuple[str, ...]:
        """The names of the data's columns."""
        return tuple(self.project.stages.inputs.rows.features) if self.has_rows else self._record.features

    def list_data(self) -> ProjectData:
        """Return the files that count as data."""
        project = self.project
        return project.list_data() if self.has_rows else ProjectData(project.folder, tuple(project.data_files))

    def pricing(self, rows: DataSet) -> Pricing:
        """Return the prices of the models. Without the project's rows, fees are quoted for these."""
        if self.has_rows:
            return self.project.stages.pricing

        inputs = Inputs(self.project)
        inputs.rows = rows
        inputs.pool = self.pool
        return Pricing(self.project, inputs)

    def expected_shortfall(self, sample_rows: int, labels: Sequence[str] | None = None) -> Shortfall | None:
        """Return what a sample lacks for a limit, if the current rows show that."""
        return expected_shortfall(self.project.stages, sample_rows, labels) if self.has_rows else None

    def valid_plan(self) -> Plan | None:
        """Return the current plan, unless there is none or audits refute its certificate."""
        plan = self._checked_plan() if self.has_rows else self._recorded_plan()
        return None if plan is None or live_evidence(self.project, plan).refutation else plan

    def _checked_plan(self) -> Plan | None:
        try:
            observe_service(self.project, self.project.stages)
            return self.project.plan()
        except CannotCertify, Infeasible:
            return None

    def _recorded_plan(self) -> Plan | None:
        with suppress(Unavailable):
            collect(self.project)  # for the audits

        try:
            return recorded_deployment(self.project).plan
        except InvalidInput:  # after an edit, only a new sample can give this clone a plan
            return None

    @cached_property
    def _record(self) -> DeploymentRecord:
        """The latest record of the current data, whatever the other settings were."""
        data = settings_digests(self.project.file)["data"]
        for plan in reversed(read_results(self.project.cache).live_plans):
            if with_current_settings(plan.record, self.project).settings.get("data") == data:
                return plan.record
        return recorded_deployment(self.project)
