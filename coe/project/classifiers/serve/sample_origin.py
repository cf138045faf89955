"""Decides whether the self-check may deploy rows of a project's data, and how private their copies must be."""

from __future__ import annotations

import os
from pathlib import Path, PurePath
from typing import TYPE_CHECKING

from coe.deploy.ignore_file import IGNORE, IgnoreFile
from coe.members.checks.self_check import FOLDER, Origin, sample_file
from coe.storage.permissions import are_public

if TYPE_CHECKING:
    from coe.project.classifiers.project import ClassifierProject


def choose_origin(project: ClassifierProject) -> tuple[Origin, str]:
    """Return the source of the self-check's inputs, and the reason if they are synthetic."""
    sources = _source_files(project)
    if ignored := _first_ignored(project, sources):
        return "synthetic", f"{IGNORE} excludes {ignored}"
    if are_public(sources):
        return "data", ""

    # A file's mode does not decide who can read a bucket or pull an image.
    for key in ("code", "image"):
        if getattr(project.file.service, key) is not None:
            return "synthetic", f"the data is not readable by all users, and others may have access to service.{key}"
    return "private data", ""


def _source_files(project: ClassifierProject) -> list[Path]:
    """Return the files that the rows come from: a table or its parts, and images."""
    summary = project.stages.inputs.rows.found
    assert summary is not None
    assert summary.path is not None

    paths = [*summary.image_paths]
    waiting = [summary.path]
    visited = set()
    while waiting:
        path = waiting.pop()
        if path.is_file():
            paths.append(path)
        elif path.is_dir() and os.access(path, os.R_OK | os.X_OK) and path.resolve() not in visited:
            visited.add(path.resolve())  # links may loop
            waiting += sorted(child for child in path.iterdir() if not child.name.startswith("."))
    return paths


def _first_ignored(project: ClassifierProject, sources: list[Path]) -> str:
    """Return the first of the sources or samples that `.coeignore` excludes, or an empty string."""
    if not (project.folder / IGNORE).is_file():
        return ""

    ignore_file = IgnoreFile(project.folder)
    if any(ignore_file.includes(PurePath(sample_file(model))) is False for model in project.file.models):
        return FOLDER

    for source in sources:
        if any(ignore_file.includes(name) is False for name in _names_of(source, project.folder)):
            return os.path.relpath(source, project.folder)
    return ""


def _names_of(path: Path, folder: Path) -> set[PurePath]:
    """Return the paths by which a pattern may name a file, or the target of a link."""
    names = {PurePath(os.path.relpath(path, folder)), PurePath(os.path.relpath(path.resolve(), folder.resolve()))}
    if all(name.parts[0] == ".." for name in names):
        names.add(PurePath(*Path(os.path.abspath(path)).parts[1:]))
    return names
