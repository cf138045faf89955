"""Lines that messages propose for `coe.yaml`. They keep what the user has written, since they replace a whole key."""

from __future__ import annotations

import re
from dataclasses import replace

from coe.errors import Problem
from coe.project.file import ProjectFile, Promise
from coe.project.folder import ProjectFolder
from coe.storage.parsing import flow_yaml
from coe.types import BEST

_DATA_FILE = re.compile(r"`data: \{file: ('(?:[^']|'')*'|\"[^\"]*\"|[^,]*)(?=, )")
_EXAMPLE_DIFFERS = "`differs: at most 1%`"


def guarantee_line(file: ProjectFile, *, is_label_free: bool) -> str:
    """Return the guarantee with the user's limit, and the name of a reference model if there are several."""
    limit = f"{100 * _max_loss(file.promise):g}%"
    reference = list(file.models)[-1] if file.reference == BEST else file.reference
    if not is_label_free:
        return f"accuracy: within {limit} of {reference}"
    return f"differs: at most {limit}" + (f" from {reference}" if len(file.models) > 1 else "")


def with_data_keys(text: str, file: ProjectFile) -> str:
    """Complete a proposed `data` line, whose author knows only the file's name, with its path and all other keys."""
    if file.data is None:
        return text

    keys = flow_yaml(file.data.model_dump(mode="json", exclude_defaults=True))
    return _DATA_FILE.sub(lambda _: f"`data: {keys[:-1]}", text)


def with_project_values(problem: Problem, project: ProjectFolder) -> Problem:
    """Return a problem of the data readers with the project's own values in its remedy."""
    differs = guarantee_line(project.file, is_label_free=True)
    remedy = with_data_keys(problem.remedy, project.file)
    remedy = remedy.replace(_EXAMPLE_DIFFERS, f"`{differs}`")
    remedy = remedy.replace(f"did you mean {project.folder}/", "did you mean ")  # paths are relative to coe.yaml
    return replace(problem, remedy=remedy)


def _max_loss(promise: Promise | None) -> float:
    if promise is None:
        return 0.01
    return promise.accuracy.within if promise.differs is None else promise.differs.at_most
