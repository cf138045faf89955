"""Pickles that contain their own code, for classes and functions that another process could not import.

Such code is defined in a notebook, in the main script, or in a module that is not installed. This module can be the
`pickle_module` of `torch.save`.
"""

from __future__ import annotations

import io
import marshal
import site
import sys
import sysconfig
from pathlib import PurePath
from types import CodeType, FunctionType, ModuleType
from typing import Any

import cloudpickle

from coe.errors import InvalidInput, Problem

PYTHON = sysconfig.get_python_version()
_INSTALL_FOLDERS = (sysconfig.get_path("stdlib"), *site.getsitepackages(), site.getusersitepackages())
_MARSHAL_VERSION = 2
"""The last version whose output does not depend on reference counts."""
_TRACKING_ID = -2
"""The position of the class ID among the arguments of cloudpickle's constructors, which its stored files fix."""


class Pickler(cloudpickle.Pickler):  # type: ignore[misc]
    """A cloudpickle pickler that also includes the code of modules that are not installed."""

    def dump(self, value: Any) -> None:
        self._registered: list[ModuleType] = []
        try:
            super().dump(value)
        finally:
            for module in self._registered:
                cloudpickle.unregister_pickle_by_value(module)

    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, CodeType):
            return load_code, (PYTHON, marshal.dumps(_without_folders(value), _MARSHAL_VERSION))
        if isinstance(value, ModuleType):
            self._include(value.__name__)
        elif isinstance(value, type | FunctionType):
            self._include(value.__module__)

        reduced = super().reducer_override(value)
        if reduced is NotImplemented or not reduced[0].__name__.startswith("_make_skeleton"):
            return reduced

        # With its random ID, a class would have another fingerprint in every session, and loading it here would
        # overwrite the methods of the user's class.
        arguments = list(reduced[1])
        arguments[_TRACKING_ID] = None
        return (reduced[0], tuple(arguments), *reduced[2:])

    def _include(self, name: str) -> None:
        if name in sys.modules and is_local_module(name) and name not in cloudpickle.list_registry_pickle_by_value():
            cloudpickle.register_pickle_by_value(sys.modules[name])
            self._registered.append(sys.modules[name])


def dumps(value: Any) -> bytes:
    """Return the pickle of a value, with the code that is not installed."""
    file = io.BytesIO()
    Pickler(file).dump(value)
    return file.getvalue()


def is_local_module(name: str) -> bool:
    """Return whether an imported module is the main script, or a source file outside the installed packages."""
    if name == "__main__":
        return True

    path = PurePath(getattr(sys.modules.get(name), "__file__", None) or "")
    if path.suffix != ".py" or not path.is_absolute() or name.partition(".")[0] == "coe":
        return False
    return "site-packages" not in path.parts and not any(map(path.is_relative_to, _INSTALL_FOLDERS))


def load_code(python: str, content: bytes) -> CodeType:
    """Load bytecode, which could crash another version of Python. Users' files name this function, so it must stay."""
    if python != PYTHON:
        remedy = f"use Python {python}, or save the project again with Python {PYTHON}"
        raise InvalidInput(Problem("pickle", f"contains code for Python {python}", remedy=remedy))

    code: CodeType = marshal.loads(content)
    return code


def _without_folders(code: CodeType) -> CodeType:
    """Keep only the name of the source file. The folder of a notebook's cell changes with every kernel."""
    constants = tuple(_without_folders(value) if isinstance(value, CodeType) else value for value in code.co_consts)
    return code.replace(co_filename=PurePath(code.co_filename).name, co_consts=constants)
