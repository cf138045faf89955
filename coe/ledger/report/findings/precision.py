"""Notes on the precision of a report that was computed from hourly sums, or from a sample."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping

from coe.cost import formatting
from coe.ledger.report.types import NodeRow
from coe.types.notes import RoutineNote
from coe.types.sums import ACCURACY, HOUR_S, CallSums, HourSums

BUCKETED = RoutineNote(f"Latencies come from hourly aggregates and are accurate to within {ACCURACY:.0%}.")
CONFIDENT = 1.96
"""Standard deviations on either side of an estimate, for a 95% interval."""


def precision_notes(total: HourSums, nodes: Iterable[NodeRow]) -> Iterator[str]:
    """Notes on the precision of response times, and on the error of a sample."""
    if total.requests:
        yield BUCKETED

    prices = {node.node_type: node.usd_per_hour / node.devices_per_node / HOUR_S for node in nodes}
    yield from sampling_notes(total.calls.values(), prices)
    if total.estimate_variance:
        error = CONFIDENT * math.sqrt(total.estimate_variance)
        yield f"The number of queries is estimated from a sample: {total.requests:,} ± {error:,.0f} (95%)."


def sampling_notes(calls: Iterable[CallSums], usd_per_device_s: Mapping[str, float]) -> Iterator[str]:
    """Yield a note on the error of the calls' dollars if the records are a sample. Prices are by instance type."""
    usd = 0.0
    estimated_variance = 0.0
    counted_variance = 0.0
    for sums in calls:
        price = sums.share * usd_per_device_s.get(sums.node_type, 0.0)
        usd += price * sums.busy_s + sums.fee_usd

        deviation = price * math.sqrt(sums.busy_variance) + math.sqrt(sums.fee_variance)
        if sums.is_estimate:
            estimated_variance += deviation**2
        else:
            counted_variance += deviation**2

    error = CONFIDENT * math.sqrt(estimated_variance or counted_variance)
    if not usd or not error:
        return

    relative = formatting.percent(error / usd, 2)
    interval = f"{formatting.usd(usd)} ± {formatting.usd(error)} ({relative}, with 95% confidence)"
    if estimated_variance:
        yield (
            f"Hourly aggregates are missing, so usage is estimated from the sampled records: {interval}. Node costs "
            "are exact."
        )
    else:
        yield RoutineNote(
            "The ledger's records are sampled, but this report counts every call. Usage estimated from the sample "
            f"alone would be {interval}."
        )
