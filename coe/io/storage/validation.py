"""Validate parsed files with pydantic, and report every error with its file, line, key, rule, value and remedy."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, get_args

from pydantic import ValidationError
from pydantic_core import ErrorDetails

from coe.errors import ODD_SPACES, InvalidInput, Problem, WrongKind, check_version, did_you_mean, similar_names
from coe.io.storage.parsing import SEE_EXAMPLE, KeyPath, LineNumbers, dotted
from coe.types import FrozenModel
from coe.types.base import NAME

_KEY_MARKER = "[key]"
"""The last part of a pydantic error's location if the error is about a mapping's key instead of its value."""
_NAME_RULE = (
    "may contain only ASCII letters, digits and _ . + - /, and must begin with a letter or digit; "
    "no part after a slash may be empty or have only dots"
)
_MAX_VALUE_CHARS = 80


def validate[ModelT: FrozenModel](
    path: Path, data: dict[str, Any], line_numbers: LineNumbers, model: type[ModelT]
) -> ModelT:
    """Build a model from a file's data. Validation is strict, so a quoted number is an error.

    Raises:
        InvalidInput: With one `Problem` for each error.
    """
    if "kind" in data and "version" in model.model_fields:
        newest_version = max(get_args(model.model_fields["version"].annotation))
        check_version(str(path), data.get("version"), newest_version)

    try:
        text = json.dumps(data)
    except (TypeError, ValueError) as error:  # a YAML type such as !!set, or a number with thousands of digits
        raise InvalidInput(Problem(str(path), "contains an unsupported value", str(error), SEE_EXAMPLE)) from None

    try:
        return model.model_validate_json(text, strict=True)
    except ValidationError as failure:
        errors = _root_causes(failure.errors())
        raise InvalidInput([_to_problem(path, line_numbers, model, error) for error in errors]) from None


def wrong_kind_error(path: str | Path, kind: object, expected: str) -> WrongKind:
    """Return the error for a file whose `kind` is not the expected one."""
    actual = "no `kind`" if kind is None else f"kind '{kind}'"
    return WrongKind(Problem(str(path), f"must be a file of kind {expected}", actual, SEE_EXAMPLE))


def format_value(value: Any) -> str:
    """Format a value as JSON for an error message, truncated if it is long."""
    text = json.dumps(value, default=str, ensure_ascii=False)
    if len(text) <= _MAX_VALUE_CHARS:
        return text
    return text[: _MAX_VALUE_CHARS - 3] + "…"


def _root_causes(errors: list[ErrorDetails]) -> list[ErrorDetails]:
    """Return the errors without those that only follow from others."""
    parents = {error["loc"][:length] for error in errors for length in range(len(error["loc"]))}

    causes = []
    for error in errors:
        # pydantic also calls a list too short if its entries are invalid.
        if error["type"] == "too_short" and error["loc"] in parents:
            continue
        if error["type"] == "missing" and _is_misspelled(error, errors):
            continue
        causes.append(error)
    return causes


def _is_misspelled(missing: ErrorDetails, errors: list[ErrorDetails]) -> bool:
    """Return whether a missing key resembles an unknown key of the same mapping, whose error then suggests it."""
    parent = missing["loc"][:-1]
    unknown_keys = [
        str(error["loc"][-1]) for error in errors if error["type"] == "extra_forbidden" and error["loc"][:-1] == parent
    ]
    return bool(similar_names(str(missing["loc"][-1]), unknown_keys))


def _to_problem(path: Path, line_numbers: LineNumbers, model: type[FrozenModel], error: ErrorDetails) -> Problem:
    where = _location(path, line_numbers, error)

    if error["type"] == "extra_forbidden":
        valid_keys = _valid_keys(model, error["loc"][:-1])
        return Problem(where, "is not a known key", remedy=_suggestion(str(error["loc"][-1]), valid_keys))
    if error["type"] == "missing":
        return Problem(where, "is missing", remedy="add it")
    if error["type"] == "value_error":
        rule = str(error.get("ctx", {}).get("error", error["msg"]))
        has_odd_space = isinstance(error["input"], str) and not ODD_SPACES.keys().isdisjoint(error["input"])
        return Problem(where, rule, format_value(error["input"]) if has_odd_space else "")
    return Problem(where, _rule(error), format_value(error["input"]))


def _location(path: Path, line_numbers: LineNumbers, error: ErrorDetails) -> str:
    """Return an error's location, as in ``coe.yaml:7: service.port``."""
    key_path = error["loc"]
    if not key_path:
        # The message of a rule about several keys begins with the key to change.
        message = str(error.get("ctx", {}).get("error", ""))
        named_key = message.partition(": ")[0]
        return _file_and_line(path, line_numbers, tuple(named_key.split(".")))

    shown_path = key_path[:-1] if key_path[-1] == _KEY_MARKER else key_path
    return f"{_file_and_line(path, line_numbers, key_path)}: {dotted(shown_path)}"


def _file_and_line(path: Path, line_numbers: LineNumbers, key_path: KeyPath) -> str:
    """Return the path with the line of a key, or of its nearest ancestor that is in the file."""
    for length in range(len(key_path), -1, -1):
        if line := line_numbers.get(key_path[:length]):
            return f"{path}:{line}"
    return str(path)


def _rule(error: ErrorDetails) -> str:
    context = error.get("ctx", {})
    pattern = context.get("pattern")
    rules = {
        "greater_than": f"must be > {context.get('gt', 0):g}",
        "greater_than_equal": f"must be >= {context.get('ge', 0):g}",
        "less_than": f"must be < {context.get('lt', 0):g}",
        "less_than_equal": f"must be <= {context.get('le', 0):g}",
        "finite_number": "must be a finite number",
        "literal_error": f"must be {context.get('expected')}",
        "too_short": f"needs at least {context.get('min_length')} entries",
        "string_pattern_mismatch": _NAME_RULE if pattern == NAME else f"must match {pattern}",
    }

    message = error["msg"]
    return rules.get(error["type"], message[:1].lower() + message[1:])


def _valid_keys(model: type[FrozenModel], key_path: KeyPath) -> list[str]:
    """Return the keys that the model's JSON schema allows in the mapping at a key path."""
    schema = model.model_json_schema()
    definitions = schema.get("$defs", {})

    def forms_of(node: Any) -> Iterator[dict[str, Any]]:
        if isinstance(node, dict):  # a schema can also be a Boolean
            yield definitions[node["$ref"].rpartition("/")[2]] if "$ref" in node else node
            for option in node.get("anyOf", ()):
                yield from forms_of(option)

    forms = list(forms_of(schema))
    for part in key_path:
        forms = [form for parent in forms for child in _child_schemas(parent, part) for form in forms_of(child)]

    return list(dict.fromkeys(key for form in forms for key in form.get("properties", ())))


def _child_schemas(schema: dict[str, Any], key: str | int) -> list[Any]:
    """Return the schemas of a list's entry, of a field, or of the value under a name that the user chooses."""
    if isinstance(key, int):
        return [schema.get("items")]
    if key in schema.get("properties", ()):
        return [schema["properties"][key]]
    return [schema.get("additionalProperties"), *schema.get("patternProperties", {}).values()]


def _suggestion(key: str, valid_keys: list[str]) -> str:
    if not valid_keys:
        return "remove it"
    return did_you_mean(key, valid_keys) or f"known keys: {', '.join(valid_keys)}"
