"""Resolves the names that stored pickles and `serve.yaml` files hold for code that has moved since.

Only such names belong here: the classes of values that a public function returns, and the functions that Ray Serve
imports by name. A module that still exists forwards its moved names with `__getattr__ = partial(renamed, __name__)`.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from importlib.util import find_spec, spec_from_loader
from types import ModuleType
from typing import Any

_CHECK = "coe.project.check"
_PLAN_PARTS = (
    *("Baseline", "CostLine", "LoadPoint", "Placement", "PlannedNodes"),
    *("PredictedCost", "RouterPlacement", "Sensitivity", "SolverReport", "Tried"),
)

MODULES = {
    # Data sets, projects and their settings.
    "coe.data": "coe.io.data",
    "coe.members.data": "coe.io.data.dataset",
    "coe.project.project": "coe.api",
    "coe.storage": "coe.io.storage",
    "coe.types.watching": "coe.types.observability",
    # Estimators, and the students in them.
    "coe.classifier": "coe.estimator",
    "coe.profiling": "coe.members.profiling",
    "coe.students": "coe.members.students",
    # The results of `Project.check`, of plans and of simulations.
    "coe.planner": "coe.placement.solver",
    "coe.planner.diff": "coe.placement.diff",
    "coe.project.classifiers": "coe.project",
    "coe.project.classifiers.cheaper_model": f"{_CHECK}.cheaper_model",
    "coe.project.classifiers.instance_notes": f"{_CHECK}.instance_notes",
    "coe.project.classifiers.live": "coe.deploy.retraining",
    "coe.project.classifiers.notes": "coe.io.storage.migrations.check_notes",
    "coe.project.classifiers.serve": "coe.deploy.up",
    "coe.project.classifiers.simpler_option": f"{_CHECK}.simpler_option",
    "coe.scheduler": "coe.placement",
    "coe.simulator": "coe.placement.simulator",
    "coe.simulator.trial": "coe.placement.simulator.simulation",
    # Reports.
    "coe.report": "coe.ledger.report",
    "coe.report.audits": "coe.ledger.report.sums.audits",
    "coe.report.live_types": "coe.ledger.report.live.types",
    **{f"coe.report.{name}": f"coe.cost.{name}" for name in ("applications", "money", "replay", "savings")},
    # A gateway's results and its `serve.yaml`.
    "coe.project.gateway": "coe.gateway.project",
    "coe.project.servers": "coe.gateway.hosting",
    "coe.routes": "coe.gateway.routes",
    "coe.servers": "coe.members.servers",
    "coe.servers.planning": "coe.placement.servers",
    "coe.serving.gateway": "coe.gateway",
}
"""The current place of each moved module, which also holds for its submodules."""

RENAMED = {
    **{f"coe.types.plans.{name}": f"coe.types.plan_parts:{name}" for name in _PLAN_PARTS},
    f"{_CHECK}.CheaperModel": f"{_CHECK}.cheaper_model:CheaperModel",
    f"{_CHECK}.Check": f"{_CHECK}.result:Check",
    f"{_CHECK}.LabeledAccuracy": f"{_CHECK}.findings:LabeledAccuracy",
    f"{_CHECK}.OnLabels": f"{_CHECK}.findings:LabeledAccuracy",
    "coe.placement.simulator.simulation.TrialRun": "coe.placement.simulator.simulation:SimulatedRun",
    "coe.serving.scaling_policy.reach": "coe.io.storage.migrations.serve_config:application_policy",
}
"""The current module and name of each class or function that has left a module that still exists."""


def place_today(module: str) -> str | None:
    """Return the current name of a moved module, which may not exist, or None if it has not moved."""
    if module in MODULES:
        return MODULES[module]
    parent, _, name = module.rpartition(".")
    place = place_today(parent) if parent else None
    return place and f"{place}.{name}"


def renamed(module: str, name: str) -> Any:
    """Return a class or function that has left a module, or raise `AttributeError`."""
    if f"{module}.{name}" not in RENAMED:
        raise AttributeError(f"module '{module}' has no attribute '{name}'")

    home, _, attribute = RENAMED[f"{module}.{name}"].partition(":")
    return getattr(import_module(home), attribute)


class _Moved(MetaPathFinder, Loader):
    """Asked for modules that are nowhere else."""

    def find_spec(
        self,
        fullname: str,
        path: Sequence[str] | None = None,  # noqa: ARG002
        target: ModuleType | None = None,  # noqa: ARG002
    ) -> ModuleSpec | None:
        place = place_today(fullname)
        with suppress(ModuleNotFoundError):  # where a part of it is no package
            if place is not None and find_spec(place) is not None:
                return spec_from_loader(fullname, self, is_package=True)
        return None

    def exec_module(self, module: ModuleType) -> None:
        """Fill the module with a look-up: the names are those of today's, which keeps its own identity."""
        module.__dict__["__getattr__"] = partial(getattr, import_module(place_today(module.__name__) or ""))


def install() -> None:
    """Let Python find these modules, where it finds no others."""
    if not any(isinstance(finder, _Moved) for finder in sys.meta_path):
        sys.meta_path.append(_Moved())
