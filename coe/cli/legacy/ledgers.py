"""Opens the ledger of a plan file, whichever release wrote the two."""

from __future__ import annotations

from pathlib import Path

from coe.errors import InvalidInput, Problem
from coe.ledger import LedgerReader
from coe.releases.files import plan_fingerprint
from coe.storage import files
from coe.types import Plan


def open_ledger(path: Path, plan_file: Path) -> LedgerReader:
    """Return a reader of the plan's records.

    Raises:
        InvalidInput: If the ledger belongs to another plan.
    """
    plan = files.read(plan_file, Plan)
    original_fingerprint = plan_fingerprint(plan, files.parsed(plan_file))

    reader = LedgerReader(path, original_fingerprint)
    if reader.plan_fingerprint not in (plan.fingerprint(), original_fingerprint):
        rule = f"is the ledger of a different plan than {plan_file}"
        raise InvalidInput(Problem(str(path), rule, reader.plan_fingerprint[:12], "pass the plan that was served"))
    return reader
