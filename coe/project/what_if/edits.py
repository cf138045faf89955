"""Applies the changes of a what-if to the keys of `coe.yaml`, and reads the result as if it were that file.

A change's key is a path, such as ``service.scaling`` or ``models.large.precision``. `_Editor.apply` lists the short
forms. Two keys are no settings, but `Assumptions` about the world.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from copy import copy, deepcopy
from dataclasses import replace
from typing import Any

from pydantic import BaseModel

from coe.errors import InvalidInput, Problem
from coe.io.storage.migrations.project_file import migrate_users_file
from coe.io.storage.parsing import flow_yaml, parse_value
from coe.placement.assumptions import Assumptions
from coe.project.file import FILE, ProjectFile, parse_settings
from coe.project.folder import ProjectFolder
from coe.project.inherited_keys import load_project_keys
from coe.project.load.curve import project_load
from coe.project.promise import Promise
from coe.project.quantities import per_second, share
from coe.project.traffic import Traffic
from coe.project.what_if.machines import edit_machines, names_machine
from coe.types import Offer
from coe.types.workloads import LATENCIES

Changes = Mapping[str, Any]
"""The new value of each key. A text is read as YAML."""

_BY_MODEL = ("models", "placement", "timings", "memory_gib")
"""The sections whose keys are the names of models, which may contain dots."""
_FACTOR = re.compile(r"(\d+(?:\.\d+)?) ?x")


def parse_changes(words: Sequence[str]) -> dict[str, str]:
    """Parse the ``KEY=VALUE`` words of one what-if on the command line."""
    changes = {}
    for word in words:
        key, _, value = word.partition("=")
        if not key or not value:
            remedy = "write load=400/s, aws/g4dn.xlarge=0.10 (dollars per hour) or service.scaling=true"
            raise InvalidInput(Problem("what if", "must be KEY=VALUE", word, remedy))
        changes[key] = value
    return changes


def describe(changes: Changes) -> str:
    """Return the changes as they are written on the command line."""
    return ", ".join(f"{key}={value if isinstance(value, str) else flow_yaml(value)}" for key, value in changes.items())


@contextmanager
def naming_what_if(changes: Changes) -> Iterator[None]:
    """Say in the errors of the enclosed steps that they are about a what-if, and not about the file itself."""
    try:
        yield
    except InvalidInput as error:
        if not changes:
            raise
        prefix = f"what if {describe(changes)}"
        problems = (replace(each, where=f"{prefix}: {each.where}".removesuffix(": ")) for each in error.problems)
        raise InvalidInput(problems) from None


def edited(
    project: ProjectFolder, changes: Changes, list_offers: Callable[[], Sequence[Offer]]
) -> tuple[ProjectFolder, Assumptions]:
    """Return the project with other settings, and the changes that are no settings. Nothing is written.

    Args:
        project: The project.
        changes: The changes, which are applied in order.
        list_offers: Returns its instance types, whose prices and quotas the changes may name.

    Raises:
        InvalidInput: The edited file would be invalid.
    """
    editor = _Editor(project, list_offers)
    for key, value in changes.items():
        editor.apply(key, parse_value(value) if isinstance(value, str) else value)

    variant = ProjectFolder.__new__(ProjectFolder)
    vars(variant).update({name: getattr(project, name) for name in ("folder", "cache", "name", "progress")})
    variant.file = editor.settings()
    variant.go_on = None  # paid answers would be lost with the variant
    return variant, editor.assumptions


class _Editor:
    def __init__(self, project: ProjectFolder, list_offers: Callable[[], Sequence[Offer]]) -> None:
        self._project = project
        self._list_offers = list_offers
        self._path = project.folder / FILE
        self._keys = deepcopy(migrate_users_file(self._path, *load_project_keys(self._path)))
        self.assumptions = Assumptions()

    def settings(self) -> ProjectFile:
        """Read the keys as they are now."""
        file = parse_settings(self._path, deepcopy(self._keys), {})
        if file.prices is not None:
            file.prices.resolve_in(self._project.folder)
        return file

    def apply(self, key: str, value: Any) -> None:
        """Make one change. The sections `promise`, `models` and `traffic` need not be named."""
        file = self._project.file
        key = key.removeprefix("promise.")
        first = key.partition(".")[0]

        if key == "load":
            self._set(["promise", "load"], self._load(value))
        elif key in ("accuracy", "differs"):
            self._set_guarantee(key, value)
        elif key in LATENCIES:
            self._replace_promise(LATENCIES, key, value)
        elif first in Promise.model_fields:
            self._set(["promise", *key.split(".")], value)
        elif first in ProjectFile.model_fields:
            self._set(self._split(key), value)
        elif file.routes and key in Traffic.model_fields:
            self._set(["traffic", key], value)
        elif not file.routes and key in ("gpu_time", "escalated"):
            self._assume(key, value)
        elif any(key.startswith(f"{model}.") for model in file.models):
            self._set(self._split(f"models.{key}"), value)
        elif names_machine(key, self._list_offers()):
            edit_machines(self._keys, key, value, self._list_offers())
        elif key in ("precision", "engine"):
            remedy = f"write {list(file.models)[-1]}.{key}={value}"
            raise InvalidInput(Problem("", "must name a model", remedy=remedy))
        else:
            self._set(["promise", key], value)  # the reader proposes a similar key

    # --- Short forms ---

    def _load(self, value: Any) -> Any:
        """Return the key `load` for a multiple of the load, or for another peak of the same shape."""
        promise = self._project.file.promise
        if promise is None:
            return value

        factor = _factor(value)
        if factor is None and promise.varying_load is None:
            return value

        curve = project_load(self._project)
        try:
            peak_per_s = per_second(value) if factor is None else factor * curve.peak_per_s
        except ValueError:  # another shape, or a mistake that the reader names
            return value

        if promise.varying_load is None:
            return peak_per_s
        if promise.varying_load.file is None:
            return {"mean": (promise.varying_load.mean or 0.0) * peak_per_s / curve.peak_per_s, "peak": peak_per_s}
        return _long_form(promise.varying_load) | {"mean": None, "peak": peak_per_s}

    def _set_guarantee(self, key: str, value: Any) -> None:
        """Replace the guarantee. A bare limit, such as ``5%``, keeps the reference model."""
        with suppress(ValueError):
            value = {"within" if key == "accuracy" else "at_most": share(value), "of": self._project.file.reference}
        self._replace_promise(("accuracy", "differs"), key, value)

    def _replace_promise(self, alternatives: Sequence[str] | Mapping[str, object], key: str, value: Any) -> None:
        promise = self._keys.get("promise") or {}
        self._keys["promise"] = {name: old for name, old in promise.items() if name not in alternatives} | {key: value}

    def _assume(self, key: str, value: Any) -> None:
        factor = _factor(value)
        if factor is None or not 0 < factor < math.inf:
            raise InvalidInput(Problem("", "must be a factor above 0", remedy=f"write {key}=2x"))

        if key == "gpu_time":
            self.assumptions = replace(self.assumptions, gpu_time_factor=factor)
        else:
            self.assumptions = replace(self.assumptions, escalation_factor=factor)

    # --- Paths ---

    def _split(self, key: str) -> list[str]:
        section, _, rest = key.partition(".")
        if section == "quotas" and rest:
            return [section, rest]

        models = sorted(self._project.file.models, key=len, reverse=True) if section in _BY_MODEL else []
        model = next((name for name in models if f"{rest}.".startswith(f"{name}.")), None)
        if model is None:
            return key.split(".")
        return [section, model, *filter(None, rest.removeprefix(model).split("."))]

    def _set(self, path: list[str], value: Any) -> None:
        """Write a value. `null` removes a top-level key, except `monitoring`, where it means none."""
        if value is None and len(path) == 1 and path != ["monitoring"]:
            self._keys.pop(path[0], None)
            return

        section: dict[Any, Any] = self._keys
        for depth, name in enumerate(path[:-1], start=1):
            section[name] = copy(self._as_mapping(path[:depth], section.get(name)))  # an anchor may share it
            section = section[name]
        section[int(path[-1]) if path[0] == "timings" and path[-1].isdigit() else path[-1]] = value

    def _as_mapping(self, path: list[str], written: Any) -> dict[Any, Any]:
        """Return a section as a mapping, also if it is written in a short form."""
        if isinstance(written, dict):
            return written
        if written is None or isinstance(written, bool):
            return {}

        parsed: Any = self.settings()
        for name in path:
            is_load = name == "load" and isinstance(parsed, Promise)
            parsed = parsed.varying_load if is_load else getattr(parsed, name, None)

        if not isinstance(parsed, BaseModel):
            key = ".".join(path)
            remedy = f"replace all of it, as in {key}={flow_yaml(written)}"
            raise InvalidInput(Problem(key, "has no keys of its own", flow_yaml(written), remedy))
        return _long_form(parsed)


def _long_form(settings: BaseModel) -> dict[str, Any]:
    return settings.model_dump(mode="json", exclude_unset=True)


def _factor(value: Any) -> float | None:
    """Return the 2 of ``2x``, or None for any other value."""
    match = _FACTOR.fullmatch(str(value))
    return None if match is None else float(match[1])
