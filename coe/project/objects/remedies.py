"""Errors of `Project.create` in the user's terms: its arguments and objects, and not the files that it writes."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

from coe.errors import CoeError, InvalidInput, Problem, model_location
from coe.members import code_pickles
from coe.project.objects.models import Function, HubPipeline, ModelObject, TorchModule

_DATA_FILE = re.compile(r"saved-data/rows\.\w+(?:: ([xy])\b)?")
_ARRAY_NAMES = {"x": "data: inputs", "y": "data: labels", None: "data"}
_TORCH_STATE = ("_modules", "_parameters", "_buffers", "_trainer")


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
