"""Keeps a project's data out of uploads after `coe sample --recertify` has replaced it."""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path

from coe.io.storage import files
from coe.project.project_data import ProjectData
from coe.serving.cluster.contents import files_below
from coe.serving.cluster.ignore_file import IGNORE


def ignore_former_data(former: ProjectData) -> list[str]:
    """List the former sources in `.coeignore`, with the images that this does not cover, and return the new entries."""
    folder = former.folder
    is_withheld = bool(former.withheld_reason)
    images = {path for path in files_below(folder, set(map(Path.resolve, former.sources))) if former.upload_rule(path)}

    names = _append_patterns(folder, former.sources)

    current = ProjectData(folder)
    images = {path for path in images if not current.is_ignored(path)}
    uncovered = {path for path in images if current.upload_rule(path) is None}
    withheld = {path for path in images if is_withheld and former.upload_rule(path) == "never"}

    excluded = uncovered | withheld
    parents = {path.parent for path in excluded}
    whole_folders = {parent for parent in parents if excluded.issuperset(files_below(parent, ()))}
    single_files = {path for path in uncovered if path.parent not in whole_folders}
    return names + _append_patterns(folder, sorted(whole_folders | single_files))


def _append_patterns(folder: Path, paths: Iterable[Path]) -> list[str]:
    """Add a pattern for each path and its link's target, and return the names that were not listed yet."""
    names = []
    for path in paths:
        names.append(Path(os.path.relpath(path, folder)).as_posix())
        names.append(Path(os.path.relpath(path.resolve(), folder.resolve())).as_posix())

    ignore_path = (folder / IGNORE).resolve()
    lines = files.read_text(ignore_path).splitlines() if ignore_path.exists() else []

    # Hidden files and those outside the folder are never uploaded.
    new_names = [name for name in dict.fromkeys(names) if not name.startswith(".") and _pattern(name) not in lines]
    if new_names:
        files.write_text(ignore_path, "\n".join([*lines, *map(_pattern, new_names), ""]))
    return new_names


def _pattern(name: str) -> str:
    return "/" + "".join(f"\\{character}" if character in "\\*?[]" else character for character in name)
