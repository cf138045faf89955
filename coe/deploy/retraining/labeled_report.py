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
from coe.ledger.report.findings.late_shadow import ShadowLabels
from coe.ledger.report.types import Report
from coe.project.kind import Output
from coe.project.plan_files import find_plan_file
from coe.project.store_entries import LEDGER
from coe.types import Plan
from coe.types.records import Audit
from coe.utils.escapes import escape_cell, unescape_cell

if TYPE_CHECKING:
    from coe.deploy.services.project import ClassifierProject


def with_labels(project: ClassifierProject, report: Report, path: Path) -> Report:
    """Add the accuracy that a file of labels shows to a report.

    Raises:
        InvalidInput: The file is invalid, or none of its IDs is in the ledger.
    """
    plan, ledger = _records_of(project, report)

    written = read_class_names(path, plan.pool)

    # An ID that looks escaped may come from `--differing`, or be what the client sent.
    names = {unescape_cell(query_id): name for query_id, name in written.items()} | written
    labels = class_indices(plan.pool, names)

    exported = last_export(project)
    sampled_ids = set() if exported is None else {row.query_id for row in exported.rows}

    accuracy = live_accuracy(plan, ledger, labels, sampled_ids)
    unmatched = max(0, accuracy.unmatched_labels - (len(names) - len(written)))

    shadow = None
    if plan.cascade.shadow_of is not None:
        differing = _differing_audits(_ledger_of(project, report))
        shadow = ShadowLabels(plan, differing, _ledger_of(project, report), labels, accuracy.delta).accuracy()
    accuracy = accuracy.model_copy(update={"unmatched_labels": unmatched, "shadow": shadow})

    by_class = _count_all_plans(project, names)
    if not by_class.matched_ids and not accuracy.labeled_differing:
        remedy = "use the `id` of each answer; the ledger must still have those records"
        raise InvalidInput(Problem(str(path), "labels no query of any served plan", next(iter(written), ""), remedy))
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
    audits = _differing_audits(ledger)

    text = io.StringIO()
    writer = csv.writer(text, lineterminator="\n")
    writer.writerow(["id", "answer", "last_tier_answer", "label"])
    for audit in audits:
        writer.writerow(map(escape_cell, (audit.query_id, classes[audit.answer], classes[audit.last], "")))

    note = f"{len(audits):,} audited queries differ. Fill in `label`, and pass the file to --labels."
    return Output(verbatim=text.getvalue(), notes=[note])


def _differing_audits(ledger: LedgerReader) -> list[Audit]:
    """Return the audits that differ, from the earliest to the latest."""
    audits = (record for record in ledger if isinstance(record, Audit) and record.outcome == "differs")
    return sorted(audits, key=lambda audit: audit.asked_s)


def _records_of(project: ClassifierProject, report: Report) -> tuple[Plan, LedgerReader]:
    collect(project, every_line=True)
    folder = project.cache.path(LEDGER)
    plan = files.read(find_plan_file(project, folder, report.plan_fingerprint), Plan)
    return plan, _ledger_of(project, report)


def _ledger_of(project: ClassifierProject, report: Report) -> LedgerReader:
    return LedgerReader(project.cache.path(LEDGER), report.plan_fingerprint)
