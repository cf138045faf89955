"""Data inside model files: names it for the user, and keeps rows and secrets from being deployed."""

from __future__ import annotations

import os
import re
import warnings
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path, PurePath
from typing import NamedTuple

from coe.errors import Command, InvalidInput, Problem
from coe.io.data.dataset import DataSet
from coe.io.web.api_keys import holds_key
from coe.members import pickles
from coe.members.captures import Capture, secret_values
from coe.members.code_pickles import stored_captures
from coe.members.file_texts import texts_in_file
from coe.members.pickle_contents import PickleContents, read_arrays, read_contents
from coe.members.students.retained_rows import retained_rows
from coe.project.file import FILE
from coe.project.folder import Notify
from coe.project.model_files import ModelFiles
from coe.project.project_data import ProjectData
from coe.project.withheld_cells import WithheldCells
from coe.serving.cluster.ignore_file import IGNORE, IgnoreFile
from coe.serving.cluster.needed_files import is_vocabulary, texts_in
from coe.serving.cluster.secret_files import has_secret_name

MAX_SHOWN = 5
REMEDY = "compute what the code needs beforehand, such as a mean, read secrets when it runs, and save the project again"
PICKLE_REMEDY = f"save it again without that value, or list it in {IGNORE} if no model reads it"
KEY_REMEDY = "remove it, and read it from an environment variable on the nodes"
CELLS_REMEDY = "fit the model without those values"
MIN_KEY_LENGTH = 12

_SECRET_VALUE = re.compile(r"(?=.*\d)\w[\w+/=-]{19,}|\w+://\S+:\S+@\S+")
"""A variable's value that would not be in a file by chance, unlike a path or a password such as `postgres`."""
_ASSIGNED_KEY = re.compile(
    r"""_(?i:key(?<=api_key)|key(?<=access_key)|secret|token(?<=refresh_token))["']? *[:=] *["']?"""
    r"""(?=\S*\d)[A-Za-z0-9+/=]{24,}(?:["']|\s*$)""",
    re.MULTILINE,
)
"""A setting such as `api_key: ...`, whose value has no known form."""
_ARCHIVE_ENDINGS = (".pt", ".pth", ".pt2", ".skops")
_SIGNS_OF_ROWS = {
    "_fit_X": "the training rows of a nearest-neighbor or kernel model",
    "support_vectors_": "training rows as support vectors",
}
"""Names of classes and attributes in files without a header."""


def check_saved_models(folder: Path, paths: Iterable[Path], stacklevel: int) -> None:
    """Warn about each newly written pickle below a folder that holds more than code and weights.

    Raises:
        InvalidInput: One holds the value of a secret, so it must not be kept.
    """
    for path in filter(_is_model_file, paths):
        name = path.relative_to(folder).as_posix()
        captures = stored_captures(pickles.plain_bytes(path), name) or []

        if secrets := [capture for capture in captures if capture.is_secret]:
            remedy = "read it inside the function, as `os.environ[NAME]` after `import os`, and save the project again"
            raise InvalidInput(Problem(name, f"would hold {_listed(secrets)}, so nothing was saved", remedy=remedy))
        if captures:
            message = f"{name} holds {_listed(captures)}, which would be deployed with it. To avoid that, {REMEDY}."
            warnings.warn(message, stacklevel=stacklevel + 1)


def check_uploads(project: ModelFiles, uploads: Sequence[Path], named: object, notify: Notify) -> None:
    """Search the files that are about to leave this machine, and the models' entries, for data and secrets.

    Args:
        project: The project.
        uploads: The files, relative to its folder.
        named: The models and texts that refer to them; see `coe.serving.cluster.contents.contents`.
        notify: Receives one sentence for each file that leaves with data.

    Raises:
        InvalidInput: A file holds data or a secret, and `.coeignore` does not include it explicitly. Or the rows are
            withheld and absent, and no earlier check has searched for them.
    """
    if uploads:
        _refuse_unsearched(project.list_data())

    search = _Search(project, named)
    findings = [finding for path in uploads for finding in search.in_file(path)]
    findings += search.in_entries()

    ignore_file = IgnoreFile(project.folder)
    problems = []
    for where, path, captures, remedy in findings:
        private = [capture for capture in captures if capture.is_private]
        if private and not ignore_file.includes(path):
            remedy = f"{remedy}; or, to deploy it as it is, add the line `!{path.as_posix()}` to {IGNORE}"
            problems.append(Problem(where, f"holds {_listed(private)}, and is not deployed", remedy=remedy))
        elif captures:
            notify(f"{where} is deployed with {_listed(captures)}.")

    if problems:
        raise InvalidInput(problems)


def find_withheld_values(folder: Path, paths: Iterable[Path], rows: DataSet) -> dict[str, tuple[str, ...]]:
    """Describe the values of some rows in each file that has any, for a later upload without them. None is quoted."""
    cells = WithheldCells(rows)

    found = {}
    for path in paths:
        contents = read_contents(folder / path) if _is_model_file(path) else None
        if values := _values_in(cells, folder / path, contents):
            found[path.as_posix()] = values
    return found


class _Finding(NamedTuple):
    where: str
    path: Path
    captures: list[Capture]
    remedy: str


class _Search:
    """Finds data and secrets in a project's files. No model is loaded."""

    def __init__(self, project: ModelFiles, named: object) -> None:
        self._project = project
        self._names = {Path(os.path.normpath(text)) for text in texts_in(named)}

        values = {variable: value.strip() for variable, value in secret_values().items()}
        self._secrets = {variable: value for variable, value in values.items() if _SECRET_VALUE.fullmatch(value)}

        self._data = data = project.list_data()
        self._cells = None if data.rows is None else WithheldCells(data.rows)

    def in_file(self, path: Path) -> Iterator[_Finding]:
        file, where = self._project.folder / path, path.as_posix()

        if (retained := retained_rows(self._project.folder, path)) is not None:
            if reason := self._data.withheld_reason:
                capture = Capture("", f"{retained.description}, although {reason}", is_private=True)
                yield _Finding(where, path, [capture], retained.remedy)
        elif self._is_stray_secret(path):
            capture = Capture("", "a secret, judging by its name", is_private=True)
            yield _Finding(where, path, [capture], "move it out of the model's folder")

        if _is_model_file(path):
            contents = read_contents(file)
            yield from self._in_model_file(path, contents)
        else:
            contents = None
            keys = (key for text in texts_in_file(file, MIN_KEY_LENGTH) for key in self._keys_in(text))
            yield _Finding(where, path, list(dict.fromkeys(keys)), KEY_REMEDY)

        if retained is None:
            yield _Finding(where, path, self._cells_in(path, contents), CELLS_REMEDY)

    def in_entries(self) -> Iterator[_Finding]:
        """Search the entries of `coe.yaml`, which reach the nodes with the plan."""
        for name, entry in self._project.file.models.items():
            yield _Finding(f"{FILE}: models.{name}", Path(FILE), self._keys_in(str(entry)), KEY_REMEDY)

    def _cells_in(self, path: Path, contents: PickleContents | None) -> list[Capture]:
        """Return the values of withheld rows in a file, whose `contents` are known if it is a pickle."""
        if not self._data.needs_search:
            return []

        if self._cells is None:
            found = (self._data.found_values or {}).get(path.as_posix(), ())
        else:
            found = _values_in(self._cells, self._project.folder / path, contents)
        return [Capture("", f"{values}, although {self._data.withheld_reason}", is_private=True) for values in found]

    def _in_model_file(self, path: Path, contents: PickleContents) -> Iterator[_Finding]:
        file, where = self._project.folder / path, path.as_posix()
        keys = self._keys_in("\n".join(contents.texts))

        content = pickles.plain_bytes(file)
        if (listed := stored_captures(content, where)) is not None:
            yield _Finding(where, path, [*listed, *keys], REMEDY)
        else:
            yield _Finding(where, path, [*contents.tables, *keys, *_signs_of_rows(file, content)], PICKLE_REMEDY)

    def _is_stray_secret(self, path: Path) -> bool:
        """Return whether a file is named like a secret, and would leave only because it is in a model's folder."""
        if path.suffix == ".py" or not has_secret_name(self._project.folder / path):
            return False

        # The name of a graph also stands for its external data.
        siblings = (name.name for name in self._names if name.name and name.parent == path.parent)
        return not any(map(path.name.startswith, siblings))

    def _keys_in(self, text: str) -> list[Capture]:
        descriptions = [f"the value of ${variable}" for variable, value in self._secrets.items() if value in text]
        if not descriptions and (holds_key(text) or _ASSIGNED_KEY.search(text)):
            descriptions = ["a key"]
        return [Capture("", description, is_private=True) for description in descriptions]


def _values_in(cells: WithheldCells, file: Path, contents: PickleContents | None) -> tuple[str, ...]:
    if is_vocabulary(file):
        return ()

    if file.suffix.lower() in (".npy", ".npz"):
        contents = read_arrays(file)
    return tuple(cells.in_file(file) if contents is None else cells.in_contents(contents))


def _refuse_unsearched(data: ProjectData) -> None:
    if data.missing and data.needs_search and data.found_values is None:
        rule = f"does not exist, so the models' files cannot be searched for its values, which {IGNORE} withholds"
        remedy = f"run `{Command('check')}` where the data is, with that {IGNORE}, and copy its .coe/deployment.json"
        raise InvalidInput(Problem(data.missing, rule, remedy=remedy))


def _is_model_file(path: PurePath) -> bool:
    return pickles.is_pickle(path.name) or path.suffix.lower() in _ARCHIVE_ENDINGS


def _signs_of_rows(path: Path, content: bytes) -> list[Capture]:
    """Return what a file's names suggest: rows that are part of the model, or values that cannot be judged."""
    signs = [description for name, description in _SIGNS_OF_ROWS.items() if pickles.mentions(content, name)]
    if pickles.mentions(content, "coe.members.code_pickles"):
        signs.append("the variables of its code, which the file does not list (save it again to see them)")

    size = f"{path.stat().st_size / 1000:,.0f} kB"
    return [Capture("", f"{' and '.join(signs)}, in a file of {size}")] if signs else []


def _listed(captures: list[Capture]) -> str:
    """List some captures, the private ones first."""
    shown = sorted(captures, key=lambda capture: not capture.is_private)[:MAX_SHOWN]
    more = f" and {len(captures) - MAX_SHOWN} more" if len(captures) > MAX_SHOWN else ""
    return ", ".join(map(str, shown)) + more
