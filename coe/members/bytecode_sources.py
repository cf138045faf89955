"""Replaces a pickle's bytecode for another version of Python by the same function in a model's ``modules``.

Only the code is replaced. The weights, attributes, variables and defaults are still those of the pickle.
"""

from __future__ import annotations

import ast
import inspect
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from pathlib import Path
from types import CodeType, ModuleType
from typing import Any

from coe.errors import InvalidInput, Problem
from coe.io.storage.migrations.bytecode import StoredCode, describe_code
from coe.members.function_source import Definition, load_source, source_in_scopes

_modules: ContextVar[Sequence[ModuleType]] = ContextVar("modules", default=())


@contextmanager
def sources_in(modules: Sequence[ModuleType]) -> Iterator[None]:
    """Let the pickles that are loaded meanwhile take their functions' code from these modules."""
    with _modules.set(modules):
        yield


def recompile(python: str, bytecode: bytes) -> CodeType:
    """Compile the definition of a function that was saved with another version of Python.

    Raises:
        InvalidInput: The modules do not define the function, or define it in several ways.
    """
    stored = describe_code(bytecode)
    name = stored.qualified_name.rpartition("<locals>.")[2]
    sources = {
        source_in_scopes(definition, stored.qualified_name, stored.free_variables)
        for module in _modules.get()
        for defined_name, definition in _definitions(ast.parse(Path(inspect.getfile(module)).read_bytes()))
        if defined_name == name and _is_same_function(definition, stored)
    }
    if len(sources) != 1:
        rule = f"contains code that only Python {python} can run"
        function = f"the function {name}({', '.join(stored.parameters)})"
        raise InvalidInput(Problem("pickle", rule, function, _remedy(len(sources))))

    (source,) = sources
    return load_source(source.text, source.depth, stored.free_variables)


def _definitions(node: ast.AST, prefix: str = "") -> Iterator[tuple[str, Definition]]:
    """Yield all functions, each with its name after those of the classes that it directly belongs to."""
    for child in ast.iter_child_nodes(node):
        if isinstance(child, Definition):
            yield prefix + getattr(child, "name", "<lambda>"), child
            yield from _definitions(child)
        elif isinstance(child, ast.ClassDef):
            yield from _definitions(child, f"{prefix}{child.name}.")
        else:
            yield from _definitions(child, prefix)


def _is_same_function(definition: Definition, stored: StoredCode) -> bool:
    """Compare the parameters. A lambda has no name, so it must also use the stored names and numbers."""
    parameters = (*definition.args.posonlyargs, *definition.args.args, *definition.args.kwonlyargs)
    if tuple(parameter.arg for parameter in parameters) != stored.parameters:
        return False
    if not isinstance(definition, ast.Lambda):
        return True

    nodes = list(ast.walk(definition))
    names = {node.id for node in nodes if isinstance(node, ast.Name)}
    attributes = {node.attr for node in nodes if isinstance(node, ast.Attribute)}

    # Python stores the result of `1 / 255`, and not its operands.
    compiled = compile(ast.Expression(definition.body), "<lambda>", "eval", dont_inherit=True)
    constants = [*compiled.co_consts, *(node.value for node in nodes if isinstance(node, ast.Constant))]
    return set(stored.names) <= names | attributes and _magnitudes(stored.constants) <= _magnitudes(constants)


def _magnitudes(constants: Sequence[Any]) -> set[float]:
    return {abs(constant) for constant in constants if isinstance(constant, int | float)}


def _remedy(n_definitions: int) -> str:
    names = ", ".join(module.__name__ for module in _modules.get())
    if n_definitions:
        return f"keep only one of its {n_definitions} definitions in `modules: [{names}]`"
    if names:
        return f"copy its definition, unchanged, into one of `modules: [{names}]`"
    return "copy the model's own classes and functions, unchanged, into steps.py, and add `modules: [steps]`"
