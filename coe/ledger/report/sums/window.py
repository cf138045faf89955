"""Ledger records inside a window of time. A record that crosses an end of the window counts for its part inside."""

from __future__ import annotations

from coe.types.records import Audit, Auditing, BatchRun, NodeSpan, Record


def extent(record: Record) -> tuple[float, float]:
    """First and last instant of a record."""
    if isinstance(record, NodeSpan):
        return record.start_s, record.end_s
    if isinstance(record, BatchRun):
        return record.start_s, record.start_s + record.busy_s
    if isinstance(record, Auditing):
        return record.at_s, record.at_s
    if isinstance(record, Audit):
        return record.done_s, record.done_s
    return record.arrival_s, record.done_s


def part_of_run(run: BatchRun, start_s: float, end_s: float) -> float:
    """The part [0..1] of a call that falls into a window; 1 for a call without length inside it."""
    began_s, ended_s = extent(run)
    inside_s = min(ended_s, end_s) - max(began_s, start_s)
    if inside_s > 0:
        # over end - start and not over busy_s: beside an epoch time that has lost digits, and a part must reach 1
        return inside_s / (ended_s - began_s)
    return 1.0 if inside_s == 0 and began_s == ended_s else 0.0


def cut_span(span: NodeSpan, start_s: float, end_s: float) -> NodeSpan | None:
    """A span within a window; None where nothing of it is."""
    cut = max(span.start_s, start_s), min(span.end_s, end_s)
    return NodeSpan(span.node_type, span.count, span.usd_per_hour, *cut) if cut[0] < cut[1] else None
