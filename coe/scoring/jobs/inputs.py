"""The options of a scoring job, and the project as that job sees it: its guarantee, its models and its nodes."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path
from typing import Any

from numpy.typing import NDArray

from coe.cost.machines import HERE, is_here
from coe.cost.own_machines import at_whole_price
from coe.errors import InvalidInput, Problem
from coe.io.data.label_column import CERTAIN, few
from coe.io.data.table import Table
from coe.io.storage import files
from coe.members.code import fingerprint
from coe.members.deployment_entry import is_deployment
from coe.project.file import Data
from coe.project.folder import ProjectFolder, location
from coe.project.job_records import JOBS
from coe.project.offers import local_offer, offers_of
from coe.project.project_data import ProjectData
from coe.project.promise import Promise
from coe.project.stages.assumptions import check_inputs
from coe.project.stages.cpu_timer import CpuTimer
from coe.project.stages.inputs import Inputs
from coe.project.stages.node_profiles import NodeProfiles
from coe.project.stages.pricing import Hardware, hosted_prices
from coe.scoring.items import ItemSchema
from coe.scoring.jobs.table_sample import TableSample
from coe.scoring.source import TableSource
from coe.types import BEST, Member, Prices, Profiles
from coe.types.notes import Note
from coe.types.servers import is_served

_INCOMPATIBLE_OPTIONS = (
    ("certified", "differs"),
    ("certified", "columns"),
    ("certified", "classes"),
    ("local", "address"),
)
_SERVICE_PLACEHOLDERS = {"load": 1.0, "p99": 1.0}
"""Values for the keys of `promise` that only a service needs."""


@dataclass(frozen=True)
class ScoreOptions:
    """The options of a job; see `coe.score`."""

    differs: str | float | None = None
    certified: bool = False
    deadline_s: float | None = None
    address: str | None = None
    local: bool = False
    ids: Sequence[str] = ()
    columns: Sequence[str] = ()
    classes: Sequence[str] = ()
    overwrite: bool = False
    dry_run: bool = False
    seed: int = 0
    max_usd: float | None = None
    max_failed: float = 0.05
    skip_malformed: bool = False
    escape_formulas: bool = True
    string_ids: bool = False
    parts: bool = False


class ScoringProject(ProjectFolder):
    """A project folder whose `file` includes the options of a scoring job.

    The table's rows must have the format of the project's `data`. Without `data`, the format is inferred from a sample
    of the table. Call `sample.read` and `infer_schema` before using `prices` or `profile_models`.

    Attributes:
        source: The table to score.
        sample: Its columns and random rows.
        inputs: The models, and the project's rows. Without `data`, the rows are those of `sample`.
        uses_certified: Whether the job uses the cascade of the project's plan, instead of certifying one for the table.
        on_cluster: Whether the job runs on a Ray cluster.
        limits_rare_classes: Whether that certificate covers rare classes, as it does unless `each_class` is null.
        differs: The guarantee for the table, with the reference model's name. Not set with `uses_certified`.
        confidence: The confidence of that guarantee. Not set with `uses_certified`.

    Raises:
        InvalidInput: The project is a gateway, or the options contradict each other or the project.
    """

    def __init__(self, project: ProjectFolder, source: TableSource, options: ScoreOptions) -> None:
        super().__init__(project.folder, project.progress)
        file = self.file
        self.source = source
        self._options = options
        self._configured_data = self.data_files

        self.uses_certified = options.certified or (options.differs is None and not file.is_label_free)
        self.limits_rare_classes = file.promise is None or file.promise.each_class is not None
        self._validate()

        has_other_machines = bool(file.machines) and not is_here(file.machines)
        self.on_cluster = not options.local and bool(options.address or (options.deadline_s and has_other_machines))
        self._infers_format = not self.uses_certified and not self._has_format_in_data()

        changes: dict[str, Any] = {}
        if not self.uses_certified:
            promise = self._table_promise()
            assert promise.differs is not None
            self.differs = promise.differs
            self.confidence = promise.confidence
            if self._infers_format or file.promise is None:
                changes["promise"] = promise
            changes["data"] = self._table_data()
        if not (self.on_cluster or is_here(file.machines)):
            changes["machines"] = (HERE,)
            changes["placement"] = {}
        if not isinstance(file.timings, str):  # timings of the service's students do not apply to the job's
            changes["timings"] = {name: timings for name, timings in file.timings.items() if name in file.models}
        self.file = file.model_copy(update=changes)

        # The job has its own cache, since timings on other rows would make the service's plan stale.
        project.cache.make_folder()
        self.cache.folder = project.cache.path(f"{JOBS}/cache")

        self.sample = TableSample(self, source, ids=options.ids, columns=options.columns, string_ids=options.string_ids)
        load_rows = self.sample.infer_rows if self._infers_format else None
        ignores_labels = bool(options.columns) and file.data is not None and not file.is_label_free
        labeled = Inputs(project) if ignores_labels else None
        self.inputs = Inputs(self, load_rows, self._no_classes_problem, labeled)

    @cached_property
    def input_columns(self) -> tuple[str, ...]:
        """The table's columns that the models may read."""
        if self._infers_format:
            return self.sample.possible_features()
        return self.sample.match_features(self.inputs.rows.features)

    def infer_schema(self, sample: Table) -> ItemSchema:
        """Work out how the table's rows become the models' inputs, given random rows with the `input_columns`.

        Raises:
            InvalidInput: A part of the table lacks one of the inputs, or the models would get altered ones.
        """
        features = self.inputs.rows.features if self._infers_format else self.input_columns
        sample.check_columns(features)

        pool = self.inputs.pool
        check_inputs(self, self.inputs.rows, pool)

        item_format = pool.model_dump_json(include={"classes", "input_shape", "input_dtype", "columns", "token_limits"})
        if self._infers_format:
            pool = pool.model_copy(update={"columns": self.sample.allow_fractions(pool.columns)})

        path = self.sample.path_for(list(self.source.reader.columns))
        return ItemSchema(pool, features, path, self.folder, self._infers_format, item_format)

    def list_data(self) -> ProjectData:
        """Return the project's data together with the job's table, whose rows reach the workers only in calls."""
        tables = [] if self.source.is_remote else [self.source.path]

        # If `data` is not read, the table's sample stands in for its rows, which may be withheld.
        rows = self.inputs.rows
        if self._infers_format and self._configured_data and rows.found is not None:
            rows = replace(rows, found=replace(rows.found, path=self._configured_data[0]))
        return ProjectData(self.folder, (*self._configured_data, *tables), rows)

    @property
    def label_column(self) -> str | None:
        """The table's column of true labels, if the table is the project's `data`."""
        if not any(map(self._is_the_table, self._configured_data)):
            return None

        named = None if self.file.data is None else self.file.data.label
        columns = self.source.reader.columns
        return next((name for name in columns if name == named or (not named and name.lower() in CERTAIN)), None)

    def model_notes(self) -> list[Note]:
        """Return the notes about the models' inferred input options."""
        return self.inputs.input_option_notes()

    @property
    def id_columns(self) -> tuple[str, ...]:
        """The columns that are copied to the output."""
        return self.sample.id_columns

    @property
    def trains_students(self) -> bool:
        """Whether students are trained on a sample of the table."""
        if self.uses_certified:
            return False
        if self.file.students is None:
            return len(self.file.models) == 1
        return bool(self.file.students)

    @cached_property
    def machines(self) -> Prices:
        """The instance types on which the job may run. A job has no router, so it needs no nodes for one."""
        if is_here(self.file.machines):
            return Prices(offers=(local_offer(self.file),))
        prices = offers_of(self.file, location(self), self._options.address)
        offers = [offer for offer in prices.offers if not offer.for_routers]
        return prices.model_copy(update={"offers": at_whole_price(offers)})

    @cached_property
    def prices(self) -> Prices:
        """The prices of `machines` and of the hosted models."""
        return self.machines.model_copy(update={"apis": hosted_prices(self, self.inputs.pool)})

    def profile_models(self, members: Iterable[Member], rows: NDArray[Any]) -> Profiles | None:
        """Time models on some rows, and return their profiles on `machines`, or None if all are hosted."""
        pool = self.inputs.pool.model_copy(update={"members": tuple(members)})
        hardware = Hardware(self.prices, profiled=self.prices)
        versions = {member.name: fingerprint(member, self.folder) for member in pool.members}

        cpu_times = CpuTimer(self, pool, rows).time_models(versions, hardware)
        if not cpu_times:
            return None
        return Profiles(profiles=tuple(NodeProfiles(self, pool, hardware, cpu_times).merge()))

    def _validate(self) -> None:
        file = self.file
        options = self._options
        if file.routes:
            rule = "has routes, and `coe score` needs classifiers"
            raise InvalidInput(Problem(location(self), rule, remedy="remove `routes`"))

        if server := next((name for name, entry in file.models.items() if is_served(entry)), None):
            rule = "is not supported by scoring jobs, which start no servers"
            remedy = "start it yourself, and write `openai: MODEL, at: URL, usd_per_hour: 1.86, load: 40/s` instead"
            raise InvalidInput(Problem(location(self, f"models.{server}.serve"), rule, remedy=remedy))

        if deployment := next((name for name, entry in file.models.items() if is_deployment(entry)), None):
            rule = "is a Ray Serve deployment, which scoring jobs do not call"
            remedy = "score with a copy of the project that names the model's own file or function"
            raise InvalidInput(Problem(location(self, f"models.{deployment}"), rule, remedy=remedy))

        for first, second in _INCOMPATIBLE_OPTIONS:
            if getattr(options, first) and getattr(options, second):
                flags = f"--{first} and --{second.replace('columns', 'column')}"
                raise InvalidInput(Problem(flags, "cannot be combined", remedy="remove one of them"))

        if self.uses_certified and (file.promise is None or file.data is None or options.columns or options.classes):
            rule = "has no certified cascade for this table, which needs `data` and `promise`"
            remedy = f"certify the table itself with {self._differs_option()}"
            remedy += " instead of --certified" if options.certified else ""
            raise InvalidInput(Problem(location(self), rule, remedy=remedy))

    def _differs_option(self) -> str:
        """Return an example of `--differs`, with a reference model if the project does not name one."""
        if self.file.reference != BEST:
            return "--differs 2%"
        return f"--differs '2% from {list(self.file.models)[-1]}'"

    def _has_format_in_data(self) -> bool:
        """Return whether the project's `data` defines the format of the table's rows."""
        file = self.file
        if file.data is None or self._options.columns:
            return False

        # If `data` is the table itself, it is read only for labels, which name the classes.
        has_labels = file.promise is not None and not file.is_label_free
        return has_labels or not self._is_the_table(file.data.file)

    def _is_the_table(self, path: str | Path) -> bool:
        return (self.folder / path).resolve() == self.source.path.resolve()

    def _table_promise(self) -> Promise:
        """Return the guarantee for the table: `--differs`, or else the project's, with the reference model's name."""
        file = self.file
        differs = self._options.differs
        if file.promise is not None and file.promise.states_class_limits and differs is None:
            remedy = f"add --certified, or {self._differs_option()} to limit only rare classes"
            raise InvalidInput(
                Problem(location(self, "promise.each_class"), "is not certified for a table", remedy=remedy)
            )

        fields: dict[str, object] = dict(_SERVICE_PLACEHOLDERS)
        if file.promise is not None:
            fields["confidence"] = file.promise.confidence
        if differs is not None:
            fields["differs"] = differs
        elif file.promise is not None and file.promise.differs is not None:
            fields["differs"] = file.promise.differs.model_dump()
        promise = files.validated("--differs", fields, Promise)
        assert promise.differs is not None

        reference = file.reference if promise.differs.of == BEST else promise.differs.of
        if reference not in file.models:
            rule = f"must name the reference model, one of {', '.join(file.models)}"
            remedy = f"write --differs '{100 * promise.differs.at_most:g}% from {list(file.models)[-1]}'"
            raise InvalidInput(Problem("--differs", rule, "" if reference == BEST else reference, remedy))
        return promise.model_copy(update={"differs": promise.differs.model_copy(update={"of": reference})})

    def _table_data(self) -> Data:
        """Return the project's `data` key with `--classes` applied."""
        fields = {} if self.file.data is None else self.file.data.model_dump(exclude_defaults=True)
        if self._options.classes:
            fields["classes"] = list(self._options.classes)
        if self._infers_format:
            fields["file"] = "table.parquet"  # never read; the suffix says that the rows have columns
            fields.pop("answers", None)
        return files.validated("--classes", fields, Data)

    def _no_classes_problem(self, model: str) -> Problem:
        rule = f"is needed, because {model} does not provide the names of its classes"
        remedy = "list them in the model's order: --classes first,second"

        columns = self.inputs.rows.columns
        if columns:
            types = few([f"{column.name} ({column.type})" for column in columns])
            rule += f", or fails on rows with the columns {types}"
            remedy += "; or correct these columns, or select others with --column"
        return Problem("--classes", rule, remedy=remedy)
