"""`coe.yaml`, the one file that a user writes: models, data, machines and promises.

    models:
      ridge: ridge.skops
      trees: trees.onnx
      large: {torch: "nets:large", weights: large.safetensors}
    data: letters.csv
    machines: [aws/c7i.xlarge, aws/g6.xlarge]
    promise: {accuracy: within 1% of large, p99: 200 ms, load: 150/s}

Every short form has a long one with all fields: `data: {file: letters.csv, label: letter, sample: traffic}`.
"""

from __future__ import annotations

import difflib
import re
from pathlib import Path
from typing import Annotated, Any, ClassVar, Literal, Self

from pydantic import (
    AfterValidator,
    BeforeValidator,
    Field,
    PlainValidator,
    TypeAdapter,
    ValidationError,
    model_validator,
)

from coe.errors import InvalidInput, Problem
from coe.project.by_class import ClassLimits, MistakePrices, Prevalence
from coe.project.entries import Places, TierEntry, as_tuple
from coe.project.quantities import per_second, seconds, share
from coe.project.traffic import Traffic
from coe.storage import files
from coe.types import BEST, Access, Audits, FrozenModel, LedgerLimits, Name, PositiveCount, Scaling, Tracing, Workload
from coe.types.base import ExtendedModel
from coe.types.billing import BillingSettings
from coe.types.pool import STUDENT
from coe.types.redis_address import RedisAddress
from coe.types.variants import with_variants
from coe.types.workloads import LATENCIES

FILE = "coe.yaml"
CORE = "core"
"""One CPU core, in `timings`."""

Seconds = Annotated[float, BeforeValidator(seconds)]
PerSecond = Annotated[float, BeforeValidator(per_second)]
Share = Annotated[float, BeforeValidator(share)]
Timings = dict[Name, dict[str, Annotated[dict[PositiveCount, Seconds], Field(min_length=1)]]]


_PLACE_OF_CODE = re.compile(r"(s3|gs)://[^/]+.*|local:///.+|/.+")


class Accuracy(FrozenModel):
    """The accuracy that a cascade may lose. Short: ``within 1% of large``."""

    within: Share = 0.01
    """The most it may be below the reference; 1% is one point of accuracy."""
    of: Name = BEST
    """The reference model; `best` is the most accurate one."""


def _accuracy(value: object) -> object:
    """``within 1% of large`` as a mapping; other values are left to pydantic."""
    if not isinstance(value, str):
        return value
    found = re.fullmatch(r"\s*within\s+(.+?)(?:\s+of\s+(\S+))?\s*", value)
    if found is None:
        raise ValueError("must be written like 'within 1% of MODEL'")
    return {"within": found[1], **({"of": found[2]} if found[2] else {})}


class Differs(FrozenModel):
    """The share of queries that a cascade may answer differently from a model. Short: ``at most 1% from large``."""

    at_most: Share
    """The share of the queries."""
    of: Name = BEST
    """The reference model; needed only where there are several."""


def _differs(value: object) -> object:
    """``at most 1% from large`` or ``1%`` as a mapping; mappings are left to pydantic."""
    if not isinstance(value, str | float):
        return value
    found = re.fullmatch(r"\s*(?:(?:on\s+)?at most\s+|within\s+)?(.+?)(?:\s+(?:from|of)\s+(\S+))?\s*", str(value))
    if found is None:
        raise ValueError("must be written like 'at most 1% from MODEL'")
    return {"at_most": value if isinstance(value, float) else found[1], **({"of": found[2]} if found[2] else {})}


class Promise(FrozenModel):
    """The promises that the service has to keep."""

    accuracy: Annotated[Accuracy, BeforeValidator(_accuracy)] = Accuracy()
    differs: Annotated[Differs, BeforeValidator(_differs)] | None = None
    """In place of `accuracy`, for data without labels: the most queries with another answer than the reference model's. Classes
    in `each_class` are then the reference's answers."""
    each_class: ClassLimits = None
    """The most by which the share that is found of each class may be below the reference's: `within 5 points`, or
    `{fraud: within 2 points}` for some. Accuracy alone says little about a rare class."""
    load: PerSecond
    """Queries per time: 150/s, 40/min, 2M/day."""
    p50: Seconds | None = None
    p90: Seconds | None = None
    p95: Seconds | None = None
    p99: Seconds | None = None
    """The time within which this percentage of the answers must come. Give one of them."""
    confidence: Share = 0.95
    """The confidence of the certificate for the accuracy."""
    survive_node_loss: bool = False
    """True: any one machine may fail, and the rest still carries the load. For the machine with Ray's head that takes
    `service.redis`."""
    spot: Annotated[float, Field(ge=0, le=1)] = 0.0
    """The part of the load that may run on spot machines, which can be taken away at short notice."""

    @model_validator(mode="after")
    def _one_latency(self) -> Self:
        if len(self._latencies()) != 1:
            raise ValueError("needs one latency, such as p99: 200 ms")
        if self.differs is not None and "accuracy" in self.model_fields_set:
            raise ValueError("has both accuracy and differs; remove accuracy, since differs limits its loss, too")
        return self

    def _latencies(self) -> list[tuple[float, float]]:
        """(quantile, seconds) of each that was given."""
        limits = ((quantile, getattr(self, key)) for key, quantile in LATENCIES.items())
        return [(quantile, limit) for quantile, limit in limits if limit is not None]

    def workload(self, reference: str, max_class_loss: dict[str, float] | None = None) -> Workload:
        """The promises in the planner's form. max_class_loss: `each_class` with the names of the data."""
        ((quantile, latency_s),) = self._latencies()
        return Workload(
            rate_per_s=self.load,
            latency_s=latency_s,
            latency_quantile=quantile,
            reference=reference,
            max_accuracy_loss=self.accuracy.within if self.differs is None else self.differs.at_most,
            is_label_free=self.differs is not None,
            max_class_loss=max_class_loss,
            delta=round(1 - self.confidence, 12),
            on_demand_floor=1 - self.spot,
            survive_node_loss=self.survive_node_loss,
            router_replicas=2 if self.survive_node_loss else 1,
        )


def _classes(value: object) -> object:
    """Names of classes as texts. YAML reads `yes` and `no` as truth values, whose spelling is then unknown."""
    if not isinstance(value, list | tuple) or any(
        isinstance(name, bool | list | dict) or name is None for name in value
    ):
        raise ValueError('must be a list of names, with words such as yes and no in quotes: ["no", "yes"]')
    if len(value) == 1 or len(set(map(str, value))) < len(value):
        raise ValueError("must be at least two names, each of them once")
    return tuple(map(str, value))


def _students(value: object) -> bool | tuple[str, ...]:
    names = [value] if isinstance(value, str) else value
    if isinstance(names, list | tuple) and all(isinstance(name, str) for name in names):
        return tuple(names)
    if not isinstance(value, bool):
        raise ValueError("must be true, false, or a list of recipes such as [ngrams]")
    return value


class Data(ExtendedModel):
    """Rows that no model was trained on, with labels unless the promise is `differs`. Short: the file's name."""

    added: ClassVar[tuple[str, ...]] = ("group", "classes", "text", "image")
    file: str
    """CSV, Parquet, JSON, Excel, NPZ, a folder of a table's parts, or one with a folder of pictures for each class."""
    label: str | None = None
    """The column of the answers; needed only where no column has a usual name."""
    text: Annotated[tuple[str, ...], BeforeValidator(as_tuple), Field(max_length=2)] = ()
    """The column of the texts, where it is not obvious; or two columns, for models of pairs of texts."""
    image: str | None = None
    """The column with the paths of images; needed where only functions read them."""
    sample: Literal["distinct", "traffic"] = "distinct"
    """`traffic`: the rows were drawn as requests come, so copies count. Otherwise equal rows count once."""
    trained_on: Annotated[tuple[str, ...], BeforeValidator(as_tuple)] = ()
    """Files of rows that a model was trained on; these rows are left out."""
    group: str | None = None
    """The column (in an NPZ file, the array) that says which rows belong together, such as `patient_id`. A group stays in one
    split, and the certificate holds for new groups. Without it rows are taken for independent."""
    classes: Annotated[tuple[str, ...], BeforeValidator(_classes)] = ()
    """With `differs`: the names of the classes, in the reference model's order. Needed where its file does not have them."""


def _code(place: str) -> str:
    """The place for code: a folder or URI that every machine can read."""
    if not _PLACE_OF_CODE.fullmatch(place):
        raise ValueError(
            "must be a bucket (s3://bucket/folder, gs://bucket/folder), a folder that every machine has (/mnt/shared/coe), "
            f"or one in your image (local:///home/ray/project), got '{place}'"
        )
    return place.rstrip("/")


class ServiceSettings(FrozenModel):
    """The service's address, and its options besides answering."""

    code: Annotated[str, AfterValidator(_code)] | None = None
    """The place for code and weights, so that `.coe/serve.yaml` runs on every Ray cluster that can read it. Without one `coe up`
    gives them only to the cluster that it deploys on."""

    machine_image: str | None = None
    """The AMI, or Google Cloud's source image, that `ray up` boots; by default the cloud's current one with NVIDIA's driver."""

    host: str = "127.0.0.1"
    """The address to listen on; `0.0.0.0` for all of the machine's, which then need tokens.

    That is the default where routers are on several machines."""
    port: Annotated[int, Field(ge=1, le=65535)] = 8000
    route_prefix: Annotated[str, Field(pattern=r"^/([\w.~-]+(/[\w.~-]+)*)?$")] = "/"
    """The path below which it answers, such as `/tickets`. Where others are served at the same port, each needs its own."""
    grpc_port: Annotated[int, Field(ge=1, le=65535)] | None = None
    """The port for the Open Inference Protocol over gRPC; None opens none."""
    access: Access = Access()
    """Tokens, limits and the access log."""
    scaling: Scaling | None = None
    """Rules by which replicas follow the load; without them their number is the plan's."""
    audits: Audits | None = None
    """Shadow audits of early answers by the last tier. With `differs` they are on by default; `null` turns them off."""
    ledger: LedgerLimits = LedgerLimits()
    """Size and lifetime of the files in which every answer and call is recorded."""
    billing: BillingSettings = BillingSettings()
    """Tags for cost allocation, and prices of what a cloud charges besides machines."""
    tracing: Tracing | None = None
    """The destination of OpenTelemetry's spans; None sends none."""
    logs: Literal["text", "json"] = "text"
    """`json`: the service's log has one JSON object a line."""
    redis: RedisAddress | None = None
    """`host:port` of a Redis in which Ray's head keeps its state, so that the service survives the loss of that node. Gateways
    share through it what their routes learn; they also take a URL, such as `rediss://user@host:6380/0` for TLS and a user name.
    The password is in the environment variable `REDIS_PASSWORD`."""
    router_time: Seconds | None = None
    """The processor time of a router for a query with its calls, where you have measured it; routers are planned with it.
    In `/metrics` that is the rate of `coe_router_cpu_seconds_total` over that of `coe_requests_total`."""


def _model(value: object) -> object:
    """The entry of a model. The message does not repeat another value, which may contain a key."""
    if isinstance(value, str | dict):
        return value
    if isinstance(value, list) and value and all(isinstance(piece, str) for piece in value):
        return {"sklearn": value}
    raise ValueError("must be the name of a file, or keys such as {openai: gpt-5.5, key: OPENAI_API_KEY}")


def _data(value: object) -> object:
    return {"file": value} if isinstance(value, str) else value


def _timings(value: object) -> str | Timings:
    """A file's name, or times. What pydantic itself says of a value that may have two forms names its own types."""
    try:
        return value if isinstance(value, str) else TypeAdapter(Timings).validate_python(value)
    except ValidationError as error:
        wrong = ".".join(str(part) for part in error.errors()[0]["loc"] if part != "[key]")
        rule = "must be a file, or times such as {large: {L4: {1: 8 ms, 32: 60 ms}}}"
        raise ValueError(f"{rule}; look at {wrong}" if wrong else rule) from None


class ProjectFile(FrozenModel):
    """The whole content of a `coe.yaml`. The short forms of models and routes are parsed by other modules."""

    name: Name | None = None
    """By default the folder's name."""
    models: Annotated[
        dict[Name, Annotated[str | dict[str, Any], BeforeValidator(_model)]],
        Field(min_length=1),
        AfterValidator(with_variants),
    ]
    """Name -> the model: see below."""
    data: Annotated[Data, BeforeValidator(_data)] | None = None
    """The labelled rows: a file's name, or the keys below. A project with routes needs none."""
    machines: Annotated[tuple[str | dict[str, Any], ...], BeforeValidator(as_tuple)] = ()
    """Names from the price list in the package, such as aws/g6.xlarge; `laptop` or `here`; `cluster` for the nodes of a
    running Ray cluster, or `{cluster: [aws/g6.xlarge, aws/m6i.large]}` to name their instance types."""
    timings: Annotated[str | Timings, PlainValidator(_timings, json_schema_input_type=str | Timings)] = Field(
        default_factory=dict
    )
    """Times that you know, such as `{large: {L4: {1: 8 ms, 32: 60 ms}}}`: model, accelerator, size of the batch; or a file that
    `coe import profiles` or `coe import speeds` has written. All others are measured with `coe plan --measure`, or estimated from
    the time on one CPU core: `core` in place of an accelerator."""
    promise: Promise | None = None
    """The accuracy, the latency and the load that the service has to keep."""
    cascade: Annotated[tuple[TierEntry, ...], BeforeValidator(as_tuple)] = ()
    """The tiers of a cascade of your own, such as `[{ask: [a, b], answer_if: all agree}, large]`. By default it is searched."""
    students: (
        Annotated[bool | tuple[str, ...], PlainValidator(_students, json_schema_input_type=bool | list[str])] | None
    ) = None
    """`true` trains cheap models on the reference model's answers; a list names their recipes. That is the default with
    `differs` and one model."""
    escalate_on: Literal["uncertainty", "disagreement"] = "uncertainty"
    """`disagreement` restricts the search to tiers that answer when their models agree, whatever their probabilities."""
    placement: dict[Name, Places] = Field(default_factory=dict)
    """Model -> where it runs, such as `{a: T4, large: {machine: aws/g6.xlarge, replicas: 2}}`. What is left out is optimised."""
    prevalence: Prevalence = Field(default_factory=dict)
    """Class -> its share of the queries in service, such as `{fraud: 0.2%}`, where the data hold more or less of it. Classes that
    are not named share the rest as they do in the data."""
    mistakes: MistakePrices = Field(default_factory=dict)
    """The price of a mistake: true class, then answer, as in `{fraud: {none: 120 USD}}`. Others cost nothing. The cheapest plan
    is then the one that costs least with its mistakes."""
    routes: dict[str, dict[str, Any]] = Field(default_factory=dict)
    """Name that applications send -> the models that may answer for it."""
    traffic: Traffic = Traffic()
    """The requests for which servers of your own are planned, where the gateway's records do not say."""
    service: ServiceSettings = ServiceSettings()
    most_tiers: Literal[2, 3] = 2
    """The most tiers of the cascades that are searched."""

    @property
    def is_label_free(self) -> bool:
        """True where the guarantee is about answers that differ from the reference's."""
        return self.promise is not None and self.promise.differs is not None

    @property
    def trains_students(self) -> bool:
        """True where cheap models are trained on the reference's answers."""
        return self.is_label_free and len(self.models) == 1 if self.students is None else bool(self.students)

    @property
    def recipes(self) -> tuple[str, ...]:
        """The recipes that `students` names; empty for all that apply."""
        return self.students if isinstance(self.students, tuple) else ()

    @property
    def reference(self) -> str:
        """The reference model that the promise names, or the only model; else `best`."""
        named = BEST if self.promise is None else (self.promise.differs or self.promise.accuracy).of
        return next(iter(self.models)) if named == BEST and len(self.models) == 1 else named

    @model_validator(mode="after")
    def _is_a_project(self) -> Self:
        if self.routes and (self.prevalence or self.mistakes):
            raise ValueError("prevalence and mistakes are about classes, which routes of language models do not have")
        if self.routes and (
            keys := sorted({"cascade", "escalate_on", "placement", "students"} & self.model_fields_set)
        ):
            raise ValueError(f"{keys[0]}: is for classifiers, not for routes of language models; remove it")
        if self.is_label_free and (self.prevalence or self.mistakes):
            raise ValueError(
                "prevalence and mistakes need labels: remove them, or promise accuracy in place of differs"
            )
        if self.data is not None and self.data.classes and not self.is_label_free:
            raise ValueError("data.classes: is for the promise differs; remove it, since the labels name the classes")
        if self.trains_students and (taken := [name for name in self.models if name.startswith(STUDENT)]):
            raise ValueError(
                f"models.{taken[0]}: names that begin with {STUDENT} are those of students; choose another"
            )
        named = {f"timings.{name}": name for name in self.timings if isinstance(self.timings, dict)}
        named |= {f"placement.{name}": name for name in self.placement}
        named |= {
            f"cascade[{n}].ask[{m}]": name for n, tier in enumerate(self.cascade) for m, name in enumerate(tier.ask)
        }
        named = {
            where: name for where, name in named.items() if not (self.trains_students and name.startswith(STUDENT))
        }
        if self.reference != BEST:
            named["promise.differs" if self.is_label_free else "promise.accuracy"] = self.reference
        for where, name in named.items():
            if name not in self.models:
                near = difflib.get_close_matches(name, self.models, n=1)
                hint = f"did you mean '{near[0]}'?" if near else f"the models are: {', '.join(self.models)}"
                raise ValueError(f"{where}: no model is called '{name}'; {hint}")
        return self


def read_project(folder: Path) -> ProjectFile:
    """The `coe.yaml` of a folder. Raises `InvalidInput` with every mistake in it."""
    path = folder / FILE
    if not folder.is_dir():
        raise InvalidInput(Problem(str(folder), "does not exist", remedy=f"name a folder with a {FILE}"))
    if not path.is_file():
        where = folder if str(folder) != "." else "this folder"
        raise InvalidInput(Problem(str(path), "does not exist", remedy=f"write one in {where}: coe init"))
    return files.read_plain(path, ProjectFile)
