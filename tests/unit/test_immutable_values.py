"""Values are immutable: a dataclass is frozen unless it is listed here as mutable."""

import dataclasses
import importlib
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent.parent

PACKAGES = ("types", "cascade", "cost", "placement", "ledger.report", "project", "deploy")

STATEFUL = ("coe.placement.simulator.", "coe.ledger.report.sums.", "coe.project.objects.")
"""The packages of simulated machines, running sums and loaded models. Like the router, they exist to hold state."""

MUTABLE = {
    "coe.types.batch_times": {"BatchTimes"},
    "coe.types.shift": {"ShiftCounts"},
    "coe.types.sums": {"AuditWeights", "CallSums", "HourSums", "Work"},
    "coe.cost.sources.exports.duplicates": {"_Delivery"},
    "coe.cost.sources.options": {"PriceReading"},
    "coe.placement.fleet_entries": {"Entry"},
    "coe.placement.month_choices": {"ModelChoices"},
    "coe.placement.solver.packing": {"PackedNode"},
    "coe.ledger.report.findings.late_labels": {"_AnswerCounts", "_AuditCounts"},
    "coe.ledger.report.pricing.reconciliation": {"Entry"},
    "coe.ledger.report.views.fleet_plot": {"_Bar"},
    "coe.project.reading": {"Reader"},
    "coe.project.stages.log_cells": {"LogCells"},
    "coe.project.stages.logged_reference": {"LoggedReference"},
    "coe.project.stages.served_answers": {"ServedAnswers"},
    "coe.deploy.retraining.answer_history": {"AnswerHistory"},
}


def modules_of(package):
    for path in sorted(ROOT.joinpath("coe", *package.split(".")).rglob("*.py")):
        name = ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")
        if not name.startswith(STATEFUL):
            yield importlib.import_module(name)


def mutable_dataclasses(module):
    classes = [value for value in vars(module).values() if isinstance(value, type)]
    own = [cls for cls in classes if cls.__module__ == module.__name__ and dataclasses.is_dataclass(cls)]
    return {cls.__name__ for cls in own if not cls.__dataclass_params__.frozen}


@pytest.mark.parametrize("package", PACKAGES)
def test_only_the_listed_dataclasses_are_mutable(package):
    found = {module.__name__: names for module in modules_of(package) if (names := mutable_dataclasses(module))}
    listed = {module: names for module, names in MUTABLE.items() if module.startswith(f"coe.{package}.")}

    assert found == listed
