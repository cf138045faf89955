"""The report on language models behind one address, as a page."""

from __future__ import annotations

from collections.abc import Sequence

from coe.cost import formatting
from coe.gateway.routes.report import RoutesReport, sections
from coe.gateway.routes.savings import Cost
from coe.ledger.report.views.html import page
from coe.ledger.report.views.plots import Part, bar, bars

MAX_BARS = 12
"""The most clients with a bar; the table has all."""
ABOUT = "Estimates have a 95% confidence interval. Costs include all charges, including those for comparing models."


def as_page(report: RoutesReport) -> str:
    """The self-contained page: the first sentence as its headline, then pictures and tables."""
    headline, *more = report.sentences
    latest = max((month.month for month in report.months), default="")
    clients = [client for month in report.months if month.month == latest for client in month.clients]
    drawn = {
        "savings": _paid_and_saved(
            [m.total.model_copy(update={"name": f"{m.total.name}, {m.month}"}) for m in report.months]
        ),
        "clients": _paid_and_saved(sorted(clients, key=lambda cost: -cost.usd)[:MAX_BARS]),
    }
    footer = "all figures are also in the JSON report"
    return page("LLM gateway cost report", headline, " ".join([*more, ABOUT]), sections(report), footer, drawn=drawn)


def _paid_and_saved(costs: Sequence[Cost]) -> str:
    """A bar for each cost: what was paid, and what was saved beside it."""
    widest = max((max(c.usd, c.alone.usd if c.alone is not None else 0.0) for c in costs), default=0.0)
    if not widest:
        return ""
    rows = []
    for cost, paid in zip(costs, formatting.usd_column([cost.usd for cost in costs]), strict=True):
        saved_usd = 0.0 if cost.saved is None or cost.alone is None else max(0.0, cost.alone.usd - cost.usd)
        parts = [
            Part("paid", "single", 0.0, cost.usd / widest),
            Part("saved", "good", cost.usd / widest, saved_usd / widest),
        ]
        rows.append(bar(cost.name, parts, paid))
    return bars(rows, (("paid", "single"), ("saved", "good")))
