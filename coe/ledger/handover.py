"""Bills a cluster's nodes once while the routers of two plans overlap.

In an update, the new router starts before the old one stops, and both record the whole fleet. That time belongs to the
later plan, as it does when a single router switches plans.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress

from coe.errors import InvalidInput
from coe.ledger.stored import StoredLedger
from coe.types.records import NodeSpan
from coe.types.sums import ALL_TIME, Period, cut, seconds_in, subtract, union

MAX_HANDOVER_S = 900.0
"""Plans that overlap for longer are separate services, each with nodes of its own."""


def successor_spans(
    ledger: StoredLedger, spans: Sequence[NodeSpan], others: Iterable[StoredLedger], period: Period = ALL_TIME
) -> list[NodeSpan]:
    """Return the node time of the routers that took over from a ledger's router.

    Args:
        ledger: The ledger. If it names no cluster, nothing shows that others have the same nodes.
        spans: Its node time.
        others: The ledgers of other plans.
        period: The time that is of interest.
    """
    if not ledger.cluster or not spans:
        return []

    start_s = ledger.header.started_s
    end_s = max(span.end_s for span in spans)

    later: list[NodeSpan] = []
    for other in others:
        if other.cluster == ledger.cluster and start_s < other.header.started_s < end_s:
            with suppress(InvalidInput):  # The report on that plan names the damage.
                recorded = other.summed(period).tally.spans.found
                if seconds_in(cut(covered_by(recorded), start_s, end_s)) <= MAX_HANDOVER_S:
                    later += recorded
    return later


def without_handover(spans: Sequence[NodeSpan], later: Sequence[NodeSpan]) -> list[NodeSpan]:
    """Return node time without that of `later`. Instance types that the later plan lacks are billed to the end."""
    node_types = {span.node_type for span in spans}
    taken = {name: covered_by(span for span in later if span.node_type == name) for name in node_types}

    kept = []
    for span in spans:
        periods = subtract([(span.start_s, span.end_s)], taken[span.node_type])
        kept += [span._replace(start_s=start_s, end_s=end_s) for start_s, end_s in periods]
    return kept


def covered_by(spans: Iterable[NodeSpan]) -> tuple[Period, ...]:
    """Return the time that has at least one span."""
    return union((span.start_s, span.end_s) for span in spans)
