"""The code and files of a user's model: their import, and the fingerprint of all that affects its answers."""

from __future__ import annotations

import hashlib
import importlib
import importlib.util
import json
import sys
import time
from collections.abc import Callable
from importlib.machinery import ModuleSpec
from pathlib import Path
from types import ModuleType
from typing import Any

from coe.errors import Command, InvalidInput, Problem, Stale
from coe.members.own_modules import OwnModules, modules_under
from coe.members.parts import ModelParts, with_imports
from coe.members.remote import forget, is_uri
from coe.types import Member
from coe.utils.plugins import import_path

CHUNK_BYTES = 2**20


_importable: list[str] = []
"""Folders that `make_importable` has added, the current one last."""


def make_importable(base_dir: Path) -> None:
    """Put a folder first on the import path, so that `models.py` beside the pool file is the one imported.

    Installed packages do not see the folder (`coe.members.own_modules`).
    Modules of a folder that was added before are unloaded if this folder has modules of the same name: two pools may each have
    their own `models.py` in one process.
    """
    if not base_dir.is_dir():
        raise InvalidInput(
            Problem(str(base_dir), "is not a folder on this node", remedy="it must contain the pool file and its code")
        )
    folder = str(base_dir.resolve())
    _install_finder(base_dir)
    if sys.path[:1] == [folder]:
        return
    if folder in sys.path:
        sys.path.remove(folder)
    sys.path.insert(0, folder)
    importlib.invalidate_caches()
    earlier = [f for f in _importable if f != folder]
    own = {path.stem for path in base_dir.iterdir() if path.suffix == ".py" or path.is_dir()} if earlier else set()
    own.discard("coe")  # A second import of the running package would duplicate its classes.
    for name, module in modules_under(own).items():
        file = getattr(module, "__file__", None)
        if file and _is_in(file, earlier) and not _is_in(file, [folder]):
            del sys.modules[name]
    _importable[:] = [*earlier, folder]


def unload_modules(base_dir: Path) -> None:
    """Make the next import of a folder's modules read their files again."""
    _install_finder(base_dir).unload()


def forget_folder(base_dir: Path) -> None:
    """Undo `make_importable` for a folder that is about to be deleted."""
    unload_modules(base_dir)

    folder = str(base_dir.resolve())
    del sys.path_importer_cache[folder]
    for folders in (sys.path, _importable):
        folders[:] = [other for other in folders if other != folder]


def _install_finder(base_dir: Path) -> OwnModules:
    """Give the folder its finder unless it has one, and return it."""
    folder = str(base_dir.resolve())
    finder = sys.path_importer_cache.get(folder)
    if not isinstance(finder, OwnModules):
        finder = OwnModules(folder)
        sys.path_importer_cache[folder] = finder
    return finder


def _is_in(file: str, folders: list[str]) -> bool:
    return not set(map(str, Path(file).resolve().parents)).isdisjoint(folders)


def imported(member: Member, base_dir: Path, path: str | None = None) -> Callable[..., Any]:
    """Import the factory or function that `member.model` names, or the one at another import `path`.

    The folder's modules are imported again after an edit. Otherwise a long-running process, such as a notebook, would
    cache the old code's answers under the new code's fingerprint.

    Raises:
        InvalidInput: It cannot be imported.
    """
    path = path or member.model
    if ":" not in path:
        found = f"'{path}'" if path else "nothing"
        rule = f"runner '{member.runner}' needs `model`, an import path like package.module:name"
        raise InvalidInput(Problem(f"model '{member.name}'", rule, found))

    make_importable(base_dir)
    finder = _install_finder(base_dir)
    if finder.has_changed():
        finder.unload()

    try:
        return import_path(path, f"model of model '{member.name}'")
    finally:  # a failed import leaves the modules that it has imported so far
        finder.track(with_imports(finder.imported_files(), base_dir.resolve()))

        # A function usually reads its weights when its module is imported.
        if member.runner == "callable" and member.weights and not is_uri(member.weights):
            finder.track(ModelParts(member, base_dir).weights)


def imported_module(name: str, member: Member, base_dir: Path) -> ModuleType:
    """A module that a member's option ``modules`` names; `InvalidInput` where it cannot be imported."""
    make_importable(base_dir)
    try:
        return importlib.import_module(name)
    except Exception as error:  # the user's code may raise anything
        found = f"{type(error).__name__}: {error}"
        raise InvalidInput(Problem(f"model '{member.name}'", f"module {name} cannot be imported", found)) from error


def fingerprint(member: Member, base_dir: Path) -> str:
    """SHA-256 of what affects a member's answers: runner, model, options, threshold, variant, weights and source files.

    The source files are the module of `model`, that of a runner given by dotted path, and the modules of the folder that these
    import. The predictions that a table member replays count as its weights. Other files that a function reads are left out,
    unless the member names them as its weights.
    """
    return _digest(member, source_files(member, base_dir))


def _digest(member: Member, paths: list[Path]) -> str:
    threshold = [] if member.threshold is None else [member.threshold]
    keys = ("precision", "engine", "score", "image", "preprocess", "logged")
    variant = [{key: value} for key in keys if (value := getattr(member, key))]
    if member.preprocessing != "standard":
        variant.append({"preprocessing": member.preprocessing})
    if member.label_outputs is not None:
        variant.append({"labels": [member.label_outputs.model_dump(), *member.label_outputs.thresholds]})
    columns = [member.columns] if member.columns else []
    facts = json.dumps(
        [member.runner, member.model, member.options, *threshold, *columns, *variant], sort_keys=True, default=str
    )
    try:
        states = [path.stat() for path in paths]
        key = facts, *((str(path), s.st_ino, s.st_size, s.st_mtime_ns) for path, s in zip(paths, states, strict=True))
        if key in _fingerprints:
            return _fingerprints[key]
        digest = hashlib.sha256(facts.encode())
        for path, state in zip(paths, states, strict=True):
            digest.update(str(state.st_size).encode() + b":")
            with path.open("rb") as file:
                while part := file.read(CHUNK_BYTES):
                    digest.update(part)
    except OSError as error:
        rule = f"{error.filename} cannot be read"
        raise InvalidInput(Problem(f"model '{member.name}'", rule, error.strerror or "")) from None
    if all(time.time() - state.st_mtime > SETTLED_S for state in states):
        _fingerprints[key] = digest.hexdigest()
    return digest.hexdigest()


_fingerprints: dict[tuple[object, ...], str] = {}
"""Fingerprints of files that this process has read: weights may be large, and every step needs them."""
SETTLED_S = 2.0
"""Age from which a file's time identifies its content: a newer file may be written again within the resolution of the clock."""


def _is_certified_version(member: Member, base_dir: Path) -> bool:
    """Return whether a model has its `sha256`, which in a stored plan may cover only its `files_by_name`."""
    if fingerprint(member, base_dir) == member.sha256:
        return True

    by_name = ModelParts(member, base_dir).files_by_name
    return _digest(member, by_name + _code_files(member, base_dir)) == member.sha256


def check_unchanged(member: Member, base_dir: Path) -> None:
    """Raise `Stale` where code or weights are not those of the member's `sha256`, which plans take from the certified model."""
    if member.sha256 is None or _is_certified_version(member, base_dir):
        return
    is_copy = member.weights is not None and is_uri(member.weights) and forget(member.weights)
    if is_copy and fingerprint(member, base_dir) == member.sha256:  # this node had an older copy
        return
    files = ", ".join(str(path) for path in source_files(member, base_dir)) or f"`model` of '{member.name}'"
    remedy = f"restore the certified files, or run `{Command('check')}` to certify the current model, and deploy it"
    rule = "its code or weights have changed since the plan was made, so its accuracy is unknown"
    raise Stale(Problem(f"model '{member.name}'", rule, files, remedy))


def source_files(member: Member, base_dir: Path) -> list[Path]:
    """Return the files whose content is part of a member's fingerprint: its `ModelParts.files`, and then its code."""
    return ModelParts(member, base_dir).files + _code_files(member, base_dir)


def _code_files(member: Member, base_dir: Path) -> list[Path]:
    make_importable(base_dir)
    specs = [_spec(module, member) for module in ModelParts(member, base_dir).modules]
    sources = [Path(spec.origin) for spec in specs if spec.has_location and spec.origin]
    return with_imports(sources, base_dir.resolve())


def _spec(module: str, member: Member) -> ModuleSpec:
    try:
        spec = importlib.util.find_spec(module)
    except (ImportError, ValueError) as error:
        raise InvalidInput(Problem(f"model '{member.name}'", f"module {module} cannot be found", str(error))) from None
    if spec is None:
        remedy = "put it next to the pool file, or install it"
        raise InvalidInput(Problem(f"model '{member.name}'", f"module {module} cannot be found", remedy=remedy))
    return spec
