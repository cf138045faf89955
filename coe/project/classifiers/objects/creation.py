"""Writes the folder of `Project.create`. Nothing in it changes unless the new project has been verified."""

from __future__ import annotations

import re
import shutil
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from coe.errors import InvalidInput, Problem
from coe.project import consent
from coe.project.cache import digest
from coe.project.captured_data import warn_of_captures
from coe.project.classifiers.objects.examples import Examples, collect_examples, write_examples
from coe.project.classifiers.objects.models import Estimator, ModelObject, Preprocess, is_torch_module, model_object
from coe.project.classifiers.objects.verification import naming_model, verify_models
from coe.project.file import FILE, read_project
from coe.storage import files

MODELS = "saved-models"
DATA = "saved-data"
_MODEL_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.\-]*")


def write_project(
    folder: Path,
    models: Mapping[str, Any],
    data: Any,
    keys: Mapping[str, Any],
    *,
    preprocess: Preprocess | Mapping[str, Preprocess] | None,
    classes: Sequence[Any] | None,
    groups: Any,
    overwrite: bool,
) -> None:
    """Write a project with these other `keys` of `coe.yaml`. See `Project.create` for the arguments."""
    if not overwrite:
        _check_replaceable(folder)
    objects = _model_objects(models, preprocess)
    examples = collect_examples(data, classes)

    folder.mkdir(parents=True, exist_ok=True)
    with TemporaryDirectory(prefix=".new-", dir=folder) as temporary:
        staging = Path(temporary)
        entries = {**models, **_write_models(staging, objects, examples)}
        data_entry = write_examples(examples, groups, staging, f"{DATA}/rows") | _data_keys(examples, objects)

        text = files.to_yaml({"models": entries, "data": data_entry, **keys})
        files.write_text(staging / FILE, _header(text) + text)
        _verify(staging, folder, objects, examples)
        warn_of_captures(staging, sorted((staging / MODELS).iterdir()), stacklevel=3)

        for name in (MODELS, DATA):
            shutil.rmtree(folder / name, ignore_errors=True)
            (staging / name).rename(folder / name)
        (staging / FILE).replace(folder / FILE)

    consent.agree(consent.of_members(folder, read_project(folder)))


def _header(text: str) -> str:
    return f"# Written by coe.Project.create, which does not overwrite your edits. {digest(text)[:8]}\n"


def _check_replaceable(folder: Path) -> None:
    """Raise `InvalidInput` if writing would destroy anything but an earlier, unedited result."""
    if (folder / FILE).exists():
        header, _, text = files.read_text(folder / FILE).partition("\n")
        if f"{header}\n" == _header(text):
            return

    for path in (folder / name for name in (FILE, MODELS, DATA)):
        if path.exists():
            remedy = f"open the project with coe.open({str(folder)!r}), or pass overwrite=True"
            raise InvalidInput(Problem(str(path), "was edited, or not written by Project.create", remedy=remedy))


def _model_objects(
    models: Mapping[str, Any], preprocess: Preprocess | Mapping[str, Preprocess] | None
) -> dict[str, ModelObject]:
    """Wrap the models that are objects. The others are entries of `coe.yaml` already."""
    if not isinstance(models, Mapping) or not all(
        isinstance(name, str) and _MODEL_NAME.fullmatch(name) for name in models
    ):
        rule = "must be a dict whose keys have only letters, digits, '-', '_' and '.'"
        raise InvalidInput(Problem("models", rule, remedy='write {"small": small, "large": large}'))

    modules = [name for name, model in models.items() if is_torch_module(model)]
    by_name = preprocess if isinstance(preprocess, Mapping) else dict.fromkeys(modules, preprocess)
    if preprocess is not None and (not modules or not set(by_name) <= set(modules)):
        rule = f"applies only to torch modules, which are: {', '.join(modules) or 'none'}"
        raise InvalidInput(Problem("preprocess", rule, remedy="preprocess inside other models"))

    return {
        name: model_object(name, model, by_name.get(name))
        for name, model in models.items()
        if not isinstance(model, str | dict)
    }


def _write_models(staging: Path, objects: Mapping[str, ModelObject], examples: Examples) -> dict[str, Any]:
    (staging / MODELS).mkdir()

    entries = {}
    for name, model in objects.items():
        with naming_model(name, "cannot be saved"):
            entries[name] = model.write(staging, f"{MODELS}/{name}", examples.x)
    return entries


def _data_keys(examples: Examples, objects: Mapping[str, ModelObject]) -> dict[str, Any]:
    """Return the keys of `data` for what its file does not record."""
    keys: dict[str, Any] = {}
    if examples.integer_dtype and not all(isinstance(model, Estimator) for model in objects.values()):
        keys["dtype"] = examples.integer_dtype
    if examples.classes:
        keys["classes"] = list(examples.classes)
    return keys


def _verify(staging: Path, folder: Path, objects: Mapping[str, ModelObject], examples: Examples) -> None:
    """Verify the staged project as if it were in its folder, whose other files its entries may name."""
    for path in folder.iterdir():
        if not path.name.startswith(".") and not (staging / path.name).exists():
            (staging / path.name).symlink_to(path.resolve())

    try:
        verify_models(staging, objects, examples)
    except InvalidInput as error:
        problems = (replace(problem, where=problem.where.replace(f"{staging}/", "")) for problem in error.problems)
        raise InvalidInput(problems) from error.__cause__
