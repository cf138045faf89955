"""Saves the objects in the entries of Ray Serve deployments: a bound deployment, and a function that calls it."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from coe.errors import InvalidInput, Problem
from coe.members import code_pickles
from coe.members.deployment_entry import is_deployment
from coe.project.objects.verification import naming_model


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
