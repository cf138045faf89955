"""An ensemble on one GPU type, whose models need given parts of a GPU's memory and time."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from coe.cost.capacity import CONTEXT_GIB
from coe.types import Cascade, Plan, Pool, Prices, Profiles, Tier
from coe.types.tables import PredictionTable
from tests.support import factories
from tests.support.plan_case import planned

GPU_GIB = 16


class Ensemble(NamedTuple):
    cascade: Cascade
    table: PredictionTable
    pool: Pool
    profiles: Profiles
    prices: Prices


def ensemble(memory: Sequence[float], time: Sequence[float], **offer: object) -> Ensemble:
    """The times hold for the usual workload in batches of 16. `offer` has changes to the instance type."""
    names = [*(f"voter{number}" for number in range(1, len(memory))), "large"]
    profiles = (
        factories.profile(name, "T4", 0.6 * busy / 100 * 16 / 18, memory_gib=part * GPU_GIB - CONTEXT_GIB - 1e-6)
        for name, part, busy in zip(names, memory, time, strict=True)
    )
    return Ensemble(
        cascade=Cascade(tiers=(Tier(members=tuple(names)),)),
        table=factories.table(n=400, members=names),
        pool=factories.pool(names),
        profiles=Profiles(profiles=tuple(profiles)),
        prices=Prices(offers=(factories.offer(**{"memory_gib": 64, **offer}),)),
    )


def plan_ensemble(memory: Sequence[float], time: Sequence[float], **offer: object) -> Plan:
    return planned(**ensemble(memory, time, **offer)._asdict(), latency_s=100.0)
