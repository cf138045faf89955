"""Costs of calls that no price list gives, and the result of a search."""

from __future__ import annotations

from typing import Annotated, Any, ClassVar, Literal, Self

from pydantic import Field, model_validator

from coe.types.base import (
    Count,
    Day,
    ExtendedModel,
    FrozenModel,
    LossLimit,
    Name,
    NotNegative,
    OpenFraction,
    PositiveCount,
)
from coe.types.cascades import Cascade, CascadeStats, Claim, ClassFound, ClassLoss, GroupLosses, StratumLoss
from coe.types.hardware import TokenPrice
from coe.types.seen import ItemHashes
from coe.utils.frames import to_frame

BEST = "best"
"""A value of `reference`: the most accurate single model, on rows that no certificate uses."""


class Costs(FrozenModel):
    """Costs of model calls, per call or per token, for a search without profiles or a price list.

    Attributes:
        unit: ``usd``, or any other cost unit, such as ``s on an RTX 4090``, ``J`` or ``GMAC``.
        source: The origin of the figures.
        date: The date of the figures (YYYY-MM-DD).
        per_call: The cost of one call, by model name.
        by_token: Token prices in USD, by model name. A model may not also be in `per_call`.

    >>> costs = coe.Costs(unit="J", source="a power meter", per_call={"first": 0.1, "second": 0.1, "third": 0.1, "large": 9})
    >>> coe.search(coe.open(".").predictions(), costs).cost_unit
    'J'
    """

    kind: Literal["costs"] = "costs"
    version: Literal[1] = 1
    unit: Annotated[str, Field(min_length=1)] = "usd"
    source: str
    date: Day | None = None
    per_call: dict[Name, NotNegative] = Field(default_factory=dict)
    by_token: dict[Name, TokenPrice] = Field(default_factory=dict)

    @model_validator(mode="after")
    def _one_price_each(self) -> Self:
        if not self.per_call and not self.by_token:
            raise ValueError("per_call: set the cost per call of each model, or set by_token")
        twice = sorted(set(self.per_call) & set(self.by_token))
        if twice:
            raise ValueError(f"by_token: '{twice[0]}' already has a cost per_call")
        if self.by_token and self.unit != "usd":
            raise ValueError(f"unit: token prices are in usd, not in {self.unit}")
        return self


class FrontPoint(ExtendedModel):
    """One cascade (or single model) with its quality and cost on the items that the search saw."""

    added: ClassVar[tuple[str, ...]] = ("classes", "strata", "groups")
    cascade: Cascade
    stats: CascadeStats
    cost_per_1k: NotNegative
    """Cost of 1,000 queries at the members' unit costs, in the front's unit."""
    losses: Count | None = None
    """Items that count against it under the front's claim, such as those that only the reference has right. None if they
    were not recorded."""
    gains: Count = 0
    """Items that it has right and the reference wrong; they only matter to the claim `excess`."""
    missed: ClassFound | None = None
    """A class of which it finds less than half of what the reference finds: then it is not proposed."""
    classes: tuple[ClassLoss, ...] = ()
    """Losses and gains on each class that was promised a limit of its own."""
    strata: tuple[StratumLoss, ...] = ()
    """Losses and gains in each stratum of a rebalanced sample."""
    groups: GroupLosses | None = None
    """The losses by group, where rows come in groups."""


class Front(ExtendedModel):
    """The result of a search: the Pareto front of cost and accuracy, and the candidates for certification.

    Attributes:
        reference: The reference model.
        epsilon: The maximum allowed value of `claim`. A negative one requires a gain in accuracy.
        delta: The allowed probability of a false certificate.
        claim: The bounded quantity: ``excess`` (net accuracy loss), ``loss`` (the share of queries that only the
            reference answers correctly) or ``disagreement``.
        max_class_loss: The maximum loss of recall against the reference, by class.
        strata_limits: For rebalanced data, the maximum loss in each stratum. Weighted by prevalence, the limits add up
            to `epsilon`.
        split: The split that was searched.
        items: The number of items in that split.
        method: ``exhaustive``, or a description of what was pruned and by which bound.
        evaluated: The number of configurations evaluated.
        cost_unit: ``usd``, or another unit such as device seconds, tokens or joules.
        unit_cost: The mean cost of a call, by model.
        oracle_cost_per_1k: The cost of 1,000 queries if each went directly to the cheapest correct model.
        cost_source: The source and date of the unit costs.
        points: The Pareto front, cheapest first.
        singles: Every single model, cheapest first.
        candidates: The cascades that `certify` tests. They are ordered from safest to cheapest, and cost less than
            the reference unless the search pays for accuracy.
        path: Cascades from strict to loose, which `certify` also tests: the thresholds of one lineup
            (`coe.cascade.lineups`), or cascades with pooled votes (`coe.cascade.path`).
        path_share: The path's share of the significance level, if there are candidates too. None is three quarters.
        chosen: The cheapest point that meets the accuracy target on the searched items, or the reference if none does.
        verdict: A summary of the result.
        chosen_on: The items used in the search, which must not be used for certification. None if they were not
            recorded, so that a certificate needs a new search.
        is_for_budget: Whether `candidates` range from the cheapest to the most accurate, each to get a lower bound on
            its accuracy. `epsilon` then has no effect.
        current_model: The most expensive model, if no reference was named. Recall is also compared with it.
        simple_candidates: The number of `candidates`, at their end, that have one model before the reference model and
            are tested as a sequence of their own (`coe.cascade.simple_path`).

    >>> front = coe.open(".").front()
    >>> front.points[0].cost_per_1k < front.points[-1].cost_per_1k
    True
    """

    added: ClassVar[tuple[str, ...]] = (
        "max_class_loss",
        "path",
        "strata_limits",
        "is_for_budget",
        "path_share",
        "current_model",
        "simple_candidates",
    )
    kind: Literal["front"] = "front"
    version: Literal[2] = 2
    reference: Name
    epsilon: LossLimit
    delta: OpenFraction
    claim: Claim = "excess"
    max_class_loss: dict[str, OpenFraction] | None = None
    strata_limits: tuple[float, ...] = ()
    split: str
    items: PositiveCount
    method: str
    evaluated: PositiveCount
    cost_unit: str = "usd"
    unit_cost: dict[str, NotNegative]
    oracle_cost_per_1k: NotNegative = 0.0
    cost_source: str
    points: tuple[FrontPoint, ...]
    singles: tuple[FrontPoint, ...]
    candidates: tuple[FrontPoint, ...]
    path: tuple[FrontPoint, ...] = ()
    path_share: OpenFraction | None = None
    chosen: FrontPoint
    verdict: str
    chosen_on: ItemHashes | None = None
    is_for_budget: bool = False
    current_model: Name | None = None
    simple_candidates: Count = 0

    @property
    def alone(self) -> FrontPoint:
        """The point of the reference model alone."""
        return next(point for point in self.singles if point.cascade.members == (self.reference,))

    def explain(self) -> str:
        """Return a summary of the result in one or two sentences."""
        return self.verdict

    def to_frame(self) -> Any:
        """Return a pandas DataFrame of the Pareto front, as measured on the search's rows and without a certificate."""
        measure = "agreement" if self.claim == "disagreement" else "accuracy"
        return to_frame(
            {
                "cascade": point.cascade.in_words,
                measure: point.stats.accuracy,
                f"{self.cost_unit}_per_1k": point.cost_per_1k,
            }
            for point in self.points
        )

    def __str__(self) -> str:
        return self.explain()

    def __repr__(self) -> str:
        return f"<Front of {len(self.points)} cascades: {self.verdict}>"
