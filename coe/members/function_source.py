"""The source code of a single function, from which any version of Python can compile its bytecode.

The source is the function's definition inside empty copies of the scopes around it, which give private names and
``super()`` their meaning::

    def build():
        scale = None
        class Net:
            def forward(self, x):
                return scale * super().forward(x)

It is compiled but never run, because a pickle holds the function's variables, defaults and decorators as values. The
rest of the function's file, and its comments, are left out.

Copying the user's modules instead would deploy their tables and secrets, and run their training code. The source is
used only if it compiles to the code in memory.
"""

from __future__ import annotations
import __future__

import ast
import copy
import hashlib
import inspect
import itertools
import linecache
import sys
import warnings
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from types import CellType, CodeType, FunctionType
from typing import Any

from coe.errors import InvalidInput, Problem

Definition = ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda
_SCOPES = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)
_LOCALS = "<locals>"


@dataclass(frozen=True)
class FunctionSource:
    """A module's text that defines one function.

    Attributes:
        text: The source code.
        depth: The number of scopes around the function.
    """

    text: str
    depth: int


def function_source(code: CodeType) -> FunctionSource | None:
    """Return the source of a function's code, or None if it has none or its file has been edited since the import.

    A definition counts only if it compiles to the same bytecode. That also tells lambdas on one line apart.
    """
    with suppress(SyntaxError, ValueError), warnings.catch_warnings(action="ignore"):
        tree = _parse(_file_text(code))
        if not _candidates(tree, code):
            code = _before_renaming(tree, code)

        for definition in _candidates(tree, code):
            statements, depth = _in_scopes(_without_values(definition), code.co_qualname, code.co_freevars)

            # Python compiles `torch.relu(x)` differently if the same file, or notebook statement, imports `torch`.
            for imports in (list(_imports(tree)), []):
                module = ast.fix_missing_locations(ast.Module([*_future(code), *imports, *statements], []))
                if _behavior(_compile(module, code.co_filename, depth)) == _behavior(code):
                    return FunctionSource(ast.unparse(ast.Module([*_future(code), *statements], [])), depth)
    return None


def source_in_scopes(definition: Definition, qualified_name: str, free_variables: Sequence[str]) -> FunctionSource:
    """Return the source of a definition in the place of another function."""
    statements, depth = _in_scopes(_without_values(definition), qualified_name, free_variables)
    return FunctionSource(ast.unparse(ast.fix_missing_locations(ast.Module(statements, []))), depth)


def load_source(text: str, depth: int, free_variables: tuple[str, ...]) -> CodeType:
    """Compile a function's code. Users' files name this function, so it must stay.

    Raises:
        InvalidInput: This version of Python cannot compile it.
    """
    file_name = f"<saved code {hashlib.sha256(text.encode()).hexdigest()[:12]}>"
    rule = f"contains code that Python {sys.version_info.major}.{sys.version_info.minor} cannot compile"
    remedy = "use the version of Python that saved it"
    try:
        code = _compile(text, file_name, depth)
    except SyntaxError as error:
        raise InvalidInput(Problem("pickle", rule, (error.text or error.msg).strip(), remedy)) from None

    # The pickle lists the values of these variables by position.
    if code.co_freevars != free_variables:
        raise InvalidInput(Problem("pickle", rule, code.co_qualname, remedy))

    linecache.cache[file_name] = (len(text), None, text.splitlines(keepends=True), file_name)  # for tracebacks
    return code


def _file_text(code: CodeType) -> str:
    """Return the file or notebook cell that defines a function. Python generates the constructor of a named tuple."""
    if code.co_names == ("_tuple_new",):
        fields = "".join(f"{name}, " for name in code.co_varnames[1:])
        return f"lambda _cls, {fields}: _tuple_new(_cls, ({fields}))"

    linecache.checkcache(code.co_filename)
    return "".join(linecache.getlines(code.co_filename) or _interactive_lines(code))


def _interactive_lines(code: CodeType) -> list[str]:
    """Return the input of Python's prompt or of ``python -c`` that defines a function. It has no file name."""
    function = FunctionType(code, {"__name__": "__main__"}, closure=tuple(CellType() for _ in code.co_freevars))
    try:
        return inspect.findsource(function)[0]
    except OSError:
        return []


@lru_cache(maxsize=32)
def _parse(text: str) -> ast.Module:
    return ast.parse(text)


def _candidates(tree: ast.Module, code: CodeType) -> list[Definition]:
    """Return the definitions with a function's name, the nearest to its line first."""
    definitions = [
        node
        for node in ast.walk(tree)
        if isinstance(node, Definition) and getattr(node, "name", "<lambda>") == code.co_name
    ]
    return sorted(definitions, key=lambda node: abs(node.lineno - code.co_firstlineno))


def _before_renaming(tree: ast.Module, code: CodeType) -> CodeType:
    """Return code with the names from its file, which decorators such as `torch.no_grad` replace for tracebacks."""
    waiting: list[CodeType] = [compile(tree, code.co_filename, "exec", dont_inherit=True)]
    while waiting:
        written = waiting.pop()
        if written.co_firstlineno == code.co_firstlineno and _behavior(written) == _behavior(code):
            return written
        waiting += filter(inspect.iscode, written.co_consts)
    return code


def _without_values(definition: Definition) -> ast.stmt:
    """Return a definition without decorators, defaults and annotations, which are not part of its code."""
    bare = copy.deepcopy(definition)
    bare.args.defaults = []
    bare.args.kw_defaults = [None] * len(bare.args.kwonlyargs)
    for argument in ast.walk(bare.args):
        if isinstance(argument, ast.arg):
            argument.annotation = None

    if isinstance(bare, ast.Lambda):
        return ast.copy_location(ast.Expr(bare), bare)
    bare.decorator_list = []
    bare.returns = None
    bare.type_params = []
    return bare


def _in_scopes(statement: ast.stmt, qualified_name: str, free_variables: Sequence[str]) -> tuple[list[ast.stmt], int]:
    """Nest a definition in the classes and functions of its qualified name. Also returns their number."""
    parts = qualified_name.split(".")
    scopes = [(name, following) for name, following in itertools.pairwise(parts) if name != _LOCALS]
    variables = ast.parse("\n".join(f"{name} = None" for name in free_variables)).body

    statements = [statement]
    for name, following in reversed(scopes):
        is_function = following == _LOCALS or not name.isidentifier()  # a lambda or a comprehension
        header = f"def {name if name.isidentifier() else '_'}()" if is_function else f"class {name}"
        scope: Any = ast.parse(f"{header}: pass").body[0]
        scope.body = [*variables, *statements] if is_function else statements
        statements = [scope]
    return statements, len(scopes)


def _future(code: CodeType) -> list[ast.stmt]:
    is_postponed = code.co_flags & __future__.annotations.compiler_flag
    return ast.parse("from __future__ import annotations").body if is_postponed else []


def _imports(node: ast.AST) -> Iterator[ast.stmt]:
    """Yield the import statements of a module's own scope."""
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.Import | ast.ImportFrom):
            if getattr(child, "module", None) != "__future__":
                yield child
        elif not isinstance(child, _SCOPES):
            yield from _imports(child)


def _compile(module: ast.Module | str, file_name: str, depth: int) -> CodeType:
    """Return the code of a module's innermost definition."""
    code: CodeType = compile(module, file_name, "exec", dont_inherit=True)
    for _ in range(depth + 1):
        code = [constant for constant in code.co_consts if isinstance(constant, CodeType)][-1]
    return code


def _behavior(code: CodeType) -> Sequence[Any]:
    """Return all that determines what code does, without its place in a file."""
    return (
        code.co_code,
        code.co_exceptiontable,
        code.co_flags & ~inspect.CO_NESTED,
        (code.co_argcount, code.co_posonlyargcount, code.co_kwonlyargcount),
        (code.co_names, code.co_varnames, code.co_freevars, code.co_cellvars),
        [_constant_key(constant) for constant in code.co_consts],
    )


def _constant_key(constant: Any) -> Any:
    """Return a value that distinguishes constants which compare as equal, such as 1 and 1.0."""
    if isinstance(constant, CodeType):
        return _behavior(constant)
    return sorted(map(repr, constant)) if isinstance(constant, frozenset) else repr(constant)
