"""Whether a JSON value follows a JSON schema, in a bounded number of steps: both may come from strangers.

    allows({"type": "object", "required": ["city"]}, {"city": "Rome"})     # True

It checks the keywords of Draft 2020-12 that describe the shape of a value. All others forbid nothing: regular expressions, which
may take for ever, formats, `unevaluatedProperties`, and references that lead out of the schema; nothing is ever downloaded. An
invalid schema forbids nothing either.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from typing import Any

import orjson

MAX_STEPS = 100_000
"""The most steps for one value, about 50 ms. A thousand rows with five fields each take a third of them."""

REMEMBERED = 20_000
"""Bytes of the longest schema that is known again; most requests carry the same few."""


class TooManySteps(ValueError):
    """A value could not be checked within its steps."""


def allows(schema: Any, value: Any, most_steps: int = MAX_STEPS) -> bool:
    """True where the value follows the schema. Raises `TooManySteps`, and RecursionError for what is nested too deeply."""
    return not _is_schema(schema, most_steps) or _Check(schema, most_steps).follows(value, schema)


def _is_schema(schema: Any, most_steps: int) -> bool:
    """True where a value is a schema."""
    try:
        text = orjson.dumps(schema)
    except TypeError:  # such as a number of more than 64 bits
        text = b""
    if 0 < len(text) <= REMEMBERED:
        return _is_schema_text(text, most_steps)
    return _Check(_SCHEMA_OF_SCHEMAS, most_steps).follows(schema, _SCHEMA_OF_SCHEMAS)


@lru_cache(maxsize=256)
def _is_schema_text(text: bytes, most_steps: int) -> bool:
    return _Check(_SCHEMA_OF_SCHEMAS, most_steps).follows(orjson.loads(text), _SCHEMA_OF_SCHEMAS)


def canonical(value: Any, schema: Any = True, ignore: frozenset[str] = frozenset(), most_steps: int = MAX_STEPS) -> str:
    """A text that is the same for equal values alone: whole numbers are integers, the schema's defaults are filled in, and the
    fields in `ignore` left out. Raises `TooManySteps`, and RecursionError."""
    return json.dumps(_Check(schema, most_steps).filled(value, schema, ignore), sort_keys=True, allow_nan=False)


class _Check:
    """One value on its way through a schema."""

    def __init__(self, root: Any, steps: int) -> None:
        self.root = root
        """The schema in which references are looked up."""
        self._left = steps

    def spend(self, steps: int) -> None:
        """Count work that is about to be done."""
        self._left -= steps
        if self._left < 0:
            raise TooManySteps("the schema takes too long to check")

    def follows(self, value: Any, schema: Any) -> bool:
        """True where a value follows a part of the schema."""
        if not isinstance(schema, dict):
            return schema is not False
        self.spend(1 + len(schema))
        return all(_KEYWORDS[key](self, value, wanted, schema) for key, wanted in schema.items() if key in _KEYWORDS)

    def filled(self, value: Any, schema: Any, ignore: frozenset[str] = frozenset()) -> Any:
        """The value as `canonical` compares it."""
        self.spend(1)
        if isinstance(value, dict):
            properties = self._described(schema).get("properties") or {}
            self.spend(len(properties) // 8)
            defaults = {name: s["default"] for name, s in properties.items() if isinstance(s, dict) and "default" in s}
            return {
                name: self.filled(inner, properties.get(name), ignore)
                for name, inner in (defaults | value).items()
                if name not in ignore
            }
        if isinstance(value, list):
            items = self._described(schema).get("items")
            return [self.filled(item, items, ignore) for item in value]
        return int(value) if isinstance(value, float) and value.is_integer() else value

    def _described(self, schema: Any) -> Mapping[str, Any]:
        """The schema itself, after following its references; of two alternatives with null, the other one."""
        for _ in range(10):  # references may be circular
            if not isinstance(schema, dict):
                break
            if isinstance(reference := schema.get("$ref"), str):
                schema = self.referred(reference)
            elif len(others := [s for s in schema.get("anyOf", ())[:3] if s != {"type": "null"}]) == 1:
                schema = others[0]
            else:
                return schema
        return {}

    def text(self, value: Any) -> str:
        """A text that is the same for equal values alone."""
        text = json.dumps(self.filled(value, True), sort_keys=True)
        self.spend(len(text) // 16)
        return text

    def is_among(self, value: Any, others: Sequence[Any]) -> bool:
        """True where a value is one of others; to JSON, unlike Python, true is not 1."""
        if isinstance(value, str):
            self.spend((len(others) // 16) * (1 + len(value) // 1024))
            return value in others
        text = self.text(value)
        return any(type(other) is not str and text == self.text(other) for other in others)

    def referred(self, reference: str) -> Any:
        """The part of the schema that ``#/$defs/Name`` names; True, which allows all, where there is none."""
        self.spend(len(reference) // 16)
        found = self.root
        if reference != "#" and not reference.startswith("#/"):
            return True
        for key in reference.split("/")[1:]:
            key = key.replace("~1", "/").replace("~0", "~")
            if isinstance(found, list) and key.isdecimal() and int(key) < len(found):
                found = found[int(key)]
            elif isinstance(found, dict) and key in found:
                found = found[key]
            else:
                return True
        return found


def _is_number(value: Any) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)


_TYPES: Mapping[str, Callable[[Any], bool]] = {
    "null": lambda value: value is None,
    "boolean": lambda value: isinstance(value, bool),
    "string": lambda value: isinstance(value, str),
    "number": _is_number,
    "integer": lambda value: _is_number(value) and (isinstance(value, int) or value.is_integer()),
    "array": lambda value: isinstance(value, list),
    "object": lambda value: isinstance(value, dict),
}


def _type(_: _Check, value: Any, wanted: Any, __: Any) -> bool:
    return _TYPES[wanted](value) if isinstance(wanted, str) else any(_TYPES[name](value) for name in wanted)


def _one_of(check: _Check, value: Any, wanted: Any, _: Any) -> bool:
    found = 0
    for schema in wanted:
        found += check.follows(value, schema)
        if found > 1:
            return False
    return found == 1


def _if(check: _Check, value: Any, wanted: Any, schema: Any) -> bool:
    return check.follows(value, schema.get("then" if check.follows(value, wanted) else "else", True))


def _multiple_of(_: _Check, value: Any, wanted: Any, __: Any) -> bool:
    try:
        return bool(value % wanted == 0 if isinstance(wanted, int) else (value / wanted).is_integer())
    except OverflowError:
        return True


def _unique(check: _Check, value: Any, wanted: Any, _: Any) -> bool:
    return not wanted or len({check.text(each) for each in value}) == len(value)


def _contains(check: _Check, value: Any, wanted: Any, schema: Any) -> bool:
    found = sum(check.follows(each, wanted) for each in value)
    return bool(schema.get("minContains", 1) <= found <= schema.get("maxContains", len(value)))


def _items(check: _Check, value: Any, wanted: Any, schema: Any) -> bool:
    return all(check.follows(each, wanted) for each in value[len(schema.get("prefixItems", ())) :])


def _properties(check: _Check, value: Any, wanted: Any, _: Any) -> bool:
    return all(check.follows(inner, wanted[name]) for name, inner in value.items() if name in wanted)


def _others(check: _Check, value: Any, wanted: Any, schema: Any) -> bool:
    if "patternProperties" in schema:  # their names are not looked at, so all may be among them
        return True
    named = schema.get("properties", {})
    return all(check.follows(inner, wanted) for name, inner in value.items() if name not in named)


def _required(check: _Check, value: Any, wanted: Any, _: Any) -> bool:
    check.spend(len(wanted) // 8)
    return all(name in value for name in wanted)


def _dependent(check: _Check, value: Any, wanted: Any, schema: Any) -> bool:
    return all(
        _required(check, value, needs, schema) if isinstance(needs, list) else check.follows(value, needs)
        for name, needs in wanted.items()
        if name in value
    )


_Keyword = Callable[[_Check, Any, Any, Any], bool]
"""From the check, the value, the keyword's own value and the schema around it to whether it allows the value."""


def _only(kind: str, keywords: Mapping[str, _Keyword]) -> dict[str, _Keyword]:
    """Keywords that allow every value of another type."""

    def only(keyword: _Keyword) -> _Keyword:
        is_kind = _TYPES[kind]
        return lambda check, value, wanted, schema: not is_kind(value) or keyword(check, value, wanted, schema)

    return {name: only(keyword) for name, keyword in keywords.items()}


_KEYWORDS: Mapping[str, _Keyword] = {
    "type": _type,
    "enum": lambda check, value, wanted, _: check.is_among(value, wanted),
    "const": lambda check, value, wanted, _: check.is_among(value, [wanted]),
    "$ref": lambda check, value, wanted, _: check.follows(value, check.referred(wanted)),
    "allOf": lambda check, value, wanted, _: all(check.follows(value, schema) for schema in wanted),
    "anyOf": lambda check, value, wanted, _: any(check.follows(value, schema) for schema in wanted),
    "oneOf": _one_of,
    "not": lambda check, value, wanted, _: not check.follows(value, wanted),
    "if": _if,
    **_only(
        "number",
        {
            "minimum": lambda _, value, wanted, __: value >= wanted,
            "maximum": lambda _, value, wanted, __: value <= wanted,
            "exclusiveMinimum": lambda _, value, wanted, __: value > wanted,
            "exclusiveMaximum": lambda _, value, wanted, __: value < wanted,
            "multipleOf": _multiple_of,
        },
    ),
    **_only(
        "string",
        {
            "minLength": lambda _, value, wanted, __: len(value) >= wanted,
            "maxLength": lambda _, value, wanted, __: len(value) <= wanted,
        },
    ),
    **_only(
        "array",
        {
            "minItems": lambda _, value, wanted, __: len(value) >= wanted,
            "maxItems": lambda _, value, wanted, __: len(value) <= wanted,
            "uniqueItems": _unique,
            "contains": _contains,
            "prefixItems": lambda check, value, wanted, _: all(map(check.follows, value, wanted, strict=False)),
            "items": _items,
        },
    ),
    **_only(
        "object",
        {
            "minProperties": lambda _, value, wanted, __: len(value) >= wanted,
            "maxProperties": lambda _, value, wanted, __: len(value) <= wanted,
            "required": _required,
            "properties": _properties,
            "additionalProperties": _others,
            "propertyNames": lambda check, value, wanted, _: all(check.follows(name, wanted) for name in value),
            "dependentRequired": _dependent,
            "dependentSchemas": _dependent,
        },
    ),
}

_ANY: dict[str, Any] = {"$ref": "#"}
_SEVERAL = {"type": "array", "minItems": 1, "items": _ANY}
_NAMED = {"type": "object", "additionalProperties": _ANY}
_NAMES = {"type": "array", "items": {"type": "string"}, "uniqueItems": True}
_COUNT = {"type": "integer", "minimum": 0}
_KIND = {"enum": list(_TYPES)}
_FORMS: tuple[tuple[str, dict[str, Any]], ...] = (
    ("type", {"anyOf": [_KIND, {"type": "array", "items": _KIND, "minItems": 1, "uniqueItems": True}]}),
    ("not if then else items contains additionalProperties propertyNames contentSchema", _ANY),
    ("unevaluatedItems unevaluatedProperties", _ANY),
    ("allOf anyOf oneOf prefixItems", _SEVERAL),
    ("properties patternProperties dependentSchemas $defs definitions", _NAMED),
    ("required", _NAMES),
    ("dependentRequired", {"type": "object", "additionalProperties": _NAMES}),
    ("dependencies", {"type": "object", "additionalProperties": {"anyOf": [_ANY, _NAMES]}}),
    ("enum examples", {"type": "array"}),
    ("multipleOf", {"type": "number", "exclusiveMinimum": 0}),
    ("minimum maximum exclusiveMinimum exclusiveMaximum", {"type": "number"}),
    ("minLength maxLength minItems maxItems minContains maxContains minProperties maxProperties", _COUNT),
    ("uniqueItems deprecated readOnly writeOnly", {"type": "boolean"}),
    ("$id $schema $ref $anchor $dynamicRef $dynamicAnchor $comment title description", {"type": "string"}),
    ("pattern format contentEncoding contentMediaType", {"type": "string"}),
)
_SCHEMA_OF_SCHEMAS = {
    "type": ["object", "boolean"],
    "properties": {name: form for names, form in _FORMS for name in names.split()},
}
"""Draft 2020-12's own schema of schemas, in one piece."""
