"""The uncertainty of a what-if that needs a new test.

The test is rehearsed on many random draws of stand-ins. The real certification rows are one more such draw, so its
cost is rarely outside those of the others. Only the draws with the cheapest and the most expensive calls are planned.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from coe.cascade.evaluate import route, routing_stats
from coe.cascade.stand_in_rows import with_drawn_rows
from coe.errors import Infeasible
from coe.ledger.report.views.comparison import Outlook
from coe.placement.request import SPLIT
from coe.project.folder import showing
from coe.project.what_if.variant import Variant

REHEARSALS = 30
"""A further draw is between the extremes of this many with a probability of 94%."""


def outlook_of(variant: Variant, usd_per_month: float, price: Callable[[Variant], float]) -> Outlook:
    """Return a forecast's chance to pass, and the range of its cost.

    Args:
        variant: The forecast.
        usd_per_month: The cost of its own plan, which the range includes.
        price: Plans a rehearsal, and returns its monthly cost.
    """
    unit_costs = variant.forecast.unit_costs()
    passes = 0
    calls_usd = {}

    with showing(variant.project, "rehearsing the test"):
        for seed in range(REHEARSALS):
            rehearsal = _rehearsal(variant, seed)
            passes += _has_passed(rehearsal)
            if rehearsal.failure is None:
                calls_usd[seed] = _calls_usd(rehearsal, unit_costs)

    costs_usd = [usd_per_month]
    seeds = sorted(calls_usd, key=calls_usd.__getitem__)
    for seed in {*seeds[:1], *seeds[-1:]}:
        with suppress(Infeasible):
            costs_usd.append(price(_rehearsal(variant, seed)))

    return Outlook(passes / REHEARSALS, min(costs_usd), max(costs_usd))


def _rehearsal(variant: Variant, seed: int) -> Variant:
    return variant.rehearsed_on(with_drawn_rows(variant.stages.predictions.table(), seed))


def _has_passed(rehearsal: Variant) -> bool:
    """Return whether the written cascade has passed, or a searched one other than the reference model alone."""
    if rehearsal.failure is not None:
        return False

    reference = rehearsal.stages.requirements.workload().reference
    return bool(rehearsal.project.file.cascade) or any(each.members != (reference,) for each in rehearsal.cascades)


def _calls_usd(rehearsal: Variant, unit_costs: dict[str, float]) -> float:
    """Return the cost of the calls for one query, with the cheapest cascade that has passed."""
    cascade = rehearsal.cascades[0]
    sample = rehearsal.forecast.table_for_plans().split(SPLIT)

    stats = routing_stats(cascade, route(cascade, sample), sample)
    return sum(calls * unit_costs[model] for model, calls in stats.calls.items())
