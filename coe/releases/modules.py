"""The documented modules of earlier releases, at their places of today: `from coe.table import PredictionTable` goes on working,
and so does a `serve.yaml` with `import_path: coe.serving.gateway.app:build`."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from contextlib import suppress
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from importlib.util import find_spec, spec_from_loader
from types import ModuleType
from typing import Any

_LIBRARIES = ("catboost", "endpoint", "lightgbm", "onnx", "openai", "sklearn", "torch", "transformers", "xgboost")
_CHECK = "coe.project.classifiers.check"
_REPORT_FOLDERS = {
    "sums": "activity audits ledger_totals quantile_sketch queries running_totals window",
    "pricing": "bill charges cloud_lines timeline",
    "findings": "by_class causes headline notes quality",
    "views": "axis drawing focus front_plot html month month_plot plan_plot plots sections text timeline_view",
}

MODULES = {
    "coe.cascade.scored": "coe.cascade.votes",
    "coe.files": "coe.storage.files",
    "coe.freeze": "coe.methods.freeze_inference",
    "coe.learned": "coe.methods",
    "coe.learned.gates": "coe.methods.idk_cascades.neural_gates",
    "coe.learned.policy": "coe.methods.learned_selection.policy",
    "coe.members.callable": "coe.members.runners.function_runner",
    "coe.members.data": "coe.data.dataset",
    "coe.members.estimate": "coe.profiling.estimate",
    "coe.members.measure": "coe.profiling.measure",
    "coe.members.self_check": "coe.members.checks.self_check",
    "coe.members.sources": "coe.profiling.importers",
    "coe.members.table": "coe.members.runners.replay_runner",
    **{f"coe.members.{name}_runner": f"coe.members.runners.{name}_runner" for name in _LIBRARIES},
    "coe.placement": "coe.planner",
    "coe.placement.judge": "coe.planner.check",
    **{f"coe.planner.{name}": f"coe.scheduler.{name}" for name in ("baseline", "diff", "sensitivity", "what_if")},
    "coe.planner.passes": "coe.scoring.pass_planning",
    "coe.plugins": "coe.utils.plugins",
    "coe.prices": "coe.cost",
    "coe.profiler": "coe.members",
    "coe.project.check": f"{_CHECK}.result",
    **{
        f"coe.project.classifiers.{name}": f"{_CHECK}.{name}"
        for name in ("cheaper_model", "instance_notes", "simpler_option")
    },
    "coe.project.classifiers.check_samples": "coe.project.classifiers.serve.check_samples",
    "coe.records": "coe.types.records",
    **{
        f"coe.report.{name}": f"coe.report.{folder}.{name}"
        for folder, names in _REPORT_FOLDERS.items()
        for name in names.split()
    },
    "coe.report.hourly": "coe.report.findings.precision",
    "coe.report.live_types": "coe.report.live.types",
    "coe.report.live_view": "coe.report.live.view",
    "coe.routes": "coe.gateway.routes",
    "coe.runners": "coe.members",
    "coe.serving.cluster": "coe.deploy.local_cluster",
    "coe.serving.gateway": "coe.gateway",
    "coe.serving.http.v2_messages": "coe.serving.http.v2.messages",
    "coe.serving.ready": "coe.deploy.service",
    "coe.simulator.planning": "coe.scheduler.api",
    "coe.table": "coe.types.tables",
    "coe.types.watching": "coe.types.observability",
}
"""Module of an earlier release -> its place today, also of the modules in it."""

RENAMED = {
    "coe.profiler.predict.load_data": "coe.data.dataset:read_data",
    f"{_CHECK}.CheaperModel": f"{_CHECK}.cheaper_model:CheaperModel",
    f"{_CHECK}.Check": f"{_CHECK}.result:Check",
    f"{_CHECK}.LabeledAccuracy": f"{_CHECK}.findings:LabeledAccuracy",
    f"{_CHECK}.OnLabels": f"{_CHECK}.findings:LabeledAccuracy",
    "coe.runners.base.Said": "coe.members.base:BatchReply",
    "coe.serving.cluster.load_state": "coe.deploy.local_cluster:current",
}
"""Names in them that are others today -> module and name."""


def place_today(module: str) -> str | None:
    """The place of an earlier module, which may be empty today; None where nothing is known of it."""
    if module in MODULES:
        return MODULES[module]
    parent, _, name = module.rpartition(".")
    place = place_today(parent) if parent else None
    return place and MODULES.get(f"{place}.{name}", f"{place}.{name}")


def renamed(module: str, name: str) -> Any:
    """Return what a name in a module of an earlier release stands for. Pickles look up their classes by such names."""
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
        old, today = module.__name__, import_module(place_today(module.__name__) or "")

        def found(name: str) -> Any:
            return renamed(old, name) if f"{old}.{name}" in RENAMED else getattr(today, name)

        module.__dict__["__getattr__"] = found


def install() -> None:
    """Let Python find these modules, where it finds no others."""
    if not any(isinstance(finder, _Moved) for finder in sys.meta_path):
        sys.meta_path.append(_Moved())
