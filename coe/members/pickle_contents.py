"""The texts, arrays and tables inside a pickle, or a file of joblib, torch, skops or NumPy. Nothing is run.

A pickle is read with a stand-in for every class and function that it names. The stand-ins only record their arguments.
"""

from __future__ import annotations

import io
import json
import math
import pickle
import zipfile
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, ClassVar, Self

import numpy as np
from numpy.typing import NDArray

from coe.members import pickles
from coe.members.captures import MIN_TABLE_ROWS, TABLE_PACKAGES, Capture

MAX_TEXT_BYTES = 2**16
"""Longer byte strings are weights."""
_TABLE_BUILDERS = ("DataFrame", "_reconstruct_table", "_reconstruct_record_batch")
_ENCODER_PACKAGES = ("category_encoders", "feature_engine")
"""Their DataFrames map categories to codes, as the arrays of scikit-learn's encoders do."""
_UNKNOWN_TABLE = "a table"


@dataclass
class PickleContents:
    """The strings of a file, and its tables and numeric arrays that may have at least `MIN_TABLE_ROWS` rows."""

    texts: set[str] = field(default_factory=set)
    tables: list[Capture] = field(default_factory=list)
    arrays: list[NDArray[Any]] = field(default_factory=list)

    def add_array(self, array: NDArray[Any]) -> None:
        """Add an array of numbers or of texts."""
        if array.dtype.kind in "US":
            self.texts.update(
                cell if isinstance(cell, str) else cell.decode("latin-1") for cell in array.ravel().tolist()
            )
        elif array.dtype.kind in "fiub" and array.ndim > 1 and len(array) >= MIN_TABLE_ROWS:
            self.arrays.append(array)


def read_contents(path: Path) -> PickleContents:
    """Return what a file holds. If it cannot be read to its end, its bytes are searched instead."""
    if zipfile.is_zipfile(path):
        with suppress(zipfile.BadZipFile, KeyError, ValueError), zipfile.ZipFile(path) as archive:
            contents = _in_skops(json.loads(archive.read("schema.json")))
            _add_saved_arrays(contents, path)
            return contents

    content = pickles.plain_bytes(path)
    try:
        return _in_pickle(list(_stand_ins(content)))
    except Exception:  # a pickle that defines classes, or a damaged one, may fail in any way
        has_table = pickles.mentions(content, "DataFrame") and any(name.encode() in content for name in TABLE_PACKAGES)
        tables = [Capture("", _UNKNOWN_TABLE, is_private=True)] if has_table else []
        return PickleContents({content.decode("latin-1")}, tables)


def read_arrays(path: Path) -> PickleContents:
    """Return the arrays and texts of a `.npy` or `.npz` file."""
    contents = PickleContents()
    _add_saved_arrays(contents, path)
    return contents


def _add_saved_arrays(contents: PickleContents, path: Path) -> None:
    """Add NumPy's files, alone or in an archive. One with objects, or a damaged one, is skipped."""
    if not zipfile.is_zipfile(path):
        with suppress(ValueError, EOFError, pickle.UnpicklingError):
            contents.add_array(np.load(path, mmap_mode="r"))
        return

    with zipfile.ZipFile(path) as archive:
        for name in filter(lambda name: name.endswith(".npy"), archive.namelist()):
            with suppress(ValueError, EOFError, zipfile.BadZipFile), archive.open(name) as file:
                contents.add_array(np.lib.format.read_array(file))


# --- skops ------------------------------------------------------------------------------------------------------------


def json_nodes(root: object) -> Iterator[dict[str, Any]]:
    """Yield all objects in a JSON value."""
    waiting = [root]
    while waiting:
        value = waiting.pop()
        if isinstance(value, dict):
            yield value
            waiting += value.values()
        elif isinstance(value, list):
            waiting += value


def skops_texts(root: object) -> Iterator[str]:
    """Yield the strings that a part of a skops schema stores."""
    for node in json_nodes(root):
        if node.get("is_json") is True and node["content"].startswith('"'):
            yield json.loads(node["content"])


def _in_skops(schema: object) -> PickleContents:
    classes = {(str(node.get("__module__")), str(node.get("__class__"))) for node in json_nodes(schema)}
    tables = [Capture("", _UNKNOWN_TABLE, is_private=True)] if any(_builds_table(*name) for name in classes) else []
    return PickleContents(set(skops_texts(schema)), tables)


# --- Pickles ----------------------------------------------------------------------------------------------------------


class _Stream:
    """A file without `peek`, so that an unpickler does not read ahead into the arrays that joblib writes inline."""

    def __init__(self, content: bytes) -> None:
        file = io.BytesIO(content)
        self.read, self.readinto, self.readline = file.read, file.readinto, file.readline
        self.seek, self.tell = file.seek, file.tell
        self._content = memoryview(content)

    def view(self, size_bytes: int) -> memoryview:
        """Read some bytes without copying them."""
        start = self.tell()
        return self._content[start : self.seek(size_bytes, io.SEEK_CUR)]


class _StandIn:
    """The result of calling a class or function of a pickle."""

    module: ClassVar[str] = ""
    stream: ClassVar[_Stream]
    arguments: tuple[Any, ...]
    state: Any
    items: list[Any]
    inline_bytes: memoryview

    def __new__(cls, *arguments: Any, **keywords: Any) -> Self:
        result = super().__new__(cls)
        result.arguments, result.state, result.items = arguments, None, [keywords]
        return result

    def __call__(self, *arguments: Any) -> _StandIn:
        return _StandIn(self, *arguments)

    def __setitem__(self, key: Any, value: Any) -> None:
        self.items.append({key: value})

    def append(self, item: Any) -> None:
        self.items.append(item)

    def __setstate__(self, state: Any) -> None:
        self.state = state
        if type(self).__name__ == "NumpyArrayWrapper":
            self._read_inline_array(state)

    def _read_inline_array(self, state: dict[str, Any]) -> None:
        """Read an array of joblib: a pickle of its own if it holds objects, or else padding and raw bytes."""
        dtype = state["dtype"]
        code, item_bytes, flags = dtype.arguments[0], dtype.state[5], dtype.state[7]
        if flags & 1:  # NumPy's NPY_ITEM_REFCOUNT
            self.items.append(_StandInUnpickler(self.stream).load())
            return

        if state.get("numpy_array_alignment_bytes") is not None:
            self.stream.read(self.stream.read(1)[0])
        self.inline_bytes = self.stream.view(
            math.prod(state["shape"]) * (item_bytes if item_bytes >= 0 else int(code[1:]))
        )


class _StandInUnpickler(pickle.Unpickler):
    def __init__(self, stream: _Stream) -> None:
        super().__init__(stream, encoding="latin-1")
        self._stream = stream

    def find_class(self, module: str, name: str) -> Any:
        if name == "_reconstructor":  # how the protocols 0 and 1 create an instance
            return lambda stand_in, *arguments: stand_in(*arguments)
        return type(name, (_StandIn,), {"module": module, "stream": self._stream})

    def persistent_load(self, key: Any) -> None:
        """Skip torch's tensors."""


def _stand_ins(content: bytes) -> Iterator[Any]:
    """Yield the value of each of several consecutive pickles. Other data may follow them, as in torch's files."""
    stream = _Stream(content)
    yield _StandInUnpickler(stream).load()

    while content[stream.tell() : stream.tell() + 2] in (b"\x80\x02", b"\x80\x03", b"\x80\x04", b"\x80\x05"):
        yield _StandInUnpickler(stream).load()


def _in_pickle(root: Any) -> PickleContents:
    contents = PickleContents()
    for _, value in _walk(root):
        if isinstance(value, str):
            contents.texts.add(value)
        elif isinstance(value, bytes) and len(value) <= MAX_TEXT_BYTES:
            contents.texts.add(value.decode("latin-1"))
        elif (array := _as_array(value)) is not None:
            contents.add_array(array)

    for name, value in _walk(root, without=_ENCODER_PACKAGES):
        if isinstance(value, _StandIn) and _builds_table(value.module, type(value).__name__):
            rows = _count_rows(value)
            if rows is None or rows >= MIN_TABLE_ROWS:
                description = _UNKNOWN_TABLE if rows is None else f"a table of {rows:,} rows"
                contents.tables.append(Capture(name, description, is_private=True))
    return contents


def _walk(root: Any, without: tuple[str, ...] = ()) -> Iterator[tuple[str, Any]]:
    """Yield each value with the attribute that holds it, except inside the objects of some packages."""
    visited = set()
    waiting = [("", root)]
    while waiting:
        name, value = waiting.pop()
        if isinstance(value, int | float) or id(value) in visited:
            continue

        visited.add(id(value))
        yield name, value

        if isinstance(value, dict):
            waiting += [(name, key) for key in value]
            waiting += [(name, item) for item in value.values()]
        elif isinstance(value, list | tuple | set | frozenset):
            waiting += [(name, item) for item in value]
        elif isinstance(value, _StandIn) and not value.module.startswith(without):
            waiting += [(name, value.arguments), (name, value.items), (name, value.state)]

            # Only attributes name a value, since the keys of other dicts may be cells.
            if isinstance(value.state, dict):
                waiting += [(str(attribute), item) for attribute, item in value.state.items()]


def _as_array(value: Any) -> NDArray[Any] | None:
    """Return the array that NumPy or joblib would build from a stand-in, unless it holds objects."""
    with suppress(LookupError, AttributeError, TypeError, ValueError):
        match type(value).__name__:
            case "_reconstruct":
                _, shape, dtype, is_fortran, content = value.state
            case "_frombuffer":
                content, dtype, shape, order = value.arguments[:4]
                is_fortran = order == "F"
            case "NumpyArrayWrapper":
                content = value.inline_bytes
                shape, dtype, is_fortran = value.state["shape"], value.state["dtype"], value.state["order"] == "F"
            case _:
                return None

        if isinstance(content, _StandIn):  # the protocols up to 2 write bytes as `encode(text, "latin1")`
            content = content.arguments[0].encode("latin-1")

        items = np.frombuffer(content, dtype.state[1] + dtype.arguments[0])
        return items.reshape(shape, order="F" if is_fortran else "C")
    return None


def _builds_table(module: str, name: str) -> bool:
    return name in _TABLE_BUILDERS and module.partition(".")[0] in TABLE_PACKAGES


def _count_rows(table: _StandIn) -> int | None:
    """Return the length of a pandas index, or of the longest array of an Arrow table. None if it cannot be found."""
    with suppress(LookupError, AttributeError, TypeError, ValueError):
        part = table.state["_mgr"].arguments[1][1] if table.module.startswith("pandas") else table
        return max(length for _, value in _walk(part) if (length := _length_of(value)) is not None)
    return None


def _length_of(value: Any) -> int | None:
    """Return the length of a range or an array, as pandas, NumPy, joblib and Arrow write it."""
    if isinstance(value, dict) and "stop" in value:
        return len(range(value["start"], value["stop"], value["step"]))

    match type(value).__name__:
        case "_reconstruct":
            return int(value.state[1][0])
        case "_frombuffer":
            return int(value.arguments[2][0])
        case "NumpyArrayWrapper":
            return int(value.state["shape"][0])
        case "_restore_array":
            return int(value.arguments[0][1])
    return None
