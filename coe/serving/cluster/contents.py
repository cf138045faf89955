"""Decides which files of a project are uploaded to other machines.

The files that the plan's models need are always uploaded (`coe.serving.cluster.needed_files`). Of the others:

- Those that look like keys, tokens or passwords are left out.
- Code, tables, logs and notebooks are uploaded only if the models' code or settings mention them. On a node, the folder
  precedes the installed packages, so a stray `pandas.py` would replace pandas.
- The weights of models outside the plan need such a mention too.
- The project's data follows `coe.project.project_data`.
- The rest is uploaded and listed, since a model may read a vocabulary or a list of labels.

`.coeignore` overrides these five rules: its patterns leave files out, and those with a ``!`` upload them.
"""

from __future__ import annotations

import os
import re
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Literal

from coe.serving.cluster.ignore_file import IGNORE, IgnoreFile
from coe.serving.cluster.needed_files import is_mentioned, needed_files, unused_weights
from coe.serving.cluster.node_groups import MARK
from coe.serving.cluster.secret_files import COPY_SUFFIXES, may_hold_secrets

_SKIPPED_FOLDERS = {"__pycache__", "node_modules", "site-packages"}
_CODE_SUFFIXES = {".py", ".pyc", ".pyd", ".so"}
_TABLE_LOG_OR_NOTEBOOK = re.compile(
    rf".*\.(csv|tsv|parquet|arrow|feather|xlsx?|db|sqlite3?|sql|dump|jsonl|ndjson|log|ipynb){COPY_SUFFIXES}",
    re.IGNORECASE,
)
_MAX_LISTED = 8

DataRule = Literal["never", "if named"]
"""When a data file is uploaded: never, or if the models' code or settings name it or its folder."""


@dataclass(frozen=True)
class Contents:
    """The files of a project, relative to its folder.

    Attributes:
        needed: Those that the models need.
        others: Those that are uploaded because a model might read them.
        left_out: Those that are not uploaded, although a model might miss them.
    """

    needed: tuple[Path, ...]
    others: tuple[Path, ...]
    left_out: tuple[Path, ...]

    @property
    def travelling(self) -> tuple[Path, ...]:
        """All files that are uploaded, in a fixed order."""
        return tuple(sorted((*self.needed, *self.others)))

    def notes(self) -> Iterator[str]:
        """Yield warnings about the upload, each with a remedy."""
        if self.others:
            yield f"the upload also includes {_listed(self.others)}; list files that the models do not need in {IGNORE}"
        if self.left_out:
            yield (
                f"the upload excludes {_listed(self.left_out)}; "
                f"list files that the models need in {IGNORE}, prefixed with !"
            )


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
    files = [path.relative_to(folder) for path in files_below(folder, {path.resolve() for path in without})]
    needed, mentions = needed_files(folder, files, named)
    unused = unused_weights(folder, files, needed, models)

    ignore_file = IgnoreFile(folder)
    mentioned_parts = {part for text in mentions for part in text.split("/")}

    def is_uploaded(path: Path) -> bool:
        if (override := ignore_file.includes(path)) is not None:
            return override

        rule = data_rule(folder / path)
        is_withheld_data = rule == "never" or (rule == "if named" and mentioned_parts.isdisjoint(path.parts))
        if path in unused or is_withheld_data or may_hold_secrets(folder / path):
            return False

        needs_mention = path.suffix in _CODE_SUFFIXES or _TABLE_LOG_OR_NOTEBOOK.fullmatch(path.name) is not None
        return not needs_mention or is_mentioned(path, mentions)

    has_code = any(path.suffix == ".py" for path in needed)
    others: list[Path] = []
    left_out: list[Path] = []
    for path in (path for path in files if path not in needed):
        if is_uploaded(path):
            others.append(path)
        elif has_code or path not in unused:  # only code could miss another model's weights
            left_out.append(path)

    return Contents(tuple(sorted(needed)), tuple(others), tuple(left_out))


def files_below(folder: Path, left_out: Collection[Path]) -> Iterator[Path]:
    """Yield a folder's files in a fixed order, without hidden ones, environments and generated cluster files."""
    for entry in sorted(folder.iterdir()):
        if entry.name.startswith(".") or entry.name in _SKIPPED_FOLDERS or entry.resolve() in left_out:
            continue

        if entry.is_file():
            yield entry
        elif entry.is_dir() and not (_is_link_cycle(entry) or _is_environment(entry) or _is_cluster_folder(entry)):
            yield from files_below(entry, left_out)


def _is_link_cycle(folder: Path) -> bool:
    return folder.is_symlink() and folder.parent.resolve().is_relative_to(folder.resolve())


def _is_environment(folder: Path) -> bool:
    return (folder / "pyvenv.cfg").exists() or (folder / "conda-meta").exists()


def _is_cluster_folder(folder: Path) -> bool:
    serve_file = folder / "serve.yaml"
    return serve_file.is_file() and serve_file.read_bytes().startswith(MARK.encode())


def _listed(paths: Collection[Path]) -> str:
    """Name some files, and count those in the same folder together."""
    counts = Counter(path.parts[0] + (os.sep if len(path.parts) > 1 else "") for path in paths)
    names = [f"{name} ({count})" if name.endswith(os.sep) else name for name, count in counts.items()]

    unlisted = len(names) - _MAX_LISTED
    return ", ".join(names[:_MAX_LISTED]) + (f" and {unlisted} more" if unlisted > 0 else "")
