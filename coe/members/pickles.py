"""Pickled models. Loading one runs code, so a member must opt in with the option ``pickle``.

    options:
      pickle: true
      sha256: 9f86d081...      # of the file, or a list for several; required outside the project's folder
      modules: [steps]         # modules of the project whose classes the pickle refers to

`coe.project.consent` asks before one is loaded. `mentions`, `own_modules` and `sklearn_version` only search a file's bytes.
"""

from __future__ import annotations

import functools
import hashlib
import io
import lzma
import os
import pickle
import re
import shutil
import sys
import tempfile
import zipfile
import zlib
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from types import ModuleType
from typing import IO, Any

from coe.errors import InvalidInput, Problem, model_location
from coe.io.storage.compression import decompressed
from coe.members.bytecode_sources import sources_in
from coe.members.code import imported, imported_module
from coe.members.parts import weight_names
from coe.members.remote import forget, is_uri, resolved
from coe.types import Member

OPTIONS = ("pickle", "sha256", "modules")
ENDINGS = (".pkl", ".pickle", ".joblib", ".sav", ".dill", ".cloudpickle")
_VERSION = re.compile(rb"_sklearn_version.{1,12}?(\d+\.\d+(?:\.\d+|\.dev\d+|rc\d+)*)", re.DOTALL)


def is_pickle(name: str) -> bool:
    """True for the name of a pickle or joblib file, compressed or not."""
    return re.sub(r"\.(gz|z|bz2|xz|lzma|lz4)$", "", name.lower()).endswith(ENDINGS)


def pickled_files(member: Member) -> list[str]:
    """The files of a member that may run code when they are loaded."""
    if member.traits.is_deployment:
        return weight_names(member)
    if member.runner not in ("sklearn", "torch", "callable") or member.model or not member.options.get("pickle"):
        return []
    return [name for name in weight_names(member) if not name.lower().endswith(".skops")]


def is_elsewhere(name: str) -> bool:
    """True for a URI, and for a path that leaves the project's folder."""
    return is_uri(name) or Path(name).expanduser().is_absolute() or Path(os.path.normpath(name)).parts[:1] == ("..",)


def verified(name: str, options: Mapping[str, Any], base_dir: Path, where: str) -> bytes:
    """The bytes of a file, checked against the option ``sha256``. Load these, since the file may change after the check."""
    given = options.get("sha256")
    if given is None and is_elsewhere(name):
        rule = "is outside the project folder and can run code, so its hash is required"
        remedy = "add `sha256: HASH`, with the output of `sha256sum` for a copy that you trust"
        raise InvalidInput(Problem(where, rule, name, remedy))
    for is_first in (True, False):
        try:
            content = resolved(name, base_dir).read_bytes()
        except OSError as error:
            raise InvalidInput(Problem(where, f"{name} cannot be read", error.strerror or "")) from None
        if given is None or (found := hashlib.sha256(content).hexdigest()) in _listed_hashes(given):
            return content
        if not (is_first and is_uri(name) and forget(name)):  # this machine may have had an older copy
            break
    remedy = "it was not loaded. Restore the file, or change `sha256` if you trust this one"
    raise InvalidInput(Problem(where, f"{name} must match the hash in `sha256`", found, remedy))


def open_verified(name: str, options: Mapping[str, Any], base_dir: Path, where: str) -> IO[bytes]:
    """Open a file like `verified`. It is streamed if possible, which saves a copy in memory."""
    given = options.get("sha256")
    with suppress(OSError):  # `verified` explains an unreadable file, and needs no room on the disk
        if given is None and not is_elsewhere(name):
            return resolved(name, base_dir).open("rb")
        if given is not None and (copy := _copy_with_hash(resolved(name, base_dir), _listed_hashes(given))):
            return copy

    return io.BytesIO(verified(name, options, base_dir, where))


def _copy_with_hash(path: Path, hashes: list[str]) -> IO[bytes] | None:
    """Copy a file to one without a name, which cannot change after the check. Return None if its hash differs."""
    with ExitStack() as stack, path.open("rb") as original:
        copy = stack.enter_context(tempfile.TemporaryFile())
        shutil.copyfileobj(original, copy)

        copy.seek(0)
        if hashlib.file_digest(copy, "sha256").hexdigest() not in hashes:
            return None

        copy.seek(0)
        stack.pop_all()
        return copy


def _listed_hashes(given: object) -> list[str]:
    return [str(one).lower() for one in (given if isinstance(given, list | tuple) else [given])]


@contextmanager
def loading(name: str, member: Member, base_dir: Path, hint: str = "") -> Iterator[None]:
    """A context for unpickling, in which failures become `InvalidInput`. hint: their likely cause, if one is known.

    Classes that the training script defined itself are pickled under ``__main__``. They are looked up in the option ``modules``.
    So are functions that the pickle holds as the bytecode of another Python.
    """
    main, stand_in = sys.modules["__main__"], ModuleType("__main__")
    modules = [imported_module(module, member, base_dir) for module in member.options.get("modules", ())]
    for module in modules:
        vars(stand_in).update({key: value for key, value in vars(module).items() if not key.startswith("__")})
    sys.modules["__main__"] = stand_in
    try:
        with sources_in(modules):
            yield
    except InvalidInput as error:
        raise InvalidInput(
            replace(problem, where=f"model '{member.name}': {name}") for problem in error.problems
        ) from None
    except Exception as error:  # a pickle may raise anything
        found, remedy = f"{type(error).__name__}: {error}"[:300], hint or "is it a complete pickle or joblib file?"
        if isinstance(error, AttributeError) and "__main__" in str(error):
            remedy = (
                "it uses code defined in the training script: copy that code into steps.py, and add `modules: [steps]`"
            )
        elif isinstance(error, ImportError) and not str(error.name).startswith("sklearn"):
            remedy = f"install {str(error.name).partition('.')[0]}, or put the module next to coe.yaml"
        raise InvalidInput(Problem(f"model '{member.name}'", f"{name} cannot be unpickled", found, remedy)) from error
    finally:
        sys.modules["__main__"] = main


def load_function(name: str, member: Member, base_dir: Path) -> Callable[..., Any]:
    """Return one of a member's functions, from a pickle that it has opted in to, or else by its import path."""
    if name not in pickled_files(member):
        return imported(member, base_dir, name)

    content = verified(name, member.options, base_dir, model_location(member.name))
    with loading(name, member, base_dir):
        function: Callable[..., Any] = pickle.loads(content)
    return function


def plain_bytes(path: Path) -> bytes:
    """A pickle without its compression; of a ZIP archive, as torch and skops write them, the parts that name classes."""
    data = b""
    with suppress(OSError, zlib.error, lzma.LZMAError, zipfile.BadZipFile):  # reported when the file is loaded
        data = path.read_bytes()
        if data.startswith(b"PK\3\4"):
            with zipfile.ZipFile(path) as archive:
                return b"".join(archive.read(name) for name in archive.namelist() if name.endswith((".pkl", ".json")))
        if data.startswith(b"\x78"):  # joblib's default
            return zlib.decompress(data)
        return lzma.decompress(data) if data.startswith(b"\x5d\0") else decompressed(data)
    return data


def mentions(content: bytes, text: str) -> bool:
    """True where a pickle has this string or module name, in any protocol; or the schema of skops has it."""
    word = text.encode()
    size = len(word).to_bytes(4, "little")
    forms = (b"\x8c" + size[:1] + word, b"X" + size + word, b"c%b\n" % word, b"V%b\n" % word, b'"%b"' % word)
    return any(form in content for form in forms)


def own_modules(path: Path, folder: Path) -> tuple[str, ...]:
    """The modules of a project's folder that a pickle refers to. They belong to its fingerprint, and are deployed with it."""
    modules = []
    for place, packages, names in os.walk(folder):
        packages[:] = [name for name in packages if name.isidentifier() and name != "__pycache__"]
        packages[:] = [name for name in packages if not Path(place, name, "pyvenv.cfg").exists()]
        parts = Path(place).relative_to(folder).parts
        modules += [".".join((*parts, name[:-3])).removesuffix(".__init__") for name in names if name.endswith(".py")]
    state = path.stat()
    return _mentioned(path.resolve(), (state.st_size, state.st_mtime_ns), tuple(sorted(modules))) if modules else ()


@functools.cache
def _mentioned(path: Path, _state: tuple[int, int], modules: tuple[str, ...]) -> tuple[str, ...]:
    """A module's name must be followed by a name and the opcode STACK_GLOBAL, or stand in the opcode GLOBAL: a word of a
    vectorizer's vocabulary, such as "train", is no module."""
    content, memo = plain_bytes(path), rb"(?:\x94|q.|r....)?"
    name = rb"(?:\x8c.[\w.\x80-\xff]+?" + memo + rb"|h.|j....)"

    def is_named(word: bytes) -> bool:
        stacked = re.escape(b"\x8c" + bytes([len(word) % 256]) + word) + memo + name + rb"\x93"
        return bool(re.search(stacked, content, re.DOTALL) or re.search(b"c" + re.escape(word) + rb"\n\w+\n", content))

    return tuple(module for module in modules if module != "__main__" and is_named(module.encode()))


def sklearn_version(path: Path) -> str:
    """The version of scikit-learn that wrote a pickle; empty where it does not say."""
    found = _VERSION.search(plain_bytes(path))
    return found[1].decode() if found else ""
