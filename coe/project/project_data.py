"""The list of a project's data, and the rule for what may leave its folder.

Uploads, cluster folders and container images ask `upload_rule` about each file. The self-check and the examples in a
plan use no value of the rows if there is a `withheld_reason`.

Examples are replaced only in the plan, so students and certificates keep their fingerprints.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path, PurePath

from coe.errors import CoeError
from coe.io.data.dataset import DataSet
from coe.io.data.named_images import has_image_ending, named_images
from coe.io.data.table_formats import FORMATS, ending_of
from coe.project.cache import FOLDER
from coe.project.store_entries import EXPORTS
from coe.serving.cluster.contents import DataRule, files_below
from coe.serving.cluster.ignore_file import IGNORE, IgnoreFile


@dataclass(frozen=True)
class ProjectData:
    """A project's data: its sources, the tables in `.coeignore`, and the images that any of them names.

    Attributes:
        folder: The project folder.
        sources: The files and folders under `data`, and the table of a scoring job.
        rows: The rows that the project is certified on, if it has any.
        missing: A source that does not exist, if the project is deployed without its data.
        found_values: The result of `find_withheld_values`, which stands in for rows that are not at hand.
    """

    folder: Path
    sources: tuple[Path, ...] = ()
    rows: DataSet | None = None
    missing: str = ""
    found_values: Mapping[str, tuple[str, ...]] | None = None

    @cached_property
    def row_files(self) -> list[Path]:
        """The files that the rows come from: a table or its parts, and images."""
        summary = None if self.rows is None else self.rows.found
        if summary is None or summary.path is None:
            return []
        return [*summary.image_paths, *_files_of(summary.path)]

    @property
    def is_live_sample(self) -> bool:
        """Whether the rows are a sample of live queries in `.coe`."""
        exports = (self.folder / FOLDER / EXPORTS).resolve()
        return any(source.resolve().is_relative_to(exports) for source in self.sources)

    @cached_property
    def withheld_reason(self) -> str:
        """The reason that the rows are withheld from deployments, or an empty string."""
        if self.is_live_sample:
            return "the data is a sample of live queries"

        paths = [self.folder / self.missing] if self.missing else self.row_files
        ignored = next(filter(self.is_ignored, paths), None) if (self.folder / IGNORE).is_file() else None
        return "" if ignored is None else f"{IGNORE} excludes {os.path.relpath(ignored, self.folder)}"

    @property
    def needs_search(self) -> bool:
        """Whether files may hold withheld values. Only students learn from live queries, and those store digests."""
        return bool(self.withheld_reason) and not self.is_live_sample

    @cached_property
    def images(self) -> frozenset[Path]:
        """The resolved paths of the images that the sources and the ignored tables name."""
        # A model that gets a path as text opens the file itself, so it needs that file on the nodes.
        rows = self.rows
        text_columns = () if rows is None or (rows.found is not None and rows.found.has_images) else rows.features

        tables = (path for path in files_below(self.folder, ()) if ending_of(path) in FORMATS)
        images: set[Path] = set()
        for table in {*self.sources, *filter(self.is_ignored, tables)}:
            with suppress(CoeError, OSError):  # not a table, such as an array or a JSON file of settings
                images |= named_images(table, self.folder, text_columns)
        return frozenset(images)

    def upload_rule(self, path: Path) -> DataRule | None:
        """Return when a file may be uploaded, or None if it is not data."""
        target = path.resolve()
        if target in self._resolved_row_files:
            return "never" if self.withheld_reason else "if named"

        is_in_source = any(target.is_relative_to(source) for source in self._resolved_sources)

        # A table that is absent may have named any image.
        if is_in_source or (has_image_ending(path.name) and (self.missing or target in self.images)):
            return "if named"
        return None

    def is_ignored(self, path: Path) -> bool:
        """Return whether `.coeignore` excludes a file, under its own name or that of its link's target."""
        return any(self._ignore_file.includes(name) is False for name in _names_of(path, self.folder))

    @cached_property
    def _ignore_file(self) -> IgnoreFile:
        return IgnoreFile(self.folder)

    @cached_property
    def _resolved_row_files(self) -> frozenset[Path]:
        return frozenset(path.resolve() for path in self.row_files)

    @cached_property
    def _resolved_sources(self) -> list[Path]:
        """The sources, except for a folder that holds the whole project."""
        return [path for path in map(Path.resolve, self.sources) if not self.folder.resolve().is_relative_to(path)]


def _files_of(source: Path) -> Iterator[Path]:
    """Yield a file itself, or the visible files below a folder."""
    waiting = [source]
    visited = set()
    while waiting:
        path = waiting.pop()
        if path.is_file():
            yield path
        elif path.is_dir() and os.access(path, os.R_OK | os.X_OK) and path.resolve() not in visited:
            visited.add(path.resolve())  # links may loop
            waiting += sorted(child for child in path.iterdir() if not child.name.startswith("."))


def _names_of(path: Path, folder: Path) -> set[PurePath]:
    """Return the paths by which a pattern may name a file, or the target of a link."""
    names = {PurePath(os.path.relpath(path, folder)), PurePath(os.path.relpath(path.resolve(), folder.resolve()))}
    if all(name.parts[0] == ".." for name in names):
        names.add(PurePath(*Path(os.path.abspath(path)).parts[1:]))
    return names
