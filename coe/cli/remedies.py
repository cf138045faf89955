"""Complete the remedies in messages with what only the command line knows: the folder and text of the user's project.

The library proposes `coe up` without knowing where the user is, and a key for a model without knowing how the model's
entry is written.
"""

from __future__ import annotations

import re
import shlex
from dataclasses import replace
from pathlib import Path

from coe.errors import Problem
from coe.storage.parsing import flow_yaml

_PROPOSED_COMMAND = re.compile(
    r"(?P<lead>(?::|, or|&&|\b[Rr]un) |\b(?:[Rr]un|[Uu]se|with|repeat) `|`coe down` and `)"
    r"coe (?P<name>bench|check|down|gateway|plan|report|score|simulate|up)\b"
    r"(?!` (?:here|there|on it))(?P<log> \S+\.jsonl)?"
)
"""A command after words that propose it. Other mentions, such as "the jobs of `coe score`", do not match."""

_MODEL = re.compile(r"model '(?P<name>[^']+)'")
_ADDS_TO_ENTRY = re.compile(r"(its|'s) entry|model's options|options: \{")
_PROPOSED_KEYS = re.compile(r"`(?P<quoted>\w+: [^`]+)`|(?<=: )(?P<last>\w+: [\[{].*[\]}])$")


def add_folder_to_commands(text: str, folder: Path) -> str:
    """Return a message whose proposed commands name the project's folder, unless that is the current directory."""
    if folder.resolve() == Path.cwd():
        return text

    argument = shlex.quote(str(folder))

    def with_folder(command: re.Match[str]) -> str:
        lead, name, log = command.group("lead", "name", "log")
        if log:  # a log is checked against the project in the current directory
            return f"{lead}cd {argument} && coe {name}{log}"
        return f"{lead}coe {name} {'--project ' if name == 'score' else ''}{argument}"

    return _PROPOSED_COMMAND.sub(with_folder, text)


def expand_short_entry(problem: Problem, folder: Path) -> Problem:
    """Return a problem that proposes a model's whole line, if it adds a key to a short form such as `m: m.skops`."""
    model = _MODEL.fullmatch(problem.where)
    if model is None or not _ADDS_TO_ENTRY.search(problem.remedy):
        return problem

    name = model["name"]
    entry = _long_form(name, folder)
    if entry is None:
        return problem

    def whole_line(proposal: re.Match[str]) -> str:
        keys = proposal["quoted"] or proposal["last"]
        if keys.startswith(f"{name}: {{"):  # already the whole line
            return proposal[0]
        return f"`{flow_yaml(name)}: {flow_yaml(entry)[:-1]}, {keys}}}`"

    return replace(problem, remedy=_PROPOSED_KEYS.sub(whole_line, problem.remedy))


def _long_form(name: str, folder: Path) -> dict[str, str] | None:
    """Return the mapping that a model's short form stands for, or None if its entry has no short form."""
    from coe.members.packaged.forms import packaged_kind
    from coe.members.shorthand import member_from
    from coe.project.file import read_project

    entry = read_project(folder).models.get(name)
    if not isinstance(entry, str):
        return None

    kind = packaged_kind(entry, folder) or member_from(name, entry, folder).runner
    return {"function" if kind == "callable" else kind: entry}
