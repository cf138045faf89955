"""The identity of a task: its system prompt without the parts that change, its tools, and its owner.

A proof covers only the traffic that earned it, so requests that differ in any of these have different tasks.
"""

from __future__ import annotations

import calendar
import hashlib
import json
import re
from collections.abc import Mapping
from functools import lru_cache
from typing import Any

from coe.gateway.routes.answers import ENDS
from coe.gateway.routes.money import PART
from coe.io.llm.bodies import dumps

_DAYS, _MONTHS = ("|".join(filter(None, names)) for names in (calendar.day_name, calendar.month_name))
_SHORT_DAYS, _SHORT_MONTHS = ("|".join(filter(None, names)) for names in (calendar.day_abbr, calendar.month_abbr))
_VOLATILE = re.compile(
    r"x-anthropic-billing-header:[^\n]*\n*"
    r"|(?<![\w-])(?:(?=[A-Za-z_-]*[0-9])[\w-]{5,}"  # ids, hashes and timestamps
    r"|[0-9]+(?:st|nd|rd|th)\b"
    rf"|(?:{_DAYS}|{_SHORT_DAYS}|{_MONTHS}|{_SHORT_MONTHS})\b(?=[,.]? +(?:[0-9]|{_SHORT_MONTHS}))"
    rf"|(?<=is )(?:{_DAYS})\b"
    r"|(?<=[0-9] )[AP]M\b)",
    re.ASCII,
)
_DIGITS = b"0123456789"
_WITHOUT_TOKEN = re.compile(r"local|key-[0-9a-f]{8}")
"""The names of clients that have no token."""


@lru_cache(maxsize=4096)
def salted(*parts: str) -> str:
    """A fingerprint of several texts."""
    return hashlib.sha256("\0".join(parts).encode(errors="replace")).hexdigest()[:8]


def system_key(request: Mapping[str, Any], schema: Any = None) -> str:
    """Fingerprint of a request's system prompt, without numbers, ids and dates, and of the schema that its reply must follow."""
    return _key([_stable(_text(content)) for content in _system(request)], schema)


def literal_system_key(request: Mapping[str, Any], schema: Any = None) -> str:
    """Return the fingerprint that the keys of `Tasks.inherited` have. Unlike `system_key`, it ignores only digits."""
    return _key(_system(request), schema)


def tools_key(request: Mapping[str, Any]) -> str:
    """Fingerprint of the tools that a request offers, in any order."""
    functions = sorted((tool["function"] for tool in request["tools"]), key=lambda function: str(function["name"]))
    described = _stable(dumps(functions, sort_keys=True).decode()).encode().translate(None, _DIGITS)
    return hashlib.sha256(dumps([function["name"] for function in functions]) + described).hexdigest()[:16]


def owner_of(client: str) -> str:
    """Fingerprint of a client's token and of the team that it names; empty where it has neither."""
    token, team = _token_and_team(client)
    return salted(token, team) if token or team else ""


def owner_text(client: str) -> str:
    """Return the parts of a client's name that `owner_of` covers. A fingerprint of a provider key is not among them."""
    return PART.join(filter(None, _token_and_team(client)))


def _token_and_team(client: str) -> tuple[str, str]:
    token, _, team = client.partition(PART)
    return "" if _WITHOUT_TOKEN.fullmatch(token) else token, team


def _system(request: Mapping[str, Any]) -> list[Any]:
    return [m.get("content") for m in request["messages"] if m.get("role") in ("system", "developer")]


def _text(content: Any) -> str:
    return content if isinstance(content, str) else "\n".join(part["text"] for part in content or ())


def _key(system: list[Any], schema: Any) -> str:
    text = json.dumps([system, schema], sort_keys=True).encode().translate(None, _DIGITS)
    return hashlib.sha256(text).hexdigest()[:8]


def _stable(text: str) -> str:
    """A text without its volatile parts. Of a long one only the first and last lines are searched for them."""
    if len(text) <= 2 * ENDS:
        return _without_volatile(text)
    start, end = text.rfind("\n", 0, ENDS) + 1 or ENDS, text.find("\n", -ENDS) + 1 or len(text) - ENDS
    return _without_volatile(text[:start]) + text[start:end] + _without_volatile(text[end:])


@lru_cache(maxsize=128)
def _without_volatile(text: str) -> str:
    return _VOLATILE.sub("", text)
