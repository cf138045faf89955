"""`coe report --labels` and `--differing`, which read the ledger's lines once, for all plans of the served cascade."""

from __future__ import annotations

import csv
import io
import logging
import math
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from coe.cost import formatting
from coe.deploy.retraining.label_file import by_possible_id, possible_ids, read_class_names
from coe.deploy.retraining.sample_table import last_export
from coe.deploy.services.bills import ServedPlan
from coe.deploy.services.on_cluster import collect_records
from coe.errors import InvalidInput, Problem
from coe.io.storage import files
from coe.ledger.reading import readers_by_plan
from coe.ledger.report.findings.alert_history import alert_times_s
from coe.ledger.report.findings.late_labels import DELTA, EarlierFailure, LiveAnswers, with_live_accuracy
from coe.ledger.report.findings.late_recall import LiveClassCounts, class_indices
from coe.ledger.report.findings.late_shadow import ShadowTest
from coe.ledger.report.findings.shadowed_queries import ShadowedQueries
from coe.ledger.report.sums.audits import audited_by_hour
from coe.ledger.report.types import Report, ShadowAccuracy
from coe.project.kind import Output
from coe.project.plan_files import find_plan_file
from coe.project.store_entries import LEDGER
from coe.project.verdicts import cascade_id, own_failure, store_verdict
from coe.router.audits import audit_dependence
from coe.types import Plan
from coe.types.records import Audit, Record
from coe.utils.escapes import escape_cell

if TYPE_CHECKING:
    from coe.deploy.services.project import ClassifierProject

log = logging.getLogger("coe")


class _Plans(NamedTuple):
    """The plans in a ledger.

    Attributes:
        current: The plan of the report.
        of_cascade: All plans of its certified cascade.
        others: The plans of other cascades.
        unreadable: The number of plans whose files cannot be read.
        unreachable: A notice that their cluster does not answer, or an empty string.
    """

    current: Plan
    of_cascade: Sequence[ServedPlan]
    others: Sequence[ServedPlan]
    unreadable: int
    unreachable: str

    def answers_alike(self, plan: Plan) -> bool:
        """Return whether a plan of the cascade differs from the current one at most in its placement and live share."""
        first, second = ((c.tiers_fingerprint(), c.shadow_of) for c in (plan.cascade, self.current.cascade))
        return first == second


def with_labels(project: ClassifierProject, report: Report, path: Path) -> Report:
    """Add the accuracy that a file of labels shows to a report, and store its verdict on shadow mode.

    Raises:
        InvalidInput: The file is invalid, or none of its IDs is in the ledger.
    """
    plans = _collect_plans(project, report)
    plan = plans.current
    written = read_class_names(path, plan.pool)
    names = by_possible_id(written)
    labels = class_indices(plan.pool, names)

    exported = last_export(project)
    live = LiveAnswers(plan, labels, set() if exported is None else {row.query_id for row in exported.rows})
    shadowed = ShadowedQueries(labels)
    by_class = LiveClassCounts(names)
    by_class.unreadable_plans = plans.unreadable

    for served in plans.of_cascade:
        records = _counting_shadowed(served, shadowed)
        by_class.add_plan(plan.pool, live.counted(records) if plans.answers_alike(served.plan) else records)

    # Labels can take months to arrive, so recall and precision cover earlier cascades too.
    for other, ledger in plans.others:
        by_class.add_plan(other.pool, ledger)

    if not by_class.matched_ids:
        remedy = "use the `id` of each answer; the ledger must still have those records"
        raise InvalidInput(Problem(str(path), "labels no query of any served plan", next(iter(written), ""), remedy))

    shadow = _judge(plans, shadowed)
    failure = _store_and_recall(project, plan, shadow)
    shown = None if plan.cascade.shadow_of is None and shadow.holds is None else shadow

    unmatched = sum(by_class.matched_ids.isdisjoint(possible_ids(cell)) for cell in written)
    accuracy = live.accuracy().model_copy(update={"unmatched_labels": unmatched, "shadow": shown})
    return with_live_accuracy(report, plan, accuracy, by_class, failure)


def differing_queries(project: ClassifierProject, report: Report) -> Output:
    """List the audited queries that the last tier answered differently, as CSV with a column for labels.

    In shadow mode, those before the last drift alert are left out, since their labels would not count.
    """
    plans = _collect_plans(project, report)
    shadowed = ShadowedQueries({})
    audits = [
        record
        for served in plans.of_cascade
        if plans.answers_alike(served.plan)
        for record in _counting_shadowed(served, shadowed)
        if type(record) is Audit and record.outcome == "differs"
    ]

    alerts_s = [] if plans.current.cascade.shadow_of is None else _alerts_s(plans, shadowed)
    start_s = max(alerts_s, default=-math.inf)
    audits = sorted((audit for audit in audits if audit.asked_s > start_s), key=lambda audit: audit.asked_s)

    since = f" since the drift alert of {formatting.moment(start_s)}" if alerts_s else ""
    note = f"{len(audits):,} audited queries differ{since}. Fill in `label`, and pass the file to --labels."
    return Output(
        verbatim=_as_csv(audits, plans.current.pool.classes), notes=[*filter(None, [plans.unreachable]), note]
    )


def _collect_plans(project: ClassifierProject, report: Report) -> _Plans:
    found = collect_records(project, every_line=True)
    folder = project.cache.path(LEDGER)
    current = files.read(find_plan_file(project, folder, report.plan_fingerprint), Plan)

    of_cascade: list[ServedPlan] = []
    others: list[ServedPlan] = []
    unreadable = 0
    for ledger in sorted(readers_by_plan(folder), key=lambda ledger: ledger.started_s):
        try:
            plan = files.read(find_plan_file(project, folder, ledger.plan_fingerprint), Plan)
        except InvalidInput:
            unreadable += 1
        else:
            (of_cascade if cascade_id(plan) == cascade_id(current) else others).append(ServedPlan(plan, ledger))
    return _Plans(current, of_cascade, others, unreadable, found.unreachable)


def _counting_shadowed(served: ServedPlan, shadowed: ShadowedQueries) -> Iterable[Record]:
    """Return a plan's records, which are counted on their way if it is in shadow mode."""
    plan, ledger = served
    if plan.cascade.shadow_of is None:
        return ledger
    return shadowed.counted(ledger, ledger.sums().hours if ledger.has_samples else None)


def _judge(plans: _Plans, shadowed: ShadowedQueries) -> ShadowAccuracy:
    expired_files = sum(ledger.expired_files for plan, ledger in plans.of_cascade if plan.cascade.shadow_of)
    return ShadowTest(plans.current, DELTA, _alerts_s(plans, shadowed), expired_files).accuracy(shadowed)


def _alerts_s(plans: _Plans, shadowed: ShadowedQueries) -> list[float]:
    return alert_times_s(shadowed, _reported_alerts_s(plans), audit_dependence(plans.current.cascade, 1.0))


def _reported_alerts_s(plans: _Plans) -> Iterator[float]:
    for plan, ledger in plans.of_cascade:
        audits = audited_by_hour(plan.cascade, ledger.sums().hours, 0.0)
        if audits is not None and audits.drift_since_s is not None:
            yield audits.drift_since_s


def _store_and_recall(project: ClassifierProject, plan: Plan, shadow: ShadowAccuracy) -> EarlierFailure | None:
    """Store a verdict, and return an earlier failure that stands although the labels do not show it now."""
    try:
        store_verdict(project.cache, plan, shadow)
    except OSError as error:
        log.warning("the verdict cannot be stored, so later commands will not know it: %s", error)

    failure = None if shadow.holds is False else own_failure(project.cache, plan)
    if failure is None:
        return None

    until = formatting.moment(failure.labeled_until_s)
    says = (
        f"The limit was shown to FAIL {failure.says}, on the queries until {until}. That stands until labels that "
        "reach as far show that it holds."
    )
    return EarlierFailure(says, failure.bounds)


def _as_csv(audits: Iterable[Audit], classes: Sequence[str]) -> str:
    text = io.StringIO()
    writer = csv.writer(text, lineterminator="\n")
    writer.writerow(["id", "answer", "last_tier_answer", "label"])
    for audit in audits:
        writer.writerow(map(escape_cell, (audit.query_id, classes[audit.answer], classes[audit.last], "")))
    return text.getvalue()
