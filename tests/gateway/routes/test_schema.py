"""Whether values follow a request's schema: as another implementation judges, and never for long."""

from __future__ import annotations

import json
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

import jsonschema
import pytest
from hypothesis import given
from hypothesis import strategies as st
from referencing import Registry

from coe.gateway.routes.comparable import comparison_of
from coe.gateway.routes.schema import TooManySteps, allows, canonical
from coe.types import ABSTAINED

NAMES = st.sampled_from("ab")
VALUES = st.recursive(
    st.none() | st.booleans() | st.sampled_from([0, 1, 1.0, 0.5, -2, "", "a", "ab"]),
    lambda v: st.lists(v, max_size=3) | st.dictionaries(NAMES, v, max_size=2),
    max_leaves=5,
)
TYPES = st.sampled_from(["object", "array", "string", "number", "integer", "boolean", "null", "dict"])


def schemas(inner: st.SearchStrategy[Any]) -> st.SearchStrategy[Any]:
    """Schemas with up to two keywords, around smaller ones."""
    counts, several, named = st.integers(0, 3), st.lists(inner, max_size=3), st.dictionaries(NAMES, inner, max_size=2)
    names = st.lists(NAMES, max_size=2)
    forms = {
        **dict.fromkeys(
            ("not", "if", "then", "else", "items", "contains", "additionalProperties", "propertyNames"), inner
        ),
        **dict.fromkeys(("allOf", "anyOf", "oneOf", "prefixItems"), several),
        **dict.fromkeys(("properties", "dependentSchemas"), named),
        **dict.fromkeys(("minItems", "maxItems", "minLength", "maxLength", "minProperties", "maxProperties"), counts),
        **dict.fromkeys(("minContains", "maxContains", "minimum", "exclusiveMaximum"), counts),
        **{"multipleOf": st.sampled_from([0, 1, 2, 0.5]), "uniqueItems": st.booleans(), "const": VALUES},
        **{"enum": st.lists(VALUES, max_size=3), "required": names, "$ref": st.just("#/$defs/count")},
        **{"type": TYPES | st.lists(TYPES, max_size=2), "dependentRequired": st.dictionaries(NAMES, names, max_size=1)},
    }
    keywords = st.one_of([st.tuples(st.just(name), form) for name, form in forms.items()])
    return st.booleans() | st.lists(keywords, min_size=1, max_size=3).map(dict)


@given(st.recursive(TYPES.map(lambda name: {"type": name}), schemas, max_leaves=4), st.lists(VALUES, min_size=3))
def test_values_are_allowed_as_jsonschema_allows_them(schema: Any, values: list[Any]) -> None:
    if isinstance(schema, dict):
        schema = schema | {"$defs": {"count": {"type": "integer", "minimum": 0}}}
    try:
        jsonschema.Draft202012Validator.check_schema(schema)
    except jsonschema.SchemaError:
        assert all(allows(schema, value) for value in values)
        return
    known = jsonschema.Draft202012Validator(schema, registry=Registry())
    assert [allows(schema, value) for value in values] == [known.is_valid(value) for value in values]


def doubling(levels: int) -> dict[str, Any]:
    """A small schema with 2 ** levels ways to fail."""
    steps = {str(n): {"anyOf": [{"$ref": f"#/$defs/{n + 1}"}] * 2} for n in range(levels)}
    return {"$defs": {**steps, str(levels): False}, "$ref": "#/$defs/0"}


@pytest.mark.parametrize(
    ("schema", "value"),
    [
        pytest.param(doubling(60), 1, id="references that double"),
        pytest.param({"items": {"enum": [[n] for n in range(10_000)]}}, [[9_999]] * 10, id="a long list of lists"),
        pytest.param({"items": {"enum": list(map(str, range(100_000)))}}, ["99999"] * 100, id="a long list of texts"),
        pytest.param({"uniqueItems": True}, [[n] for n in range(200_000)], id="unique items"),
        pytest.param({"properties": {str(n): {"type": "null"} for n in range(100_000)}}, {}, id="a large schema"),
        pytest.param({"items": {"$ref": "#/" + "a/" * 100_000}}, [1] * 100_000, id="a long reference"),
    ],
)
def test_a_check_ends_after_its_steps(schema: Any, value: Any) -> None:
    with pytest.raises(TooManySteps):
        allows(schema, value)


def test_defaults_are_filled_in_within_the_steps() -> None:
    schema = {"items": {"properties": {str(n): {"default": n} for n in range(5_000)}}}
    assert json.loads(canonical([{}], schema))[0]["4999"] == 4999
    with pytest.raises(TooManySteps):
        canonical([{}] * 5_000, schema)


def comparable(schema: Any, *texts: str) -> list[int]:
    """The groups of replies to a request for JSON."""
    wanted = {"type": "json_schema", "json_schema": {"name": "x", "schema": schema}}
    comparison = comparison_of({"model": "dear", "messages": [], "response_format": wanted})
    assert comparison is not None
    return comparison.groups([{"choices": [{"message": {"content": text}}]} for text in texts]).tolist()


def test_a_request_s_regular_expression_is_not_run() -> None:
    schema = {
        "properties": {"code": {"type": "string", "pattern": "^([a-z]+)+$"}},
        "patternProperties": {"^(a+)+$": {}},
    }
    assert comparable(schema, json.dumps({"code": "a" * 200 + "!"}), '{"code": 1}') == [0, ABSTAINED]


def test_a_reply_whose_check_takes_too_long_abstains() -> None:
    assert comparable(doubling(60), "1", "1") == [ABSTAINED, ABSTAINED]


def test_a_schema_elsewhere_is_never_fetched() -> None:
    asked: list[str] = []

    class Server(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            asked.append(self.path)
            self.send_error(404)

    with HTTPServer(("127.0.0.1", 0), Server) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        address = f"http://127.0.0.1:{server.server_port}/schema.json"
        assert comparable({"$id": address, "$ref": address, "items": {"$ref": f"{address}#/x"}}, "[1]", "[2]") == [0, 1]
        server.shutdown()
    assert asked == []


@pytest.mark.parametrize(
    ("schema", "values"),
    [
        ({"oneOf": [{"type": "integer"}, {"minimum": 2}]}, [1, 2.5, 3, 0.5]),
        ({"multipleOf": 3}, [6, 6.0, 7, -3, "7"]),
        ({"multipleOf": 0.5}, [1.5, 2, 1.25]),
        ({"dependentRequired": {"a": ["b"]}}, [{}, {"a": 1}, {"b": 1}, {"a": 1, "b": 1}]),
        ({"dependentSchemas": {"a": {"maxProperties": 1}}}, [{"a": 1}, {"a": 1, "b": 1}, {"b": 1, "c": 1}]),
    ],
)
def test_rare_keywords_are_checked_as_jsonschema_checks_them(schema, values):
    expected = [jsonschema.Draft202012Validator(schema).is_valid(value) for value in values]

    assert set(expected) == {True, False}
    assert [allows(schema, value) for value in values] == expected
