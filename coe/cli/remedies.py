"""Completes the keys that an error proposes for a model, which depends on how its entry in `coe.yaml` is written."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from coe.errors import Problem, Remedy, model_location
from coe.io.storage.proposed_keys import Keys, ModelKeys


def expand_short_entry(problem: Problem, folder: Path) -> Problem:
    """Return a problem that proposes a model's whole line, if it adds a key to a short form such as `m: m.skops`."""

    def complete(part: object) -> object:
        return _in_long_form(part, problem.where, folder) if isinstance(part, ModelKeys) else part

    return replace(problem, remedy=Remedy(problem.remedy).completed(complete))


def _in_long_form(keys: ModelKeys, where: str, folder: Path) -> Keys:
    """Return the whole entry of the model at a problem's location, or only the keys if the entry is a mapping."""
    from coe.members.packaged.forms import packaged_kind
    from coe.members.shorthand import member_from
    from coe.project.file import read_project

    for name, entry in read_project(folder).models.items():
        if where == model_location(name) and isinstance(entry, str):
            kind = packaged_kind(entry, folder) or member_from(name, entry, folder).runner
            long_form = {"function" if kind == "callable" else kind: entry}
            return Keys(**{name: long_form | keys.values})
    return keys
