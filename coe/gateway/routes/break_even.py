"""The lines of a bill that compare one's own servers with hosted models."""

from __future__ import annotations

import math
from collections.abc import Sequence

from coe.cost import formatting
from coe.cost.tokens import TokenUsage, call_usd
from coe.gateway.routes.savings import Cost
from coe.ledger.report.views.sections import Table, TableRow
from coe.types import FrozenModel, TokenPrice
from coe.types.base import significant


class ServerBill(FrozenModel):
    """One model's own servers, beside the price of the same tokens at a provider."""

    name: str
    rented_s: float
    usd: float
    tokens: int
    hosted_as: str = ""
    """The model whose price is compared."""
    hosted_usd: float | None = None
    break_even_tokens_per_s: float | None = None
    """The load at which both cost the same."""


def server_bill(
    name: str, rented_s: float, usd: float, calls: int, usage: TokenUsage, hosted: tuple[str, TokenPrice] | None
) -> ServerBill:
    """usage: of all its calls.   hosted: the name and price of the model that it is compared with."""
    bill = ServerBill(name=name, rented_s=rented_s, usd=usd, tokens=usage.prompt_tokens + usage.completion_tokens)
    if hosted is None or not bill.tokens:
        return bill
    # by the mean call, since long prompts have a price of their own
    mean = TokenUsage(usage.prompt_tokens / calls, usage.completion_tokens / calls)  # type: ignore[arg-type]
    hosted_usd = calls * call_usd(hosted[1], mean)
    load = bill.tokens / rented_s * usd / hosted_usd if hosted_usd else None
    return bill.model_copy(update={"hosted_as": hosted[0], "hosted_usd": hosted_usd, "break_even_tokens_per_s": load})


def servers_table(servers: Sequence[ServerBill]) -> Table:
    """A row for each model."""

    def per_million(usd: float | None, tokens: int) -> str:
        return formatting.usd(1e6 * usd / tokens) if usd is not None and tokens else formatting.UNKNOWN

    rows = [
        (
            s.name,
            significant(s.rented_s / 3600),
            formatting.usd(s.usd),
            per_million(s.usd, s.tokens),
            f"{per_million(s.hosted_usd, s.tokens)}{f' ({s.hosted_as})' if s.hosted_as else ''}",
            significant(s.tokens / s.rented_s),
            formatting.UNKNOWN if s.break_even_tokens_per_s is None else significant(s.break_even_tokens_per_s),
        )
        for s in servers
    ]
    titles = ("", "hours", "rent", "per 1M tokens", "hosted", "tokens/s", "break-even")
    return Table(titles, "lrrrrrr", tuple(map(TableRow, rows)))


def break_even(route: Cost, rent_usd: float) -> str:
    """A sentence on the load from which a route's servers pay, where its expensive model is hosted; empty while that is unknown.

    Fees grow with the load and the rent does not. The tokens of all members count here, and only the answers that they gave.
    """
    if route.saved is None or route.alone is None:
        return ""
    spared_usd = route.alone.usd - (route.usd - rent_usd)
    paid = f"Break-even for {route.name}: its servers cost {formatting.usd(rent_usd)}"
    if not route.early or spared_usd <= 0:
        return f"{paid} and have not saved any API fees yet."
    requests = math.ceil(route.requests * rent_usd / spared_usd)
    return (
        f"{paid} and saved {formatting.usd(spared_usd)} in API fees. They break even at {requests:,} requests in that period, "
        f"{significant(requests / route.requests, 2)} times the actual load."
    )
