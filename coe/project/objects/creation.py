"""Writes the folder of `Project.create`. Nothing in it changes unless the new project has been verified.

The result is an ordinary project, so notebooks need no second pipeline.
"""

from __future__ import annotations

import re
import shutil
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from coe.errors import CoeError, InvalidInput, Problem, model_location
from coe.io.storage import files
from coe.io.storage.migrations.project_file import migrate_users_file
from coe.members import code_pickles
from coe.members.deployment_entry import is_deployment
from coe.project import consent
from coe.project.cache import FOLDER, digest
from coe.project.captured_data import check_saved_models
from coe.project.file import FILE, read_project
from coe.project.label_types import label_type_of
from coe.project.lock import hold_lock
from coe.project.objects.examples import Examples, collect_examples, write_examples
from coe.project.objects.models import (
    Estimator,
    Function,
    HubPipeline,
    ModelObject,
    Preprocess,
    Regressor,
    TorchModule,
    is_torch_module,
    may_return_score,
    model_object,
)
from coe.project.objects.thresholds import Threshold, threshold_keys, thresholds_by_model, with_class_labels
from coe.project.objects.verification import naming_model, verify_models

MODELS = "saved-models"
DATA = "saved-data"
_MODEL_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.\-]*")

_DATA_FILE = re.compile(r"saved-data/rows\.\w+(?:: ([xy])\b)?")
_ARRAY_NAMES = {"x": "data: inputs", "y": "data: labels", None: "data"}
_TORCH_STATE = ("_modules", "_parameters", "_buffers", "_trainer")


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
    threshold: Threshold | None = None,
) -> None:
    """Write a project with these other `keys` of `coe.yaml`. See `Project.create` for the arguments."""
    if not overwrite:
        _check_replaceable(folder)
    keys = migrate_users_file(folder / FILE, keys, {})
    _check_names(models)
    check_no_bare_deployment(models)

    thresholds = thresholds_by_model(threshold, [name for name, model in models.items() if may_return_score(model)])
    objects = _model_objects(models, preprocess, thresholds)
    modules = [model for model in objects.values() if isinstance(model, TorchModule) and model.preprocess is None]
    examples = collect_examples(data, classes, [module.signature for module in modules])
    examples = with_class_labels(examples, thresholds.values())

    folder.mkdir(parents=True, exist_ok=True)
    with TemporaryDirectory(prefix=".new-", dir=folder) as temporary:
        staging = Path(temporary)
        entries = {**models, **_write_models(staging, folder, objects, examples)}
        entries |= write_deployments(staging, MODELS, models, examples.inputs)
        entries |= {name: entries[name] | threshold_keys(value, examples) for name, value in thresholds.items()}
        data_entry = write_examples(examples, groups, staging, f"{DATA}/rows") | _data_keys(examples, objects)

        text = files.to_yaml({"models": entries, "data": data_entry, **keys})
        files.write_text(staging / FILE, _header(text) + text)
        _verify(staging, folder, objects, examples)
        check_saved_models(staging, sorted((staging / MODELS).iterdir()), stacklevel=3)

        with hold_lock(folder / FOLDER, "Project.create"):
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


def _check_names(models: Mapping[str, Any]) -> None:
    if not isinstance(models, Mapping) or not all(
        isinstance(name, str) and _MODEL_NAME.fullmatch(name) for name in models
    ):
        rule = "must be a dict whose keys have only letters, digits, '-', '_' and '.'"
        raise InvalidInput(Problem("models", rule, remedy='write {"small": small, "large": large}'))


def _model_objects(
    models: Mapping[str, Any], preprocess: Preprocess | Mapping[str, Preprocess] | None, thresholds: Mapping[str, float]
) -> dict[str, ModelObject]:
    """Wrap the models that are objects. The others are entries of `coe.yaml` already."""
    modules = [name for name, model in models.items() if is_torch_module(model)]
    by_name = preprocess if isinstance(preprocess, Mapping) else dict.fromkeys(modules, preprocess)
    if preprocess is not None and (not modules or not set(by_name) <= set(modules)):
        rule = f"applies only to torch modules, which are: {', '.join(modules) or 'none'}"
        raise InvalidInput(Problem("preprocess", rule, remedy="preprocess inside other models"))

    return {
        name: model_object(name, model, by_name.get(name), has_threshold=name in thresholds)
        for name, model in models.items()
        if not isinstance(model, str | dict)
    }


def _write_models(
    staging: Path, folder: Path, objects: Mapping[str, ModelObject], examples: Examples
) -> dict[str, Any]:
    (staging / MODELS).mkdir()
    inputs = examples.inputs

    entries = {}
    for name, model in objects.items():
        with saving(name, model, folder):
            entries[name] = model.write(staging, f"{MODELS}/{name}", inputs)
    return entries


def _data_keys(examples: Examples, objects: Mapping[str, ModelObject]) -> dict[str, Any]:
    """Return the keys of `data` for what its file does not record."""
    keys: dict[str, Any] = {}
    if examples.integer_dtype and not all(isinstance(model, Estimator | Regressor) for model in objects.values()):
        keys["dtype"] = examples.integer_dtype
    if examples.classes:
        keys["classes"] = list(examples.classes)
    if examples.tensors:
        keys["tensors"] = [tensor.model_dump(mode="json", exclude_defaults=True) for tensor in examples.tensors]
    if label_type := label_type_of(examples.y, examples.classes):
        keys["label_type"] = label_type
    return keys


def _verify(staging: Path, folder: Path, objects: Mapping[str, ModelObject], examples: Examples) -> None:
    """Verify the staged project as if it were in its folder, whose other files its entries may name."""
    for path in folder.iterdir():
        if not path.name.startswith(".") and not (staging / path.name).exists():
            (staging / path.name).symlink_to(path.resolve())

    try:
        verify_models(staging, objects, examples)
    except InvalidInput as error:
        problems = (in_users_terms(problem, staging, folder, objects) for problem in error.problems)
        raise InvalidInput(problems) from error.__cause__


def check_no_bare_deployment(models: object) -> None:
    """Raise `InvalidInput` for an object of Ray Serve that is not inside an entry, which would give its hardware."""
    for name, model in models.items() if isinstance(models, Mapping) else ():
        if (kind := _serve_class(model)) == "DeploymentHandle":
            entry = f'"application": "{model.app_name}", "deployment": "{model.deployment_name}"'
        elif kind is not None:
            entry = f'"bound": {name}.bind()' if kind == "Deployment" else f'"bound": {name}'
        else:
            continue

        remedy = f'write "{name}": {{{entry}, "replica": "aws/g6.xlarge"}}, with your instance type'
        raise InvalidInput(Problem(f"models.{name}", "must say what hardware one replica takes", kind, remedy))


def write_deployments(project: Path, folder: str, models: Mapping[str, Any], x: Any) -> dict[str, Any]:
    """Pickle the objects in the entries of deployments, and return the entries with the files in their place."""
    entries = {}
    for name, entry in models.items():
        if not is_deployment(entry):
            continue

        _check_objects(name, entry)
        entries[name] = dict(entry)
        for key in ("bound", "call"):
            if not isinstance(entry.get(key, ""), str):
                path = entries[name][key] = f"{folder}/{name}.{key}.pkl"
                with naming_model(name, "cannot be saved"):
                    (project / path).write_bytes(code_pickles.dumps(code_pickles.prepare(entry[key], x)))
    return entries


def _check_objects(name: str, entry: Mapping[str, Any]) -> None:
    where = f"models.{name}"
    if not isinstance(application := entry.get("application", ""), str):
        remedy = "give its name, or write `bound` instead of `application` for a deployment that coe should run"
        raise InvalidInput(Problem(f"{where}.application", "must be a name", type(application).__name__, remedy))

    if not isinstance(bound := entry.get("bound", ""), str) and _serve_class(bound) != "Application":
        rule = "must be a bound deployment"
        raise InvalidInput(Problem(f"{where}.bound", rule, type(bound).__name__, "pass the result of its `bind()`"))

    if not isinstance(call := entry.get("call", ""), str) and not callable(call):
        raise InvalidInput(Problem(f"{where}.call", "must be a function of a handle and an item", type(call).__name__))


def _serve_class(value: object) -> str | None:
    """Return the class name of an object of Ray Serve, without importing Ray."""
    return type(value).__name__ if type(value).__module__.startswith("ray.serve") else None


@contextmanager
def saving(name: str, model: ModelObject, folder: Path) -> Iterator[None]:
    """Convert an error while a model is written into `InvalidInput` with the entry to pass instead."""
    try:
        yield
    except CoeError, OSError:
        raise
    except Exception as error:
        part = _unsavable_part(model) if isinstance(model, TorchModule) else ""
        rule = f"cannot be saved because of {part}" if part else "cannot be saved"
        found = " ".join(f"{type(error).__name__}: {error}".split())[:200]
        raise InvalidInput(Problem(model_location(name), rule, found, entry_remedy(name, model, folder))) from error


def in_users_terms(problem: Problem, staging: Path, folder: Path, models: Mapping[str, ModelObject]) -> Problem:
    """Rewrite a problem of the staged project."""
    for name, model in models.items():
        if problem.where == model_location(name) and problem.rule.endswith("cannot be unpickled"):
            return replace(problem, rule="cannot be loaded after saving", remedy=entry_remedy(name, model, folder))

    def rewrite(text: str) -> str:
        return _DATA_FILE.sub(lambda match: _ARRAY_NAMES[match[1]], text.replace(f"{staging}/", ""))

    return replace(problem, where=rewrite(problem.where), rule=rewrite(problem.rule), found=rewrite(problem.found))


def entry_remedy(name: str, model: ModelObject, folder: Path) -> str:
    """Return how to pass a model as an entry of `coe.yaml`, which needs no pickle."""
    module = folder / "mymodels.py"
    if isinstance(model, TorchModule):
        entry = {"torch": "mymodels:build", "weights": f"{name}.safetensors"}
        functions = "a function `build` that returns the module"
        if model.preprocess is not None:
            entry["preprocess"] = "mymodels:preprocess"
            functions += ", and `preprocess`,"

        save = f"safetensors.torch.save_model(model, {str(folder / entry['weights'])!r})"
        return f"call {save}, define {functions} in {module}, and pass {entry} as the model"

    if isinstance(model, HubPipeline):
        return f"write its model and tokenizer to {folder / name}, and pass { {'transformers': name} } as the model"

    steps = "defines it" if isinstance(model, Function) else "loads it, and returns a batch's probabilities"
    return f"write a module {module} whose function `predict` {steps}, and pass 'mymodels:predict' as the model"


def _unsavable_part(model: TorchModule) -> str:
    """Name the attribute or the function that cannot be pickled; empty if none is found."""
    if model.preprocess is not None and not _can_pickle(model.preprocess):
        return "its `preprocess`"

    for path, part in model.module.named_modules():
        for name, value in vars(part).items():
            if name not in _TORCH_STATE and not _can_pickle(value):
                return f"its attribute `{'.'.join(filter(None, (path, name)))}`"
    return ""


def _can_pickle(value: Any) -> bool:
    try:
        code_pickles.dumps(value)
    except Exception:  # an object's own hooks may raise anything
        return False
    return True
