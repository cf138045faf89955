"""A canonical form for the tool calls in BFCL's results, so that equal calls are equal strings.

The form is a sorted JSON list of `{"tool": {arguments}}` with sorted keys. Outputs are parsed and never executed.
"""

from __future__ import annotations

import ast
import json
import operator
import re
from collections.abc import Callable, Collection
from typing import Any

Call = tuple[str, Any]

NO_CALL = "[]"
UNREADABLE = "-"
API_ERRORS = ("Error during inference", "Invalid JSON payload", "Internal error", "Parsing error")
ATTEMPTED_CALL = re.compile(r"""\w\(\s*\w+\s*=|<tool_call>|\{\s*["']name["']\s*:""")
OPERATORS: dict[type[ast.operator], Callable[[Any, Any], Any]] = {
    ast.Add: operator.add,
    ast.Sub: operator.sub,
    ast.Mult: operator.mul,
    ast.Div: operator.truediv,
    ast.Pow: operator.pow,
}


def canonical_answer(output: str | list[Any], output_format: str, tools: Collection[str] = ()) -> str:
    """Return the canonical form of a model's output.

    Args:
        output: The `result` of one item.
        output_format: `api` for a provider's function calling. For calls written as text: `python`, `hermes` or `xlam`.
        tools: Names of tools, with `_` for `.`. Text that tries to call one of them is a broken call.
    """
    try:
        calls = PARSERS[output_format](output)
    except ValueError, SyntaxError, TypeError, KeyError, AttributeError, ArithmeticError:
        text = output if isinstance(output, str) else json.dumps(output)
        return UNREADABLE if text.startswith(API_ERRORS) or _attempts_call(text, tools) else NO_CALL

    texts = [_dump({name.replace(".", "_"): _normalize(arguments)}) for name, arguments in calls]
    return f"[{','.join(sorted(texts))}]"


def _attempts_call(text: str, tools: Collection[str]) -> bool:
    return bool(ATTEMPTED_CALL.search(text)) or any(f"{tool}(" in text.replace(".", "_") for tool in tools)


def _dump(value: Any) -> str:
    return json.dumps(value, sort_keys=True, separators=(",", ":"), ensure_ascii=False)


def _normalize(value: Any) -> Any:
    """Write floats without a fraction as integers, and keys as strings."""
    if isinstance(value, dict):
        return {str(key): _normalize(inner) for key, inner in value.items()}
    if isinstance(value, list):
        return [_normalize(inner) for inner in value]
    if isinstance(value, float) and value.is_integer():
        return int(value)
    return value


def _parse_api(output: Any) -> list[Call]:
    if isinstance(output, str):
        raise ValueError("the reply is text")
    return [(name, json.loads(arguments)) for call in output for name, arguments in call.items()]


def _parse_xlam(output: Any) -> list[Call]:
    reply = json.loads(output)
    calls = reply if isinstance(reply, list) else reply["tool_calls"]
    return [(call["name"], call["arguments"]) for call in calls]


def _parse_hermes(output: Any) -> list[Call]:
    blocks = re.findall(r"<tool_call>(.*?)(?=</?tool_call>)", output, re.DOTALL)
    calls = [json.loads(block) for block in blocks if block.strip()]
    if not calls:
        raise ValueError("the reply is text")
    return [(call["name"], call["arguments"]) for call in calls]


def _parse_python(output: Any) -> list[Call]:
    source = output.strip().removeprefix("[").removesuffix("]")
    calls = ast.parse(f"[{source}]", mode="eval").body
    return [_call(node) for node in calls.elts]


def _call(node: Any) -> Call:
    arguments = {keyword.arg: _value(keyword.value) for keyword in node.keywords}
    if node.args:
        arguments["*"] = [_value(argument) for argument in node.args]
    return ast.unparse(node.func), arguments


def _value(node: ast.expr) -> Any:
    """Return the value of a literal, of arithmetic or of a nested call, and the source of other expressions."""
    match node:
        case ast.Constant(value=value):
            return "..." if value is ... else value
        case ast.List(elts=elements) | ast.Tuple(elts=elements):
            return [_value(element) for element in elements]
        case ast.Dict(keys=keys, values=values):
            return {_value(key): _value(value) for key, value in zip(keys, values, strict=True) if key}
        case ast.UnaryOp(op=ast.USub(), operand=operand):
            return -_value(operand)
        case ast.BinOp(left=left, op=op, right=right):
            return OPERATORS[type(op)](_value(left), _value(right))
        case ast.Call():
            return dict([_call(node)])
    return ast.unparse(node)


PARSERS: dict[str, Callable[[Any], list[Call]]] = {
    "api": _parse_api,
    "python": _parse_python,
    "hermes": _parse_hermes,
    "xlam": _parse_xlam,
}
