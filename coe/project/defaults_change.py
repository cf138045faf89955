"""What a later table of defaults would change in a project, for `coe plan --what-if defaults=N` and for its tip."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass

from coe.errors import Command, InvalidInput, Problem
from coe.project.defaults import Default, KeyPath, missing_defaults, validate_number
from coe.project.file import FILE, ProjectFile, parse_settings
from coe.project.folder import ProjectFolder
from coe.report.formatting import align_columns
from coe.storage import files
from coe.storage.parsing import flow_yaml

KEY = "defaults"


@dataclass(frozen=True)
class DefaultsChange:
    """The result of writing `defaults: N` in a project.

    Attributes:
        number: The table.
        settings: The settings that the project would have.
        rows: The keys that would change.
    """

    number: int
    settings: ProjectFile
    rows: Mapping[KeyPath, Default]

    def describe(self, skipped: Collection[str] = ()) -> str:
        """Return a line for each key with its effect, except for the `skipped` keys."""
        cells = [
            (flow_yaml({".".join(path): row.value})[1:-1], row.effect)
            for path, row in self.rows.items()
            if row.key not in skipped
        ]
        if not cells:
            return f"`defaults: {self.number}` would set no further key in this project."
        return "\n".join([f"`defaults: {self.number}` would set", *align_columns(cells, "ll")])


def defaults_change(project: ProjectFolder, value: object) -> DefaultsChange:
    """Return what a table would change. `value` is its number, possibly as text.

    Raises:
        InvalidInput: There is no such table, or it is older than the project's.
    """
    where = f"what if {KEY}={value}"
    try:
        number = validate_number(int(value) if isinstance(value, str) and value.isdecimal() else value)
    except ValueError as error:
        raise InvalidInput(Problem(where, str(error))) from None

    if number < project.file.defaults:
        remedy = f"write `defaults: {number}` in {FILE}, then run {Command('check')}"
        raise InvalidInput(Problem(where, "must not be older than the project's table", remedy=remedy))

    path = project.folder / FILE
    keys, line_numbers = files.load_keys(path)
    settings = parse_settings(path, keys | {KEY: number}, line_numbers)
    settings = settings.model_copy(update={"prices": project.file.prices})  # with its file already resolved

    rows = missing_defaults(keys, number)
    return DefaultsChange(number, settings, {key: row for key, row in rows.items() if not _has(project.file, key, row)})


def _has(settings: ProjectFile, path: KeyPath, row: Default) -> bool:
    """Return whether the settings have a row's value already, as `scaling: true` has those of `service.scaling`."""
    section = settings.model_dump(exclude_unset=True, warnings=False)
    if settings.service.scaling is not None:
        section["service"]["scaling"] = dict(settings.service.scaling)

    for name in path[:-1]:
        section = section.get(name, {})
    return path[-1] in section and bool(section[path[-1]] == row.value)
