"""The short form that a packaged model stands for."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from coe.errors import InvalidInput, Problem
from coe.members import pickles
from coe.members.discovery import entries, models_in
from coe.members.packaged.archives import is_archive, unpacked
from coe.members.packaged.mlflow_models import is_mlflow_folder, is_mlflow_uri, mlflow_form
from coe.members.remote import is_uri

KINDS = ("mlflow", "sagemaker")


def packaged_kind(text: str, folder: Path) -> str | None:
    """The kind of package that a model's name stands for; None for another name."""
    if is_mlflow_uri(text) or is_mlflow_folder(folder / Path(text).expanduser()):
        return "mlflow"
    return "sagemaker" if is_archive(text) else None


def inner_form(form: Mapping[str, Any], folder: Path, where: str, *, is_short: bool) -> Mapping[str, Any]:
    """The form of the model inside a package, with the keys beside it; other forms unchanged.

    is_short: the kind was not written, so a pickle inside is refused.
    """
    kind = next((key for key in form if key.lower() in KINDS), None)
    if kind is None:
        return form
    name, rest = form[kind], {key: value for key, value in form.items() if key != kind}
    if not isinstance(name, str) or not name:
        raise InvalidInput(Problem(f"{where}.{kind}", "must name the model", repr(name)))
    inner = _in_archive(name, rest, folder, where) if is_archive(name) else mlflow_form(name, folder, where)
    if is_short and _runs_code(inner):
        rule = "contains a pickle, which can run arbitrary code when loaded"
        raise InvalidInput(Problem(where, rule, name, f'if you trust it, write {{{kind}: "{name}"}}'))
    if is_archive(name):
        rest.pop("sha256", None)
    return {**inner, **rest}


def _runs_code(form: Mapping[str, Any]) -> bool:
    return not form.keys().isdisjoint({"pickle", "joblib", "torch"})


def _in_archive(name: str, rest: Mapping[str, Any], folder: Path, where: str) -> dict[str, Any]:
    """The form of the one model in an archive. The key `sha256` is that of the archive."""
    if not is_uri(name) and not (folder / Path(name).expanduser()).is_file():
        raise InvalidInput(Problem(where, "must be an existing file", name))
    if "sha256" in rest:
        pickles.verified(name, rest, folder, where)
    place = unpacked(name, folder, where)
    forms = list(models_in(place, folder).values())
    if len(forms) != 1 or "sagemaker" in forms[0]:
        found = ", ".join([path.name for path in entries(place)][:8]) or "no files"
        remedy = f"it is unpacked in {place.relative_to(folder)}: give the path of the model file there"
        raise InvalidInput(Problem(where, "must contain exactly one model in a supported format", found, remedy))
    form = mlflow_form(forms[0]["mlflow"], folder, where) if "mlflow" in forms[0] else forms[0]
    if _runs_code(form) and pickles.is_elsewhere(name) and "sha256" not in rest:
        pickles.verified(name, rest, folder, where)  # raises the error that asks for the hash
    return form
