"""`.coeignore`, which overrides the choice of files to upload. Its patterns are those of `.gitignore`."""

from __future__ import annotations

from pathlib import Path, PurePath

from pathspec import GitIgnoreSpec

from coe.errors import InvalidInput, Problem
from coe.io.storage.files import read_text

IGNORE = ".coeignore"


class IgnoreFile:
    """The patterns in a project's `.coeignore`, or none if it has no such file.

    Raises:
        InvalidInput: A line is not a valid pattern.
    """

    def __init__(self, folder: Path) -> None:
        path = folder / IGNORE
        lines = read_text(path).splitlines() if path.is_file() else []

        for number, line in enumerate(lines, start=1):
            _validate(line, number)
        self._spec = GitIgnoreSpec.from_lines(lines)

    def includes(self, path: PurePath) -> bool | None:
        """Return whether a file is included by a `!` pattern or excluded, or None if no pattern matches it."""
        # As in Git, nothing in an excluded folder can be included again.
        if any(self._excludes_folder(folder) for folder in path.parents[:-1]):
            return False

        is_excluded = self._spec.check_file(path.as_posix()).include
        return None if is_excluded is None else not is_excluded

    def _excludes_folder(self, folder: PurePath) -> bool:
        """Return whether the last pattern that names this folder excludes it.

        pathspec also applies a parent's patterns, so that `!/notes` would undo an earlier `old/` for `notes/old`.
        """
        for pattern in reversed(self._spec.patterns):
            if pattern.include is None or not pattern.match_file(f"{folder.as_posix()}/"):
                continue

            matches_parent = len(folder.parts) > 1 and pattern.match_file(f"{folder.parent.as_posix()}/")
            if not matches_parent or pattern.match_file(f"{folder.name}/"):
                return pattern.include
        return False


def _validate(line: str, number: int) -> None:
    try:
        GitIgnoreSpec.from_lines([line])
    except ValueError:
        remedy = "correct or remove the line; folders are separated by /, also on Windows"
        raise InvalidInput(Problem(f"{IGNORE}: line {number}", "is not a .gitignore pattern", line, remedy)) from None
