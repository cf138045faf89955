"""The cost of one call of each member, in any unit: dollars, seconds on a device, tokens, joules."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace

import numpy as np

from coe.cost.tokens import calls_usd
from coe.errors import InvalidInput, Problem
from coe.types import BoolArray, Costs, FloatArray, IntArray, Tier
from coe.types.tables import PredictionTable


@dataclass(frozen=True)
class CallCosts:
    """The cost of a call, the same for every item or one for each.

    per_call: (members,) or (items, members), finite and not negative, in `unit`.    source: where the figures are from.
    sharing_saves: returns the cost per item that the members of a parallel tier save by sharing their preprocessing.
    """

    members: tuple[str, ...]
    per_call: FloatArray
    unit: str = "usd"
    source: str = ""
    sharing_saves: Callable[[tuple[str, ...]], float] | None = field(default=None, repr=False, compare=False)

    def __post_init__(self) -> None:
        if self.per_call.ndim not in (1, 2) or self.per_call.shape[-1] != len(self.members):
            raise ValueError(
                f"the last dimension of per_call {self.per_call.shape} must be {len(self.members)}, the number of models"
            )
        bad = ~np.isfinite(self.per_call) | (self.per_call < 0)
        if bad.any():
            at = tuple(int(i) for i in np.argwhere(bad)[0])
            found = f"{self.per_call[at]} in row {at[0]}" if len(at) == 2 else f"{self.per_call[at]}"
            raise InvalidInput(
                Problem(f"cost of '{self.members[at[-1]]}'", "must be a finite, non-negative number", found)
            )
        self.per_call.flags.writeable = False

    @property
    def by_item(self) -> bool:
        """True where every item has costs of its own."""
        return self.per_call.ndim == 2

    def of(self, members: Sequence[str], items: int) -> FloatArray:
        """(items, members): cost of calling each of `members` about each item; `InvalidInput` where one has none."""
        lacking = [m for m in members if m not in self.members]
        if lacking:
            known = ", ".join(self.members)
            raise InvalidInput(
                Problem("costs", f"no cost is known for {', '.join(lacking)}", remedy=f"costs are known for: {known}")
            )
        columns = [self.members.index(m) for m in members]
        costs = self.per_call[..., columns]
        if self.by_item and len(costs) != items:
            raise InvalidInput(Problem("costs", f"must be given for {items} items", f"{len(costs)}"))
        return np.broadcast_to(costs, (items, len(columns)))

    def saved_in(self, tier: Tier) -> float:
        """Return the amount by which one item costs a tier less than separate calls of its members."""
        if self.sharing_saves is None or tier.dispatch == "staged":
            return 0.0
        return self.sharing_saves(tier.members)

    def rows(self, mask: BoolArray | IntArray) -> CallCosts:
        """The costs on some of the items: where `mask` holds, or at these positions."""
        return replace(self, per_call=self.per_call[mask]) if self.by_item else self

    def mean(self) -> dict[str, float]:
        """Member -> mean cost of a call."""
        means = self.per_call.mean(axis=0) if self.by_item else self.per_call
        return dict(zip(self.members, means.tolist(), strict=True))


def constant(cost: Mapping[str, float], unit: str = "usd", source: str = "") -> CallCosts:
    """The same cost for every call of a member."""
    return CallCosts(tuple(cost), np.array(list(cost.values()), dtype=np.float64), unit, source)


def call_costs(costs: Costs, table: PredictionTable) -> CallCosts:
    """The cost of every call of every member of the table.

    Raises `InvalidInput` for a member without a cost, and where tokens are priced and the table counts none.
    """
    lacking = [m for m in table.members if m not in costs.per_call and m not in costs.by_token]
    if lacking:
        remedy = "add their costs, or remove these models"
        raise InvalidInput(Problem("costs", f"no cost is known for {', '.join(lacking)}", remedy=remedy))
    source = f"{costs.source}, {costs.date}" if costs.date else costs.source
    if not any(m in costs.by_token for m in table.members):
        return constant({m: costs.per_call[m] for m in table.members}, costs.unit, source)
    if table.tokens is None:
        remedy = "import predictions with token counts"
        raise InvalidInput(Problem("predictions", "contain no token counts to compute costs from", remedy=remedy))
    per_call = np.empty(table.answers.shape)
    for column, member in enumerate(table.members):
        price = costs.by_token.get(member)
        per_call[:, column] = costs.per_call[member] if price is None else calls_usd(price, table.tokens[:, column])
    return CallCosts(table.members, per_call, costs.unit, source)
