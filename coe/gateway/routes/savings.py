"""The cost and the savings of language models behind one address in a month: the first figure that people see, in the same words
on the live page, in `coe report` and on its page.

    headline(costs, "2026-12")        ('$0.90 saved', ' in December: $1.48 instead of $2.38 (38%).')
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import datetime

from coe.cost import formatting
from coe.cost.money import SAME, dollars
from coe.gateway.routes.money import Estimate, Month, is_few
from coe.gateway.routes.proof import Proof
from coe.ledger.report.findings.headline import Headline
from coe.types import FrozenModel

MAX_LEFT_OUT = 0.2
"""The largest share of forwarded requests without a price for which the saving on the others is shown."""


class Cost(FrozenModel):
    """Dollars paid, and an estimate for the expensive model alone.

    alone: an estimate with a 95% interval; None where that is not known yet.
    """

    name: str
    requests: int
    early: int
    """Requests that a cheap model answered."""
    usd: float
    alone: Estimate | None
    unknown_calls: int
    """Calls of unknown price; `usd` leaves them out."""
    unknown_forwarded: int = 0
    """Those of them that `alone` leaves out as well, since they would have been made without the gateway."""
    failed: int = 0
    """Requests that ended in an error of the provider, or without a response."""
    idle_usd: float = 0.0
    """The part of `usd` for the idle time of servers that `coe` runs."""

    @property
    def has_known_prices(self) -> bool:
        """True where the calls of unknown price hardly change the dollars saved, and are a small part of all."""
        matter = self.unknown_calls - self.unknown_forwarded
        return is_few(matter, self.requests) and self.unknown_forwarded <= MAX_LEFT_OUT * self.requests

    @property
    def saved(self) -> float | None:
        """Savings as a share of the expensive model's bill; negative where the route cost more. None where too many calls have an
        unknown price."""
        if self.alone is None or not self.alone.usd or not self.has_known_prices:
            return None
        return 1 - self.usd / self.alone.usd


def cost_of(name: str, month: Month, alone: Estimate | None) -> Cost:
    """The cost of a route or a client in a month."""
    return Cost(
        name=name,
        requests=month.requests,
        early=month.early,
        usd=month.usd,
        alone=alone,
        unknown_calls=month.unknown_calls,
        unknown_forwarded=month.unknown_forwarded,
        failed=month.failed,
        idle_usd=month.idle_usd,
    )


def added_up(costs: Sequence[Cost], name: str = "") -> Cost:
    """The sum of several costs. The interval is that of estimates which err in the same direction."""
    alone = [cost.alone for cost in costs if cost.alone is not None]
    return Cost(
        name=name,
        requests=sum(cost.requests for cost in costs),
        early=sum(cost.early for cost in costs),
        usd=sum(cost.usd for cost in costs),
        alone=Estimate(*map(sum, zip(*alone, strict=True))) if alone and len(alone) == len(costs) else None,
        unknown_calls=sum(cost.unknown_calls for cost in costs),
        unknown_forwarded=sum(cost.unknown_forwarded for cost in costs),
        failed=sum(cost.failed for cost in costs),
        idle_usd=sum(cost.idle_usd for cost in costs),
    )


# --- In words -----------------------------------------------------------------------------------------------------------


def headline(costs: Sequence[Cost], month: str, of: str = "") -> Headline:
    """The verdict on the costs of some routes in a month. of: what they were paid for, where that is not everything."""
    when = f"{f' for {of}' if of else ''} in {month_name(month)}"
    known = [cost for cost in costs if cost.saved is not None]
    if not known:
        whole = added_up(costs)
        paid = "Unknown cost" if whole.unknown_calls and not whole.usd else f"{_usd(whole.usd)} paid"
        if not whole.has_known_prices:
            why = f"The price of {whole.unknown_calls:,} calls is unknown, so savings cannot be estimated."
        else:
            why = "The cost without cheap models is not known yet."
        return Headline(paid, f"{when}. {why}")
    whole = added_up(known)
    assert whole.alone is not None
    assert whole.saved is not None
    others = [cost.name for cost in costs if cost.saved is None]
    without = f" The savings of {' and '.join(others)} are unknown." if others else ""
    if not is_few(whole.unknown_calls, whole.requests):
        without += f" {whole.unknown_calls:,} calls with an unknown price are excluded."
    paid, alone = _usd(whole.usd), _usd(whole.alone.usd)
    is_exact = alone == _usd(whole.alone.low) == _usd(whole.alone.high)
    instead = f"{paid} instead of {'' if is_exact else 'about '}{alone}"
    if abs(whole.saved) < SAME or paid == alone:
        return Headline(
            "Nothing saved yet", f"{when}: {paid} paid, the same as for the expensive model alone.{without}"
        )
    if whole.saved < 0:
        is_idle = whole.idle_usd > (whole.usd - whole.alone.usd) / 2
        why = f"idle servers cost {_usd(whole.idle_usd)}" if is_idle else "comparing models adds cost"
        return Headline("Nothing saved yet", f"{when}: {instead}, because {why}.{without}")
    saved = f"{'' if is_exact else 'About '}{_usd(whole.alone.usd - whole.usd)} saved"
    return Headline(saved, f"{when}: {instead} ({whole.saved:.0%}).{without}")


def safety(cost: Cost, proofs: Iterable[Proof]) -> str:
    """The share that cheap models answer, and the result of checking their replies, as sentences. cost: of the month."""
    saving = [proof for proof in proofs if proof.status == "saving"]
    if not cost.requests:
        return ""
    if not cost.early and not saving:
        return f"The expensive model answered all {cost.requests:,} requests: no task is proved yet."
    share = f"Cheap models answered {cost.early / cost.requests:.0%} of {cost.requests:,} requests."
    if not saving:
        return f"{share} The expensive model currently answers all requests."
    checks, worse = sum(proof.checks for proof in saving), sum(proof.checked_worse for proof in saving)
    promised = f"the guarantee allows {100 * max(proof.worse for proof in saving):.3g}%"
    if not checks:
        return f"{share} No replies have been audited yet; {promised} to be worse."
    return f"{share} {worse:,} of {checks:,} audited replies {'was' if worse == 1 else 'were'} worse; {promised}."


def month_name(month: str) -> str:
    """``December`` for ``2026-12``."""
    return f"{datetime.strptime(month, '%Y-%m'):%B}"


def _usd(value: float) -> str:
    """Whole dollars from 100 on, cents below, and what is less than ten cents with three digits."""
    return dollars(value) if abs(value) >= 0.0995 or not value else formatting.usd(value)
