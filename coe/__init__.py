"""Cost-aware scheduling for cascades of ensembles on heterogeneous clusters.

    import coe

    project = coe.open(".")                # a folder with a coe.yaml
    print(project.check())                 # dollars per month, and why

Or step by step, on values:

    predictions = coe.predictions({"small": probabilities, "large": others}, labels, rows)
    front       = coe.search(predictions, {"small": 0.0001, "large": 0.004}, reference="large", max_loss=0.01)
    cascade     = coe.certify(front, predictions)

Or with scikit-learn:

    model = coe.CascadeClassifier([ridge, forest], max_loss=0.01).fit(X, y)

Every name has an example in its docstring. They run in a folder that `coe init` has written, after `import numpy as np`. Names
are imported on first use, so that `import coe` is fast.
"""

from __future__ import annotations

import os
from importlib import import_module
from typing import TYPE_CHECKING, Any

from coe.utils.moved_modules import install

install()

# ONNX Runtime reports its sessions to Microsoft unless this is set when it starts, which a model's own code may cause.
os.environ.setdefault("ORT_DISABLE_TELEMETRY", "1")

__version__ = "0.12.0"

if TYPE_CHECKING:
    from coe.api import Project
    from coe.api import open_project as open
    from coe.cascade.certify import certify
    from coe.cascade.decide import decide
    from coe.cascade.evaluate import route
    from coe.cascade.search import search
    from coe.cost.machines import offers as machines
    from coe.cost.money import monthly
    from coe.errors import CoeError, GateExceeded, Infeasible, InvalidInput, TooManyFailures, Unavailable
    from coe.estimator import CascadeClassifier
    from coe.io.data.dataset import DataSet, read_data
    from coe.io.storage.files import read_any as read
    from coe.io.storage.files import write
    from coe.members.checked_predictions import predict
    from coe.members.predict import predictions
    from coe.members.profiling.estimate import estimated_profiles
    from coe.placement.api import plan
    from coe.placement.simulator.simulation import simulate
    from coe.scoring.jobs.api import score
    from coe.types import Cascade, Costs, Front, Member, Plan, Pool, Prices, Profiles, Tier, Workload
    from coe.types.tables import PredictionTable

_HOME = {
    "Cascade": "coe.types",
    "CascadeClassifier": "coe.estimator",
    "CoeError": "coe.errors",
    "Costs": "coe.types",
    "DataSet": "coe.io.data.dataset",
    "Front": "coe.types",
    "GateExceeded": "coe.errors",
    "Infeasible": "coe.errors",
    "InvalidInput": "coe.errors",
    "Member": "coe.types",
    "Plan": "coe.types",
    "Pool": "coe.types",
    "PredictionTable": "coe.types.tables",
    "Prices": "coe.types",
    "Profiles": "coe.types",
    "Project": "coe.api",
    "Tier": "coe.types",
    "TooManyFailures": "coe.errors",
    "Unavailable": "coe.errors",
    "Workload": "coe.types",
    "certify": "coe.cascade.certify",
    "decide": "coe.cascade.decide",
    "estimated_profiles": "coe.members.profiling.estimate",
    "machines": "coe.cost.machines:offers",
    "monthly": "coe.cost.money",
    "open": "coe.api:open_project",
    "plan": "coe.placement.api",
    "predict": "coe.members.checked_predictions",
    "predictions": "coe.members.predict",
    "read": "coe.io.storage.files:read_any",
    "read_data": "coe.io.data.dataset",
    "route": "coe.cascade.evaluate",
    "score": "coe.scoring.jobs.api",
    "search": "coe.cascade.search",
    "simulate": "coe.placement.simulator.simulation",
    "write": "coe.io.storage.files",
}
"""Public name -> its module, with the name there where it is another one."""

__all__ = [
    "Cascade",
    "CascadeClassifier",
    "CoeError",
    "Costs",
    "DataSet",
    "Front",
    "GateExceeded",
    "Infeasible",
    "InvalidInput",
    "Member",
    "Plan",
    "Pool",
    "PredictionTable",
    "Prices",
    "Profiles",
    "Project",
    "Tier",
    "TooManyFailures",
    "Unavailable",
    "Workload",
    "certify",
    "decide",
    "estimated_profiles",
    "machines",
    "monthly",
    "open",
    "plan",
    "predict",
    "predictions",
    "read",
    "read_data",
    "route",
    "score",
    "search",
    "simulate",
    "write",
]


def _import_name(name: str) -> Any:
    if name not in _HOME:
        raise AttributeError(f"module 'coe' has no attribute '{name}'")
    module, _, inside = _HOME[name].partition(":")
    value = getattr(import_module(module), inside or name)
    globals()[name] = value
    return value


if not TYPE_CHECKING:  # a type checker would accept any misspelled name
    __getattr__ = _import_name


def __dir__() -> list[str]:
    return sorted([*__all__, "__version__"])
