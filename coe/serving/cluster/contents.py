"""What of a project's folder travels to other machines: what the models need, nothing secret, and what they might read.

The parts of the plan's models travel (`coe.members.parts`), and so does all else that it names. Of the other files

- those that look like keys, tokens or passwords, by name or content, never travel;
- nor do Python files that nothing imports: where models run, the folder comes before installed packages, so that a
  `pandas.py` would take the place of pandas;
- tables, logs and notebooks only travel where the models' code or settings speak of such files;
- the weights of models outside the plan only travel if code or settings name them;
- the project's data follows `coe.project.project_data`;
- the rest travels, since a model may read a vocabulary or a list of labels, and is named to the user.

A file ``.coeignore`` has the last word: patterns of other files that stay here, and after a ``!`` of those that travel.
"""

from __future__ import annotations

import ast
import os
import re
import sys
import sysconfig
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from fnmatch import fnmatch
from functools import cache
from importlib.machinery import PathFinder
from pathlib import Path, PurePath
from typing import Literal

from coe.io.web.api_keys import holds_key
from coe.members.parts import EXTERNAL_DATA_ENDINGS, ModelParts, imported_files, module_files
from coe.serving.cluster.ignore_file import IGNORE, IgnoreFile
from coe.serving.cluster.node_groups import MARK
from coe.types import Member

REQUIREMENTS, LOCK = "requirements.txt", "coe.lock"
"""The packages that the project's own modules import; and all packages with their hashes."""
_ENVIRONMENTS = {"__pycache__", "node_modules", "site-packages"}
_COPIES = r"(\.(gz|bz2|xz|zst|zip|bak|old|\d+))*"
_SECRET_NAME = re.compile(
    r"env|.*\.env(\..*)?|tokens\.ya?ml|.*\.(pem|key|p8|p12|pfx|jks|keystore|kdbx|ppk|gpg|har|tfvars)" + _COPIES + "|"
    r"id_(rsa|dsa|ecdsa|ed25519).*|.*(credential|secret|passw(or)?d|api[_-]?key|auth_token|netrc|kubeconfig|\.tfstate).*",
    re.IGNORECASE,
)
_SECRET_CONTENT = re.compile(
    rb"-----BEGIN [A-Z0-9 ]*PRIVATE KEY|\"(private_key|client_secret|refresh_token)\"\s*:|(?i:aws_secret_access_key)"
    rb"|^[\"{ ]*kind\"?:\s*[\"']?tokens\b|\b(sk-|hf_|gh[opsu]_|github_pat_|glpat-|xox[abp]-|AKIA|AIza)[A-Za-z0-9_-]{16,}",
    re.MULTILINE,
)
_RECORD = re.compile(
    r".*\.(csv|tsv|parquet|arrow|feather|xlsx?|db|sqlite3?|sql|dump|jsonl|ndjson|log|ipynb)" + _COPIES, re.IGNORECASE
)
"""Tables, logs and notebooks."""
_CODE = {".py", ".pyc", ".pyd", ".so"}
_SETTINGS = {".json", ".yaml", ".yml", ".toml", ".ini", ".cfg", ".txt"}
_VOCABULARY = re.compile(r"tokenizer|vocab|merges")
_WORDS = re.compile(r"[\w.*/-]+")
_MODULE = re.compile(r"[\w-]+(\.[\w-]+)*")
_MAX_TEXT = 2**20
"""Files above so many bytes are not searched."""
_SHOWN = 8

DataRule = Literal["never", "if named"]
"""When a data file is uploaded: never, or if the models' code or settings name it or its folder."""


@dataclass(frozen=True)
class Contents:
    """The files of a project, by what happens to them; paths are relative to its folder."""

    needed: tuple[Path, ...]
    others: tuple[Path, ...]
    """Those that travel, since nobody knows whether a model reads them."""
    left_out: tuple[Path, ...]

    @property
    def travelling(self) -> tuple[Path, ...]:
        """All files that travel, in a fixed order."""
        return tuple(sorted((*self.needed, *self.others)))

    def notes(self) -> Iterator[str]:
        """Warnings about the files to be uploaded, each with a remedy."""
        if self.others:
            yield f"the upload also includes {_listed(self.others)}; list files that the models do not need in {IGNORE}"
        if self.left_out:
            yield f"the upload excludes {_listed(self.left_out)}; list files that the models need in {IGNORE}, prefixed with !"


def _listed(paths: Collection[Path]) -> str:
    """The files, those in one folder together."""
    counts = Counter(path.parts[0] + (os.sep if len(path.parts) > 1 else "") for path in paths)
    shown = [
        name if count == 1 and not name.endswith(os.sep) else f"{name} ({count})" for name, count in counts.items()
    ]
    more = len(shown) - _SHOWN
    return ", ".join(shown[:_SHOWN]) + (f" and {more} more" if more > 0 else "")


def contents(
    folder: Path,
    named: object,
    without: Collection[Path] = (),
    data_rule: Callable[[Path], DataRule | None] = lambda _: None,
    models: Collection[object] = (),
) -> Contents:
    """Sort the files of a folder by whether they are uploaded.

    Args:
        folder: The project folder.
        named: Models, and texts that name files and modules, in any lists and mappings.
        without: Files and folders to skip.
        data_rule: Returns the rule for a file that is data, and None for any other.
        models: Entries of `coe.yaml` whose files are left out, unless `named`, its code or its settings refer to them.
    """
    there = [path.relative_to(folder) for path in files_below(folder, {path.resolve() for path in without})]
    needed, words = needed_files(folder, there, named)
    ignore_file = IgnoreFile(folder)
    named_parts = {part for word in words for part in word.split("/")}

    unused = _unused_weights(folder, there, needed, models)
    has_code = any(path.suffix == ".py" for path in needed)

    def is_uploaded(path: Path) -> bool:
        if (override := ignore_file.includes(path)) is not None:
            return override

        rule = data_rule(folder / path)
        if path in unused or rule == "never" or (rule == "if named" and named_parts.isdisjoint(path.parts)):
            return False
        return _is_uploaded_by_default(folder, path, words)

    others: list[Path] = []
    left_out: list[Path] = []
    for path in (path for path in there if path not in needed):
        if is_uploaded(path):
            others.append(path)
        elif has_code or path not in unused:  # only code could miss another model's weights
            left_out.append(path)

    return Contents(tuple(sorted(needed)), tuple(others), tuple(left_out))


def _unused_weights(folder: Path, there: Collection[Path], needed: set[Path], models: Collection[object]) -> set[Path]:
    """Return the files of other models, unless the needed code or some settings refer to them."""
    places = {Path(os.path.normpath(text)) for text in _entry_values(list(models))} - {Path()}
    places |= {
        place.with_name(place.name + ending) for place in places if place.name for ending in EXTERNAL_DATA_ENDINGS
    }
    weights = {path for path in there if path not in needed and not places.isdisjoint((path, *path.parents))}
    if not weights:
        return set()

    # Code may read any settings file, while a model's own settings can name another model, such as an adapter's base.
    modules = [path for path in needed if path.suffix == ".py"]
    literals = {text for path in modules for text in _literals(folder / path)}
    readable = set(there) - weights if modules else needed
    settings = [path for path in readable if path.suffix in _SETTINGS and not is_vocabulary(path)]
    named = {_relative(word) for path in settings for word in _WORDS.findall(_text(folder / path))} - {Path()}
    return {path for path in weights if named.isdisjoint((path, *path.parents)) and not is_spoken_of(path, literals)}


def _entry_values(entry: object) -> Iterator[str]:
    """Yield the texts of a model's entry, without its keys."""
    if isinstance(entry, str):
        yield entry
    elif isinstance(entry, dict | list | tuple):
        for inner in entry.values() if isinstance(entry, dict) else entry:
            yield from _entry_values(inner)


def _relative(text: str) -> Path:
    """Return the path that a text may name, as seen from the project's folder or from one inside it."""
    return Path(*(part for part in PurePath(os.path.normpath(text)).parts if part != ".."))


def _is_uploaded_by_default(folder: Path, path: Path, words: Collection[str]) -> bool:
    if _is_secret(folder / path):
        return False

    needs_mention = _RECORD.fullmatch(path.name) is not None or path.suffix in _CODE
    return not needs_mention or is_spoken_of(path, words)


def files_below(folder: Path, left_out: Collection[Path]) -> Iterator[Path]:
    """Every file below that is not hidden, left out or of another kind of folder, in a fixed order."""
    for entry in sorted(folder.iterdir()):
        if entry.name.startswith(".") or entry.name in _ENVIRONMENTS or entry.resolve() in left_out:
            continue
        if entry.is_dir():
            if not _is_apart(entry):
                yield from files_below(entry, left_out)
        elif entry.is_file():
            yield entry


def _is_apart(folder: Path) -> bool:
    """True for an environment, for cluster files that were written earlier, and for a link that leads back to where it is."""
    if folder.is_symlink() and folder.parent.resolve().is_relative_to(folder.resolve()):
        return True
    if (folder / "pyvenv.cfg").exists() or (folder / "conda-meta").exists():
        return True
    serve = folder / "serve.yaml"
    return serve.is_file() and serve.read_bytes().startswith(MARK.encode())


def texts_in(named: object) -> Iterator[str]:
    """Yield the texts in nested lists and mappings, including those in the settings of models."""
    for item in _items(named):
        if isinstance(item, Member):
            yield from texts_in(ModelParts(item, Path()).settings)
        elif isinstance(item, str):
            yield item


def _items(value: object) -> Iterator[object]:
    if isinstance(value, dict | list | tuple):
        for inner in value.items() if isinstance(value, dict) else value:
            yield from _items(inner)
    else:
        yield value


def needed_files(folder: Path, there: Collection[Path], named: object) -> tuple[set[Path], set[str]]:
    """Return those of some files that `named` needs (see `contents`), and the texts in them that may name further files."""
    folder, there = folder.absolute(), set(there)
    names = set(texts_in(named)) - {""}
    places = {Path(os.path.normpath(name)) for name in names} | {Path(REQUIREMENTS), Path(LOCK)}
    members = [item for item in _items(named) if isinstance(item, Member)]
    modules = {module for name in names if _MODULE.fullmatch(module := name.partition(":")[0])}

    waiting = [path for member in members for path in ModelParts(member, folder).files_in_folder()]
    waiting += places
    waiting += [path for path in there if not places.isdisjoint(path.parents) and not _is_secret(folder / path)]
    waiting += [path.relative_to(folder) for module in modules for path in module_files(module, folder)]

    found: set[Path] = set()
    texts: set[str] = set()
    while waiting:
        path = waiting.pop()
        if path in found or path not in there:
            continue

        found.add(path)
        if path.suffix == ".py":
            imports = (Path(os.path.relpath(source, folder)) for source in imported_files(folder / path, folder))
            waiting += [source for source in imports if not _is_elsewhere(source.parts[0].removesuffix(".py"))]
            texts |= _literals(folder / path)
        elif path.suffix in _SETTINGS:
            texts |= set(_WORDS.findall(_text(folder / path)))
    return found, texts


@cache
def _is_elsewhere(name: str) -> bool:
    """True for a module of Python or of an installed package: a file of that name in the folder is not the one that is meant."""
    if name in sys.stdlib_module_names:
        return True
    installed = [sysconfig.get_path("purelib"), sysconfig.get_path("platlib")]
    return bool(name) and PathFinder.find_spec(name, installed) is not None


def _literals(module: Path) -> set[str]:
    """Return the string constants of a module, or none if it is broken."""
    try:
        tree = ast.parse(_text(module))
    except SyntaxError, ValueError:
        return set()
    return {node.value for node in ast.walk(tree) if isinstance(node, ast.Constant) and isinstance(node.value, str)}


def is_spoken_of(path: Path, texts: Collection[str]) -> bool:
    """True where the models' code or settings have the file's name, the end of it, as in ``f"{name}.csv"``, or its folder's."""
    for text in texts:
        name = text.rstrip("/").rpartition("/")[2]
        if name in path.parts or ("." in name and fnmatch(path.name, f"*{name}")):
            return True
    return False


def is_vocabulary(path: Path) -> bool:
    """Return whether a file is named like a tokenizer's, so that it may hold any word."""
    return _VOCABULARY.match(path.name) is not None


def has_secret_name(path: Path) -> bool:
    """Return whether a file is named like one with secrets. For a link, both names count."""
    return any(map(_SECRET_NAME.fullmatch, (path.name, path.resolve().name)))


def _is_secret(path: Path) -> bool:
    """Return whether a file may hold secrets. A suspicion is enough, because no model is known to need the file."""
    if has_secret_name(path):
        return True

    content = path.read_bytes() if path.stat().st_size <= _MAX_TEXT else b""
    return _SECRET_CONTENT.search(content) is not None or holds_key(content.decode("latin-1"))


def _text(path: Path) -> str:
    return path.read_text(encoding="utf-8", errors="ignore") if path.stat().st_size <= _MAX_TEXT else ""
