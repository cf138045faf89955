"""The fleet that a served plan shares with other projects."""

from __future__ import annotations

from pydantic import NonNegativeInt

from coe.types.base import FrozenModel, Name
from coe.types.hardware import Offer


class SharedNodes(FrozenModel):
    """A fleet's nodes of one instance type. The numbers differ only with autoscaling."""

    offer: Offer
    min_count: NonNegativeInt
    max_count: NonNegativeInt


class Tenancy(FrozenModel):
    """The fleet in which a plan was deployed. Ledgers keep it with the plan, so a bill needs no other record of it."""

    fleet: Name
    nodes: tuple[SharedNodes, ...]
