"""The load, its sites and lengths, and the promises to keep."""

from __future__ import annotations

from typing import Annotated, ClassVar, Literal, Self

from pydantic import Field, model_validator

from coe.errors import InvalidInput, Problem
from coe.types.base import (
    Count,
    ExtendedModel,
    Fraction,
    FrozenModel,
    LossLimit,
    Name,
    NotNegative,
    OpenFraction,
    Positive,
    PositiveCount,
    refuse_repeats,
    significant,
)


class Link(FrozenModel):
    """The network link between the site where queries arrive and another one."""

    to_site: Annotated[str, Field(min_length=1, max_length=100)]
    round_trip_s: NotNegative
    bits_per_s: Positive | None = None
    """Bandwidth of each direction; None where it is never the limit."""
    usd_per_gib_there: NotNegative = 0.0
    usd_per_gib_back: NotNegative = 0.0


class LinkTraffic(FrozenModel):
    """The bytes that cross a link for one item, in both directions, and their price."""

    bytes: Count
    usd: NotNegative


class TransferSaving(FrozenModel):
    """The traffic on a plan's links, and how much less it is than if every query crossed one. The bytes are estimates."""

    crossed_bytes: NotNegative
    crossed_usd: NotNegative
    avoided_bytes: float
    """Negative if more crosses, as when several remote models get the same query."""
    avoided_usd: float

    @property
    def reduction(self) -> float | None:
        """The factor by which the bytes are fewer, or None if none cross."""
        return 1 + self.avoided_bytes / self.crossed_bytes if self.crossed_bytes else None


class Sites(ExtendedModel):
    """The sites of machines: the router is where queries arrive, and calls of members elsewhere cross a link."""

    added: ClassVar[tuple[str, ...]] = ("bytes_per_request", "client_link")
    ingress: Annotated[str, Field(min_length=1, max_length=100)]
    """The site where queries arrive."""
    links: tuple[Link, ...] = ()
    bytes_per_item: PositiveCount
    """Size of one member's input for one query."""
    bytes_per_answer: PositiveCount = 256
    """Size of one member's answer."""
    bytes_per_request: PositiveCount | None = None
    """Size of a client's request. If it is set, the routers may run at another site, together with all models."""
    client_link: Link | None = None
    """Set in a plan whose routers do: the link over which queries reach them. `ingress` is then the routers' site."""

    @model_validator(mode="after")
    def _one_link_each(self) -> Self:
        refuse_repeats([link.to_site for link in self.links], "links", "keep one link per site")
        if any(link.to_site == self.ingress for link in self.links):
            raise ValueError(f"links: '{self.ingress}' is the ingress site, so it cannot be the target of a link")
        return self

    def link(self, site: str) -> Link | None:
        """The link to `site`; None for the ingress itself. `InvalidInput` where no link leads there."""
        if site in ("", self.ingress):
            return None
        for link in self.links:
            if link.to_site == site:
                return link
        known = ", ".join(link.to_site for link in self.links) or "none"
        remedy = f"add a link to it (existing links: {known}), or correct the site"
        raise InvalidInput(Problem("sites: links", f"no link leads from {self.ingress} to '{site}'", remedy=remedy))


class TokenLengths(FrozenModel):
    """A part of the requests, by the lengths of prompt and completion."""

    prompt_tokens: PositiveCount
    completion_tokens: PositiveCount
    share: Annotated[float, Field(gt=0, le=1)]


RequestFormat = Literal["binary", "json"]


class Payload(ExtendedModel):
    """The mean size of a query.

    Attributes:
        encoding: How clients send it: as a file or a binary tensor, as a file in JSON, or as other JSON.
        request_bytes: Its size in a client's request.
        item_bytes: Its size between a router and a replica.
        tokenized_chars: The characters that a router tokenizes, to reject texts that are too long.
        mean_tokens: The tokens of a text, if a model scores it in windows; otherwise 0.
        p99_tokens: Their 99th percentile.
        certified_length: The characters of the longest text that the certificate covers, if a model scores texts in
            windows; otherwise 0. For rows with several columns, the bytes of their JSON.
    """

    encoding: Literal["binary", "base64", "json"] = "binary"
    request_bytes: Count
    item_bytes: Count
    tokenized_chars: Count = 0
    mean_tokens: Count = 0
    p99_tokens: Count = 0
    certified_length: Count = 0

    added: ClassVar[tuple[str, ...]] = ("tokenized_chars", "mean_tokens", "p99_tokens", "certified_length")


class Budget(FrozenModel):
    """A limit on the planned rent and fees."""

    usd: Positive
    """The amount."""
    per: Literal["month", "1,000 queries"] = "month"
    """What the amount pays for."""

    def monthly_usd(self, queries_per_month: float) -> float:
        """Return the limit for a month with this many queries."""
        return self.usd if self.per == "month" else self.usd * queries_per_month / 1000

    def __str__(self) -> str:
        amount = significant(self.usd, 9).replace(",", "")  # a comma would end a value in YAML's flow style
        return f"{amount} USD/month" if self.per == "month" else f"{amount} USD per 1000 queries"


SURVIVING_UTILISATION = 0.9
"""The highest utilisation allowed after a node is lost, until it is replaced."""


LATENCIES = {"p50": 0.5, "p90": 0.9, "p95": 0.95, "p99": 0.99}
"""Name of a latency promise -> the share of answers that must come within its time."""


class Workload(ExtendedModel):
    """The load, latency SLO and accuracy guarantee that a plan must meet.

    Attributes:
        rate_per_s: The planned load, in queries/s.
        latency_s: The latency SLO, in seconds, at `latency_quantile`.
        latency_quantile: The quantile that the SLO applies to.
        reference: The reference model.
        max_accuracy_loss: The maximum accuracy loss against the reference; 0.01 is one percentage point. A negative
            value requires a gain.
        budget: If set, the plan is the most accurate one within it.
        budget_keeps_limit: Whether `max_accuracy_loss` also applies with a budget.
        is_label_free: Whether `max_accuracy_loss` bounds disagreement with the reference instead. Its answers then
            serve as labels, so every accuracy in the plan is an agreement rate.
        max_class_loss: The maximum loss of recall against the reference, by class.
        mistake_usd: Misclassification costs by true and predicted class. The planner minimizes the total cost including
            them.
        delta: The accuracy and recall guarantees hold jointly with confidence 1 - delta.
        target_utilisation: The maximum mean utilization of a replica.
        batch_wait_s: The maximum time that the router waits for a batch to fill. A plan may have a shorter one.
        hedge_after: Hedge a call on an idle replica once it takes this multiple of its planned time. The first response
            is used, and both are billed. A batch may queue behind another, so values below 2 hedge more than necessary.
            None disables hedging.
        rejects_degraded: Whether a query fails instead of getting an answer that a missing model could have changed.
        waits_for_slow_calls: Whether queries wait beyond the SLO for the last tier, instead of getting a fallback.
        restarts_hung_replicas: Whether a call that never returns fails its replica's health check, or is only logged.
        min_replicas: The minimum number of replicas per model.
        router_node_type: The routers' instance type. Defaults to the CPU instance type that gives the cheapest plan.
        router_replicas: The minimum number of routers, each on its own node; at least two with `survive_node_loss`.
        router_s_per_query: Measured router CPU seconds per query, including its model calls. None uses the estimate in
            `coe.cost.capacity`.
        on_demand_floor: The share of its load that each model can still serve if all spot nodes are reclaimed at once.
            With 1, spot saves nothing; with 0, everything may run on spot.
        survive_node_loss: Whether the remaining nodes must serve the full load after any one node fails, with no model
            above `SURVIVING_UTILISATION`.
        tokens: The distribution of LLM request lengths; the shares add up to 1.
        sites: The sites of the nodes and the network links between them, if there are several.
        payload: The size of a query, which takes router time and bandwidth. None for small queries.
        http_path: How requests reach a router, which depends on the installed Ray. `direct` is the fastest, and `asgi`
            passes Ray Serve's request handling. Only stored plans have `python_proxy`, which counts as `direct`.

    >>> workload = coe.Workload(rate_per_s=150, latency_s=0.2, reference="large", max_accuracy_loss=0.01)
    >>> workload.latency_quantile
    0.99
    """

    added: ClassVar[tuple[str, ...]] = (
        "router_s_per_query",
        "max_class_loss",
        "mistake_usd",
        "is_label_free",
        "payload",
        "rejects_degraded",
        "waits_for_slow_calls",
        "restarts_hung_replicas",
        "budget",
        "budget_keeps_limit",
        "http_path",
    )
    kind: Literal["workload"] = "workload"
    version: Literal[1] = 1
    rate_per_s: Positive
    latency_s: Positive
    latency_quantile: OpenFraction = 0.99
    reference: Name
    max_accuracy_loss: LossLimit
    budget: Budget | None = None
    budget_keeps_limit: bool = False
    is_label_free: bool = False
    max_class_loss: dict[str, OpenFraction] | None = None
    mistake_usd: dict[str, dict[str, NotNegative]] | None = None
    delta: OpenFraction = 0.05
    target_utilisation: Annotated[float, Field(gt=0, le=1)] = 0.6
    batch_wait_s: NotNegative = 0.005
    hedge_after: Annotated[float, Field(ge=1)] | None = None
    rejects_degraded: bool = False
    waits_for_slow_calls: bool = False
    restarts_hung_replicas: bool = False
    min_replicas: PositiveCount = 1
    router_node_type: Name | None = None
    router_replicas: PositiveCount = 1
    router_s_per_query: NotNegative | None = None
    on_demand_floor: Fraction = 1.0
    survive_node_loss: bool = False
    tokens: tuple[TokenLengths, ...] = ()
    sites: Sites | None = None
    payload: Payload | None = None
    http_path: Literal["direct", "asgi", "python_proxy"] = "direct"

    @property
    def claim(self) -> Literal["excess", "disagreement"]:
        """The quantity that a certificate for this workload bounds."""
        return "disagreement" if self.is_label_free else "excess"

    @property
    def limits_loss(self) -> bool:
        """Whether `max_accuracy_loss` applies."""
        return self.budget is None or self.budget_keeps_limit

    @property
    def seeks_accuracy(self) -> bool:
        """Whether the plan pays for accuracy, through a required gain or a budget. It may cost more than its baseline."""
        return self.max_accuracy_loss < 0 or self.budget is not None

    @property
    def measure(self) -> str:
        """The name of the quality metric: accuracy, or agreement if `is_label_free`."""
        return "agreement" if self.is_label_free else "accuracy"

    @model_validator(mode="after")
    def _makes_sense(self) -> Self:
        if self.tokens and abs(sum(t.share for t in self.tokens) - 1) > 1e-6:
            raise ValueError(f"tokens: the shares must add up to 1, got {sum(t.share for t in self.tokens):g}")
        if self.max_accuracy_loss == 0:
            raise ValueError("max_accuracy_loss: must be a loss above 0, or a gain below 0")
        if self.is_label_free and (self.max_accuracy_loss < 0 or not self.limits_loss):
            raise ValueError("is_label_free: a gain in accuracy and a budget without a limit need labels")
        if self.survive_node_loss and self.router_replicas < 2:
            raise ValueError(
                "survive_node_loss: a single router cannot survive the loss of its node; set router_replicas to 2 or more"
            )
        return self
