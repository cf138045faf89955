"""A project of classifiers, as commands and users see it. The stages in `stages.py` compute its results."""

from __future__ import annotations

from dataclasses import replace
from functools import cached_property

from coe.data.dataset import DataSet
from coe.errors import InvalidInput, Unavailable
from coe.project.classifiers.check.result import Check
from coe.project.classifiers.check.verdict import check_project
from coe.project.classifiers.keys.monitoring import audits_of
from coe.project.classifiers.stages.pipeline import Stages
from coe.project.folder import ProjectFolder
from coe.project.kind import Load, WhatIf
from coe.project.project_data import ProjectData
from coe.types import Audits, Cascade, Front, IntArray, Plan, Pool, Prices, Profiles, Workload
from coe.types.tables import PredictionTable


class ClassifierProject(ProjectFolder):
    """A project of classifiers, with the results that commands and users need from its stages."""

    @cached_property
    def stages(self) -> Stages:
        """The objects that compute the results. They are internal, and may change in any release."""
        return Stages.for_project(self)

    @property
    def data(self) -> DataSet:
        """The rows for search and certification. With `differs`, the labels are the reference model's answers."""
        return self.stages.students.data

    @property
    def pool(self) -> Pool:
        """The models, including students, with the data's classes and input format."""
        return self.stages.students.pool

    @property
    def prices(self) -> Prices:
        """The prices of the available instance types and of the hosted models."""
        return self.stages.plans.prices

    @property
    def prevalence(self) -> dict[str, float]:
        """The class shares in production, from `prevalence` in `coe.yaml`."""
        return self.stages.predictions.prevalence

    def list_data(self) -> ProjectData:
        """Return the files that count as data, which decide what may be deployed."""
        has_rows = self.file.data is not None and not self.file.routes  # `coe.Project` also opens gateways
        return replace(super().list_data(), rows=self.stages.inputs.rows if has_rows else None)

    def true_labels(self) -> IntArray:
        """Return the data file's labels for the rows of `data` as class indices, with -1 for unlabeled rows."""
        return self.stages.students.true_labels()

    def predictions(self) -> PredictionTable:
        """Return every model's predictions for every row. Only new or changed models are run; the rest are cached.

        Raises:
            InvalidInput: A model's answers differ from those of its library's own `predict`.
        """
        return self.stages.predictions.table()

    def stored_predictions(self) -> PredictionTable:
        """Return the predictions without rerunning models to verify the cache, for reports on past traffic."""
        return self.stages.predictions.unverified_table()

    def profiles(self) -> Profiles:
        """Return every model's profile on every instance type, measured on this machine and estimated for others."""
        return self.stages.timings.profiles()

    def measure(self, address: str) -> Profiles:
        """Profile the models on a Ray cluster. Later plans use these measurements instead of estimates.

        On each GPU type, the models also rerun the certification rows, and `coe check` reports changed decisions.

        Args:
            address: The Ray cluster's address, or ``here`` to start a temporary cluster on this machine.
        """
        return self.stages.timings.measure(address)

    def workload(self, load: Load = None) -> Workload:
        """Return the load and requirements from `promise`, with the reference model resolved to its name.

        It includes the mean size of a query if the data can be read.

        Args:
            load: Overrides the planned load, such as ``"400/s"``.
        """
        workload = self.stages.requirements.workload(load)
        try:
            payload = self.stages.requirements.payload
        except (InvalidInput, Unavailable):  # `predictions`, which every plan needs, raises the same error
            return workload
        return workload.model_copy(update={"payload": payload})

    def front(self) -> Front:
        """Search the cascades and return the Pareto front of cost and accuracy."""
        return self.stages.cascades.front()

    def cascades(self) -> tuple[Cascade, ...]:
        """Return the certified cascades, ordered by the cost of their calls. The last is the reference model alone.

        If `coe.yaml` has a `cascade`, only configurations of that cascade are returned.

        Raises:
            CannotCertify: No configuration of that cascade passes certification.
        """
        return self.stages.cascades.certified()

    def plan(self, *, load: Load = None, what_if: WhatIf = None) -> Plan:
        """Return the cheapest plan; see `coe.Project.plan`."""
        return self.stages.plans.plan(load=load, what_if=what_if)

    def estimate(self, *, load: Load = None, what_if: WhatIf = None) -> Check:
        """Return the monthly cost and the savings over the baseline; see `coe.Project.check`."""
        return check_project(self, self.stages, load, what_if)

    def audits(self) -> Audits | None:
        """Return the plan's audits, from `monitoring` and `service.audits`. None means that there are none."""
        return audits_of(self.file, self.plan(), self.predictions())
