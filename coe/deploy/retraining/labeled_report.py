"""`coe report --labels` and `--differing`, which read the single records of the served plan."""

from __future__ import annotations

import csv
import io
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING

from coe.deploy.retraining.label_file import read_class_names
from coe.deploy.retraining.sample_table import last_export
from coe.deploy.services.on_cluster import collect
from coe.errors import InvalidInput, Problem
from coe.io.storage import files
from coe.ledger import LedgerReader, plans_in
from coe.ledger.report.findings.late_labels import live_accuracy, with_live_accuracy
from coe.ledger.report.findings.late_recall import LiveClassCounts, class_indices
from coe.ledger.report.types import Report
from coe.project.kind import Output
from coe.project.plan_files import find_plan_file
from coe.project.store_entries import LEDGER
from coe.types import Plan
from coe.types.records import Audit

if TYPE_CHECKING:
    from coe.deploy.services.project import ClassifierProject

FORMULA_STARTS = ("=", "+", "-", "@", "\t", "\r", "'")
"""A spreadsheet may run a cell that starts with one of these, unless an apostrophe comes first."""


def with_labels(project: ClassifierProject, report: Report, path: Path) -> Report:
    """Add the accuracy that a file of labels shows to a report.

    Raises:
        InvalidInput: The file is invalid, or none of its IDs is in the ledger.
    """
    plan, ledger = _records_of(project, report)

    names = read_class_names(path, plan.pool)

    # The IDs of `--differing` may come back with their apostrophe.
    names = {query_id[1:]: name for query_id, name in names.items() if _as_text(query_id[1:]) == query_id} | names

    exported = last_export(project)
    sampled_ids = set() if exported is None else {row.query_id for row in exported.rows}

    accuracy = live_accuracy(plan, ledger, class_indices(plan.pool, names), sampled_ids)
    by_class = _count_all_plans(project, names)
    if not by_class.matched_ids and not accuracy.labeled_differing:
        remedy = "use the `id` of each answer; the ledger must still have those records"
        raise InvalidInput(Problem(str(path), "labels no query of any served plan", next(iter(names), ""), remedy))
    return with_live_accuracy(report, plan, accuracy, by_class)


def _count_all_plans(project: ClassifierProject, names: Mapping[str, str]) -> LiveClassCounts:
    """Join the labels with every plan's answers, because labels can take months to arrive."""
    folder = project.cache.path(LEDGER)
    counts = LiveClassCounts(names)
    for fingerprint in plans_in(folder):
        try:
            plan = files.read(find_plan_file(project, folder, fingerprint), Plan)
        except InvalidInput:
            counts.unreadable_plans += 1
        else:
            counts.add_plan(plan.pool, LedgerReader(folder, fingerprint))
    return counts


def differing_queries(project: ClassifierProject, report: Report) -> Output:
    """List the audited queries that the last tier answered differently, as CSV with a column for labels."""
    plan, ledger = _records_of(project, report)
    classes = plan.pool.classes
    audits = [record for record in ledger if isinstance(record, Audit) and record.outcome == "differs"]

    text = io.StringIO()
    writer = csv.writer(text, lineterminator="\n")
    writer.writerow(["id", "answer", "last_tier_answer", "label"])
    for audit in audits:
        writer.writerow(map(_as_text, (audit.query_id, classes[audit.answer], classes[audit.last], "")))

    note = f"{len(audits):,} audited queries differ. Fill in `label`, and pass the file to --labels."
    return Output(verbatim=text.getvalue(), notes=[note])


def _records_of(project: ClassifierProject, report: Report) -> tuple[Plan, LedgerReader]:
    collect(project, every_line=True)
    folder = project.cache.path(LEDGER)
    plan = files.read(find_plan_file(project, folder, report.plan_fingerprint), Plan)
    return plan, LedgerReader(folder, report.plan_fingerprint)


def _as_text(cell: str) -> str:
    return f"'{cell}" if cell.startswith(FORMULA_STARTS) else cell
