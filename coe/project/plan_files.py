"""Finds the plan that a ledger belongs to."""

from __future__ import annotations

from itertools import chain
from pathlib import Path

from coe.errors import InvalidInput, Problem
from coe.io.storage.migrations.ledgers import plans_beside
from coe.ledger.part import PLAN
from coe.project.folder import ProjectFolder
from coe.project.served_plan import PAST


def find_plan_file(project: ProjectFolder, ledger_folder: Path, fingerprint: str) -> Path:
    """Find a plan among the project's past plans, or else beside its ledger."""
    likely = [project.cache.path(f"{PAST}/{fingerprint}.yaml"), ledger_folder / (fingerprint + PLAN)]
    for path in chain(likely, ledger_folder.rglob(fingerprint + PLAN)):
        if path.exists():
            return path

    for path, plan in plans_beside(ledger_folder):
        if plan.fingerprint() == fingerprint:
            return path

    rule = f"has a ledger for plan {fingerprint[:12]}, but that plan is missing, so its cost cannot be computed"
    raise InvalidInput(Problem(str(ledger_folder), rule, remedy="move that ledger elsewhere"))
