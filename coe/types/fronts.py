"""Costs of calls that no price list gives, and the result of a search."""

from __future__ import annotations

from typing import Annotated, ClassVar, Literal, Self

from pydantic import Field, model_validator

from coe.types.base import Count, Day, ExtendedModel, FrozenModel, Name, NotNegative, OpenFraction, PositiveCount
from coe.types.cascades import Cascade, CascadeStats, Claim, ClassFound, ClassLoss, GroupLosses, StratumLoss
from coe.types.hardware import TokenPrice
from coe.types.seen import ItemHashes

BEST = "best"
"""A value of `reference`: the most accurate single model, on rows that no certificate uses."""


class Costs(FrozenModel):
    """Costs of members' calls that no profile or price list gives: per call, or by token.

    >>> costs = coe.Costs(unit="J", source="a power meter", per_call={"first": 0.1, "second": 0.1, "third": 0.1, "large": 9})
    >>> coe.search(coe.open(".").predictions(), costs).cost_unit
    'J'
    """

    kind: Literal["costs"] = "costs"
    version: Literal[1] = 1
    unit: Annotated[str, Field(min_length=1)] = "usd"
    """``usd``, or whatever is counted instead: ``s on an RTX 4090``, ``J``, ``GMAC``."""
    source: str
    date: Day | None = None
    per_call: dict[Name, NotNegative] = Field(default_factory=dict)
    by_token: dict[Name, TokenPrice] = Field(default_factory=dict)

    @model_validator(mode="after")
    def _one_price_each(self) -> Self:
        if not self.per_call and not self.by_token:
            raise ValueError("per_call: give the cost of a call of each member, or prices by_token")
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
    """Items that count against it under the front's claim, such as those that only the reference has right. None in fronts of
    release 0.1.0, which did not keep them."""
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
    """The result of a search: cascades and single models by cost and accuracy, and which of them may replace the reference.

    >>> front = coe.open(".").front()
    >>> front.points[0].cost_per_1k < front.points[-1].cost_per_1k
    True
    """

    added: ClassVar[tuple[str, ...]] = ("max_class_loss", "path", "strata_limits")
    kind: Literal["front"] = "front"
    version: Literal[2] = 2
    reference: Name
    epsilon: OpenFraction
    delta: OpenFraction
    claim: Claim = "excess"
    """The quantity that must stay within epsilon."""
    max_class_loss: dict[str, OpenFraction] | None = None
    """Class -> the most by which the share that is found of it may be below the reference's."""
    strata_limits: tuple[float, ...] = ()
    """The most that may be lost of each stratum of a rebalanced sample, so that it adds up to `epsilon` in service."""
    split: str
    items: PositiveCount
    method: str
    """``exhaustive``, or what was left out and by which bound."""
    evaluated: PositiveCount
    """Number of configurations that were evaluated."""
    cost_unit: str = "usd"
    """Dollars, or whatever else the costs count: seconds on a device, tokens, joules."""
    unit_cost: dict[str, NotNegative]
    """Member -> mean cost of a call."""
    oracle_cost_per_1k: NotNegative = 0.0
    """The cost of 1,000 queries if each went straight to the cheapest member that is right."""
    cost_source: str
    """The source and date of the unit costs."""
    points: tuple[FrontPoint, ...]
    """The Pareto front of accuracy and cost, cheapest first."""
    singles: tuple[FrontPoint, ...]
    """Every single model, cheapest first."""
    candidates: tuple[FrontPoint, ...]
    """The cascades that `certify` will test: cheaper than the reference, the safest first, each next one cheaper still."""
    path: tuple[FrontPoint, ...] = ()
    """Cascades of pooled votes from safe to cheap (`coe.cascade.path`), which `certify` tests besides. Without a certificate they
    promise nothing, so they are in no other field."""
    chosen: FrontPoint
    """The cheapest that keeps the promise on the items searched; the reference itself where nothing cheaper does."""
    verdict: str
    """The result in words."""
    chosen_on: ItemHashes | None = None
    """The items that the search saw: no certificate may rest on them. None in fronts of release 0.1.0: search again."""

    @property
    def alone(self) -> FrontPoint:
        """The reference on its own."""
        return next(point for point in self.singles if point.cascade.members == (self.reference,))

    def explain(self) -> str:
        """The result in one or two sentences."""
        return self.verdict

    def __str__(self) -> str:
        return self.explain()
