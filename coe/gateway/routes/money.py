"""The cost of a route, and an estimate for its expensive model alone, by month and client.

    bill = state.bill                          # `RouteState` adds every request
    bill.months["2026-12"].usd                 # everything that was charged, watching and checking too
    bill.alone("2026-12")                      # Estimate(usd=1270.0, low=1241.0, high=1299.0)
    bill.course("2026-12", now_s)              # the same two sums as they grew

Where the expensive model was asked, its own charge is used. For the other requests the tokens of the cheap reply are priced as if
the expensive model had written them, and corrected by the ratio between the two in requests with both replies. Every cheap model
has a ratio of its own for each task, since models count the tokens of one text differently. An expensive model that is asked less
often finds its prompt cache colder: all such prices are those of the cache that it would have had (`prompt_cache`).

A client is a token's name, with a team or feature where the request named one. The cost of learning belongs to no client. Unknown
prices stay unknown: a call without one is counted in `unknown_calls` and adds nothing.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, fields
from datetime import UTC, datetime
from functools import lru_cache, reduce
from typing import Annotated, NamedTuple

from pydantic import Field

from coe.cost.money import SAME
from coe.cost.tokens import TokenUsage, call_usd
from coe.gateway.routes.rent import RentPart
from coe.types import TokenPrice

_CONFIDENT = 1.96
"""Standard deviations on either side of an estimate, for a 95% interval."""


def is_few(unknown: int, of: int) -> bool:
    """True where so few charges are unknown that the others tell the sum: counted like their mean, or left out."""
    return unknown <= SAME * of


class Estimate(NamedTuple):
    """Dollars, and a 95% interval around them."""

    usd: float
    low: float
    high: float


MAX_SLOTS = 100
"""The most points of a month's course."""
MAX_CLIENTS, OTHERS, NOBODY = 1_000, "others", ""
"""The most clients with sums of their own in a month. Beyond that a client's teams share one sum, up to twice as many."""


PART = " · "
"""Stands in a client's name between that of its token and the team or feature that its requests name."""


def team_of(client: str) -> str:
    """The name of the token that a client has."""
    return client.partition(PART)[0]


def is_of(name: str, client: str) -> bool:
    """True for a client's own name, and for that of one of its teams."""
    return client in (name, team_of(name))


def month_of(at_s: float) -> str:
    """The month of a moment in UTC, such as ``2026-12``."""
    return _month_of_hour(int(at_s // 3600))


@lru_cache(maxsize=1024)
def _month_of_hour(hour: int) -> str:
    return f"{datetime.fromtimestamp(3600 * hour, UTC):%Y-%m}"


@dataclass(slots=True)
class Month:
    """One month of a route, or one client's part of it."""

    requests: int = 0
    early: int = 0
    """Requests that a cheap model answered."""
    usd: float = 0.0
    """All charges."""
    learning_usd: float = 0.0
    """The part of `usd` that served only to learn: watching, checks and judges."""
    unknown_calls: int = 0
    unknown_forwarded: int = 0
    """Those of them that would have been made without the gateway, too, and so change no saving."""
    expensive_usd: Annotated[float, Field(alias="dear_usd")] = 0.0
    """The expensive model's charges for the requests that it was asked, as if its cache had been warm."""
    cold_cache_usd: float = 0.0
    """The extra charge for these because its prompt cache was cold."""
    unasked: dict[str, int] = field(default_factory=dict)
    """Key in `Bill.pairs` -> number of requests that its model answered without the expensive model being asked."""
    unasked_usd: dict[str, float] = field(default_factory=dict)
    """The same key -> the cost of its replies to these at the expensive model's price."""
    failed: int = 0
    """Requests that ended in an error of the provider, or without a response."""
    rent_usd: float = 0.0
    """The part of `usd` for servers that `coe` runs."""
    idle_usd: float = 0.0
    """The part of that for their idle time."""
    expensive_idle_usd: float = 0.0
    """The part of that for the expensive model's servers, in which they could have answered more at no cost."""
    by_model: dict[str, float] = field(default_factory=dict)
    """Model -> its part of `usd`, without `learning_usd`, as far as it was recorded."""

    def include(self, other: Month) -> None:
        """Add another part to this one."""
        for name in _SUMS:
            if more := getattr(other, name):
                setattr(self, name, getattr(self, name) + more)
        for name, usd in other.by_model.items():
            self.by_model[name] = self.by_model.get(name, 0.0) + usd
        for name, count in other.unasked.items():
            self.unasked[name] = self.unasked.get(name, 0) + count
            self.unasked_usd[name] = self.unasked_usd.get(name, 0.0) + other.unasked_usd.get(name, 0.0)

    def __add__(self, other: Month) -> Month:
        both = Month()
        both.include(self)
        both.include(other)
        return both


_SUMS = tuple(each.name for each in fields(Month) if each.name not in ("unasked", "unasked_usd", "by_model"))


class Moment(NamedTuple):
    """The dollars paid in a month up to a moment, and those that the expensive model alone would have cost by then."""

    at_s: float
    usd: float
    alone_usd: float | None


@dataclass(slots=True)
class Timeline:
    """The sums of a month over time, in slots of one length. That doubles whenever there are more than `MAX_SLOTS`."""

    step_s: float = 60.0
    slots: dict[int, Month] = field(default_factory=dict)
    """Number of the slot since the epoch -> what was added in it; only those with requests."""

    def add(self, at_s: float, part: Month) -> None:
        """Add a part of a moment."""
        self.slots.setdefault(int(at_s // self.step_s), Month()).include(part)
        while len(self.slots) > MAX_SLOTS:
            self.coarsen()

    def coarsen(self) -> None:
        """Make the slots twice as long."""
        self.step_s, fine, self.slots = 2 * self.step_s, self.slots, {}
        for number, each in fine.items():
            self.slots.setdefault(number // 2, Month()).include(each)


@dataclass(slots=True)
class Pairs:
    """Sums over requests for which both the expensive model's reply and that of one cheap model are known.

    x: cost of the cheap reply at the expensive model's price.   y: charge of the expensive model.
    """

    count: int = 0
    x: float = 0.0
    y: float = 0.0
    xx: float = 0.0
    xy: float = 0.0
    yy: float = 0.0

    def add(self, x: float, y: float) -> None:
        """Add a request."""
        self.count += 1
        self.x, self.y = self.x + x, self.y + y
        self.xx, self.xy, self.yy = self.xx + x * x, self.xy + x * y, self.yy + y * y

    def estimate(self, count: int, x: float) -> Estimate | None:
        """The sum of y over `count` other requests whose x add up to `x`; None where too little is known.

        The ratio estimator of survey sampling, with the variance of the ratio and that of the requests themselves.
        """
        if count == 0:
            return Estimate(0.0, 0.0, 0.0)
        if self.count < 2 or self.x <= 0:
            return None
        ratio = self.y / self.x
        scatter = max(0.0, self.yy - 2 * ratio * self.xy + ratio**2 * self.xx) / (self.count - 1)
        error = math.sqrt(scatter * (self.count * (x / self.x) ** 2 + count))
        return Estimate(ratio * x, max(0.0, ratio * x - _CONFIDENT * error), ratio * x + _CONFIDENT * error)


@dataclass(slots=True)
class Totals:
    """Sums over all months, without idle servers. `alone_usd` is the estimate at the time of each request."""

    requests: int = 0
    usd: float = 0.0
    alone_usd: float = 0.0


@dataclass(slots=True)
class TaskAccount:
    """The total cost of a task's proofs, and the task's savings."""

    proof_usd: float = 0.0
    """The cost of its shadow calls and their judgments."""
    borrowed_usd: float = 0.0
    """The part of `proof_usd` that a loan paid for."""
    saved_usd: float = 0.0
    """The estimated saving while cheap models answered first, after the cost of audits."""
    is_partial: bool = False
    """Whether the task is older than its account, which then began with only the calls of its latest proof."""

    @property
    def debt_usd(self) -> float:
        """The part of the loan that savings have not repaid yet."""
        return max(0.0, self.borrowed_usd - max(0.0, self.saved_usd))


Warm = Callable[[TokenUsage], TokenUsage]
"""Gives a call's tokens with the prompt cache of a model that answers every request."""


@dataclass
class Bill:
    """The bill of one route."""

    price: TokenPrice | None = None
    """The expensive model's price. Without one by the token, every request that it was not asked counts alike."""
    by_client: dict[str, dict[str, Month]] = field(default_factory=dict)
    """Month -> client -> its part."""
    over_time: dict[str, Timeline] = field(default_factory=dict)
    """Month -> its sums over time, all clients together."""
    pairs: dict[str, Pairs] = field(default_factory=dict)
    """Cheap model, alone or followed by a task -> its pairs."""
    totals: Totals = field(default_factory=Totals)
    by_task: dict[str, TaskAccount] = field(default_factory=dict)

    @property
    def months(self) -> dict[str, Month]:
        """The sums over all clients."""
        return {name: reduce(Month.__add__, clients.values()) for name, clients in self.by_client.items()}

    @property
    def extra_usd(self) -> float:
        """The cost of all months beyond that of the expensive model alone. It is negative if the route has saved."""
        return self.totals.usd - self.totals.alone_usd

    def account_of(self, task: str) -> TaskAccount:
        """Return a task's account, which is opened on first use."""
        return self.by_task.setdefault(task, TaskAccount())

    def add_forwarded(self, usd: float | None, at_s: float, client: str = NOBODY, model: str = "") -> None:
        """Add a request that only the expensive model was asked."""
        part = Month(requests=1, expensive_usd=usd or 0.0, unknown_forwarded=int(usd is None))
        self._enter(at_s, client, (usd,), part, (model,))

    def add_cold(self, usd: float, at_s: float, client: str) -> None:
        """Record that a part of a forwarded request's price was due to a cache that an earlier cheap reply had left cold."""
        self._enter(at_s, client, (), Month(expensive_usd=-usd, cold_cache_usd=usd))

    def add(
        self,
        cheap: Sequence[float | None],
        expensive: float | None,
        usages: Sequence[TokenUsage | None],
        at_s: float,
        *,
        is_first: bool,
        replies: Mapping[str, int],
        is_expensive_known: bool,
        is_late: bool = False,
        is_paid: bool = False,
        client: str = NOBODY,
        models: Sequence[str] = (),
        task: str = "",
        warm: Warm | None = None,
    ) -> float:
        """Add a request that cheap models were asked, too; returns the dollars that served only to learn.

        cheap, expensive: the charges.
        usages: the tokens in the same order, or nothing.
        is_first: True where the cheap models were asked first, not afterwards.
        replies: the models that agreed on the answer, with their positions among the cheap ones; the first of them answers.
        is_expensive_known: True where the expensive one replied.
        is_late: True where that one answered, since it was faster.
        is_paid: True where `add_forwarded` has added the request itself, when its reply was sent.
        models: the names of the cheap ones, then of the expensive one.
        warm: for a task that uses a prompt cache.
        """
        is_early = is_first and bool(replies) and not is_late
        to_learn = (expensive,) if is_early else () if is_first else tuple(cheap)
        to_answer = (expensive,) if not is_first else tuple(cheap) if is_early else (*cheap, expensive)
        part = Month(requests=1, early=int(is_early))
        learning_usd = sum(self.add_learning(usd, at_s) for usd in to_learn)
        if is_early and not is_expensive_known:
            name, place = next(iter(replies.items()))
            key = self._key(name, task, warm)
            part.unasked, part.unasked_usd = {key: 1}, {key: self._like(key, usages[place] if usages else None, warm)}
            self._enter(at_s, client, to_answer, part, models)
            return learning_usd
        usual = expensive or 0.0
        if not is_paid:
            usage = usages[len(cheap)] if len(usages) > len(cheap) else None
            usual = self.as_usual(usual, usage, warm if is_first else None)
            part.expensive_usd, part.cold_cache_usd = usual, (expensive or 0.0) - usual
            self._enter(at_s, client, to_answer, part, models if is_first else models[-1:])
        if is_expensive_known and expensive is not None:
            for name, place in replies.items():
                own = f"{name} {task}".strip()
                for key in {own} if warm else {own, name}:
                    like = self._like(key, usages[place] if usages else None, warm)
                    self.pairs.setdefault(key, Pairs()).add(like, usual)
        return learning_usd

    def add_cancelled(self, usd: float | None, at_s: float, client: str, model: str = "") -> None:
        """Add a call of the expensive model that was given up, because cheap ones agreed in the meantime."""
        self._enter(at_s, client, (usd,), Month(), (model,))

    def add_rent(self, rent: RentPart, at_s: float, client: str, model: str, *, is_expensive: bool) -> None:
        """Add a client's part of the rent of one model's servers."""
        part = Month(rent_usd=sum(rent), idle_usd=rent.idle_usd, expensive_idle_usd=is_expensive * rent.idle_usd)
        self._enter(at_s, client, (rent.idle_usd,), part, (model,), is_rent=True)

    def add_failed(self, at_s: float, client: str) -> None:
        """Record that a request ended in an error. Its calls are added like those of any other."""
        self._enter(at_s, client, (), Month(failed=1))

    def add_learning(self, usd: float | None, at_s: float) -> float:
        """Add a charge that served only to learn, such as a judge's; returns the known dollars."""
        self._enter(at_s, NOBODY, (usd,), Month(learning_usd=usd or 0.0))
        return usd or 0.0

    def alone(self, month: str, client: str | None = None) -> Estimate | None:
        """Estimate the cost of the expensive model alone in a month, for all or one client; None where that is still unknown."""
        return self.alone_for(self.months[month] if client is None else self.by_client[month][client])

    def course(self, month: str, now_s: float) -> list[Moment]:
        """The sums of a month as they grew; the last moment is its end, or now. Sums from before there was a `Timeline` come
        first."""
        line, total = self.over_time.get(month, Timeline()), self.months.get(month, Month())
        in_slots = reduce(Month.__add__, line.slots.values(), Month())
        so_far = Month(
            usd=total.usd - in_slots.usd,
            expensive_usd=total.expensive_usd - in_slots.expensive_usd,
            unasked={name: count - in_slots.unasked.get(name, 0) for name, count in total.unasked.items()},
            unasked_usd={name: usd - in_slots.unasked_usd.get(name, 0.0) for name, usd in total.unasked_usd.items()},
        )
        found: list[Moment] = []

        def reached(at_s: float) -> None:
            alone = self.alone_for(so_far)
            found.append(Moment(min(at_s, now_s), so_far.usd, None if alone is None else alone.usd))

        for number in sorted(line.slots):
            if not found or found[-1].at_s < number * line.step_s:
                reached(number * line.step_s)
            so_far.include(line.slots[number])
            reached((number + 1) * line.step_s)
        return found

    def alone_for(self, of: Month) -> Estimate | None:
        """The same for any sum of requests."""
        known = of.expensive_usd
        total = Estimate(known, known, known)
        for name, count in of.unasked.items():
            part = self.pairs.get(name, Pairs()).estimate(count, of.unasked_usd[name])
            if part is None:
                return None
            total = Estimate(*(a + b for a, b in zip(total, part, strict=True)))
        idle_usd = of.expensive_idle_usd
        return Estimate(*(max(usd + min(0.0, idle_usd), known + idle_usd) for usd in total))

    def expected(self, name: str, usage: TokenUsage | None, task: str = "", warm: Warm | None = None) -> float | None:
        """The expensive model's charge for a request, from the tokens of a cheap model's reply to it; None without any pairs."""
        pairs = self.pairs.get(key := self._key(name, task, warm))
        return None if pairs is None or pairs.x <= 0 else self._like(key, usage, warm) * pairs.y / pairs.x

    def forget(self, client: str) -> None:
        """Move a client's sums, and those of its teams, to `OTHERS`."""
        for clients in self.by_client.values():
            for name in [name for name in clients if is_of(name, client)]:
                clients[OTHERS] = clients.pop(name) + clients.get(OTHERS, Month())

    def forget_before(self, month: str) -> None:
        """Do so for all clients of the months before."""
        for clients in [clients for name, clients in self.by_client.items() if name < month]:
            for name in [name for name in clients if name not in (NOBODY, OTHERS)]:
                clients[OTHERS] = clients.pop(name) + clients.get(OTHERS, Month())

    def _enter(
        self,
        at_s: float,
        client: str,
        charged: Sequence[float | None],
        part: Month,
        models: Sequence[str] = (),
        *,
        is_rent: bool = False,
    ) -> None:
        """Add these charges, and a part with all else, to the sums of a client and to those over time."""
        part.usd = sum(usd or 0.0 for usd in charged)
        part.unknown_calls = sum(usd is None for usd in charged)
        if not is_rent:
            self._add_to_totals(part)
        self.over_time.setdefault(month_of(at_s), Timeline()).add(at_s, part)
        part.by_model = {model: usd for model, usd in zip(models, charged, strict=False) if model and usd}
        self.sums_of(month_of(at_s), client).include(part)

    def sums_of(self, month: str, client: str) -> Month:
        """The sums to which a client's requests of a month are added."""
        clients = self.by_client.setdefault(month, {})
        if client not in clients and len(clients) >= MAX_CLIENTS:  # one client may name any number of teams
            client = team_of(client)
            client = client if client in clients or len(clients) < 2 * MAX_CLIENTS else OTHERS
        return clients.get(client) or clients.setdefault(client, Month())

    def _add_to_totals(self, part: Month) -> None:
        self.totals.requests += part.requests
        self.totals.usd += part.usd
        self.totals.alone_usd += part.expensive_usd
        for key, usd in part.unasked_usd.items():
            pairs = self.pairs.get(key)
            self.totals.alone_usd += part.usd if pairs is None or pairs.x <= 0 else usd * pairs.y / pairs.x

    def _key(self, name: str, task: str, warm: Warm | None) -> str:
        """The key of the pairs for a cheap model's reply: its task's, or, without these and a cache, all of the model's."""
        own = f"{name} {task}".strip()
        return own if warm or self.pairs.get(own, Pairs()).count >= 2 else name

    def _like(self, key: str, usage: TokenUsage | None, warm: Warm | None) -> float:
        """The cost of a cheap reply at the expensive model's price; the mean of others where its tokens are unknown."""
        if self.price is None or not self.price.is_by_token:
            return 1.0
        if usage is None:
            pairs = self.pairs.get(key, Pairs())
            return pairs.x / pairs.count if pairs.count else 0.0
        usage = TokenUsage(usage.prompt_tokens, usage.completion_tokens)
        return call_usd(self.price, warm(usage) if warm else usage)

    def as_usual(self, usd: float, usage: TokenUsage | None, warm: Warm | None) -> float:
        """A charge of the expensive model, corrected to the prompt cache of a model that answers every request."""
        if usage is None or warm is None or self.price is None or not (listed_usd := call_usd(self.price, usage)):
            return usd
        return usd * call_usd(self.price, warm(usage)) / listed_usd
