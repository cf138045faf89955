"""The question before a folder's code runs and its keys are sent, where a person can answer it."""

from __future__ import annotations

import os
import sys
from pathlib import Path

from coe.cli.console import say, set_project
from coe.errors import InvalidInput, Problem

AGREED = "COE_AGREE"
"""An environment variable that agrees beforehand, to whatever a folder does."""


def ask_first(folder: Path, *, yes: bool = False) -> None:
    """Ask the user to agree to what this folder's `coe.yaml` runs and sends, unless that is known.

    Without a terminal it says what that is, and the verb goes on, unless a secret of another service would be sent. Raises
    `InvalidInput` there, and where the user does not agree.
    """
    from coe.opening import kind_of
    from coe.project.consent import agree, agree_to_folder, new_actions
    from coe.project.file import FILE
    from coe.project.fleet_file import is_fleet, read_fleet
    from coe.project.folder import ProjectFolder

    if is_fleet(folder):
        set_project(folder)
        for name in read_fleet(folder).projects:
            ask_first(folder / name, yes=yes)
        set_project(folder)
        return

    set_project(folder)
    new = new_actions(folder, kind_of(ProjectFolder(folder)).actions)
    if not new or os.environ.get(AGREED):
        return
    if not yes and not is_attended():
        if new.secrets_of_others:
            rule = f"would send {' and '.join(new.secrets_of_others)}, which is not a model's API key"
            raise InvalidInput(
                Problem(str(folder / FILE), rule, remedy="use another variable, or approve with COE_AGREE=1")
            )
        say(f"{folder / FILE} {new}")
        return
    answer = "yes" if yes else _answer(f"{folder / FILE} {new}.")
    if answer in ("a", "always"):
        agree_to_folder(folder)
    elif answer in ("y", "yes"):
        agree(new)
    else:
        remedy = "review the project's files, then answer yes or set COE_AGREE=1"
        raise InvalidInput(Problem(str(folder / FILE), "was not approved, so nothing was run or sent", remedy=remedy))


def ask_before_deploying(folder: Path, *, yes: bool = False) -> None:
    """Call `ask_first` for a project, and for the others of its fleet, which its deployment may have to plan."""
    from coe.project.file import FILE
    from coe.project.inherited_keys import inherited_keys

    if inherited_keys(folder / FILE):
        ask_first(Path(os.path.abspath(folder)).parent, yes=yes)
        set_project(folder)
    else:
        ask_first(folder, yes=yes)


def _answer(found: str) -> str:
    print(
        found,
        "This code runs with your permissions. Continue only if you wrote or reviewed it.",
        sep="\n",
        file=sys.stderr,
    )
    print("Continue? [y]es, [a]lways in this folder, [N]o: ", end="", file=sys.stderr, flush=True)
    return sys.stdin.readline().strip().lower()


def is_attended() -> bool:
    """True where somebody can read a question and answer it: on a terminal, and not in its background."""
    if not (sys.stdin.isatty() and sys.stderr.isatty()):
        return False
    try:
        return os.tcgetpgrp(sys.stdin.fileno()) == os.getpgrp()
    except OSError:  # another process' terminal
        return True
