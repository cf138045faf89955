"""The stage that resolves a project's `promise` and `mistakes` against its classes and predictions."""

from __future__ import annotations

from functools import cached_property

from coe.cascade.certify import CERTIFICATION_SPLIT
from coe.cascade.rare_classes import automatic_limits
from coe.cascade.recall import names_with_rows
from coe.cascade.search import SPLIT, most_accurate
from coe.errors import InvalidInput, Problem
from coe.io.data.labels import in_yaml
from coe.project.by_class import AUTO, is_balanced, named
from coe.project.folder import ProjectFolder, location
from coe.project.kind import Load
from coe.project.load.curve import project_load
from coe.project.quantities import per_second
from coe.project.stages.distillation import Distillation
from coe.project.stages.http_path import http_path
from coe.project.stages.inputs import Inputs, promise_settings
from coe.project.stages.long_texts import with_certified_length
from coe.project.stages.payloads import payload_of, query_size
from coe.project.stages.predictions import Predictions
from coe.types import BEST, Sites, Workload
from coe.types.loads import LoadCurve
from coe.types.tables import PredictionTable
from coe.types.workloads import Payload


class Requirements:
    """The load, the latency SLO, the accuracy guarantee and the costs of errors of a project."""

    def __init__(
        self, project: ProjectFolder, inputs: Inputs, students: Distillation, predictions: Predictions
    ) -> None:
        self._project = project
        self._inputs = inputs
        self._students = students
        self._predictions = predictions
        self._last_limits: tuple[PredictionTable, dict[str, float]] | None = None

    @cached_property
    def load(self) -> LoadCurve:
        """The load over time."""
        promise_settings(self._project)
        return project_load(self._project)

    @cached_property
    def payload(self) -> Payload | None:
        """The size of a query. It needs the data, so `workload` leaves it out, but it runs no model."""
        request_format = self._project.file.service.request_format
        payload = payload_of(self._inputs.rows, request_format, self._inputs.token_limits, self._project.folder)
        return None if payload is None else with_certified_length(payload, self._inputs.rows)

    @cached_property
    def sites(self) -> Sites | None:
        """The sites and links, with the size of a query. Like `payload`, they need the data."""
        file = self._project.file
        if file.sites is None:
            return None

        payload = query_size(self._inputs.rows, file.service.request_format)
        return file.sites.for_queries(payload, len(self._students.pool.classes))

    def workload(self, load: Load = None) -> Workload:
        """Return the requirements, with the reference model resolved to its name and optionally another load."""
        file = self._project.file
        promise = promise_settings(self._project)

        reference = file.reference
        if reference == BEST:
            reference = most_accurate(self._predictions.table().split(SPLIT))
        workload = promise.workload(reference, promise.load or self.load.peak_per_s, self._max_recall_losses())

        changes: dict[str, object] = {
            "router_s_per_query": file.service.router_time,
            "http_path": http_path(),
            "rejects_degraded": file.service.degraded == "reject",
            "waits_for_slow_calls": file.service.slow_calls == "wait",
            "restarts_hung_replicas": file.service.hung_calls == "restart",
            "mistake_usd": self._error_costs_usd(),
        }
        if load is not None:
            changes["rate_per_s"] = per_second(load)
        return workload.model_copy(update=changes)

    def may_be_rebalanced(self) -> bool:
        """Return whether per-class guarantees rest on balanced data, without a `prevalence` that confirms it."""
        file = self._project.file
        if (
            not promise_settings(self._project).states_class_limits
            or file.prevalence
            or file.is_label_free
            or file.is_multi_label
        ):
            return False
        return is_balanced(self._predictions.table())

    def _max_recall_losses(self) -> dict[str, float] | None:
        """Return the recall that each class may lose, or None without per-class guarantees."""
        limits = promise_settings(self._project).each_class
        if limits is None:
            return None
        if limits == AUTO:
            return self._automatic_limits() or None

        pool = self._students.pool
        if isinstance(limits, dict):
            return named(location(self._project, "promise.each_class"), limits, pool.labels or pool.classes)

        # A single limit applies to every class that occurs in the data.
        return dict.fromkeys(names_with_rows(self._predictions.table()), limits)

    def _automatic_limits(self) -> dict[str, float]:
        table = self._predictions.table()
        if self._last_limits is None or self._last_limits[0] is not table:
            delta = 1 - promise_settings(self._project).confidence
            self._last_limits = (table, automatic_limits(table.split(CERTIFICATION_SPLIT), delta))
        return self._last_limits[1]

    def _error_costs_usd(self) -> dict[str, dict[str, float]] | None:
        """Return the cost of each wrong answer by true class and answer, or None without `mistakes`."""
        file = self._project.file
        if not file.mistakes:
            return None

        where = location(self._project, "mistakes")
        if promise_settings(self._project).budget is not None:
            rule = "cannot be combined with `promise.budget`, because the price of mistakes decides what to spend"
            raise InvalidInput(Problem(where, rule, remedy="remove one of them"))

        classes = self._students.pool.classes
        by_true_class = named(where, file.mistakes, classes)
        costs = {name: named(f"{where}.{name}", by_answer, classes) for name, by_answer in by_true_class.items()}

        # Balanced data were most likely sampled that way, and would give the wrong total.
        if not file.prevalence and is_balanced(self._predictions.table()):
            raise InvalidInput(self._missing_prevalence_problem(next(iter(costs))))
        return costs

    def _missing_prevalence_problem(self, class_name: str) -> Problem:
        label = self._students.pool.classes.index(class_name)
        share = f"{100 * (self._predictions.table().labels == label).mean():.3g}%"
        rule = f"must give the share of queries in class '{class_name}', because the classes are balanced in the data"
        remedy = (
            f"add `prevalence: {{{in_yaml([class_name])[1:-1]}: 0.5%}}` with the true share, or {share} if production "
            "traffic is balanced too"
        )
        return Problem(location(self._project, "prevalence"), rule, "", remedy)
