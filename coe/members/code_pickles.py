"""Pickles that contain their own code, for classes and functions that another process could not import.

Such code is defined in a notebook, in the main script, or in a module that is not installed. Of such a module, a pickle
holds only the attributes that its code reads. It begins with a header, which has the version of this format and lists
the captures (`coe.members.captures`). This module can be the `pickle_module` of `torch.save`.

A function is saved as source code (`coe.members.function_source`), which other versions of Python can load too. A
function without a source cannot be saved.
"""

from __future__ import annotations

import importlib
import io
import json
import marshal
import os
import pickle
import re
import site
import sys
import sysconfig
from annotationlib import Format, ForwardRef, get_annotations
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass
from pathlib import PurePath
from types import CellType, CodeType, FunctionType, ModuleType
from typing import Any, TypeGuard

import cloudpickle

from coe.errors import InvalidInput, Problem, check_version
from coe.members.bytecode_sources import recompile
from coe.members.captures import Capture, KnownRows, Survey, survey, variables_named_by
from coe.members.code_reads import (
    OPEN_ATTRIBUTES,
    AttributePath,
    attribute_names,
    attribute_paths,
    computes_attribute_names,
    evaluated_variables,
    formatted_attributes,
)
from coe.members.function_source import function_source, load_source
from coe.members.saved_classes import with_saved_attributes

VERSION = 1
"""The version in a pickle's header."""
PYTHON = sysconfig.get_python_version()
_INSTALL_FOLDERS = (sysconfig.get_path("stdlib"), *site.getsitepackages(), site.getusersitepackages())
_LIBRARIES = (
    "coe",
    "torch",
    "lightning",
    "lightning_fabric",
    "lightning_utilities",
    "pytorch_lightning",
    "torchmetrics",
    "transformers",
    "peft",
)
"""Packages that count as installed in any folder, as after `pip install --target`. Their code cannot be pickled."""
_TRACKING_ID = -2
"""The position of the class ID among the arguments of cloudpickle's constructors, which its stored files fix."""
_HEADER_START = re.compile(rb'\{"kind": "saved_model", ')


@dataclass(frozen=True)
class _Reads:
    """The names that a pickle's code may read from a namespace that it passes around as a value.

    Attributes:
        attributes: The names of the attributes of modules, or None for all of them.
        variables: The names of the variables in `os.environ`.
        evaluated: The names of the code's variables that `eval` may read. Such a module is saved whole.
    """

    attributes: frozenset[str] | None = frozenset()
    variables: frozenset[str] = frozenset()
    evaluated: frozenset[str] = frozenset()

    @classmethod
    def of(cls, content: Survey) -> _Reads:
        evaluated = frozenset[str]().union(*(evaluated_variables(code, content.texts) for code in content.code))
        if not content.has_namespaces:
            return cls(evaluated=evaluated)

        attributes = frozenset(content.getter_names | formatted_attributes(content.texts))
        attributes = attributes.union(*map(attribute_names, content.code))
        is_open = bool(evaluated) or any(map(computes_attribute_names, content.code))
        return cls(None if is_open else attributes, frozenset(variables_named_by(content.texts)), evaluated)


@dataclass(frozen=True)
class SavedModel:
    """A value that is ready to be pickled. The pickle loads as the value itself."""

    value: Any
    captures: tuple[Capture, ...]
    reads: _Reads

    @property
    def header(self) -> str:
        """The text that `stored_captures` finds in a file."""
        return json.dumps({"kind": "saved_model", "version": VERSION, "captures": list(map(asdict, self.captures))})

    def __reduce__(self) -> tuple[Any, ...]:
        return last, (_Call(check_header, self.header), self.value)


class _Call:
    """An object that loads as the result of a call."""

    def __init__(self, function: Any, *arguments: Any) -> None:
        self._call = function, arguments

    def __reduce__(self) -> tuple[Any, ...]:
        return self._call


@dataclass(frozen=True)
class _ModulePart:
    """Stands for a module in a function that reads only these attributes of it."""

    module: ModuleType
    paths: Collection[AttributePath]

    @property
    def variable_name(self) -> str:
        return self.module.__name__


class Pickler(cloudpickle.Pickler):  # type: ignore[misc]
    """A cloudpickle pickler that also includes the code of modules that are not installed."""

    def dump(self, value: Any) -> None:
        saved = value if isinstance(value, SavedModel) else prepare(value)
        with self.reading(saved.reads):
            super().dump(saved)

    @contextmanager
    def reading(self, reads: _Reads) -> Iterator[None]:
        """Enclose the calls that reduce the objects of one pickle."""
        self._reads = reads
        self._registered: list[ModuleType] = []
        self._empty_modules: dict[int, _Call] = {}
        try:
            yield
        finally:
            for module in self._registered:
                cloudpickle.unregister_pickle_by_value(module)

    def reduce(self, value: Any) -> Any:
        """Return what `dump` writes for an object that is not a built-in container."""
        reduced = self.reducer_override(value)
        if reduced is not NotImplemented or isinstance(value, type | FunctionType):
            return reduced

        reducer = self.dispatch_table.get(type(value))
        return value.__reduce_ex__(self.proto) if reducer is None else reducer(value)

    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, CodeType):
            return _reduce_code(value)
        if isinstance(value, ForwardRef):  # an annotation, which keeps its text compiled
            return ForwardRef, (value.__forward_arg__,)
        if value is os.environ:
            return dict, ({name: value[name] for name in sorted(self._reads.variables)},)
        if isinstance(value, _ModulePart):
            return self._reduce_module(value.module, _attributes_on(value.paths, value.module))
        if _is_saved_module(value):
            return self._reduce_module(value, _attributes_named(self._reads.attributes, value))
        if _is_custom_installed_module(value):
            return importlib.import_module, (value.__name__,)
        if isinstance(value, type | FunctionType):
            self._include(value.__module__)

        with _readable_annotations(value):
            reduced = super().reducer_override(value)
        if reduced is NotImplemented:
            return reduced
        if isinstance(value, FunctionType):
            if _is_compiled(value):
                return last, (value.__wrapped__,)
            return _with_module_parts(value, reduced, self._reads.evaluated)
        if not reduced[0].__name__.startswith("_make_skeleton"):
            return reduced

        # With its random ID, a class would have another fingerprint in every session, and loading it here would
        # overwrite the methods of the user's class.
        arguments = list(reduced[1])
        arguments[_TRACKING_ID] = None
        return with_saved_attributes(value, (reduced[0], tuple(arguments), *reduced[2:]))

    def _reduce_module(self, module: ModuleType, attributes: dict[str, Any]) -> tuple[Any, ...]:
        """All parts of a module load into one object. They are added after it exists, since they may refer to it."""
        empty = self._empty_modules.setdefault(id(module), _Call(ModuleType, module.__name__))
        return last, (empty,), attributes, None, None, fill_module

    def _include(self, name: str) -> None:
        if name in sys.modules and is_local_module(name) and name not in cloudpickle.list_registry_pickle_by_value():
            cloudpickle.register_pickle_by_value(sys.modules[name])
            self._registered.append(sys.modules[name])


def prepare(value: Any, x: Any = None) -> SavedModel:
    """Find out what the pickle of a value must hold, and what it captures. `x` is the project's inputs.

    Several input tensors are given as a dict or a tuple of arrays.
    """
    inputs = x.values() if isinstance(x, dict) else x if isinstance(x, tuple) else [x]
    rows = [KnownRows(part) for part in inputs]
    reads = _Reads()

    # An attribute of a module may be a function that reads further attributes.
    while True:
        pickler = Pickler(io.BytesIO())
        with pickler.reading(reads):
            content = survey(value, pickler.reduce, rows)

        previous, reads = reads, _Reads.of(content)
        if reads == previous:
            return SavedModel(value, tuple(content.captures), previous)


def dumps(value: Any) -> bytes:
    """Return the pickle of a value or of a `SavedModel`, with the code that is not installed."""
    file = io.BytesIO()
    Pickler(file).dump(value)
    return file.getvalue()


def stored_captures(content: bytes, where: str) -> list[Capture] | None:
    """Return the captures in a pickle's header without loading it, or None if it has no header."""
    start = _HEADER_START.search(content)
    if start is None:
        return None

    # The header is ASCII, and the pickle's next opcode is not.
    text = re.compile(rb"[ -~]*").match(content, start.start())
    assert text is not None
    try:
        header, _ = json.JSONDecoder().raw_decode(text[0].decode())
    except ValueError:
        raise InvalidInput(Problem(where, "has a damaged header", remedy="save the project again")) from None

    check_version(where, header["version"], VERSION)
    return [Capture(**fields) for fields in header["captures"]]


def is_local_module(name: str) -> bool:
    """Return whether an imported module is the main script, or a source file outside the installed packages."""
    if name == "__main__":
        return True

    path = PurePath(getattr(sys.modules.get(name), "__file__", None) or "")
    if path.suffix != ".py" or not path.is_absolute() or name.partition(".")[0] in _LIBRARIES:
        return False
    return "site-packages" not in path.parts and not any(map(path.is_relative_to, _INSTALL_FOLDERS))


def _reduce_code(code: CodeType) -> tuple[Any, ...]:
    source = function_source(code)
    if source is None:
        raise pickle.PicklingError(f"{code.co_qualname} has no source code, or its file has changed since it was run")
    return load_source, (source.text, source.depth, code.co_freevars)


@contextmanager
def _readable_annotations(value: Any) -> Iterator[None]:
    """Let cloudpickle read a function's annotations even if they have a name that only type checkers import."""
    if not isinstance(value, FunctionType) or _has_defined_annotations(value):
        yield
        return

    annotate = value.__annotate__
    value.__annotations__ = get_annotations(value, format=Format.FORWARDREF)
    try:
        yield
    finally:
        value.__annotate__ = annotate


def _has_defined_annotations(function: FunctionType) -> bool:
    try:
        get_annotations(function)
    except NameError:
        return False
    return True


def _is_compiled(function: FunctionType) -> TypeGuard[Any]:
    """Return whether a function is the wrapper of `torch.compile`, which holds the state of its compiler."""
    is_from_compiler = str(function.__globals__.get("__name__")).startswith("torch._dynamo.")
    return is_from_compiler and hasattr(function, "__wrapped__")


# --- Parts of modules -------------------------------------------------------------------------------------------------


def _is_saved_module(value: Any) -> bool:
    """Return whether a value is a module that another process could not import."""
    return type(value) is ModuleType and (value.__name__ not in sys.modules or is_local_module(value.__name__))


def _is_custom_installed_module(value: Any) -> bool:
    """Return whether a value is a module like the lazy `transformers`, whose own pickle would hold its folder."""
    is_custom = isinstance(value, ModuleType) and type(value) is not ModuleType
    return is_custom and value.__name__ in sys.modules and not is_local_module(value.__name__)


def _with_module_parts(function: FunctionType, reduced: tuple[Any, ...], evaluated: Collection[str]) -> tuple[Any, ...]:
    """Replace the modules among a function's variables by the parts that it reads."""
    paths = attribute_paths(function.__code__)
    for name in paths.keys() & evaluated:
        paths[name].add(())

    _, (_, shared_globals, *_), (_, slots), *_ = reduced

    def part_in_cell(name: str, cell: CellType) -> CellType:
        with suppress(ValueError):  # not assigned yet
            if _is_saved_module(cell.cell_contents):
                return CellType(_part_of(cell.cell_contents, paths[name]))
        return cell

    slots["__globals__"] = {name: _part_of(value, paths[name]) for name, value in slots["__globals__"].items()}
    slots["_cloudpickle_submodules"] = [m for m in slots["_cloudpickle_submodules"] if not _is_saved_module(m)]
    if function.__closure__:
        slots["__closure__"] = tuple(
            map(part_in_cell, function.__code__.co_freevars, function.__closure__, strict=True)
        )

    # If the code reads these paths of the user's machine, they are among its variables.
    for name in ("__file__", "__path__"):
        shared_globals.pop(name, None)
    return reduced


def _part_of(value: Any, paths: Collection[AttributePath]) -> Any:
    """Return what stands for a value that code uses only through these paths."""
    is_by_name = _is_saved_module(value) and all(path and path[0] not in OPEN_ATTRIBUTES for path in paths)
    return _ModulePart(value, paths) if is_by_name else value


def _attributes_on(paths: Collection[AttributePath], module: ModuleType) -> dict[str, Any]:
    attributes = _attributes_named({path[0] for path in paths}, module)
    return {
        name: _part_of(value, [path[1:] for path in paths if path[0] == name]) for name, value in attributes.items()
    }


def _attributes_named(names: Collection[str] | None, module: ModuleType) -> dict[str, Any]:
    """Return some attributes of a module, or for None all of them. Its own `__getattr__` may provide others."""
    namespace = vars(module)
    if names is None:
        names = [name for name in namespace if not name.startswith("__") or name in ("__all__", "__version__")]
    return {name: namespace[name] for name in sorted({*names, "__getattr__"}) if name in namespace}


# --- Loading. Users' files name these functions, so they must stay. ---------------------------------------------------


def check_header(header: str) -> None:
    """Raise `InvalidInput` if a newer release wrote the pickle that is being loaded."""
    check_version("pickle", json.loads(header)["version"], VERSION)


def last[T](*values: T) -> T:
    """Return the last argument."""
    return values[-1]


def fill_module(module: ModuleType, attributes: Mapping[str, Any]) -> None:
    """Add attributes to a module."""
    vars(module).update(attributes)


def load_code(python: str, content: bytes, _name: str = "") -> CodeType:
    """Load the bytecode in a pickle of an earlier release. That of another version of Python could crash this one."""
    code: CodeType = marshal.loads(content) if python == PYTHON else recompile(python, content)
    return code
