"""The key `promise` of `coe.yaml`: the accuracy guarantee, the budget, the latency SLO and the load."""

from __future__ import annotations

import re
from typing import Annotated, Any, ClassVar, Literal, Self

from pydantic import (
    BeforeValidator,
    Field,
    ModelWrapValidatorHandler,
    PlainValidator,
    PrivateAttr,
    model_validator,
)

from coe.project.by_class import AUTO, ClassLimits
from coe.project.load.settings import LoadSettings, parse_load
from coe.project.quantities import seconds, share, usd_per_period
from coe.types import BEST, FrozenModel, Name, Workload
from coe.types.base import AcceptsPercent, ExtendedModel
from coe.types.workloads import LATENCIES, Budget

Seconds = Annotated[float, BeforeValidator(seconds)]
Share = Annotated[float, BeforeValidator(share)]
DEFAULT_UTILIZATION = 0.6


def _share_or_auto(value: object) -> float | str:
    try:
        return AUTO if value == AUTO else share(value)
    except ValueError as error:
        raise ValueError(f"{error}, or auto") from None


class Accuracy(ExtendedModel):
    """The accuracy guarantee. Short forms: ``within 1% of large``, or ``at least 1 point above large``."""

    added: ClassVar[tuple[str, ...]] = ("above",)
    within: Share = 0.01
    """Maximum accuracy loss against the reference model; 1% is one percentage point."""
    above: Share | None = None
    """Replaces `within`: the minimum gain in accuracy. The plan may then cost more than the reference model."""
    of: Name = BEST
    """The reference model; `best` selects the most accurate one."""

    @property
    def max_loss(self) -> float:
        """The allowed loss, which is negative if a gain is required."""
        return self.within if self.above is None else -self.above


def _accuracy(value: object) -> object:
    """Convert a short form to a mapping, and a negative `within` to `above`. Other values are left to pydantic."""
    if isinstance(value, str):
        value = _accuracy_keys(value)
    if not isinstance(value, dict):
        return value

    if "within" in value and value.get("above") is not None:
        raise ValueError("has both within and above; keep one of them")
    within = value.get("within")
    if isinstance(within, float | str) and str(within).startswith("-"):
        others = {key: entry for key, entry in value.items() if key != "within"}
        return {**others, "above": -within if isinstance(within, float) else within[1:]}
    return value


def _accuracy_keys(text: str) -> dict[str, str]:
    loss = re.fullmatch(r"\s*within\s+(?P<within>.+?)(?:\s+of\s+(?P<of>\S+))?\s*", text)
    gain = re.fullmatch(r"\s*(?:at least\s+)?(?P<above>.+?)\s+above(?:\s+(?P<of>\S+))?\s*", text)
    found = loss or gain
    if found is None:
        raise ValueError("must be written like 'within 1% of MODEL' or 'at least 1 point above MODEL'")
    return {key: part for key, part in found.groupdict().items() if part}


class Differs(FrozenModel):
    """A limit on disagreement with the reference model. Short form: ``at most 1% from large``."""

    at_most: Share
    """Maximum share of queries with a different answer."""
    of: Name = BEST
    """The reference model; required if there are several models."""


def _differs(value: object) -> object:
    """``at most 1% from large`` or ``1%`` as a mapping; mappings are left to pydantic."""
    if not isinstance(value, str | float):
        return value
    found = re.fullmatch(r"\s*(?:(?:on\s+)?at most\s+|within\s+)?(.+?)(?:\s+(?:from|of)\s+(\S+))?\s*", str(value))
    if found is None:
        raise ValueError("must be written like 'at most 1% from MODEL'")
    return {"at_most": value if isinstance(value, float) else found[1], **({"of": found[2]} if found[2] else {})}


def _peak_load(value: object) -> float | None:
    """Return the load to plan for, in queries/s, or None if only its file has it."""
    load = parse_load(value)
    return load.peak if isinstance(load, LoadSettings) else load


class Promise(FrozenModel):
    """The accuracy guarantee, latency SLO and load."""

    accuracy: Annotated[Accuracy, BeforeValidator(_accuracy)] = Accuracy()
    """The accuracy guarantee."""
    differs: Annotated[Differs, BeforeValidator(_differs)] | None = None
    """Replaces `accuracy` for unlabeled data. `each_class` then uses the reference model's answers as labels."""
    at_peak: Share | None = None
    """A looser limit for `accuracy` or `differs` while the last tier is full, such as `15%`. Their own limit then holds
    on average, and a fixed fleet can be smaller. Limits in `each_class` are loosened by the same factor.
    """
    budget: Annotated[Budget, BeforeValidator(usd_per_period, json_schema_input_type=str | Budget)] | None = None
    """Plan the most accurate cascade for at most `2000 USD/month` or `0.05 USD per 1000 queries`.
    Limits in `accuracy`, `differs` and `each_class` also hold. `accuracy: {of: large}` only names the reference.
    """
    each_class: ClassLimits = AUTO
    """Maximum loss of recall per class against the reference model: `within 5 points`, or `{fraud: within 2 points}`.
    `auto` gives each rare class the tightest limit that its rows can certify, and `null` sets no limits.
    """
    load: Annotated[float | None, PlainValidator(_peak_load, json_schema_input_type=float | str | LoadSettings)]
    """A constant load such as 150/s, 40/min or 2M/day; `{mean: 50/s, peak: 150/s}`; or a file of rates over time. The
    plan is sized for the peak.
    """
    p50: Seconds | None = None
    """See `p99`."""
    p90: Seconds | None = None
    """See `p99`."""
    p95: Seconds | None = None
    """See `p99`."""
    p99: Seconds | None = None
    """Latency SLO at this percentile. Set exactly one of `p50`, `p90`, `p95` and `p99`."""
    confidence: Share = 0.95
    """Confidence level of the certificate."""
    survive_node_loss: bool = False
    """Plan enough capacity to lose any one node. Losing the Ray head node also requires `service.redis`."""
    spot: Annotated[float, Field(ge=0, le=1), AcceptsPercent] = 0.0
    """Share of the load that may run on spot instances, such as `50%`."""
    target_utilization: Annotated[float | Literal["auto"], BeforeValidator(_share_or_auto)] = "auto"
    """The highest share of a replica's or router's throughput that the peak load may use, such as 80%. A higher target
    rents fewer nodes, but leaves less room for bursts and wrong timings. `auto` starts at 60%, and rises to at most 82%
    for each model that the service has measured. With autoscaling, the replicas' target is
    `service.scaling.target_utilization`.
    """

    _varying_load: LoadSettings | None = PrivateAttr(default=None)

    @property
    def varying_load(self) -> LoadSettings | None:
        """The description of a load that varies; None for a constant. `load` is its peak, or None if a file has it."""
        return self._varying_load

    @model_validator(mode="wrap")
    @classmethod
    def _keep_varying_load(cls, fields: Any, validate: ModelWrapValidatorHandler[Self]) -> Self:
        promise = validate(fields)
        if isinstance(fields, dict) and isinstance(load := parse_load(fields["load"]), LoadSettings):
            promise._varying_load = load
        return promise

    @model_validator(mode="after")
    def _one_latency(self) -> Self:
        if len(self._latencies()) != 1:
            raise ValueError("needs exactly one latency SLO, such as p99: 200 ms")
        if self.differs is not None and "accuracy" in self.model_fields_set:
            raise ValueError(
                "has both accuracy and differs; remove accuracy, because differs also bounds the accuracy loss"
            )
        return self

    @model_validator(mode="after")
    def _peak_limit_is_looser(self) -> Self:
        limit = self.accuracy.max_loss if self.differs is None else self.differs.at_most
        if self.at_peak is not None and (self.budget is not None or limit <= 0):
            raise ValueError("at_peak cannot be combined with a budget or a required gain; remove at_peak")
        if self.at_peak is not None and self.at_peak <= limit:
            raise ValueError(
                f"at_peak ({100 * self.at_peak:g}%) must be above the limit that holds on average ({100 * limit:g}%); "
                f"write at_peak: {min(300 * limit, 50 + 50 * limit):.3g}%"
            )
        return self

    @property
    def states_class_limits(self) -> bool:
        """Whether `each_class` has limits that the user chose."""
        return bool(self.each_class) and self.each_class != AUTO

    @property
    def limits_loss(self) -> bool:
        """Whether `accuracy` or `differs` is a limit. With a budget, only a stated one is."""
        return self.budget is None or self._states_loss_limit

    @property
    def latency_s(self) -> float:
        """The latency SLO, at whichever percentile it is given."""
        ((_, latency_s),) = self._latencies()
        return latency_s

    @property
    def initial_utilization(self) -> float:
        """`target_utilization` as a number. That of `auto` holds until the service has measured a model."""
        return DEFAULT_UTILIZATION if self.target_utilization == "auto" else self.target_utilization

    @property
    def _states_loss_limit(self) -> bool:
        return self.differs is not None or bool(self.accuracy.model_fields_set - {"of"})

    def _latencies(self) -> list[tuple[float, float]]:
        """(quantile, seconds) of each that was given."""
        limits = ((quantile, getattr(self, key)) for key, quantile in LATENCIES.items())
        return [(quantile, limit) for quantile, limit in limits if limit is not None]

    def workload(self, reference: str, peak_per_s: float, max_class_loss: dict[str, float] | None = None) -> Workload:
        """Return the requirements in the planner's form.

        Args:
            reference: The reference model.
            peak_per_s: The peak load, which may have to be read from the file of `load`.
            max_class_loss: `each_class`, with the class names of the data.
        """
        ((quantile, latency_s),) = self._latencies()
        return Workload(
            rate_per_s=peak_per_s,
            latency_s=latency_s,
            latency_quantile=quantile,
            reference=reference,
            budget=self.budget,
            budget_keeps_limit=self.budget is not None and self._states_loss_limit,
            max_accuracy_loss=self.accuracy.max_loss if self.differs is None else self.differs.at_most,
            is_label_free=self.differs is not None,
            max_class_loss=max_class_loss,
            delta=round(1 - self.confidence, 12),
            target_utilisation=self.initial_utilization,
            on_demand_floor=1 - self.spot,
            survive_node_loss=self.survive_node_loss,
            router_replicas=2 if self.survive_node_loss else 1,
        )
