"""A summary as lines of text, the same in `coe check`, `coe plan` and `coe report`."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import zip_longest

from coe.cost.formatting import align_columns
from coe.cost.money import dollars
from coe.ledger.report.summary import Summary, SummaryTier

WIDTH = 80
"""The columns of a terminal."""
_MIN_LIST_WIDTH = 30
_TIER_HEADER: tuple[str, ...] = ("queries", "models", "answers", "runs on")


def summary_lines(summary: Summary) -> list[str]:
    """Return the table of the tiers and that of the figures, with a blank line between them."""
    tiers = tier_table(summary.tiers, is_narrow=False)
    if max(map(len, tiers)) > WIDTH:
        tiers = _wrapped_tier_table(summary.tiers)

    figures = [(f.name, f"{f.text} {f.detail}".rstrip(), f.evidence) for f in summary.figures]
    return [*tiers, "", *align_columns(figures, "lll")]


def tier_table(tiers: Sequence[SummaryTier], *, is_narrow: bool) -> list[str]:
    """Return a line for each tier. A narrow table shows GPU types without their instance types."""
    rows = [_TIER_HEADER]
    for tier in tiers:
        hardware = tier.devices if is_narrow else tier.runs_on
        rows.append((f"{tier.reach:.0%}", ", ".join(tier.models), tier.answers, ", ".join(hardware)))
    return align_columns(rows, "llll")


def _wrapped_tier_table(tiers: Sequence[SummaryTier]) -> list[str]:
    """Return the tiers with one instance type per line, and with their models in the width that remains."""

    def table(models_width: int) -> list[str]:
        rows = [_TIER_HEADER]
        for tier in tiers:
            models = _wrap_list(", ".join(tier.models), models_width)
            hardware = _wrap_list(", ".join(tier.runs_on), 0)
            rows += zip_longest([f"{tier.reach:.0%}"], models, [tier.answers], hardware, fillvalue="")
        return align_columns(rows, "llll")

    tables = (table(width) for width in range(WIDTH, 0, -1))
    return next((lines for lines in tables if max(map(len, lines)) <= WIDTH), table(0))


def cost_table(summary: Summary) -> list[str]:
    """Return the parts of the monthly cost, with what each pays for."""
    left = [("nodes", "a month"), *((cost.name, dollars(cost.usd_per_month)) for cost in summary.costs)]
    header, *starts = align_columns(left, "lr")
    width = max(_MIN_LIST_WIDTH, WIDTH - len(header) - 2)

    lines = [f"{header}  for"]
    for start, cost in zip(starts, summary.costs, strict=True):
        first, *rest = _wrap_list(cost.pays_for, width)
        lines += [f"{start}  {first}".rstrip(), *(f"{'':{len(header)}}  {line}" for line in rest)]
    return lines


def _wrap_list(text: str, width: int) -> list[str]:
    """Break a comma-separated list into lines, only between its entries."""
    first, *entries = text.split(", ")
    lines = [first]
    for entry in entries:
        lines[-1] += ","
        if len(lines[-1]) + len(entry) + 2 > width:
            lines.append(entry)
        else:
            lines[-1] += f" {entry}"
    return lines
