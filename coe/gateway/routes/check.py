"""The savings of a route, estimated from logs before anything is deployed.

    survey = Survey(route, read_log(entries), prices)
    print(survey)                          # the price of asking the cheap models; ask for consent here
    check = survey.check(replies)          # their replies to `survey.to_ask`, in its order
    print(check)                           # "$1,240 a month saved (68%): $580 instead of $1,820 for gpt-5.5 alone. ..."

The replies are counted like those of a route that is still watching (`coe.gateway.routes.state`), so the same bound decides. A
sample of the requests is enough; dollars are those of the whole log.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from types import MappingProxyType

import numpy as np

from coe.cost.model import HOURS_PER_MONTH
from coe.cost.money import Monthly, dollars
from coe.cost.tokens import TokenUsage, has_list_price, known_usd, service_tier
from coe.errors import InvalidInput, Problem
from coe.gateway.routes.answers import Json, is_whole
from coe.gateway.routes.config import Route
from coe.gateway.routes.decision import Observation, Routing
from coe.gateway.routes.judging import Question
from coe.gateway.routes.logs import LoggedCall
from coe.gateway.routes.money import Bill, is_few
from coe.gateway.routes.proof import CHECKED, SAVES_AT_LEAST, Judgement, Proof
from coe.gateway.routes.state import RouteState
from coe.types import TokenPrice

Judge = Callable[[Json, Json, Json], Judgement]
"""A function from a request, a cheap reply and the expensive one to the judgement of the cheap one."""
ENOUGH = 1_000
"""Size of the sample by default: enough to prove "at most 2%" where half a percent is worse."""

STRAY, FAR_S = 0.05, 90 * 86_400.0
"""The largest share of calls whose time may be missing or wrong: that many seconds from all others, such as 1970 or 2099."""
UNEVEN = 10
"""How many times longer a log may be than the part with 98% of its calls. Beyond that a few calls would decide the dollars."""


class Survey:
    """The requests of a log that a route could answer, and the price of asking the cheap models about a sample."""

    def __init__(
        self,
        route: Route,
        calls: Sequence[LoggedCall],
        prices: Mapping[str, TokenPrice | None],
        usd_per_hour: Mapping[str, float] | None = None,
        *,
        most: int = ENOUGH,
        requests_per_month: float | None = None,
    ) -> None:
        """prices: of the route's models by the token; None where only the log knows the cost.   usd_per_hour: of your own
        servers, which have no price by the token.

        requests_per_month: of this route; None takes it from the times in the log. Raises `InvalidInput` where the log holds no
        call of the route's model, where a price is missing, and where the requests per month are unknown.
        """
        self.route = route
        self.usd_per_hour = dict(usd_per_hour or {})
        self._prices = prices
        missing = {route.expensive, *route.members} - {*prices, *self.usd_per_hour}
        if missing:
            remedy = "add it to the model's entry"
            raise InvalidInput(Problem(f"models: {min(missing)}", "needs a price", remedy=remedy))
        self.calls = [call for call in calls if _is_of(call, route.name)]
        if not self.calls:
            found = ", ".join(f"{name} ({n})" for name, n in Counter(_model(call) for call in calls).most_common(5))
            remedy = "name the route after the model that your applications request"
            raise InvalidInput(Problem("log", f"must contain calls to '{route.name}'", found, remedy))
        self.months = len(self.calls) / requests_per_month if requests_per_month else _months(self.calls)
        state = RouteState(route)
        self.worse_conversations = state.worse_conversations
        """Task -> the share of conversations in which a reply may be worse."""
        for call in self.calls:  # what a text asks for can be seen in its replies
            state.record_client_reply(state.routing_for(call.request, 0.0, 0.5), call.reply, 0.0)
        self._tasks = state.tasks
        self._routings = [state.routing_for(call.request, 0.0, 0.5) for call in self.calls]
        comparable = [
            number
            for number, (routing, call) in enumerate(zip(self._routings, self.calls, strict=True))
            if routing.comparison is not None and is_whole(call.reply)
        ]
        self.comparable = len(comparable)
        rng = np.random.default_rng(0)
        self._chosen = (
            sorted(rng.choice(comparable, min(most, len(comparable)), replace=False).tolist()) if comparable else []
        )

    @property
    def usd_per_month(self) -> tuple[float, float]:
        """The expensive model's cost, and the part of it for replies that can be compared."""
        charged = [self._logged_usd(call) for call in self.calls]
        parts = [usd for usd, routing in zip(charged, self._routings, strict=True) if routing.comparison is not None]
        return _sum(charged) / self.months, _sum(parts) / self.months

    @property
    def to_ask(self) -> list[tuple[str, Json]]:
        """Model and request of every call to make."""
        return [(member, self.calls[number].request) for number in self._chosen for member in self.route.members]

    @property
    def asking_usd(self) -> float:
        """The approximate cost of these calls, with the tokens of the logged ones."""
        return sum(
            self._usd(member, self.calls[number].usage) or 0.0
            for number in self._chosen
            for member in self.route.members
        )

    def __str__(self) -> str:
        if not self._chosen:
            return (
                f"None of the {len(self.calls):,} requests can be compared: their replies are free text or truncated."
            )
        return (
            f"Replies to {self.comparable:,} of {len(self.calls):,} requests can be compared. "
            f"Running {_listed(self.route.members)} on "
            f"{len(self._chosen):,} of them will cost about {dollars(self.asking_usd)}."
        )

    def check(
        self,
        replies: Sequence[Json | None],
        judge: Judge | None = None,
        judges: Mapping[str | None, Judge | None] = MappingProxyType({}),
    ) -> LogCheck:
        """The verdict from the cheap models' replies to `to_ask`; None stands for a call that failed.

        judge: compares a reply that differs with the expensive one; without it every such reply counts as worse.   judges: by
        `Route.judge`, for tasks that have one of their own.
        """
        route = (
            self.route if judge is None or self.route.judge else self.route.model_copy(update={"judge": "check:judge"})
        )
        state, members = (
            RouteState(route, tasks=self._tasks, bill=Bill(self._prices.get(route.expensive))),
            self.route.members,
        )
        rng, is_judged = np.random.default_rng(0), judge is not None
        for place, number in enumerate(self._chosen):
            call, cheap = self.calls[number], replies[place * len(members) : (place + 1) * len(members)]
            routing = _watching(self._routings[number], members)
            assert routing.comparison is not None
            groups = tuple(routing.comparison.groups([*cheap, call.reply]).tolist())
            charged = (*map(self._charge, members, cheap, strict=True), self._logged_usd(call))
            alike = routing.comparison.alike([*cheap, call.reply])
            usages = (*(None for _ in cheap), call.usage)
            observation = Observation(
                str(number), groups, charged, usages=usages, alike=alike, chance=float(rng.random())
            )
            judge_here = judges.get(route.of(routing.entry).judge, judge)
            for event in state.observe(routing, observation, 0.0):
                if isinstance(event, Question) and judge_here is not None:
                    said, is_judged = cheap[members.index(event.member)], True
                    assert said is not None
                    state.judge(event.request_id, event.member, judge_here(call.request, said, call.reply), 0.0)
        logged: dict[str, list[float | None]] = {}
        for call, routing in zip(self.calls, self._routings, strict=True):
            usd = self._logged_usd(call)
            logged.setdefault(routing.task, []).append(None if usd is None else usd / self.months)
        alone = {task: _sum(each) for task, each in logged.items()}
        return LogCheck(self, state.proofs, alone, is_judged, sum(each.count(None) for each in logged.values()))

    def _charge(self, member: str, reply: Json | None) -> float | None:
        """The charge of a model for a reply."""
        if reply is None:
            return 0.0
        return self._usd(
            member, TokenUsage.if_known(reply.get("usage")) if has_list_price(reply) else None, service_tier(reply)
        )

    def _logged_usd(self, call: LoggedCall) -> float | None:
        """The charge of the expensive model: by today's price, or as logged."""
        usd = self._usd(
            self.route.expensive, call.usage if has_list_price(call.reply) else None, service_tier(call.reply)
        )
        return call.usd if usd is None else usd

    def _usd(self, model: str, usage: TokenUsage | None, tier: str | None = None) -> float | None:
        """The cost of a call by the token; nothing on a server that is paid by the hour."""
        return 0.0 if model in self.usd_per_hour else known_usd(self._prices[model], usage, tier)


@dataclass(frozen=True)
class LogCheck:
    """The verdict of a log on a route. `str()` gives the answer in one sentence, then a line for each task."""

    survey: Survey
    proofs: Mapping[str, Proof]
    """Task -> the evidence from the sample."""
    alone_usd: Mapping[str, float]
    """Task -> the expensive model's cost per month; ``""`` for requests that cannot be compared."""
    is_judged: bool
    unpriced: int = 0
    """Logged calls of unknown price."""

    @property
    def month(self) -> Monthly:
        """A month with the ensembles that are proved to be safe; the expensive model alone where they save nothing."""
        return self._month(lambda proof: proof.is_proved)

    @property
    def sentence(self) -> str:
        """The verdict."""
        name, month = self.survey.route.name, self.month
        if month.saved:
            return month.sentence
        hoped = self._month(lambda proof: lambda number: proof.still_needed(number) is not None)
        if hoped.saved:
            needed = [
                min(filter(None, map(p.still_needed, range(len(p.tallies)))), default=0) for p in self.proofs.values()
            ]
            saved = f"{dollars(hoped.saved_usd or 0.0)} a month could be saved ({hoped.saved:.0%})"
            return (
                f"About {saved}, but the guarantee is not proved yet: that takes about {max(needed):,} more requests."
            )
        reason = "calling the cheap models first would save nothing"
        unpriced = next(filter(None, (proof.without_price for proof in self.proofs.values())), "")
        if unpriced:
            reason = unpriced
        elif not self.proofs:
            reason = "replies to these requests are free text or truncated, and cannot be compared"
        elif not any(proof.is_proved(n) for proof in self.proofs.values() for n in range(len(proof.tallies))):
            reason = "the cheap models too often agree on a different answer" + (
                "" if self.is_judged else "; a judge could determine whether those answers are worse"
            )
        return f"Keep using {name} alone: {reason}."

    def __str__(self) -> str:
        calls = len(self.survey.calls)
        route, differ = self.survey.route, "are worse than" if self.is_judged else "differ from"
        lines = [self.sentence]
        if self.unpriced:
            counted = "the mean price of the other calls is assumed"
            if not is_few(self.unpriced, calls):
                counted = (
                    "they are excluded. Streams report token usage only with stream_options: {include_usage: true}"
                )
            lines.append(f"  The price of {self.unpriced:,} of {calls:,} logged calls is unknown: {counted}.")
        for task, proof in self.proofs.items():
            ensemble, _ = self._best(proof, proof.is_proved) or (proof.safest, 1.0)
            tally = proof.tallies[ensemble]
            lines.append(
                f"  {task}: {_listed(route.members_of(ensemble))} agree on {tally.early} of {proof.known(ensemble)} requests, "
                f"and {differ} {route.name} on {tally.worse}. Upper bound: {proof.worse_at_most(ensemble):.1%}; "
                f"allowed: {proof.worse:.1%}."
            )
            if (many := self.survey.worse_conversations(task)) > 2 * proof.worse:
                lines.append(
                    f"  Conversations make several of these calls: {many:.0%} of them may get at least one worse reply."
                )
            lines += [f"  {advice}." for advice in [proof.advice(route.expensive)] if advice]
        return "\n".join(lines)

    def _best(self, proof: Proof, allowed: Callable[[int], bool]) -> tuple[int, float] | None:
        """The cheapest of the allowed ensembles, and its share of the expensive model's bill; None where none saves."""
        route, numbers = self.survey.route, filter(allowed, range(len(proof.tallies)))
        shares = [(n, proof.share_of_bill(n, route.members_of(n), route.expensive, CHECKED)) for n in numbers]
        cheaper = [(number, share) for number, share in shares if share is not None and share <= 1 - SAVES_AT_LEAST]
        return min(cheaper, key=lambda found: found[1], default=None)

    def _month(self, allowed: Callable[[Proof], Callable[[int], bool]]) -> Monthly:
        """A month in which every task is answered by the cheapest allowed ensemble, if that saves anything."""
        route, hours = self.survey.route, self.survey.usd_per_hour
        best = {task: self._best(proof, allowed(proof)) for task, proof in self.proofs.items()}
        servers = {member for found in best.values() if found for member in route.members_of(found[0])} & set(hours)
        alone_usd = sum(self.alone_usd.values())
        usd = HOURS_PER_MONTH * sum(hours[name] for name in servers)
        usd += sum(alone * ((best.get(task) or (0, 1.0))[1]) for task, alone in self.alone_usd.items())
        return Monthly(usd=min(usd, alone_usd), single_usd=alone_usd, single=route.name)


def _watching(routing: Routing, members: tuple[str, ...]) -> Routing:
    """The routing of a route that watches every request: the whole log is compared."""
    return replace(routing, action="watch", ask=members, ensemble=None, check=False, repeat=False)


def _sum(charged: Sequence[float | None]) -> float:
    """The sum of charges. A few unknown ones count like the mean of the others; more are left out."""
    known = [usd for usd in charged if usd is not None]
    is_whole = known and is_few(len(charged) - len(known), len(charged))
    return sum(known) * (len(charged) / len(known) if is_whole else 1.0)


def _listed(names: Sequence[str]) -> str:
    """A list in words: one, two and three."""
    return " and ".join([", ".join(names[:-1]), names[-1]] if len(names) > 1 else names)


def _model(call: LoggedCall) -> str:
    return str(call.request.get("model") or call.reply.get("model") or "no model")


def _is_of(call: LoggedCall, name: str) -> bool:
    """True where the call was one of this model, or of a dated version of it, with or without the provider's name before it."""
    names = {str(logged.get("model")) for logged in (call.request, call.reply)}
    names |= {logged.rpartition("/")[2] for logged in names}
    return name in names or any(logged.startswith(f"{name}-20") for logged in names)


def _months(calls: Sequence[LoggedCall]) -> float:
    """The number of months that the log covers. A few times may be missing, or lie far from all others.

    `InvalidInput` where nobody can tell.
    """
    times = np.sort([call.at_s for call in calls if call.at_s is not None])
    together = max(np.split(times, np.flatnonzero(np.diff(times) > FAR_S) + 1), key=len)
    seconds = float(np.ptp(together)) if len(together) > 1 else 0.0
    remedy = "pass the number of requests per month (--requests-per-month)"
    if seconds <= 0 or len(together) < (1 - STRAY) * len(calls):
        found = f"{len(together):,} of {len(calls):,} calls with plausible timestamps"
        raise InvalidInput(Problem("log", "must have timestamps to estimate the monthly cost", found, remedy))
    few = len(together) // 100
    most_s = float(np.ptp(together[few : len(together) - few]))
    if most_s < seconds / UNEVEN:
        rule, day_s = "must cover its whole time span to estimate the monthly cost", 86_400
        found = f"98% of the calls within {most_s / day_s:.2g} of its {seconds / day_s:.2g} days"
        raise InvalidInput(Problem("log", rule, found, remedy))
    return seconds * len(together) / (len(together) - 1) / 3600 / HOURS_PER_MONTH
