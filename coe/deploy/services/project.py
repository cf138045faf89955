"""A project of classifiers, as commands and users see it. The stages in `stages.py` compute its results."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from functools import cached_property, partial

from coe.deploy.services.deployment_record import RECORD_FILE, DeploymentRecord, input_digests, settings_digests
from coe.errors import CannotCertify, CoeError, InvalidInput, Unavailable
from coe.io.data.dataset import DataSet
from coe.io.storage import files
from coe.project.captured_data import find_withheld_values
from coe.project.check.placement_choice import store_call_prices
from coe.project.check.result import Check
from coe.project.check.verdict import check_project, check_variant
from coe.project.code_packages import travelling
from coe.project.file import ProjectFile
from coe.project.folder import ProjectFolder
from coe.project.keys.clients import client_settings
from coe.project.keys.monitoring import audits_of
from coe.project.kind import Load, WhatIf
from coe.project.project_data import ProjectData
from coe.project.reading import lock_reader
from coe.project.stages.known_tiers import known_tiers
from coe.project.stages.pipeline import Stages
from coe.project.what_if.variant import variant_of
from coe.router.audits import with_alert_threshold
from coe.serving.cluster.deployment_packages import file_references
from coe.types import Audits, Cascade, Front, IntArray, Plan, Pool, Prices, Profiles, Workload
from coe.types.clients import ClientSettings
from coe.types.tables import PredictionTable


class ClassifierProject(ProjectFolder):
    """A project of classifiers, with the results that commands and users need from its stages."""

    _recorded: tuple[Plan, ProjectFile] | None = None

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
    def features(self) -> tuple[str, ...]:
        """The names of the numeric columns in the models' order, if the data has names."""
        return tuple(self.data.features)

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
        Networks are timed compiled too, and together with the others of their tier.

        Args:
            address: The Ray cluster's address, or ``here`` to start a temporary cluster on this machine.
        """
        return self.stages.timings.measure(address, known_tiers(self))

    def workload(self, load: Load = None) -> Workload:
        """Return the load and requirements from `promise`, with the reference model resolved to its name.

        It includes the mean size of a query if the data can be read.

        Args:
            load: Overrides the planned load, such as ``"400/s"``.
        """
        workload = self.stages.requirements.workload(load)
        try:
            payload = self.stages.requirements.payload
        except InvalidInput, Unavailable:  # `predictions`, which every plan needs, raises the same error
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
        if not what_if:
            return self.certified_plan() if load is None else self.stages.plans.plan(load=load)

        with variant_of(self, self.stages, what_if) as variant:
            if variant.failure is not None:
                raise variant.failure
            plans = replace(variant.stages.plans, region=self.stages.plans.region)
            return plans.plan_for(plans.request(variant.cascades, load))

    def certified_plan(self, *, is_brief: bool = False) -> Plan:
        """Return the plan to deploy, and record it for deployments that lack the data."""
        try:
            plan = self.stages.plans.plan(is_brief=is_brief)
        except CannotCertify:
            self._forget_plan()
            raise

        self._record_plan(plan)
        return plan

    def estimate(self, *, load: Load = None, what_if: WhatIf = None, is_brief: bool = False) -> Check:
        """Return the monthly cost and the savings over the baseline; see `coe.Project.check`.

        With `is_brief`, the result lacks the advice that `str()` does not show.
        """
        if what_if:
            with variant_of(self, self.stages, what_if) as variant:
                return check_variant(variant, load, is_brief=is_brief)

        check = check_project(self, self.stages, load, is_brief=is_brief)
        if check.refusal:
            self._forget_plan()
        elif load is None:
            self._record_plan(self.stages.plans.plan(is_brief=is_brief))
        return check

    def audits(self) -> Audits | None:
        """Return the plan's audits, from `monitoring` and `service.audits`. None means that there are none."""
        return audits_of(self.file, self.plan(), self.predictions())

    def served_audits(self) -> Audits | None:
        """Return `audits` with the alert thresholds that follow from the certification rows."""
        return self._served_audits_of(self.plan())

    def _served_audits_of(self, plan: Plan) -> Audits | None:
        audits = audits_of(self.file, plan, self.predictions())
        return None if audits is None else with_alert_threshold(audits, plan, self.predictions())

    def client_settings(self) -> ClientSettings:
        """Return the service's settings for clients of OpenAI's and Hugging Face's APIs."""
        return client_settings(self, self.stages.inputs, self.stages.requirements.workload().reference)

    def deployment_record(self, plan: Plan) -> DeploymentRecord:
        """Return what it takes to deploy a plan without the data.

        Args:
            plan: The project's plan, which may have been fitted to a cluster.
        """
        return self._record_of(plan, self.served_audits())

    def _record_of(self, plan: Plan, audits: Audits | None) -> DeploymentRecord:
        return DeploymentRecord(
            settings=settings_digests(self.file),
            plan=plan,
            prices=self.prices,
            audits=audits,
            clients=self.client_settings(),
            features=self.features,
            is_withheld=bool(plan.pool.columns and self.list_data().withheld_reason),
            inputs=input_digests(self),
            found_values=self._found_values(plan),
        )

    def _found_values(self, plan: Plan) -> dict[str, tuple[str, ...]] | None:
        """Search a plan's files for the values of withheld rows. The result is None if they are not withheld."""
        if not self.list_data().needs_search:
            return None

        inputs = self.stages.inputs
        paths = travelling(self, [*file_references(plan).values()]).travelling
        states = {path.as_posix(): (self.folder / path).stat() for path in paths}
        arguments = (inputs.rows_fingerprint, {name: (each.st_size, each.st_mtime_ns) for name, each in states.items()})

        search = partial(find_withheld_values, self.folder, paths, inputs.rows)
        return self.cache.get_result("withheld-values", dict[str, tuple[str, ...]], arguments, search)

    def _record_plan(self, plan: Plan) -> None:
        """Store what a deployment without the data needs. Invalid settings are reported by whatever uses them."""
        if self._recorded is not None and self._recorded[0] is plan and self._recorded[1] is self.file:
            return

        try:
            self._update_record(self._record_of(plan, self._served_audits_of(plan)))
        except CoeError, OSError:  # also a read-only folder
            self._delete_record()
        self._recorded = plan, self.file

        with suppress(CoeError):
            store_call_prices(self.stages.plans, plan)

    def _update_record(self, record: DeploymentRecord) -> None:
        """Store a record. If only its plan's advice is new, neither wait nor fail."""
        path = self.cache.path(RECORD_FILE)
        stored = None
        with suppress(CoeError):
            stored = files.read(path, DeploymentRecord)

        if stored is None or _without_advice(stored) != _without_advice(record):
            self.cache.prepare_write(RECORD_FILE)
            files.write(path, record)
        elif stored != record and lock_reader(self.cache.folder, waits=False):
            with suppress(OSError):
                files.write(path, record)

    def _forget_plan(self) -> None:
        self._recorded = None
        self._delete_record()

    def _delete_record(self) -> None:
        if self.cache.path(RECORD_FILE).exists():
            self.cache.prepare_write(RECORD_FILE)
            with suppress(OSError):
                self.cache.path(RECORD_FILE).unlink()


def _without_advice(record: DeploymentRecord) -> object:
    plan = record.plan
    return record.model_dump(mode="json", exclude={"plan"}), plan.inputs, plan.pool, plan.cascade, plan.all_placements
