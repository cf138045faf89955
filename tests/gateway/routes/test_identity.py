"""A proof covers only the traffic that earned it: which requests share a task, and which inherit an old proof."""

from __future__ import annotations

import json
from typing import Any

import pytest

from coe.gateway.routes.identity import literal_system_key
from coe.gateway.routes.route_data import SECONDS_PER_DAY
from coe.gateway.routes.state import MAX_TASKS, REQUESTS_TO_ADMIT, TOO_MANY_TASKS, RouteState
from tests.gateway.routes.route_case import NUMBER, route


def agent(*tools: str, system: str = "", **function: Any) -> dict[str, Any]:
    messages = [{"role": "system", "content": system}] * bool(system) + [{"role": "user", "content": "Go."}]
    return {
        "messages": messages,
        "tools": [{"type": "function", "function": {"name": name, **function}} for name in tools],
    }


def task(state: RouteState, request: dict[str, Any], client: str = "local", at_s: float = 0.0) -> str:
    return state.routing_for(request, at_s, 0.5, client=client).task


def test_tools_token_and_team_separate_tasks() -> None:
    state = RouteState(route())
    others = [agent("a"), agent("b"), agent("a", "b"), agent("tool_1"), agent("tool_2"), agent("a", description="Pay.")]
    found = [task(state, request) for request in others]
    for request in (agent("a"), NUMBER):
        found += [task(state, request, client) for client in ("shop", "desk", "shop · one", "local · one")]
    assert len(set(found)) == len(found)
    assert task(state, agent("b", "a")) == task(state, agent("a", "b"), "key-0123abcd") == found[2]


def test_any_tools_setting_shares_one_proof() -> None:
    state = RouteState(route(tasks={"search": {"tools": "any"}}))
    assert task(state, agent("a"), "local · search") == task(state, agent("b"), "local · search")
    assert task(state, agent("a")) != task(state, agent("b"))


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("x-anthropic-billing-header: cch=abcde;\nHelp.", "x-anthropic-billing-header: cch=12f4a;\nHelp."),
        ("Session 3f2b8c1e-9d4a-4c6b-8e2f-abcdefabcdef.", "Session aaaabbbb-0d1f-4eee-b111-0123456789ab."),
        ("Now: Monday, December 21st, 2026, 9:00 AM", "Now: Friday, January 1st, 2027, 10:30 PM"),
        ("Trace req_Zk81Lq", "Trace req_a7BBxy"),
    ],
)
def test_volatile_parts_of_a_system_prompt_do_not_separate_tasks(one: str, other: str) -> None:
    state = RouteState(route())
    assert task(state, agent("a", system=one)) == task(state, agent("a", system=other))
    assert task(state, agent("a", system="You may sell B2B.")) != task(state, agent("a", system="You may sell B2C."))


def test_new_task_is_forwarded_until_an_idle_one_is_evicted() -> None:
    state = RouteState(route())
    for number in range(MAX_TASKS):
        for _ in range(REQUESTS_TO_ADMIT):
            task(state, agent(f"tool{number}"))
    assert len(state.proofs) == MAX_TASKS
    routings = [state.routing_for(agent("refund"), 0.0, 0.5) for _ in range(2 * REQUESTS_TO_ADMIT)]
    assert {(each.action, each.reason) for each in routings} == {("forward", TOO_MANY_TASKS)}
    assert state.routing_for(agent("refund"), SECONDS_PER_DAY, 0.5).action == "watch"
    assert len(state.proofs) == MAX_TASKS


def earlier(request: dict[str, Any], name: str) -> RouteState:
    """The state of release 0.3.0 after the client `shop` has proved a request's task."""
    stored, key = json.loads(RouteState(route()).dump()), f"tool_calls {literal_system_key(request)}"
    stored["proofs"] = {key: {"tallies": [{}], "worse": 0.02, "delta": 0.05, "status": "saving"}}
    stored["tasks"]["names"], stored["bill"]["by_client"] = {key: name}, {"2026-12": {"shop": {"requests": 300}}}
    return RouteState.load(json.dumps(stored), route(), 0.0)


@pytest.mark.parametrize("system", ["", "You are agent 7f3a9c."])
def test_legacy_proof_applies_only_to_its_original_clients_and_tools(system: str) -> None:
    weather, refund = agent("weather", system=system), agent("refund", system=system)
    state = earlier(weather, system or "weather")
    asked = [(weather, "desk"), (weather, "shop"), (refund, "shop"), (weather, "shop")]
    for _ in range(2):
        actions = [state.routing_for(request, 0.0, 0.5, client=client).action for request, client in asked]
        assert actions == ["watch", "ask_first", "watch", "ask_first"]
        state = RouteState.load(state.dump(), route(), 0.0)
