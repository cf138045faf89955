"""Captures: the tables, data sets and values of the environment that a pickle would hold besides a model.

`survey` visits what the pickler would write. It recognizes tables by their types, and the project's rows by their
values. It cannot tell other arrays and lists from weights and vocabularies, so those are reported, but not private.

Objects and classes are saved whole, because installed code may call any of their methods.
"""

from __future__ import annotations

import os
import re
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence, Sized
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from operator import attrgetter, methodcaller
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any

import numpy as np
from numpy.typing import NDArray

MIN_TABLE_ROWS = 20
"""Shorter tables are usually statistics, such as the result of `describe`."""
MIN_UNKNOWN_ROWS = 100
"""The length from which an array or a list is reported without matching the project's rows."""
MIN_VALUE_LENGTH = 6
"""Shorter values of the environment would match by chance."""

TABLE_PACKAGES = ("pandas", "polars", "pyarrow")
_DATA_SET_CLASSES = ("Dataset", "IterableDataset", "DataLoader")
_SECRET_VARIABLE = re.compile(r"SECRET|PASSW|(^|_)(API)?(KEY|TOKEN|PASS|CREDENTIALS?)(_|$)", re.IGNORECASE)
_URL_WITH_PASSWORD = re.compile(r"://[^/@\s]*:[^/@\s]+@")
_PLACEHOLDER = re.compile(r"\{\w*\}|%[sd]")
_SHELL_VARIABLES = {"_", "HOME", "LANG", "LOGNAME", "OLDPWD", "PATH", "PWD", "SHELL", "TERM", "TMPDIR", "USER"}
_UNNAMED_KEYS = ("_modules", "_buffers", "_parameters")
"""The dicts in which torch keeps what users know as attributes."""
_VALUE_OF = "the value of $"
_CONTAINERS = (list, tuple, set, frozenset, dict)

Reduce = Callable[[Any], Any]
"""Returns what a pickler writes for an object, in the form of `__reduce__`."""


@dataclass(frozen=True)
class Capture:
    """A value in a pickle that may be data.

    Attributes:
        name: The variable or attribute that holds it.
        description: Its kind and size, without any of its content.
        is_private: Whether it is known to be data or a secret.
    """

    name: str
    description: str
    is_private: bool = False

    @property
    def is_secret(self) -> bool:
        """Whether it is the value of a secret in the environment."""
        return self.is_private and self.description.startswith(_VALUE_OF)

    def __str__(self) -> str:
        return f"`{self.name}` ({self.description})" if self.name else self.description


@dataclass
class Survey:
    """The content of a pickle.

    Attributes:
        captures: The values that may be data.
        code: The bytecode of its functions.
        texts: Its strings, including the constants of its code.
        getter_names: The names that its `attrgetter` and `methodcaller` objects look up.
        has_namespaces: Whether it refers to a module or to `os.environ` as a whole.
    """

    captures: list[Capture] = field(default_factory=list)
    code: list[CodeType] = field(default_factory=list)
    texts: set[str] = field(default_factory=set)
    getter_names: set[str] = field(default_factory=set)
    has_namespaces: bool = False


class KnownRows:
    """A project's inputs, to recognize them in other values.

    Args:
        x: An array, a pandas DataFrame, or a list of texts or images.
    """

    def __init__(self, x: Any) -> None:
        self._x = x

    def count_in(self, values: Any) -> int:
        """Return the number of distinct rows, or of texts that identify a row, in an array or a container."""
        if not self.has_shape(values):
            is_numeric = isinstance(values, np.ndarray) and values.dtype.kind not in "OU"
            return 0 if is_numeric else len(self._texts.intersection(_texts_in(values)))

        with suppress(TypeError, ValueError):  # not numbers
            return len(self._hashes.intersection(_row_hashes(values)))
        return len(self._texts.intersection(_texts_in(values)))

    def has_shape(self, values: Any) -> bool:
        """Return whether the items of an array or a list are as large as a numeric row."""
        if not self._numbers.size or not isinstance(values, np.ndarray | list | tuple):
            return False
        first = values[0]
        size = first.size if isinstance(first, np.ndarray) else len(first) if isinstance(first, list | tuple) else 0
        return bool(size == self._numbers[0].size)

    @cached_property
    def _numbers(self) -> NDArray[Any]:
        if hasattr(self._x, "select_dtypes"):
            return np.asarray(self._x.select_dtypes("number").to_numpy(np.float32, na_value=np.nan))
        return self._x if isinstance(self._x, np.ndarray) and self._x.dtype.kind in "fiub" else np.empty(0)

    @cached_property
    def _hashes(self) -> set[int]:
        return set(_row_hashes(self._numbers))

    @cached_property
    def _texts(self) -> set[str]:
        """The texts that occur once. The others are categories, which a model needs."""
        if hasattr(self._x, "select_dtypes"):
            cells = self._x.select_dtypes(exclude="number").to_numpy()
        else:
            cells = self._x if isinstance(self._x, list | np.ndarray) and not self._numbers.size else ()
        return {text for text, count in Counter(_texts_in(cells)).items() if count == 1}


def survey(root: Any, reduce: Reduce, rows: Sequence[KnownRows]) -> Survey:
    """Visit everything that a pickler would write for a value. `rows` has an entry for each of the models' inputs."""
    result = Survey()
    environment = _Environment()
    visited: dict[int, Any] = {}  # holds the temporary results of `reduce`, so that their IDs stay unique

    waiting = [("", root, False)]
    while waiting:
        name, value, is_in_capture = waiting.pop()
        if value is None or isinstance(value, int | float) or id(value) in visited:
            continue
        if isinstance(value, str | bytes):
            result.captures += environment.captures_in(name, value)
            if isinstance(value, str):
                result.texts.add(value)
            continue

        visited[id(value)] = value
        if isinstance(value, CodeType):
            result.code.append(value)
        elif isinstance(value, attrgetter | methodcaller):
            result.getter_names.update(re.findall(r"\w+", repr(value)))
        elif value is os.environ:
            _, (saved,) = reduce(value)
            result.captures += [_variable_capture(_name_of_item(name, key), key) for key in saved]
        result.has_namespaces |= isinstance(value, ModuleType) or value is os.environ

        capture = None if is_in_capture else _as_capture(name, value, rows)
        if capture is not None:
            result.captures.append(capture)

        parts = reversed(list(_parts(name, value, reduce)))
        waiting += [(part_name, part, is_in_capture or capture is not None) for part_name, part in parts]

    result.captures = list(dict.fromkeys(result.captures))
    return result


# --- The parts of a value ---------------------------------------------------------------------------------------------


def _parts(name: str, value: Any, reduce: Reduce) -> Iterator[tuple[str, Any]]:
    """Yield the values inside a value, with the names that a user knows them by."""
    if isinstance(value, CodeType):
        yield from ((name, constant) for constant in value.co_consts)
    elif type(value) is dict:
        for key, item in value.items():
            yield name, key
            yield _name_of_item(name, key), item
    elif type(value) in _CONTAINERS:
        yield from ((name, item) for item in value)
    elif isinstance(value, np.ndarray):
        yield from ((name, item) for item in (value.flat if value.dtype.kind == "O" else ()))
    elif not _is_table(value) and not _inherits(value, "Tensor"):
        yield from _reduced_parts(name, value, reduce)


def _reduced_parts(name: str, value: Any, reduce: Reduce) -> Iterator[tuple[str, Any]]:
    try:
        reduced = reduce(value)
    except Exception:  # the pickler reports it
        return
    if not isinstance(reduced, tuple):  # saved by its import path
        return

    if isinstance(value, FunctionType):
        name = ""
        yield from _enclosed_variables(value)
    elif isinstance(value, type | ModuleType) or hasattr(type(value), "variable_name"):
        name = getattr(value, "variable_name", None) or value.__name__
    elif not name and hasattr(value, "__dict__") and not isinstance(value, MethodType):
        name = type(value).__name__

    build, arguments, state, items, pairs = (*reduced, None, None, None)[:5]
    yield from ((name, part) for part in (build, arguments, state, *(items or ())))
    for key, item in pairs or ():
        yield name, key
        yield _name_of_item(name, key), item


def _enclosed_variables(function: FunctionType) -> Iterator[tuple[str, Any]]:
    """Yield a closure's variables, whose names its pickle does not hold. The pickler decides about modules."""
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # not assigned yet
            if not isinstance(cell.cell_contents, ModuleType):
                yield name, cell.cell_contents


def _name_of_item(name: str, key: Any) -> str:
    if not isinstance(key, str) or not key.isidentifier() or key.startswith("__") or key in _UNNAMED_KEYS:
        return name
    return f"{name}.{key}" if name else key


# --- Data -------------------------------------------------------------------------------------------------------------


def _as_capture(name: str, value: Any, rows: Sequence[KnownRows]) -> Capture | None:
    if _is_table(value) and len(value.shape) == 2:
        count, columns = value.shape
        return Capture(name, f"a table of {count:,} rows x {columns:,} columns", is_private=count >= MIN_TABLE_ROWS)

    if any(_inherits(value, class_name) for class_name in _DATA_SET_CLASSES):
        data_set = getattr(value, "dataset", value) if _inherits(value, "DataLoader") else value
        size = f"{len(data_set):,} rows" if isinstance(data_set, Sized) else "unknown size"
        return Capture(name, f"a data set of {size}", is_private=True)

    items = _as_items(value)
    if len(items) < MIN_TABLE_ROWS:
        return None
    if (matches := max(known.count_in(items) for known in rows)) >= MIN_TABLE_ROWS:
        return Capture(name, f"{len(items):,} items, with {matches:,} from the rows of the data", is_private=True)

    # Fitted attributes of estimators end in an underscore.
    if len(items) < MIN_UNKNOWN_ROWS or name.endswith("_"):
        return None
    has_row_shape = any(known.has_shape(items) for known in rows)
    if isinstance(items, np.ndarray) and (_is_table(value) or has_row_shape or items.dtype.kind in "OU"):
        return Capture(name, f"an array of {len(items):,} rows")
    if isinstance(value, list) and isinstance(value[0], Mapping):
        return Capture(name, f"a table of {len(items):,} records", is_private=True)
    if isinstance(value, _CONTAINERS) and isinstance(next(iter(value)), str | list | tuple):
        return Capture(name, f"a {type(value).__name__} of {len(items):,} items")
    return None


def _as_items(value: Any) -> Collection[Any]:
    """Return a container, or an array for a column or a tensor. Weights and other values have no items."""
    if isinstance(value, _CONTAINERS):
        return value
    if _is_table(value):
        return np.asarray(value.to_numpy())
    if _inherits(value, "Tensor") and not _inherits(value, "Parameter"):
        with suppress(TypeError, RuntimeError):  # sparse, quantized, or of a type that NumPy lacks
            value = value.detach().cpu().numpy()
    return value if isinstance(value, np.ndarray) and value.ndim else ()


def _is_table(value: Any) -> bool:
    """Return whether a value is a DataFrame, an Arrow table or a Series."""
    return any(
        base.__name__ in ("DataFrame", "Table", "RecordBatch", "Series")
        and base.__module__.partition(".")[0] in TABLE_PACKAGES
        for base in type(value).__mro__
    )


def _inherits(value: Any, class_name: str) -> bool:
    return any(base.__name__ == class_name for base in type(value).__mro__)


def _row_hashes(rows: Iterable[Any]) -> Iterator[int]:
    return (hash(np.asarray(row, np.float32).tobytes()) for row in rows)


def _texts_in(items: Iterable[Any]) -> Iterator[str]:
    """Yield the texts among some items, or among their cells."""
    for item in items:
        cells = item.values() if isinstance(item, Mapping) else item
        if not isinstance(item, Mapping | list | tuple) and not (isinstance(item, np.ndarray) and item.ndim == 1):
            cells = (item,)
        yield from (cell for cell in cells if isinstance(cell, str))


# --- The environment --------------------------------------------------------------------------------------------------


class _Environment:
    """Finds the values of environment variables: secrets anywhere in a text, and the others as a whole text."""

    def __init__(self) -> None:
        variables = {
            name: value
            for name, value in sorted(os.environ.items())
            if len(value) >= MIN_VALUE_LENGTH and name not in _SHELL_VARIABLES
        }
        self._secrets = {name: value for name, value in variables.items() if _is_secret(name)}
        self._names_by_value = {value: name for name, value in variables.items()}

    def captures_in(self, name: str, content: str | bytes) -> list[Capture]:
        text = content if isinstance(content, str) else content.decode("latin-1")

        secrets = [variable for variable, value in self._secrets.items() if value in text]
        variables = secrets or ([self._names_by_value[text]] if text in self._names_by_value else [])
        return [_variable_capture(name, variable) for variable in variables]


def secret_values() -> dict[str, str]:
    """Return the variables of the environment that hold secrets, judging by their names or a password in a URL."""
    return {name: value for name, value in sorted(os.environ.items()) if _is_secret(name)}


def variables_named_by(texts: Collection[str]) -> set[str]:
    """Return the variables of the environment whose names some code may build from these texts.

    A template such as ``f"SHOP_{key}"`` selects all that fit it. A secret needs the rest of its name in a text too.
    """
    pieces = {piece for text in texts for piece in _PLACEHOLDER.split(text)}
    words = {piece.strip("_").upper() for piece in pieces}

    def is_named(variable: str) -> bool:
        is_setting = not _is_secret(variable) and variable not in _SHELL_VARIABLES
        if variable in texts or (is_setting and variable in words):
            return True

        for separator in re.finditer(r"(?<=.)_(?=.)", variable):
            start, end = variable[: separator.start()], variable[separator.end() :]
            fits_template = f"{start}_" in pieces or f"_{end}" in pieces
            is_spelled_out = {start.upper(), end.upper()} <= words
            if (fits_template or is_spelled_out) if is_setting else (fits_template and is_spelled_out):
                return True
        return False

    return set(filter(is_named, os.environ))


def _is_secret(variable: str) -> bool:
    return bool(_SECRET_VARIABLE.search(variable) or _URL_WITH_PASSWORD.search(os.environ[variable]))


def _variable_capture(name: str, variable: str) -> Capture:
    length = len(os.environ[variable])
    is_private = length >= MIN_VALUE_LENGTH and _is_secret(variable)
    return Capture(name, f"{_VALUE_OF}{variable}, {length:,} character{'' if length == 1 else 's'}", is_private)
