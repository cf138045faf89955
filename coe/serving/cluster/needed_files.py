"""Follows the references from models to the files of a project.

A file is *needed* if it is a part of a model (`coe.members.parts`), is named in its entry, or is imported by a needed
module. A file is merely *mentioned* if its name occurs in a string of a needed module, or in a needed settings file.
"""

from __future__ import annotations

import ast
import os
import re
import sys
import sysconfig
from collections.abc import Collection, Iterator
from fnmatch import fnmatch
from functools import cache
from importlib.machinery import PathFinder
from pathlib import Path, PurePath

from coe.members.parts import EXTERNAL_DATA_ENDINGS, ModelParts, imported_files, module_files
from coe.serving.cluster.secret_files import MAX_SEARCHED_BYTES, may_hold_secrets
from coe.types import Member

REQUIREMENTS = "requirements.txt"
"""The packages that the project's own modules import."""
LOCK = "coe.lock"
"""All packages with their hashes."""

_SETTINGS_SUFFIXES = {".json", ".yaml", ".yml", ".toml", ".ini", ".cfg", ".txt"}
_VOCABULARY_NAME = re.compile(r"tokenizer|vocab|merges")
_WORD = re.compile(r"[\w.*/-]+")
_MODULE_NAME = re.compile(r"[\w-]+(\.[\w-]+)*")


def needed_files(folder: Path, files: Collection[Path], named: object) -> tuple[set[Path], set[str]]:
    """Return the needed files, and the texts in them that may mention further ones.

    Args:
        folder: The project's folder.
        files: The files to choose from, relative to it.
        named: Models, and texts that name files and modules, in any lists and mappings.
    """
    folder = folder.absolute()
    available = set(files)
    unread = _named_files(folder, available, named)

    needed: set[Path] = set()
    mentions: set[str] = set()
    while unread:
        path = unread.pop()
        if path in needed or path not in available:
            continue

        needed.add(path)
        if path.suffix == ".py":
            unread += _imported_project_files(folder, path)
            mentions |= _string_literals(folder / path)
        elif path.suffix in _SETTINGS_SUFFIXES:
            mentions |= _words(folder / path)

    return needed, mentions


def unused_weights(folder: Path, files: Collection[Path], needed: set[Path], entries: Collection[object]) -> set[Path]:
    """Return the files of the models in `entries` that are neither needed nor mentioned."""
    places = {Path(os.path.normpath(text)) for text in _entry_values(list(entries))} - {Path()}
    places |= {
        place.with_name(place.name + ending) for place in places if place.name for ending in EXTERNAL_DATA_ENDINGS
    }
    weights = {path for path in files if path not in needed and _is_within(path, places)}
    if not weights:
        return set()

    modules = [path for path in needed if path.suffix == ".py"]
    literals = {text for path in modules for text in _string_literals(folder / path)}

    # Code may read any settings file, while a model's own settings can name another model, such as an adapter's base.
    readable = set(files) - weights if modules else needed
    settings = [path for path in readable if path.suffix in _SETTINGS_SUFFIXES and not is_vocabulary(path)]
    places_in_settings = {_as_relative_path(word) for path in settings for word in _words(folder / path)} - {Path()}

    return {path for path in weights if not _is_within(path, places_in_settings) and not is_mentioned(path, literals)}


def is_mentioned(path: Path, mentions: Collection[str]) -> bool:
    """Return whether a text has the file's name, its folder's name, or its ending, as in ``f"{name}.csv"``."""
    for text in mentions:
        name = text.rstrip("/").rpartition("/")[2]
        if name in path.parts or ("." in name and fnmatch(path.name, f"*{name}")):
            return True
    return False


def is_vocabulary(path: Path) -> bool:
    """Return whether a file is named like a tokenizer's, so that it may hold any word."""
    return _VOCABULARY_NAME.match(path.name) is not None


def texts_in(named: object) -> Iterator[str]:
    """Yield the texts in nested lists and mappings, including those in the settings of models."""
    for item in _keys_and_values(named):
        if isinstance(item, Member):
            yield from texts_in(ModelParts(item, Path()).settings)
        elif isinstance(item, str):
            yield item


def _named_files(folder: Path, files: Collection[Path], named: object) -> list[Path]:
    """Return the paths that `named` refers to directly. Some may not exist."""
    texts = set(texts_in(named)) - {""}
    places = {Path(os.path.normpath(text)) for text in texts} | {Path(REQUIREMENTS), Path(LOCK)}
    in_named_folders = [path for path in files if not places.isdisjoint(path.parents)]

    members = [item for item in _keys_and_values(named) if isinstance(item, Member)]
    modules = set(filter(_MODULE_NAME.fullmatch, (text.partition(":")[0] for text in texts)))

    return [
        *(path for member in members for path in ModelParts(member, folder).files_in_folder()),
        *places,
        *(path for path in in_named_folders if not may_hold_secrets(folder / path)),
        *(path.relative_to(folder) for module in modules for path in module_files(module, folder)),
    ]


def _imported_project_files(folder: Path, module: Path) -> list[Path]:
    """Return the files that a module imports. A file that is named like an installed module is not the one meant."""
    imported = (Path(os.path.relpath(source, folder)) for source in imported_files(folder / module, folder))
    return [path for path in imported if not _is_installed(path.parts[0].removesuffix(".py"))]


@cache
def _is_installed(module: str) -> bool:
    if module in sys.stdlib_module_names:
        return True

    site_packages = [sysconfig.get_path("purelib"), sysconfig.get_path("platlib")]
    return bool(module) and PathFinder.find_spec(module, site_packages) is not None


def _keys_and_values(value: object) -> Iterator[object]:
    if isinstance(value, dict | list | tuple):
        for inner in value.items() if isinstance(value, dict) else value:
            yield from _keys_and_values(inner)
    else:
        yield value


def _entry_values(entry: object) -> Iterator[str]:
    """Yield the texts of a model's entry, without its keys."""
    if isinstance(entry, str):
        yield entry
    elif isinstance(entry, dict | list | tuple):
        for inner in entry.values() if isinstance(entry, dict) else entry:
            yield from _entry_values(inner)


def _is_within(path: Path, places: set[Path]) -> bool:
    return not places.isdisjoint((path, *path.parents))


def _as_relative_path(text: str) -> Path:
    """Return the path that a text may name, as seen from the project's folder or from one inside it."""
    return Path(*(part for part in PurePath(os.path.normpath(text)).parts if part != ".."))


def _string_literals(module: Path) -> set[str]:
    """Return the string constants of a module, or none if it is broken."""
    try:
        tree = ast.parse(_searchable_text(module))
    except SyntaxError, ValueError:
        return set()
    return {node.value for node in ast.walk(tree) if isinstance(node, ast.Constant) and isinstance(node.value, str)}


def _words(path: Path) -> set[str]:
    return set(_WORD.findall(_searchable_text(path)))


def _searchable_text(path: Path) -> str:
    return path.read_text(encoding="utf-8", errors="ignore") if path.stat().st_size <= MAX_SEARCHED_BYTES else ""
