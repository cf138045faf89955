"""Runs each command with both releases, in the same folder and on the same files."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterable
from pathlib import Path

from facts import Facts, differences
from worker import Worker


class Comparison:
    """Collects the differences between the release in this process and a newer one.

    Attributes:
        commands: The number of commands that were compared.
        places: The scenarios and commands in which each difference occurred.
    """

    def __init__(self, new: Worker) -> None:
        self.new = new
        self.commands = 0
        self.places: dict[str, list[str]] = {}

    def compare(
        self, scenario: str, command: str, root: Path, run_old: Callable[[], Facts], *, is_journey: bool = False
    ) -> None:
        """Run a command with the old release, and then with the new one on the files that the old one started from.

        The scenario continues with the old release's results, so every command is the first one after an upgrade.

        Args:
            scenario: The name of the page or journey.
            command: The command line, which runs in the current folder.
            root: The folder with all files that the command may change.
            run_old: Runs the command with the old release.
            is_journey: Whether measurements have fixed values.
        """
        folder = str(Path.cwd())
        before = shutil.copytree(root, root.with_name(f"{root.name}.before"), symlinks=True)
        try:
            old = run_old()
        except BaseException:
            shutil.rmtree(before)
            raise

        after = root.rename(root.with_name(f"{root.name}.after"))
        before.rename(root)
        try:
            new, messages = self.new.run(command, folder, is_journey=is_journey)
        finally:
            shutil.rmtree(root)
            after.rename(root)

        error = messages.partition("error: ")[2].strip()[:300] if old["exit code"] != new["exit code"] else ""
        self.add(f"{scenario}: {command.replace(f'{root}/', '')} {error}".strip(), old, new)

    def add(self, place: str, old: Facts, new: Facts) -> None:
        """Record the differences between two results."""
        self.add_lines(place, differences(old, new))

    def add_lines(self, place: str, lines: Iterable[str]) -> None:
        """Record the differences of one command."""
        self.commands += 1
        for line in lines:
            self.places.setdefault(line, []).append(place)
