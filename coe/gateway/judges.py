"""The judges of a cheap reply that differs from the expensive model's: a person, a function, or another model.

Both replies are shown without their models' names. An application that reports outcomes needs no judge here.
"""

from __future__ import annotations

import asyncio
import inspect
import random
import re
import secrets
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Literal, get_args

import orjson

from coe.errors import InvalidInput, Problem
from coe.gateway.calls import ProviderRequest, Unreachable
from coe.gateway.providers import Provider
from coe.gateway.routes.answers import is_whole
from coe.gateway.routes.proof import Judgement
from coe.utils.plugins import import_path

MAX_SHOWN = 100
"""The most pairs that wait for a person. They are only in memory; the oldest are dropped first, and then count as worse."""
SHOWN_BYTES = 500_000
"""The longest request that waits for a person. Longer ones count as worse: the page would hold up all requests with them."""
MAX_FOUND = 100
"""The most characters of a function's wrong reply in the error."""

_QUESTION = """Two assistants were given the same request. Judge which of their replies serves the user better. \
Correctness counts, not style or length.

The request:
{request}

Reply A:
{first}

Reply B:
{second}

End with exactly one line: "Better: A", "Better: B" or "Better: neither"."""
_CHOICE = re.compile(r"Better:\W*(?:Reply )?(A|B|[Nn]either)\W*$", re.MULTILINE)

Json = Mapping[str, Any]


@dataclass(frozen=True)
class Pair:
    """A cheap reply and the expensive model's, to one request."""

    request_id: str
    member: str
    request: Json
    cheap: Json
    expensive: Json
    client: str = ""
    """The client that sent the request."""
    name: str = field(default_factory=lambda: secrets.token_urlsafe(9))
    """The pair's name in a person's judgement; it does not reveal the models."""
    cheap_is_first: bool = field(default_factory=lambda: random.random() < 0.5)

    def shown(self) -> dict[str, Any]:
        """The pair for the page, without the names of the models. `asked` is the latest message, `before` what led to it."""
        replies = [_shown(_message(self.cheap)), _shown(_message(self.expensive))]
        first, second = replies if self.cheap_is_first else replies[::-1]
        *before, asked = self.request["messages"]
        return {
            "name": self.name,
            "request": _shown(self.request),
            "asked": _shown(asked),
            "before": _shown({"messages": before}),
            "first": first,
            "second": second,
        }

    def judgement(self, better: Literal["first", "second", "neither"]) -> Judgement:
        """The judgement of the cheap reply that follows from a blind choice."""
        if better == "neither":
            return "same"
        return "better" if (better == "first") == self.cheap_is_first else "worse"


class Judge:
    """The interface for judging one pair at a time. It answers at once or not at all; then the judgement may come later."""

    def __init__(self, waiting: OrderedDict[str, Pair] | None = None) -> None:
        self.waiting = waiting if waiting is not None else OrderedDict()
        """Name -> pair for a person to judge."""

    async def ask(self, pair: Pair) -> tuple[Judgement, float] | None:  # noqa: ARG002  # a person reads it later
        """The judgement and its cost in dollars."""
        return None


class Person(Judge):
    """A person who uses the live page."""

    async def ask(self, pair: Pair) -> tuple[Judgement, float] | None:
        """Keep the pair for the page."""
        if len(orjson.dumps(pair.request)) > SHOWN_BYTES:
            return None
        self.waiting[pair.name] = pair
        if len(self.waiting) > MAX_SHOWN:
            self.waiting.popitem(last=False)
        return None


class Function(Judge):
    """A user's function: `judge(request, cheap_message, expensive_message)` returns "worse", "same" or "better"."""

    def __init__(self, path: str) -> None:
        """Raises `InvalidInput` where it cannot be imported."""
        super().__init__()
        self._path = path
        self._function: Callable[[Json, Json, Json], Judgement | Awaitable[Judgement]] = import_path(path, "judge")

    async def ask(self, pair: Pair) -> tuple[Judgement, float] | None:
        """Call the function, in a thread if it is no coroutine. Raises `InvalidInput` for another value than the three."""
        arguments = pair.request, _message(pair.cheap), _message(pair.expensive)
        found: Any = (
            await self._function(*arguments)
            if inspect.iscoroutinefunction(self._function)
            else await asyncio.to_thread(self._function, *arguments)
        )
        if found not in get_args(Judgement):
            rule = "must return 'worse', 'same' or 'better'"
            raise InvalidInput(Problem(f"judge {self._path}", rule, repr(found)[:MAX_FOUND]))
        return found, 0.0


class ModelJudge(Judge):
    """Another strong model, asked blind and in both orders: only a choice that is the same in both counts.

    Where it does not come to a choice, the cheap reply stays worse.
    """

    def __init__(self, provider: Provider) -> None:
        super().__init__()
        self._provider = provider

    async def ask(self, pair: Pair) -> tuple[Judgement, float] | None:
        """Ask it twice. None where it did not answer."""
        cheap, expensive = _shown(_message(pair.cheap)), _shown(_message(pair.expensive))
        choices = await asyncio.gather(
            self._choice(pair.request, cheap, expensive), self._choice(pair.request, expensive, cheap)
        )
        if None in choices:
            return None
        (one, usd), (other, other_usd) = (choice for choice in choices if choice is not None)
        if (one, other) == ("A", "B"):
            return "better", usd + other_usd
        return ("worse" if (one, other) == ("B", "A") or "" in (one, other) else "same"), usd + other_usd

    async def _choice(self, request: Json, first: str, second: str) -> tuple[str, float] | None:
        """A, B or neither, or nothing where the reply ends without a choice; and the cost of the call."""
        text = _QUESTION.format(request=_shown(request), first=first, second=second)
        body = {"model": self._provider.served_as, "messages": [{"role": "user", "content": text}]}
        try:
            reply = await self._provider.send(ProviderRequest(orjson.dumps(body), is_extra=True))
        except Unreachable:
            return None
        if reply.status != 200 or reply.data is None:
            return None
        said = _CHOICE.findall(str(_message(reply.data).get("content") or "")) if is_whole(reply.data) else []
        return said[-1] if said else "", reply.call.usd or 0.0


def judge_for(judge: str | None, models: Mapping[str, Provider]) -> Judge:
    """The judge that a route names. Raises `InvalidInput` for a function that cannot be imported."""
    if judge is None or judge == "outcomes":
        return Judge()
    if judge == "person":
        return Person()
    return ModelJudge(models[judge]) if judge in models else Function(judge)


def _message(reply: Json) -> Json:
    found: Json = reply["choices"][0]["message"]
    return found


def _shown(value: Json) -> str:
    """A request or a message in readable form: its texts, its calls in the form of function calls, without empty fields."""
    if "messages" in value:
        return "\n\n".join(f"{m.get('role')}: {_shown(m)}" for m in value["messages"])
    calls = [f"{call['function']['name']}({call['function']['arguments']})" for call in value.get("tool_calls") or ()]
    content = value.get("content") or ""
    return "\n".join([content if isinstance(content, str) else orjson.dumps(content).decode(), *calls]).strip()
