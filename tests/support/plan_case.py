"""Plans of the members of `factories` that need no certificate and are quickly made."""

from __future__ import annotations

import coe
from coe.placement.request import SPLIT, PlanRequest
from coe.placement.solver.pins import Pins
from coe.types import Cascade, Plan, Pool, Prices, Profiles, Workload
from coe.types.tables import PredictionTable
from tests.support import factories


def place(pool, cascades, table, profiles, prices, workload, name="plan", **options) -> Plan:
    """The cheapest plan within the analytic latency bound, without a simulation."""
    plan = coe.plan(cascades, table, pool, profiles, prices, workload, simulated=False, **options)
    return plan.model_copy(update={"name": name})


def request_for(plan: Plan, table: PredictionTable, profiles: Profiles, prices: Prices, **fields) -> PlanRequest:
    """The request that a plan of one cascade was made from."""
    pool = fields.pop("pool", factories.pool())
    return PlanRequest(pool, table.split(SPLIT), profiles, prices, plan.workload, cascades=(plan.cascade,), **fields)


def planned(
    cascade: Cascade | None = None,
    *,
    table: PredictionTable | None = None,
    pool: Pool | None = None,
    profiles: Profiles | None = None,
    prices: Prices | None = None,
    workload: Workload | None = None,
    reasons: bool = False,
    any_dispatch: bool = False,
    pins: Pins = (),
    **work: object,
) -> Plan:
    """The plan of one cascade, everything else being the usual. work: keys of the usual workload.

    A certificate is looked at where there is one.
    """
    cascade = cascade or factories.cascade()
    return place(
        pool or factories.pool(),
        [cascade],
        table or factories.table(n=400),
        profiles or factories.profiles(),
        prices or factories.prices(),
        workload or factories.workload(**work),
        inputs={},
        uncertified=cascade.certificate is None,
        any_dispatch=any_dispatch,
        reasons=reasons,
        pins=pins,
    )


def at_fixed_shares(plan: Plan) -> Plan:
    """Return a plan on simulated GPUs, where each replica runs at its share whatever its neighbors do."""
    offers = tuple(offer.model_copy(update={"market": "simulated"}) for offer in plan.offers)
    return plan.model_copy(update={"offers": offers})
