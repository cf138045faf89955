"""The headers and records of ledgers. They are migrated while they are read, and never rewritten."""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import Any, NamedTuple

from coe.errors import InvalidInput
from coe.io.storage import files
from coe.types import Plan
from coe.types.records import Answer, BatchRun, Record

_VERSIONS_OF_0_1 = (1, 2)
_FIRST_WITH_VOTES = 5
_PLAN_KIND = re.compile(rb'kind"?: *"?plan\b')
_HEAD_BYTES = 4096
"""The part of a file that is searched for its kind."""


class PlanFile(NamedTuple):
    """A plan and its file."""

    path: Path
    plan: Plan


def plan_named_by(header: Mapping[str, Any], ledger_file: Path) -> str:
    """Return the fingerprint that the plan in a ledger's header has today.

    The plans of 0.1.0 had other fingerprints. Such a plan is looked for beside the ledger. If it is not there, the
    ledger keeps the name in its header.
    """
    named = str(header.get("plan"))
    if header.get("version") in _VERSIONS_OF_0_1:
        for path, plan in plans_beside(ledger_file.parent):
            if plan_fingerprint(plan, files.parsed(path)) == named:
                return plan.fingerprint()
    return named


def plans_beside(ledger_folder: Path) -> Iterator[PlanFile]:
    """Yield the plans in a folder of ledgers and in its parent. In 0.1.0, the user chose the name of a plan's file."""
    folders = (ledger_folder, ledger_folder.absolute().parent)
    patterns = ("*.yaml", "*.yml", "*.json")

    for path in chain.from_iterable(sorted(folder.glob(pattern)) for folder in folders for pattern in patterns):
        with suppress(OSError, InvalidInput):  # any other file
            with path.open("rb") as file:
                is_plan = _PLAN_KIND.search(file.read(_HEAD_BYTES))
            if is_plan:
                yield PlanFile(path, files.read(path, Plan))


def plan_fingerprint(plan: Plan, written: Mapping[str, Any]) -> str:
    """Return the fingerprint that 0.1.0 gave a plan, whose cascade had a name and which lacked some keys.

    Args:
        plan: The plan.
        written: The content of its file, without migrations.
    """
    data = plan.model_dump(mode="json")
    cascade = data["cascade"]
    cascade["name"] = written.get("cascade", {}).get("name")

    later_prices = tuple(f"usd_per_million_{kind}_tokens" for kind in ("cached", "cache_written", "reasoning"))
    later_keys: list[tuple[dict[str, Any], tuple[str, ...]]] = [
        (data, ("unproven",)),
        (cascade, ("chosen_on", "compared")),
        (cascade["certificate"] or {}, ("level", "looks")),
        *((member, ("sha256",)) for member in data["pool"]["members"]),
        *((price, later_prices) for price in data["apis"]),
    ]
    for part, keys in later_keys:
        for key in keys:
            part.pop(key, None)

    return hashlib.sha256(json.dumps(data, sort_keys=True, separators=(",", ":")).encode()).hexdigest()


def migrate_record(record: Record, version: int) -> Record:
    """Migrate a record.

    Before version 5, an answer had no `votes` in front of its last two fields. 0.1.0 recorded a call that never began
    as a canceled one without busy time.
    """
    if version < _FIRST_WITH_VOTES and type(record) is Answer and (record.votes or record.without):
        return record._replace(votes="", without=record.votes, cause=record.without)
    if version not in _VERSIONS_OF_0_1 or not isinstance(record, BatchRun):
        return record
    return record._replace(status="skipped") if record.status == "cancelled" and record.busy_s == 0 else record
