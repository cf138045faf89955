"""Recorded answers as the requests of one client, replayed through a route's own functions, from a cold start.

    client = Client(recorded, rng, worse=0.02)
    client.send(20_000)
    client.usd / client.alone_usd

Everything is billed, watching and checking too. Where an agreed reply differs, the recorded judgement says whether it
is worse.
"""

from __future__ import annotations

from functools import cache
from typing import Any

import numpy as np

from benchmarks.gateway.recorded_replies import Model, Recorded
from coe.gateway.routes.config import Route, route_from
from coe.gateway.routes.decision import Observation, Routing
from coe.gateway.routes.facts import FACTS
from coe.gateway.routes.judging import Question
from coe.gateway.routes.money import Bill
from coe.gateway.routes.proof import Judgement, Proof
from coe.gateway.routes.state import RouteState
from coe.gateway.routes.transitions import Change
from coe.types import MISSING_VOTE

ASKED, RATIOS = 4, (10, 5, 3)
"""The number of cheap models. They cost a tenth of the expensive one, or more if fewer than two are that cheap."""
WORSE = 0.03
Row = dict[str, Any]


def models_of(recorded: Recorded) -> tuple[Model, list[Model]]:
    """The expensive model, and the cheap ones, as somebody would choose them from a price list and a leaderboard."""
    by_price = sorted(recorded.models, key=lambda m: -m.usd.mean())
    expensive = max(by_price[: max(1, len(by_price) // 3)], key=lambda m: m.right.mean())
    for ratio in RATIOS:
        cheap = [m for m in by_price if m.usd.mean() <= expensive.usd.mean() / ratio]
        if len(cheap) > 1:
            break
    return expensive, sorted(cheap, key=lambda m: -m.right.mean())[:ASKED]


def route_of(expensive: Model, cheap: list[Model], worse: float = WORSE, answers: str | None = None) -> Route:
    """The route that a user of these models would configure."""
    models = {"expensive": {"openai": expensive.name}} | {f"cheap{i}": {"openai": m.name} for i, m in enumerate(cheap)}
    form = {"ask": [*models][1:], "else": "expensive", "judge": "recorded:right", "worse": worse}
    form["tools"] = "any"  # every recorded question has tools of its own
    return route_from(expensive.name, form | ({"answers": answers} if answers else {}), models)


def judged(cheap: Model, expensive: Model, item: int) -> Judgement:
    """Judge a differing reply by the recorded `right`."""
    if cheap.right[item] == expensive.right[item]:
        return "same"
    return "better" if cheap.right[item] else "worse"


class Client:
    """One client's requests, drawn at random from a set, and what they have led to."""

    def __init__(self, recorded: Recorded, rng: np.random.Generator, worse: float = WORSE) -> None:
        """Raises ValueError if too few models cost less than a third of the expensive one."""
        expensive, cheap = models_of(recorded)
        if not cheap:
            raise ValueError("no model costs less than a third")
        if recorded.kind == "text" and len(cheap) < 2:
            raise ValueError("comparing facts needs two cheap models")
        self.recorded = recorded.of([expensive, *cheap])
        self.expensive, *self.cheap = self.recorded.models
        answers = FACTS if recorded.kind == "text" else None
        self.state = RouteState(route_of(self.expensive, self.cheap, worse, answers), bill=Bill(self.expensive.price))
        self.models = dict(zip(self.state.route.members, self.cheap, strict=True)) | {
            self.state.route.expensive: self.expensive
        }
        self._rng, self._read = rng, dict[tuple[int, float], tuple[dict[str, int], tuple[float, ...]]]()
        self._request = cache(self.recorded.request)
        self.sent = self.early = self.judged = 0
        self.usd = self.right = self.alone_usd = self.alone_right = 0.0
        self.max_extra_usd = 0.0
        """The most that the bill so far has exceeded that of the expensive model alone."""
        self.n_cheap_first = 0
        self.n_worse = 0
        """The requests that went to the cheap models first, and the worse replies among them."""
        self.changes: list[tuple[int, Change]] = []
        """Requests until then, and what has changed."""

    @property
    def proofs(self) -> list[Proof]:
        """The evidence so far."""
        return list(self.state.proofs.values())

    def send(self, requests: int) -> None:
        """Send so many requests."""
        for item in self._rng.integers(len(self.recorded.questions), size=requests).tolist():
            self._send(item)
            self.sent += 1
            self.max_extra_usd = max(self.max_extra_usd, self.usd - self.alone_usd)

    def _send(self, item: int) -> None:
        state, expensive, at_s = self.state, self.expensive, float(self.sent)
        self.alone_usd, self.alone_right = (
            self.alone_usd + expensive.usd[item],
            self.alone_right + expensive.right[item],
        )
        routing = state.routing_for(self._request(item), at_s, float(self._rng.random()))
        if routing.action == "forward":
            self.usd, self.right = self.usd + expensive.usd[item], self.right + expensive.right[item]
            state.pay_forwarded(float(expensive.usd[item]), at_s, expensive.usage(item))
            if routing.comparison is None:
                state.record_client_reply(
                    routing, self.recorded.reply(item, expensive), at_s, float(expensive.usd[item])
                )
            return
        groups, alike = self._replies(item, routing)
        asked = [*routing.ask, state.route.expensive, *([state.route.expensive] if routing.repeat else [])]
        said, charged = [groups[name] for name in asked], [float(self.models[name].usd[item]) for name in asked]
        answering = expensive
        if routing.action == "ask_first" and (reply := routing.vote(np.array(said[:-1])).reply) is not None:
            answering, self.early = self.models[routing.ask[reply]], self.early + 1
            if not routing.check:
                said[-1], charged[-1] = MISSING_VOTE, 0.0
        self.usd, self.right = self.usd + sum(charged), self.right + answering.right[item]
        self.n_cheap_first += routing.action == "ask_first"
        self.n_worse += judged(answering, expensive, item) == "worse"
        usages = tuple(self.models[name].usage(item) for name in asked)
        chance = float(self._rng.random()) if alike else 0.0
        observation = Observation(
            str(self.sent), tuple(said), tuple(charged), usages=usages, alike=alike, chance=chance
        )
        for event in state.observe(routing, observation, at_s):
            answers: list[Change] = [event] if isinstance(event, Change) else []
            if isinstance(event, Question):
                self.judged += 1
                judgement = judged(self.models[event.member], expensive, item)
                answers = state.judge(event.request_id, event.member, judgement, at_s)
            self.changes += [(self.sent + 1, change) for change in answers]

    def _replies(self, item: int, routing: Routing) -> tuple[dict[str, int], tuple[float, ...]]:
        """Model -> its answer, and how much the replies resemble the first one."""
        comparison = routing.comparison
        assert comparison is not None
        strictness = 1.0 if routing.ensemble is None else routing.ensemble.strictness
        if (item, strictness) not in self._read:
            known: dict[str, int] = {}
            replies = [self.recorded.reply(item, model) for model in self.models.values()]
            groups = [*comparison.groups(replies[:-1], known)]
            groups += [*comparison.with_strictness(1.0).groups(replies[-1:], known)]
            read = dict(zip(self.models, map(int, groups), strict=True)), comparison.alike(replies)
            self._read[item, strictness] = read
        groups_of, alike = self._read[item, strictness]
        if routing.action != "watch":
            return groups_of, ()

        called = (*routing.ask, self.state.route.expensive)
        return groups_of, tuple(value for name, value in zip(self.models, alike, strict=False) if name in called)


def replay(recorded: Recorded, requests: int, rng: np.random.Generator) -> Row:
    """One client's requests from a cold start."""
    try:
        client = Client(recorded, rng)
    except ValueError as error:
        return unchanged(recorded, models_of(recorded)[0], str(error))
    client.send(requests)
    state, proofs, (month,) = client.state, client.proofs, client.state.bill.months
    alone, billed = state.bill.alone(month), state.bill.months[month].usd
    assert alone is not None
    assert abs(billed - client.usd) < 1e-6 * client.usd, "the route's own bill is what was charged"
    ways = {
        " + ".join(client.models[m].name for m in state.route.members_of(p.chosen))
        for p in proofs
        if p.status == "saving"
    }
    advice = "; ".join(filter(None, (proof.advice(state.route.expensive) for proof in proofs)))
    for name, model in client.models.items():
        advice = advice.replace(name, model.name)
    happened = "; ".join(f"{change.status} after {number}" for number, change in client.changes)
    return {
        "set": recorded.name,
        "expensive": client.expensive.name,
        "asked": [m.name for m in client.cheap],
        "agreeing": ", ".join(sorted(ways)),
        "share of its bill": float(client.usd / client.alone_usd),
        "as the route says": [client.usd / alone.high, client.usd / alone.low],
        "accuracy, points": float(100 * (client.right - client.alone_right) / requests),
        "highest overspend, requests": float(requests * client.max_extra_usd / client.alone_usd),
        "worse replies while saving": client.n_worse / max(1, client.n_cheap_first),
        "answered early": client.early / requests,
        "judged": client.judged,
        "what happened": happened or ("never certified" if proofs else "nothing to compare"),
        "advice": advice,
    }


def unchanged(recorded: Recorded, expensive: Model, why: str) -> Row:
    """The row of a set that stays with its expensive model."""
    return {
        "set": recorded.name,
        "expensive": expensive.name,
        "asked": [],
        "agreeing": "",
        "share of its bill": 1.0,
        "as the route says": [1.0, 1.0],
        "accuracy, points": 0.0,
        "highest overspend, requests": 0.0,
        "worse replies while saving": 0.0,
        "answered early": 0.0,
        "judged": 0,
        "what happened": why,
        "advice": "",
    }
