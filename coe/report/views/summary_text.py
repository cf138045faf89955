"""A summary as lines of text, the same in `coe check`, `coe plan` and `coe report`."""

from __future__ import annotations

from collections.abc import Sequence

from coe.report.formatting import align_columns
from coe.report.money import dollars
from coe.report.summary import Summary, SummaryTier

WIDTH = 80
"""The columns of a terminal."""


def summary_lines(summary: Summary) -> list[str]:
    """Return the table of the tiers and that of the figures, with a blank line between them."""
    tiers = tier_table(summary.tiers, is_narrow=False)
    if max(map(len, tiers)) > WIDTH:
        tiers = tier_table(summary.tiers, is_narrow=True)

    figures = [(f.name, f"{f.text} {f.detail}".rstrip(), f.evidence) for f in summary.figures]
    return [*tiers, "", *align_columns(figures, "lll")]


def tier_table(tiers: Sequence[SummaryTier], *, is_narrow: bool) -> list[str]:
    """Return a line for each tier. A narrow table shows GPU types without their instance types."""
    rows = [("queries", "models", "answers", "runs on")]
    for tier in tiers:
        hardware = tier.devices if is_narrow else tier.runs_on
        rows.append((f"{tier.reach:.0%}", ", ".join(tier.models), tier.answers, ", ".join(hardware)))
    return align_columns(rows, "llll")


def cost_table(summary: Summary) -> list[str]:
    """Return a line for each part of the monthly cost."""
    rows = [(cost.name, dollars(cost.usd_per_month), cost.pays_for) for cost in summary.costs]
    return align_columns([("nodes", "a month", "for"), *rows], "lrl")
