"""The load, its sites and lengths, and the promises to keep."""

from __future__ import annotations

from typing import Annotated, ClassVar, Literal, Self

from pydantic import Field, model_validator

from coe.errors import InvalidInput, Problem
from coe.types.base import (
    ExtendedModel,
    Fraction,
    FrozenModel,
    Name,
    NotNegative,
    OpenFraction,
    Positive,
    PositiveCount,
    refuse_repeats,
)


class Link(FrozenModel):
    """The network link between the site where queries arrive and another one."""

    to_site: Annotated[str, Field(min_length=1, max_length=100)]
    round_trip_s: NotNegative
    bits_per_s: Positive | None = None
    """Bandwidth of each direction; None where it is never the limit."""
    usd_per_gib_there: NotNegative = 0.0
    usd_per_gib_back: NotNegative = 0.0


class Sites(FrozenModel):
    """The sites of machines: the router is where queries arrive, and calls of members elsewhere cross a link."""

    ingress: Annotated[str, Field(min_length=1, max_length=100)]
    """The site where queries arrive."""
    links: tuple[Link, ...] = ()
    bytes_per_item: PositiveCount
    """Size of one member's input for one query."""
    bytes_per_answer: PositiveCount = 256
    """Size of one member's answer."""

    @model_validator(mode="after")
    def _one_link_each(self) -> Self:
        refuse_repeats([link.to_site for link in self.links], "links", "keep one link to a site")
        if any(link.to_site == self.ingress for link in self.links):
            raise ValueError(f"links: '{self.ingress}' is where queries arrive; no link leads there")
        return self

    def link(self, site: str) -> Link | None:
        """The link to `site`; None for the ingress itself. `InvalidInput` where no link leads there."""
        if site in ("", self.ingress):
            return None
        for link in self.links:
            if link.to_site == site:
                return link
        known = ", ".join(link.to_site for link in self.links) or "none"
        remedy = f"add a link to it (there are: {known}), or correct the site"
        raise InvalidInput(Problem("sites: links", f"no link leads from {self.ingress} to '{site}'", remedy=remedy))


class TokenLengths(FrozenModel):
    """A part of the requests, by the lengths of prompt and completion."""

    prompt_tokens: PositiveCount
    completion_tokens: PositiveCount
    share: Annotated[float, Field(gt=0, le=1)]


SURVIVING_UTILISATION = 0.9
"""The highest utilisation allowed after a node is lost, until it is replaced."""


LATENCIES = {"p50": 0.5, "p90": 0.9, "p95": 0.95, "p99": 0.99}
"""Name of a latency promise -> the share of answers that must come within its time."""


class Workload(ExtendedModel):
    """The load to carry and the promises to keep.

    >>> workload = coe.Workload(rate_per_s=150, latency_s=0.2, reference="large", max_accuracy_loss=0.01)
    >>> workload.latency_quantile
    0.99
    """

    added: ClassVar[tuple[str, ...]] = ("router_s_per_query", "max_class_loss", "mistake_usd", "is_label_free")
    kind: Literal["workload"] = "workload"
    version: Literal[1] = 1
    rate_per_s: Positive
    latency_s: Positive
    """The promise: the `latency_quantile` of response times is at most this."""
    latency_quantile: OpenFraction = 0.99
    reference: Name
    """The member that accuracy is compared with."""
    max_accuracy_loss: OpenFraction
    """The cascade may be at most this far below the reference (0.01 is one percentage point)."""
    is_label_free: bool = False
    """True where `max_accuracy_loss` limits the share of answers that differ from the reference's. These stand in for labels, so
    every accuracy in the plan is an agreement with the reference."""
    max_class_loss: dict[str, OpenFraction] | None = None
    """Class -> the most by which the share that is found of it may be below the reference's. None: no such promise."""
    mistake_usd: dict[str, dict[str, NotNegative]] | None = None
    """True class -> answer -> the price of that mistake. The cheapest plan is the one that costs least with its mistakes."""
    delta: OpenFraction = 0.05
    """The promises of accuracy hold together with confidence 1-delta."""
    target_utilisation: Annotated[float, Field(gt=0, le=1)] = 0.6
    """Replicas are counted so that none is busier than this on average."""
    batch_wait_s: NotNegative = 0.005
    """The router waits at most this long for a batch to fill."""
    hedge_after: Annotated[float, Field(ge=1)] | None = None
    """A call that takes this many times as long as planned for its batch is repeated on an idle replica, if there is one: the
    first reply counts, and both are billed. A batch may have to wait for another one, so a value below 2 repeats more than
    needed. None for never."""
    min_replicas: PositiveCount = 1
    router_node_type: Name | None = None
    """The machine that the router runs on; by default the CPU-only one with which the plan is cheapest."""
    router_replicas: PositiveCount = 1
    """The fewest routers: more are planned where the load needs them. Each has a node of its own; at least two with
    `survive_node_loss`."""
    router_s_per_query: NotNegative | None = None
    """Seconds of a router's one core for a query, member calls included, where you have measured them: its processor time divided
    by its queries. None: as `coe.cost.capacity` has it."""
    on_demand_floor: Fraction = 1.0
    """The part of its load that every member could still carry if all spot nodes vanished at once. 1 means that spot saves
    nothing, 0 that everything may run on it."""
    survive_node_loss: bool = False
    """If any one node is lost, the rest carry the whole load, with no member busier than `SURVIVING_UTILISATION`."""
    tokens: tuple[TokenLengths, ...] = ()
    """Lengths of the requests to language models; the shares add up to 1."""
    sites: Sites | None = None

    @property
    def claim(self) -> Literal["excess", "disagreement"]:
        """The claim that a certificate for this workload makes."""
        return "disagreement" if self.is_label_free else "excess"

    @property
    def measure(self) -> str:
        """The word for the share of answers that equal the plan's labels."""
        return "agreement" if self.is_label_free else "accuracy"

    @model_validator(mode="after")
    def _makes_sense(self) -> Self:
        if self.tokens and abs(sum(t.share for t in self.tokens) - 1) > 1e-6:
            raise ValueError(f"tokens: the shares must add up to 1, got {sum(t.share for t in self.tokens):g}")
        if self.survive_node_loss and self.router_replicas < 2:
            raise ValueError(
                "survive_node_loss: one router on one node cannot survive its loss; set router_replicas to 2 or more"
            )
        return self
