"""JSON bodies of requests and replies, read and written again without changing a number.

>>> dumps(loads(b'{"wei": 25000000000000000001, "rate": 0.12345678901234567890123}'))
b'{"wei":25000000000000000001,"rate":0.12345678901234567890123}'
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

import orjson

_AS_ZEROS = bytes.maketrans(b"123456789.", b"0" * 10)
_LONG = b"0" * 19
"""The shortest run of digits that may not fit into 64 bits."""


class _LongInt(int):
    """An integer that orjson may refuse to write."""


class _LongFloat(float):
    """A decimal number with its original digits."""

    text: str


class Unreadable(dict[str, Any]):
    """A request that is no valid JSON object. It holds only `model`, if a lenient parser finds one."""

    lenient: Mapping[str, Any] = {}
    """What that parser has read: it accepts NaN, unpaired surrogates and a byte-order mark."""


def loads(text: bytes | str) -> Any:
    """The value of a JSON text. Raises `ValueError`."""
    value = orjson.loads(text)
    if _LONG not in (text.encode() if isinstance(text, str) else text).translate(_AS_ZEROS):
        return value
    try:
        return json.loads(text, parse_int=_int, parse_float=_float)
    except RecursionError:
        raise ValueError("is nested too deeply") from None


def dumps(value: Any, *, sort_keys: bool = False) -> bytes:
    """A value as JSON. Raises `orjson.JSONEncodeError` where it is nested too deeply."""
    option = orjson.OPT_PASSTHROUGH_SUBCLASS | (orjson.OPT_SORT_KEYS if sort_keys else 0)
    return orjson.dumps(value, default=_exact, option=option)


def object_in(body: bytes) -> dict[str, Any]:
    """The JSON object in a request's body; `Unreadable` for anything else, but empty for an empty body."""
    try:
        found = loads(body) if body else {}
    except ValueError:
        found = None
    if isinstance(found, dict):
        return found
    unreadable = Unreadable()
    try:
        lenient = json.loads(body)
    except ValueError, RecursionError:
        return unreadable
    if isinstance(lenient, dict) and isinstance(lenient.get("model"), str):
        unreadable["model"], unreadable.lenient = lenient["model"], lenient
    return unreadable


def for_model(request: Mapping[str, Any], model: str) -> bytes:
    """The body of a request to a model, whose name comes first."""
    if isinstance(request, Unreadable):
        return json.dumps({**request.lenient, "model": model}).encode()
    return dumps({"model": model, **{key: value for key, value in request.items() if key != "model"}})


def _int(text: str) -> int:
    return _LongInt(text) if len(text) >= len(_LONG) else int(text)


def _float(text: str) -> float:
    if len(text) < len(_LONG):
        return float(text)
    number = _LongFloat(text)
    number.text = text
    return number


def _exact(value: object) -> object:
    if isinstance(value, _LongFloat):
        return orjson.Fragment(value.text)
    if isinstance(value, int):
        return orjson.Fragment(str(int(value)))
    if isinstance(value, dict):
        return dict(value)
    if isinstance(value, list | str):
        return list(value) if isinstance(value, list) else str(value)
    raise TypeError(type(value).__name__)
