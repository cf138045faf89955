"""The old release's pickles of every public type, which must do in the new release what they did in the old one."""

from __future__ import annotations

import copy
import dataclasses
import gc
import inspect
import pickle
import warnings
from collections.abc import Callable, Iterator
from contextlib import chdir
from functools import cached_property, partial
from pathlib import Path
from types import FunctionType, ModuleType
from typing import Any

import numpy as np
from comparison import Comparison
from facts import ABSENT, Facts
from pydantic import BaseModel

PICKLES = Path("pickles")
WORKS = "works"
_POINTS = np.random.default_rng(0).normal(size=(3000, 3))
_HAS_EFFECTS = ("bind", "down", "drop_rows", "report", "up")

MODELS = """
import numpy as np

def _probabilities(score):
    high = 1 / (1 + np.exp(-np.clip(8 * score, -30, 30)))
    return np.stack([high, 1 - high], axis=1)

def small(x):
    return _probabilities(x @ [1, 1, 0.7])

def large(x):
    return _probabilities(x.sum(axis=1))
"""
SETTINGS = """
models: {small: "point_models:small", large: "point_models:large"}
data: rows.csv
machines: [aws/c7i.large]
timings: {small: {core: {1: 0.03 ms}}, large: {core: {1: 50 ms}}}
promise: {accuracy: within 5% of large, p99: 2 s, load: {mean: 50/s, peak: 100/s}}
service: {access: {anyone: true}, scaling: true}
"""


def compare_pickles(comparison: Comparison, folder: Path) -> None:
    """Pickle the public types with the old release, and use them with both."""
    _write_project(folder)
    with chdir(folder):
        PICKLES.mkdir()
        for name, value in _public_values().items():
            with warnings.catch_warnings(action="ignore"):  # a classifier's pickle contains rows
                (PICKLES / name).write_bytes(pickle.dumps(value))
        old = observe()

    new = comparison.new.call(observe, folder=folder)

    kept = {subject: result for subject, result in old.items() if not result.startswith("raises")}
    changed = (subject for subject in sorted(kept) if new.get(subject) != kept[subject])
    comparison.add_lines("pickles", [f"pickled {s}: {kept[s]} -> {new.get(s, ABSENT)}" for s in changed])


def _write_project(folder: Path) -> None:
    folder.mkdir()
    (folder / "point_models.py").write_text(MODELS)
    (folder / "coe.yaml").write_text(SETTINGS)

    lines = (f"{x},{y},{z},{'high' if x + y + z > 0 else 'low'}\n" for x, y, z in _POINTS[:600].round(4))
    (folder / "rows.csv").write_text("x,y,z,label\n" + "".join(lines))


def _public_values() -> dict[str, Any]:
    """Return a value of each public class, and the results of the public functions.

    Raises:
        LookupError: A public class has no value here.
    """
    from sklearn.linear_model import LogisticRegression
    from sklearn.tree import DecisionTreeClassifier

    import coe
    from coe.errors import Problem

    project = coe.open(".")
    plan = project.plan()
    table = project.predictions()
    first_tier = plan.cascade.tiers[0]
    estimators = [("tree", DecisionTreeClassifier(max_depth=3)), ("linear", LogisticRegression())]
    classifier = coe.CascadeClassifier(estimators, max_loss=0.05, costs={"tree": 1, "linear": 20}, random_state=0)
    problem = Problem("coe.yaml", "is an example")

    values = [
        *(project.data, project.pool, project.pool.members[0], project.prices, project.profiles(), project.front()),
        *(plan, plan.cascade, plan.workload, first_tier, table, project.check(), coe.open(".")),
        coe.Costs(unit="J", source="a power meter", per_call={"small": 0.1, "large": 9}),
        coe.monthly(plan),
        coe.route(plan.cascade, table),
        coe.decide(first_tier, table.outputs(first_tier.members)),
        coe.simulate(plan, project.profiles(), table, duration_s=2),
        coe.score("rows.csv", "scored.csv", differs="5% from large"),
        classifier.fit(_POINTS, _POINTS.sum(axis=1) > 0),
        *(coe.CoeError("failed"), coe.Unavailable("down"), coe.GateExceeded(["p99"]), coe.Infeasible(["p99"], ["2 s"])),
        *(coe.InvalidInput(problem), coe.TooManyFailures(problem)),
    ]

    classes = {value for name in coe.__all__ if inspect.isclass(value := getattr(coe, name))}
    if missing := classes - set(map(type, values)):
        raise LookupError(f"add a value of each of these classes: {sorted(cls.__name__ for cls in missing)}")
    return {type(value).__name__: value for value in values}


def observe() -> Facts:
    """Load each pickle, and return the result of every use of the values in it that needs no arguments."""
    facts = {}
    for path in sorted(PICKLES.iterdir()):
        facts[path.name] = _result(partial(pickle.loads, path.read_bytes()))
        if facts[path.name] != WORKS:
            continue

        for value in list(_own_values(pickle.loads(path.read_bytes()))):
            for name, use in _uses(value):
                subject = f"{type(value).__name__}.{name}"
                if facts.get(subject, WORKS) == WORKS:
                    facts[subject] = _result(use)
    return facts


def _own_values(root: Any) -> Iterator[Any]:
    """Yield the first instance of each of coe's classes in a value."""
    pending = [root]
    seen = {id(root)}
    classes = set()

    for value in pending:
        if _is_own(type(value)) and type(value) not in classes:
            classes.add(type(value))
            yield value

        for inner in gc.get_referents(value):
            if id(inner) not in seen and not isinstance(inner, type | FunctionType | ModuleType):
                seen.add(id(inner))
                pending.append(inner)


def _is_own(cls: type) -> bool:
    return cls.__module__.partition(".")[0] == "coe"


def _uses(value: Any) -> Iterator[tuple[str, Callable[[], Any]]]:
    """Yield the uses of a value: printing, copying, its public attributes, and its methods that need no arguments."""
    for function in (str, repr, copy.deepcopy):
        yield f"{function.__name__}()", partial(function, value)

    # The fields are those of the running release, so this fails if the pickle lacks a new one.
    if isinstance(value, BaseModel):
        yield "fields", lambda: [getattr(value, name) for name in type(value).model_fields]
        yield "model_dump_json()", value.model_dump_json
    elif dataclasses.is_dataclass(value):
        yield "fields", lambda: [getattr(value, field.name) for field in dataclasses.fields(value)]

    if type(value).__name__ == "CascadeClassifier":
        yield "predict()", partial(value.predict, _POINTS)
        yield "predict_proba()", partial(value.predict_proba, _POINTS)
        yield "save()", partial(value.save, "saved")

    members = {name: member for cls in type(value).__mro__[::-1] if _is_own(cls) for name, member in vars(cls).items()}
    for name, member in members.items():
        if name.startswith("_") or name in _HAS_EFFECTS:
            continue
        if isinstance(member, property | cached_property):
            yield name, partial(getattr, value, name)
        elif isinstance(member, FunctionType) and _needs_no_arguments(member):
            yield f"{name}()", getattr(value, name)


def _needs_no_arguments(method: FunctionType) -> bool:
    _, *parameters = inspect.signature(method).parameters.values()
    return all(parameter.default is not parameter.empty for parameter in parameters)


def _result(use: Callable[[], Any]) -> str:
    try:
        with warnings.catch_warnings(action="ignore"):
            use()
    except Exception as error:
        return f"raises {type(error).__name__}"
    return WORKS
