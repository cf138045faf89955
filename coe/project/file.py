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

import re
import shlex
from pathlib import Path
from typing import Annotated, Any, ClassVar, Literal, Self

from pydantic import (
    AfterValidator,
    BeforeValidator,
    Field,
    PlainValidator,
    TypeAdapter,
    ValidationError,
    ValidatorFunctionWrapHandler,
    WrapValidator,
    model_validator,
)

from coe.errors import InvalidInput, Problem, did_you_mean
from coe.io.data.labels import spelled
from coe.io.storage import files
from coe.io.storage.migrations.project_file import (
    FILE_VERSION,
    migrate_kept_file,
    migrate_users_file,
)
from coe.io.storage.parsing import LineNumbers
from coe.io.storage.validation import validate
from coe.project.by_class import MistakePrices, Prevalence
from coe.project.entries import Places, TierEntry, as_tuple
from coe.project.inherited_keys import PROJECTS, load_project_keys
from coe.project.price_settings import PriceSettings
from coe.project.promise import Promise, Seconds
from coe.project.quantities import share
from coe.project.sites import SiteSettings
from coe.project.traffic import Traffic
from coe.project.written_keys import without_repeated_defaults
from coe.types import BEST, Access, Audits, FrozenModel, LedgerLimits, Name, PositiveCount, Tracing
from coe.types.answer_cache import AnswerCacheLimits
from coe.types.base import AcceptsPercent, ExtendedModel
from coe.types.billing import BillingSettings
from coe.types.clients import ModerationMap
from coe.types.kubernetes import KubernetesSettings
from coe.types.pool import STUDENT, ArrayDtype, InputTensor, Preprocessing
from coe.types.redis_address import RedisAddress
from coe.types.scenarios import ScalingSettings
from coe.types.variants import with_variants
from coe.types.workloads import RequestFormat

FILE = "coe.yaml"
CORE = "core"
"""One CPU core, in `timings`."""

Timings = dict[Name, dict[str, Annotated[dict[PositiveCount, Seconds], Field(min_length=1)]]]

_CLASSIFIER_KEYS = {
    "cascade",
    "escalate_on",
    "long_texts",
    "moderation",
    "monitoring",
    "multi_label",
    "placement",
    "preprocessing",
    "students",
}
_PLACE_OF_CODE = re.compile(r"(s3|gs)://[^/]+.*|local:///.+|/.+")


def _classes(value: object) -> object:
    """Names of classes as texts. YAML reads `yes` and `no` as truth values, whose spelling is then unknown."""
    if not isinstance(value, list | tuple) or any(
        isinstance(name, bool | list | dict) or name is None for name in value
    ):
        raise ValueError('must be a list of names, with words such as yes and no in quotes: ["no", "yes"]')
    if len(value) == 1 or len(set(map(str, value))) < len(value):
        raise ValueError("must list at least two names, without duplicates")
    return tuple(map(str, value))


def _students(value: object) -> bool | tuple[str, ...]:
    names = [value] if isinstance(value, str) else value
    if isinstance(names, list | tuple) and all(isinstance(name, str) for name in names):
        return tuple(names)
    if not isinstance(value, bool):
        raise ValueError("must be true, false, or a list of recipes such as [ngrams]")
    return value


class Data(ExtendedModel):
    """Held-out data, labeled unless `promise.differs` is set. Short form: the file name."""

    added: ClassVar[tuple[str, ...]] = (
        "group",
        "classes",
        "text",
        "image",
        "dtype",
        "answers",
        "time",
        "tensors",
        "label_type",
    )
    file: str
    """A CSV, Parquet, JSON, Excel or NPZ file, a folder of table parts, or a folder with one image folder per class."""
    label: str | None = None
    """Label column; required if no column has a conventional name."""
    text: Annotated[tuple[str, ...], BeforeValidator(as_tuple), Field(max_length=2)] = ()
    """Text column, if ambiguous, or two columns for text pairs."""
    image: str | None = None
    """Column of image paths; required if only functions read the images."""
    answers: str | Annotated[dict[str | int, str], Field(min_length=1)] | None = None
    """Column of the reference model's logged answers, or its probability columns by class, such as `{spam: score}`. The
    log replaces running the model on these rows.
    """
    dtype: ArrayDtype | None = None
    """The type in which torch modules, ONNX graphs and functions receive numbers. The default is `float32`, or `int64`
    if the data has only integers and float32 would make a torch module fail or change its outputs.
    """
    sample: Literal["distinct", "traffic"] = "distinct"
    """With `traffic`, the rows are a sample of real traffic, so duplicates count. With `distinct`, they count once.
    The key is required if that could decide whether a cascade passes.
    """
    trained_on: Annotated[tuple[str, ...], BeforeValidator(as_tuple)] = ()
    """Training data files; rows that appear in them are excluded."""
    group: str | None = None
    """Column (or NPZ array) that groups dependent rows, such as `patient_id`. Each group stays in one split, and the
    certificate holds for new groups. It is required if an ID repeats; `null` declares the rows independent.
    """
    time: str | None = None
    """Column of each row's date or time. The latest rows then certify, in consecutive blocks. It is required if the
    rows are sorted by date; `null` splits them at random.
    """
    classes: Annotated[tuple[str, ...], BeforeValidator(_classes)] = ()
    """Class names in the order of the models' outputs, if their files have none. The default is the sorted labels."""
    tensors: Annotated[tuple[InputTensor, ...], BeforeValidator(as_tuple)] = ()
    """For models with several inputs, the tensors that each row of numbers consists of, in order."""
    label_type: Literal["str", "index"] | None = None
    """What `Project.predict(as_labels=True)` returns: class names, or their positions. By default, names that are all
    integers or all booleans become such values.
    """

    def fingerprint(self) -> str:
        """Return the fingerprint of the keys that affect the rows."""
        return ExtendedModel.fingerprint(self.model_copy(update={"label_type": None}))

    @property
    def logged_columns(self) -> tuple[str, ...]:
        """The columns that `answers` names."""
        return (self.answers,) if isinstance(self.answers, str) else tuple((self.answers or {}).values())


def _code(place: str) -> str:
    """The place for code: a folder or URI that every machine can read."""
    if not _PLACE_OF_CODE.fullmatch(place):
        raise ValueError(
            "must be a bucket (s3://bucket/folder, gs://bucket/folder), a shared folder (/mnt/shared/coe), or a "
            f"folder in your container image (local:///home/ray/project), got '{place}'"
        )
    return place.rstrip("/")


def _image(name: str) -> str:
    if not re.fullmatch(r"([\w.-]+:\d+/)?[a-z0-9][a-z0-9._/-]*(:\w[\w.-]*)?(@sha256:[0-9a-f]{64})?", name, re.ASCII):
        raise ValueError("must be the name of a container image, such as registry.example.com/team/shop")
    return name


def _scaling(value: object) -> object:
    """Expand the short forms `true` and `false`."""
    if isinstance(value, bool):
        return {} if value else None
    return value


class PartialShadow(FrozenModel):
    """Shadow mode for a share of the queries."""

    shadow: Annotated[float, Field(ge=0, le=1), AcceptsPercent]
    """The share that gets the reference model's answers, such as `90%`. `0%` is the same as `audits`."""


def _one_message(value: object, validate: ValidatorFunctionWrapHandler) -> object:
    """Validate `monitoring`. A union would report a mistake once for each of its forms."""
    try:
        return validate(value)
    except ValidationError:
        raise ValueError("must be audits, shadow, null, or a share such as {shadow: 90%}") from None


class AuditSettings(Audits):
    """Audits detect drift by rerunning a random sample of *early answers*, those of earlier tiers, on the last tier."""

    share: Annotated[float, Field(gt=0, le=1)] | None = None  # type: ignore[assignment]  # `audits_of` fills it in
    """Share of early answers to audit; sized from the load by default."""
    usd_per_hour: Annotated[float, Field(gt=0)] | None = None  # type: ignore[assignment]  # likewise
    """Budget for compute time and API fees; by default, twice the cost at the peak. Audits beyond it are skipped."""


class ServiceSettings(FrozenModel):
    """Deployment settings."""

    code: Annotated[str, AfterValidator(_code)] | None = None
    """Shared location for code and weights, so that `.coe/serve.yaml` runs on any Ray cluster that can read it. By
    default, `coe up` uploads them only to its target cluster.
    """

    machine_image: str | None = None
    """AMI or Google Cloud image that `ray up` boots; defaults to the cloud's current NVIDIA driver image."""
    image: Annotated[str, AfterValidator(_image)] | None = None
    """Container image that you build from the generated `Dockerfile`, such as `registry.example.com/team/shop`. Nodes
    then download no packages. Without a tag or digest, it gets a tag that changes with its content.
    """
    self_check: bool | Literal["rows"] = True
    """Each new replica answers up to 32 inputs, and does not start if it changes confident answers. The inputs are rows
    of the data, but synthetic in cluster folders, images and buckets, unless this is `rows`. They are always synthetic
    if `.coeignore` names the data. A cluster folder needs `rows` or `false` if a model was never compared with its log.
    """
    host: str = "127.0.0.1"
    """Address to listen on. `0.0.0.0` requires tokens, and is the default for a cluster with several routers."""
    port: Annotated[int, Field(ge=1, le=65535)] = 8000
    """HTTP port."""
    route_prefix: Annotated[str, Field(pattern=r"^/([\w.~-]+(/[\w.~-]+)*)?$")] = "/"
    """URL path prefix, such as `/tickets`; must be unique among the services on a port."""
    grpc_port: Annotated[int, Field(ge=1, le=65535)] | None = None
    """Port for the Open Inference Protocol over gRPC; off by default."""
    access: Access = Access()
    """Authentication, rate limits and the access log."""
    scaling: Annotated[
        ScalingSettings | None, BeforeValidator(_scaling, json_schema_input_type=ScalingSettings | bool | None)
    ] = None
    """Autoscaling; off by default. `true` turns it on with the default settings."""
    degraded: Literal["answer", "reject"] = "reject"
    """If a model that a query needs is down or late: `reject` it with 503, or `answer` with the other models' guess,
    which is flagged, and which the certificate does not cover.
    """
    slow_calls: Literal["abandon", "wait"] = "wait"
    """If a call to the last tier takes longer than the SLO: `wait` until the request's timeout, or `abandon` the call, so
    that `degraded` applies. Without a timeout, the wait is five times the SLO, and at least 5 s.
    """
    hung_calls: Literal["warn", "restart"] = "restart"
    """If a model's call runs far beyond its usual time, and for at least 30 s: `restart` the replica, or only `warn` in
    its log. With `restart`, a model must do slow one-time work while it loads.
    """
    readiness: Literal["first_tier", "all_tiers"] = "first_tier"
    """The tiers that must be able to answer for `/readyz` to return 200. `all_tiers` lets a load balancer switch to
    another cluster when a later tier goes down.
    """
    audits: AuditSettings | None = None
    """Drift detection. On unless this key or `monitoring` is `null`."""
    ledger: LedgerLimits = LedgerLimits()
    """The record of every answer and call."""
    billing: BillingSettings = BillingSettings()
    """Cost allocation: tags, the split among teams, and prices of other cloud charges."""
    tracing: Tracing | None = None
    """OpenTelemetry tracing; off by default."""
    logs: Literal["text", "json"] = "text"
    """Log format; `json` writes one object per line."""
    redis: RedisAddress | None = None
    """Redis (`host:port`) that stores the Ray head node's state for failover. Gateways use it to share routing
    evidence, and also accept a URL with TLS and a user name, such as `rediss://user@host:6380/0`. The password is read
    from `REDIS_PASSWORD`.
    """
    kubernetes: KubernetesSettings = KubernetesSettings()
    """Options for the Kubernetes files: drains, the ledger's volume, and locked-down clusters."""
    request_format: RequestFormat | None = None
    """The usual request format, for planning routers. By default, image files are `binary` and other inputs `json`."""
    router_time: Seconds | None = None
    """Measured router CPU time per query, for planning routers: the rate of `coe_router_cpu_seconds_total` divided by
    that of `coe_requests_total`.
    """


def _model(value: object) -> object:
    """The entry of a model. The message does not repeat another value, which may contain a key."""
    if isinstance(value, str | dict):
        return value
    if isinstance(value, list) and value and all(isinstance(piece, str) for piece in value):
        return {"sklearn": value}
    raise ValueError("must be a file name, or a mapping such as {openai: gpt-5.5, key: OPENAI_API_KEY}")


def _file_name(value: object) -> object:
    return {"file": value} if isinstance(value, str) else value


def _timings(value: object) -> str | Timings:
    """A file's name, or times. What pydantic itself says of a value that may have two forms names its own types."""
    try:
        return value if isinstance(value, str) else TypeAdapter(Timings).validate_python(value)
    except ValidationError as error:
        wrong = ".".join(str(part) for part in error.errors()[0]["loc"] if part != "[key]")
        rule = "must be a file, or timings such as {large: {L4: {1: 8 ms, 32: 60 ms}}}"
        raise ValueError(f"{rule}; check {wrong}" if wrong else rule) from None


MultiLabel = bool | float | tuple[str, ...] | dict[str, float]


def _multi_label(value: object) -> MultiLabel:
    """Validate the key `multi_label`: a switch, one threshold, labels, or labels with their thresholds."""
    if isinstance(value, bool):
        return value
    if not isinstance(value, list | tuple | dict):
        return _label_threshold(value)

    labels = tuple(map(spelled, value))
    if not labels or len(set(labels)) < len(labels) or any(isinstance(name, bool | list | dict) for name in value):
        raise ValueError('must name each label once, with words such as yes and no in quotes: [toxic, "no"]')
    return dict(zip(labels, map(_label_threshold, value.values()), strict=True)) if isinstance(value, dict) else labels


def _label_threshold(value: object) -> float:
    try:
        threshold = share(value)
    except ValueError:
        threshold = 0.0
    if not 0 < threshold < 1:
        raise ValueError("must be true, a threshold between 0 and 1, [toxic, threat] or {toxic: 0.5, threat: 0.2}")
    return threshold


class ProjectFile(FrozenModel):
    """The contents of a `coe.yaml`. Other modules parse the short forms of models and routes."""

    name: Name | None = None
    """Project name; defaults to the folder name."""
    models: Annotated[
        dict[Name, Annotated[str | dict[str, Any], BeforeValidator(_model)]],
        Field(min_length=1),
        AfterValidator(with_variants),
    ]
    """Models by name."""
    data: Annotated[Data, BeforeValidator(_file_name)] | None = None
    """Held-out data; not needed for a gateway or `coe score --differs`."""
    multi_label: Annotated[MultiLabel, PlainValidator(_multi_label, json_schema_input_type=MultiLabel)] = False
    """Answer with sets of labels: `true` for all labels at a threshold of 0.5, another threshold, or the labels that
    matter, such as `[toxic, threat]` or `{toxic: 0.5, threat: 0.2}`.
    """
    moderation: ModerationMap | None = None
    """The labels that flag a text at `/v1/moderations`, each with one or more of OpenAI's categories or with `other`:
    `{toxic: harassment, spam: other}`. Without a map, the route is off, unless all labels are such categories.
    """
    long_texts: Literal["truncate", "reject", "windows"] = "truncate"
    """What a transformer does with a text beyond its token limit. `reject` refuses it before any model runs. `windows`
    scores up to 32 overlapping parts, and takes each label's highest score. It is the default with `multi_label` or
    `moderation`; a moderation model without a threshold gets `reject`.
    """
    preprocessing: Preprocessing = "fast"
    """How image files are decoded and resized for all models. `standard` is slower, and a few answers may differ."""
    machines: Annotated[tuple[str | dict[str, Any], ...], BeforeValidator(as_tuple)] = ()
    """A cloud (`aws`, `gcp`), patterns (`aws/g6.*`) or instance types (`aws/g6.xlarge`) from the bundled price list;
    `laptop` or `here`; or `cluster` for the
    nodes of a running Ray cluster (`{cluster: [aws/g6.xlarge, aws/m6i.large]}` names their types). Your own
    server is described by its keys: `{box: {vcpus: 16, memory_gib: 64, accelerators: {T4: 1, L4: 2}, usd_per_hour: 0.9}}`.
    """
    quotas: dict[str, Any] = Field(default_factory=dict)
    """Your account's limits on families of instance types, in vCPUs or GPUs per region, such as
    `{aws/g*: 32 vCPUs, gcp/L4: 4 GPUs}`. Keys that end in `-spot` are for spot instances.
    """
    sites: SiteSettings | None = None
    """Where queries arrive, and the links from there to the machines of other sites:
    `{ingress: edge, links: {cloud: {round_trip: 40 ms, bandwidth: 100 Mbit/s, usd_per_gb: 0.09}}}`.
    """
    prices: Annotated[PriceSettings, BeforeValidator(_file_name)] | None = None
    """An imported price list for any region, and a negotiated discount: `prices.yaml`, or
    `{file: prices.yaml, discount: 12%}`.
    """
    timings: Annotated[str | Timings, PlainValidator(_timings, json_schema_input_type=str | Timings)] = Field(
        default_factory=dict
    )
    """Known latencies by model, accelerator and batch size, such as `{large: {L4: {1: 8 ms, 32: 60 ms}}}`, or a file
    from `coe import profiles` or `coe import speeds`. Others are measured by `coe plan --measure`, or estimated from
    the latency on one CPU core (accelerator `core`). Entries for GPUs that are not in `machines` are not used.
    """
    memory_gib: dict[Name, Annotated[float, Field(gt=0, allow_inf_nan=False)]] = Field(default_factory=dict)
    """The memory of one replica with its largest batch, by model, such as `{large: 26}`. It replaces the measured or
    estimated figure on every device, for example for a function that loads its own weights onto a GPU.
    """
    promise: Promise | None = None
    """Accuracy guarantee, latency SLO and load."""
    cascade: Annotated[tuple[TierEntry, ...], BeforeValidator(as_tuple)] = ()
    """Explicit tiers, such as `[{ask: [a, b], answer_if: all agree}, large]`. By default, coe searches for a cascade."""
    students: (
        Annotated[bool | tuple[str, ...], PlainValidator(_students, json_schema_input_type=bool | list[str])] | None
    ) = None
    """`true`, or a list of recipes such as `[ngrams]`, distills cheap models from the reference model. On by default
    with `differs` and a single model.
    """
    escalate_on: Literal["uncertainty", "disagreement", "learned"] = "uncertainty"
    """`disagreement` searches only tiers that answer when their models agree. Probabilities count only with students,
    which must also be confident. `learned` also tries a learned gate for the first tier, and needs `promise.differs`.
    """
    placement: dict[Name, Places] = Field(default_factory=dict)
    """Placement by model, such as `{a: T4, large: {machine: aws/g6.xlarge, replicas: 2}}`. Anything omitted is
    optimized.
    """
    share_replicas: bool = True
    """Whether the models of a tier may share replicas: networks in torch on a GPU, and any that preprocess images
    or tokenize alike. With `false`, every model has its own deployments and its own entries in a plan's `placements`.
    """
    prevalence: Prevalence = Field(default_factory=dict)
    """Class shares in production, if they differ from the data, such as `{fraud: 0.2%}`. Unlisted classes split the
    rest in proportion to the data. With `promise.differs`, these are the shares of the reference model's answers.
    """
    mistakes: MistakePrices = Field(default_factory=dict)
    """Misclassification costs by true and predicted class, such as `{fraud: {none: 120 USD}}`; unlisted errors are
    free. The planner minimizes the total cost including them.
    """
    monitoring: Annotated[Literal["audits", "shadow"] | PartialShadow | None, WrapValidator(_one_message)] = "audits"
    """`audits` rechecks a sample of answers to detect drift. `shadow` serves the reference model's answers, and reports
    what the cascade would have changed and saved. `{shadow: 90%}` does so for that share of the item IDs, and the others
    get the cascade's answers. `null` turns monitoring off.
    """
    routes: dict[str, dict[str, Any]] = Field(default_factory=dict)
    """Gateway routes, keyed by the model name that applications send."""
    traffic: Traffic = Traffic()
    """Expected traffic for planning self-hosted LLMs."""
    service: ServiceSettings = ServiceSettings()
    """Deployment settings."""
    answer_cache: AnswerCacheLimits = AnswerCacheLimits()
    """Limits on the answers of hosted models that `coe score` stores for later jobs."""
    most_tiers: Literal[2, 3] = 2
    """Maximum number of tiers in the exhaustive search. A pooled cascade may call up to four models in turn."""

    @property
    def is_label_free(self) -> bool:
        """True where the guarantee is about answers that differ from the reference's."""
        return self.promise is not None and self.promise.differs is not None

    @property
    def is_multi_label(self) -> bool:
        """Whether answers are sets of labels. A model's entry may say so too, as in the zero-shot pipeline."""
        entries = (entry for entry in self.models.values() if isinstance(entry, dict))
        return bool(self.multi_label) or any(entry.get("multi_label") for entry in entries)

    @property
    def named_labels(self) -> tuple[str, ...]:
        """The labels that `multi_label` names; empty for all."""
        return tuple(self.multi_label) if isinstance(self.multi_label, tuple | dict) else ()

    @property
    def shadow_share(self) -> float:
        """The share of the queries that are in shadow mode."""
        if isinstance(self.monitoring, PartialShadow):
            return self.monitoring.shadow
        return float(self.monitoring == "shadow")

    @property
    def asks_for_audits(self) -> bool:
        """Whether audits are on. `service.audits` overrides `monitoring`."""
        if "audits" in self.service.model_fields_set:
            return self.service.audits is not None
        return self.monitoring is not None

    @property
    def allows_extra_routers(self) -> bool:
        """Whether a plan may add routers to save nodes. On several nodes, they must listen on all addresses."""
        service = self.service
        is_host_restricted = "host" in service.model_fields_set and service.host != "0.0.0.0"
        return not service.access.is_local and not is_host_restricted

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
    def _can_keep_history(self) -> Self:
        ledger = self.service.ledger
        if ledger.history_rows and not ledger.input_rows:
            raise ValueError("service.ledger.history_rows: needs a sample of inputs; add `input_rows: 10000` beside it")
        if ledger.history_rows and (not self.is_label_free or self.is_multi_label):
            raise ValueError("service.ledger.history_rows: applies only to promise.differs with one label; remove it")
        return self

    @model_validator(mode="after")
    def _is_a_project(self) -> Self:
        if self.routes and (self.prevalence or self.mistakes):
            raise ValueError("prevalence and mistakes apply to classifiers, not to an LLM gateway")
        if self.routes and (keys := sorted(_CLASSIFIER_KEYS & self.model_fields_set)):
            raise ValueError(f"{keys[0]}: applies to classifiers, not to an LLM gateway; remove it")
        if self.routes and self.prices is not None and not self.machines:
            raise ValueError("prices: applies to the instance types in machines, not to hosted models; remove it")
        if self.routes and self.quotas and not self.machines:
            raise ValueError("quotas: applies to the instance types in machines, not to hosted models; remove it")
        if self.is_label_free and self.mistakes:
            raise ValueError("mistakes need labels: remove them, or use promise.accuracy instead of promise.differs")
        if self.escalate_on == "learned" and self.promise is not None and not self.is_label_free:
            raise ValueError("escalate_on: learned applies only with promise.differs; remove it")
        if self.trains_students and (taken := [name for name in self.models if name.startswith(STUDENT)]):
            raise ValueError(
                f"models.{taken[0]}: names that begin with {STUDENT} are reserved for students; choose another"
            )
        named = {f"timings.{name}": name for name in self.timings if isinstance(self.timings, dict)}
        named |= {f"memory_gib.{name}": name for name in self.memory_gib}
        named |= {f"placement.{name}": name for name in self.placement}
        if self.service.scaling is not None:
            named |= {f"service.scaling.{key}": name for key, name in self.service.scaling.named_models.items()}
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
                hint = did_you_mean(name, self.models) or f"the models are: {', '.join(self.models)}"
                raise ValueError(f"{where}: no model is named '{name}'; {hint}")
        return self


def read_settings(path: Path) -> ProjectFile:
    """Read a user's `coe.yaml`. Raises `InvalidInput` with every mistake in it."""
    keys, line_numbers = load_project_keys(path)
    if PROJECTS in keys:
        listed = keys[PROJECTS]
        example = f", such as {path.parent / str(listed[0])}" if isinstance(listed, list) and listed else ""
        rule = "makes this folder a fleet, but this command or function takes one project"
        raise InvalidInput(Problem(f"{path}: {PROJECTS}", rule, remedy=f"use the folder of a project{example}"))

    return parse_settings(path, keys, line_numbers)


def read_kept_settings(path: Path, version: int = FILE_VERSION) -> ProjectFile:
    """Read a release's copy of `coe.yaml`, whose format has this version."""
    keys, line_numbers = files.load_keys(path)
    return parse_settings(path, migrate_kept_file(keys, version), line_numbers)


def parse_settings(path: Path, keys: dict[str, Any], line_numbers: LineNumbers) -> ProjectFile:
    """Return the settings that a file's keys stand for. The path and the line numbers are for errors."""
    keys = migrate_users_file(path, keys, line_numbers)
    written = validate(path, keys, line_numbers, ProjectFile)
    return validate(path, without_repeated_defaults(keys, written), line_numbers, ProjectFile)


def read_project(folder: Path) -> ProjectFile:
    """The `coe.yaml` of a folder. Raises `InvalidInput` with every mistake in it."""
    path = folder / FILE
    if not folder.is_dir():
        raise InvalidInput(Problem(str(folder), "does not exist", remedy=f"name a folder with a {FILE}"))
    if not path.is_file():
        remedy = "create one in this folder: coe init"
        if str(folder) != ".":
            remedy = f"create one in that folder: coe init {shlex.quote(str(folder))}"
        raise InvalidInput(Problem(str(path), "does not exist", remedy=remedy))

    project = read_settings(path)
    if project.prices is not None:
        project.prices.resolve_in(folder)
    return project
