"""Describes a function that an earlier release saved as the bytecode of another version of Python.

`marshal.loads` must not see such code: it rewrites the instructions that it loads, which can crash the process. The
layout around the instructions is the same from Python 3.11 to 3.14, and this module reads only that.
"""

from __future__ import annotations

import io
import marshal
import struct
from dataclasses import dataclass
from typing import Any

_IS_REFERENCED = 0x80
_IS_FREE_VARIABLE = 0x80
_FIXED_SIZES = {"N": 0, "F": 0, "T": 0, ".": 0, "i": 4, "g": 8, "y": 16}
"""The bytes after the type code of None, False, True, an ellipsis, and an int, a float and a complex number."""


@dataclass(frozen=True)
class StoredCode:
    """The parts of a code object that do not depend on the version of Python.

    Attributes:
        qualified_name: Such as ``build.<locals>.Net.forward``.
        parameters: The names of the parameters, without ``*args`` and ``**kwargs``.
        free_variables: The variables of enclosing functions that it uses.
        names: The global variables and attributes that it uses.
        constants: The constants that it uses.
    """

    qualified_name: str
    parameters: tuple[str, ...]
    free_variables: tuple[str, ...]
    names: tuple[str, ...]
    constants: tuple[Any, ...]


def describe_code(content: bytes) -> StoredCode:
    """Read the output of `marshal.dumps` for a code object."""
    code: StoredCode = _Reader(content).read_value()
    return code


class _Reader:
    def __init__(self, content: bytes) -> None:
        self._file = io.BytesIO(content)
        self._referenced: list[Any] = []

    def read_value(self) -> Any:
        first = self._read_number("B")
        kind = chr(first & ~_IS_REFERENCED)
        if not first & _IS_REFERENCED:
            return self._read_content(kind)

        # A value gets its number before its parts do.
        position = len(self._referenced)
        self._referenced.append(None)
        self._referenced[position] = self._read_content(kind)
        return self._referenced[position]

    def _read_content(self, kind: str) -> Any:
        match kind:
            case "c":
                return self._read_code()
            case "r":
                return self._referenced[self._read_number("<i")]
            case "s":
                return self._file.read(self._read_number("<i"))
            case "a" | "A" | "t" | "u":
                return self._file.read(self._read_number("<i")).decode(errors="surrogatepass")
            case "z" | "Z":
                return self._file.read(self._read_number("B")).decode()
            case "(" | ">":  # a tuple or a frozen set
                return self._read_values(self._read_number("<i"))
            case ")":
                return self._read_values(self._read_number("B"))
            case ":":
                return slice(*self._read_values(3))
            case "l":  # an int of so many digits, which have two bytes each
                digits = self._read_number("<i")
                return marshal.loads(b"l" + struct.pack("<i", digits) + self._file.read(2 * abs(digits)))
            case _:
                return marshal.loads(kind.encode() + self._file.read(_FIXED_SIZES[kind]))

    def _read_code(self) -> StoredCode:
        n_positional, _, n_keyword_only, _, _ = (self._read_number("<i") for _ in range(5))
        _, constants, names, variables, kinds, _, _, qualified_name = self._read_values(8)

        self._read_number("<i")  # the first line
        self._read_values(2)  # the tables of lines and of exceptions

        parameters = variables[: n_positional + n_keyword_only]
        free = tuple(name for name, kind in zip(variables, kinds, strict=True) if kind & _IS_FREE_VARIABLE)
        return StoredCode(qualified_name, parameters, free, names, constants)

    def _read_values(self, count: int) -> tuple[Any, ...]:
        return tuple(self.read_value() for _ in range(count))

    def _read_number(self, layout: str) -> int:
        number: int = struct.unpack(layout, self._file.read(struct.calcsize(layout)))[0]
        return number
