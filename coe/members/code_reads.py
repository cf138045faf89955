"""What Python code reads from the variables that it shares with other code, according to its bytecode."""

from __future__ import annotations

import dis
import itertools
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from types import CodeType

AttributePath = tuple[str, ...]
"""The attributes that follow a variable: ``("text", "clean")`` for ``features.text.clean``."""

_VARIABLE_LOADS = {
    "LOAD_GLOBAL",
    "LOAD_NAME",
    "LOAD_DEREF",
    "LOAD_CLASSDEREF",
    "LOAD_FROM_DICT_OR_DEREF",
    "LOAD_FROM_DICT_OR_GLOBALS",
}
_ATTRIBUTE_LOADS = {"LOAD_ATTR", "LOAD_METHOD"}
OPEN_ATTRIBUTES = {"__dict__", "__getattribute__"}
"""The attributes that lead to all others."""
_LOOKUPS = {"getattr", "hasattr", "vars", "dir", "eval", "attrgetter", "methodcaller", "getmembers", *OPEN_ATTRIBUTES}
_EVALUATORS = {"eval", "exec", "globals", "locals"}
_FORMAT_FIELD = re.compile(r"\{[\w\[\]]*\.([\w.]+)")


def attribute_paths(code: CodeType) -> dict[str, set[AttributePath]]:
    """Return the attributes that code reads from each global or enclosed variable.

    A path is empty if the variable's value itself is used, for example as an argument.
    """
    paths: dict[str, set[AttributePath]] = defaultdict(set)
    for instructions in map(_instructions, _with_nested(code)):
        for index, instruction in enumerate(instructions):
            if instruction.opname in _VARIABLE_LOADS:
                following = (instructions[later] for later in range(index + 1, len(instructions)))
                attributes = itertools.takewhile(lambda step: step.opname in _ATTRIBUTE_LOADS, following)
                paths[instruction.argval].add(tuple(step.argval for step in attributes))
    return paths


def attribute_names(code: CodeType) -> set[str]:
    """Return the names of the attributes that code reads from any object."""
    instructions = itertools.chain.from_iterable(map(_instructions, _with_nested(code)))
    return {instruction.argval for instruction in instructions if instruction.opname in _ATTRIBUTE_LOADS}


def computes_attribute_names(code: CodeType) -> bool:
    """Return whether code may read attributes that `attribute_names` does not list, as `getattr` does."""
    return any(not _LOOKUPS.isdisjoint(part.co_names) for part in _with_nested(code))


def formatted_attributes(texts: Iterable[str]) -> set[str]:
    """Return the attributes that format strings read, as in ``"{0.scale}"``."""
    return {name for text in texts for path in _FORMAT_FIELD.findall(text) for name in path.split(".")}


def evaluated_variables(code: CodeType, texts: Iterable[str]) -> set[str]:
    """Return the variables that code may reach through a text, as in ``eval("features.scale")``."""
    if _EVALUATORS.isdisjoint(code.co_names) or _EVALUATORS.isdisjoint(attribute_paths(code)):
        return set()

    constants = {constant for constant in code.co_consts if isinstance(constant, str)}
    return constants.union(*(re.findall(r"\b(\w+)[.,)]", text) for text in texts))


def _with_nested(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _with_nested(constant)


def _instructions(code: CodeType) -> list[dis.Instruction]:
    return [instruction for instruction in dis.get_instructions(code) if instruction.opname != "EXTENDED_ARG"]
