"""Data inside model files: names it for the user, and keeps rows and secrets from being deployed."""

from __future__ import annotations

import warnings
from collections.abc import Iterable
from pathlib import Path, PurePath

from coe.errors import InvalidInput, Problem
from coe.members import pickles
from coe.members.captures import Capture
from coe.members.code_pickles import stored_captures
from coe.project.folder import Notify
from coe.project.model_files import ModelFiles
from coe.serving.cluster.ignore_file import IGNORE, IgnoreFile

MAX_SHOWN = 5
REMEDY = "compute what the code needs beforehand, such as a mean, read secrets when it runs, and save the project again"

_ARCHIVE_ENDINGS = (".pt", ".pth", ".pt2", ".skops")
_SIGNS_OF_ROWS = {
    "DataFrame": "a table",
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


def check_captures(project: ModelFiles, uploads: Iterable[Path], notify: Notify) -> None:
    """Name the data inside the model files that are about to leave this machine.

    Args:
        project: The project.
        uploads: The files, relative to its folder.
        notify: Receives one sentence per file.

    Raises:
        InvalidInput: A file holds data or a secret, and `.coeignore` does not include it explicitly.
    """
    problems = []
    for path in filter(_is_model_file, uploads):
        captures = _captures_in(project.folder / path, path.as_posix())
        private = [capture for capture in captures if capture.is_private]

        if private and not IgnoreFile(project.folder).includes(path):
            remedy = f"{REMEDY}; or, to deploy it as it is, add the line `!{path.as_posix()}` to {IGNORE}"
            problems.append(Problem(path.as_posix(), f"holds {_listed(private)}, and is not deployed", remedy=remedy))
        elif captures:
            notify(f"{path.as_posix()} is deployed with {_listed(captures)}.")

    if problems:
        raise InvalidInput(problems)


def _is_model_file(path: PurePath) -> bool:
    return pickles.is_pickle(path.name) or path.suffix.lower() in _ARCHIVE_ENDINGS


def _captures_in(path: Path, where: str) -> list[Capture]:
    """Return the captures that a file's header lists, or else what its bytes suggest. The file is not loaded."""
    content = pickles.plain_bytes(path)
    if (captures := stored_captures(content, where)) is not None:
        return captures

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
