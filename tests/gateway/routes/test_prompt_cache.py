"""Savings net of the prompt cache, and the budget of shadow mode, against a provider that keeps its own bill."""

from __future__ import annotations

import random
from dataclasses import replace

import pytest

from coe.cost.hosted import listed_price
from coe.cost.tokens import TokenUsage
from coe.gateway.protocols import anthropic
from coe.gateway.routes.config import route_from
from coe.gateway.routes.decision import Observation
from coe.gateway.routes.money import Bill
from coe.gateway.routes.prompt_cache import CacheUse, PromptParts
from coe.gateway.routes.request_costs import COLD_CACHE
from coe.gateway.routes.state import RouteState
from coe.gateway.routes.transitions import Change
from tests.gateway.routes.route_case import NUMBER, route
from tests.support.gateway.agents import CHEAP, ROWS, Row, direct_usd, models_of, replay
from tests.support.gateway.caching_provider import PATHS, CachingProvider, Json


class Simulation:
    """A route's state before the provider, without HTTP."""

    def __init__(self, row: Row) -> None:
        form = {"ask": [*CHEAP], "else": "large", "worse": "10%"}
        rule = route_from(row.model, form, dict.fromkeys([*CHEAP, "large"]))
        self.state = RouteState(rule, bill=Bill(listed_price(row.model, ())))
        self.provider, self.changes, self._rng = CachingProvider(models_of(row)), list[Change](), random.Random(0)

    def _call(self, protocol: str, request: Json) -> tuple[Json, float, TokenUsage]:
        before = self.provider.usd
        reply = self.provider.answer(PATHS[protocol], request) or {}
        return reply, self.provider.usd - before, TokenUsage.from_openai(reply["usage"])

    def ask(self, request: Json) -> Json:
        chat = anthropic.MESSAGES.as_chat(request)
        routing = self.state.routing_for(chat, self.provider.now_s, self._rng.random())
        if routing.action == "forward":
            reply, usd, _ = self._call("messages", request)
            self.state.pay_forwarded(usd, 0.0)
            return reply
        assert routing.comparison is not None
        cheap = [self._call("chat", {**chat, "model": CHEAP[name]}) for name in routing.ask]
        replies: list[Json | None] = [reply for reply, _, _ in cheap]
        is_early = routing.action == "ask_first" and routing.vote(routing.comparison.groups(replies)).reply is not None
        large = (None, 0.0, None) if is_early and not routing.check else self._call("messages", request)
        groups = routing.comparison.groups([*replies, large[0] and anthropic.as_completion(large[0])])
        _, usd, usages = zip(*cheap, large, strict=True)
        events = self.state.observe(routing, Observation("", tuple(groups.tolist()), usd, usages=usages), 0.0)
        self.changes += [each for each in events if isinstance(each, Change)]
        return anthropic.MessageTranslation()._message(cheap[0][0]) if is_early else large[0] or {}


@pytest.mark.slow
@pytest.mark.parametrize(("number", "saves"), [(0, False), (2, True), (3, True), (5, None), (8, None), (11, True)])
def test_reported_saving_matches_the_real_saving(number: int, saves: bool | None) -> None:
    row, requests = ROWS[number], 800
    run, direct = Simulation(row), direct_usd(row, requests)
    replay(row, requests, run.provider, run.ask)
    alone = run.state.bill.alone("1970-01")
    assert alone is not None
    assert alone.usd == pytest.approx(direct, rel=0.03)
    if saves is not None:
        assert [change.status for change in run.changes] == ["saving" if saves else "stopped"]
        assert (run.provider.usd < direct) == saves


@pytest.mark.slow
def test_task_returns_to_shadow_mode_once_postponed_writes_outweigh_its_saving() -> None:
    losing = ROWS[0]
    run = Simulation(ROWS[3])
    replay(ROWS[3], 200, run.provider, run.ask)
    run.provider = CachingProvider(models_of(losing))
    replay(
        replace(losing, model=ROWS[3].model, agents=[replace(losing.agents[0], result_tokens=8_000)]),
        1_500,
        run.provider,
        run.ask,
    )
    assert [change.status for change in run.changes][:2] == ["saving", "watching"]
    assert run.changes[1].why == COLD_CACHE


def test_system_prompt_cache_does_not_grow_with_the_conversation() -> None:
    cache = CacheUse()
    cache.learn(PromptParts(0.5, 0.25), TokenUsage(4_000, cache_written_tokens=2_000))  # it only warms the cache
    cache.learn(PromptParts(0.5, 0.25), TokenUsage(4_000, cached_tokens=2_000))
    assert cache.warm(PromptParts(0.1, 0.8), TokenUsage(20_000)) == TokenUsage(20_000, cached_tokens=2_000)


def test_cache_unseen_in_shadow_mode_is_assumed_perfect() -> None:
    cache = CacheUse()
    cache.notice(PromptParts(0.5, 0.0), TokenUsage(4_000, cache_written_tokens=4_000))
    warm = cache.warm(PromptParts(0.1, 0.8), TokenUsage(20_000))
    assert (warm.cached_tokens, warm.cache_written_tokens) == pytest.approx((18_000, 2_000), abs=5)


@pytest.mark.slow
@pytest.mark.parametrize("tasks", [1, 30, 300])
def test_shadow_mode_without_a_proof_in_sight_stays_within_the_budget(tasks: int) -> None:
    state, rng = RouteState(route()), random.Random(0)
    for _ in range(4_000):
        routing = state.routing_for(NUMBER, 0.0, rng.random(), client=f"team{rng.randrange(tasks)}")
        if routing.action == "forward":
            state.pay_forwarded(1.0, 0.0)
        else:
            state.observe(routing, Observation("", (0, 1, 0), (0.4, 0.4, 1.0)), 0.0)
    assert 4_040 < state.bill.months["1970-01"].usd <= 4_101
