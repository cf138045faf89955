"""What a service finds of each class, beside the reference: from labels where queries have them, else from audits."""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np

from coe.cascade.evaluate import price_table
from coe.cascade.recall import label_indicators
from coe.ledger.report.sums.audits import Audited
from coe.ledger.report.sums.queries import CompactQueries
from coe.ledger.report.types import ClassServed
from coe.types import BoolArray, IntArray, Plan
from coe.types.label_sets import audited_names, label_sets, recall_names
from coe.types.tables import PredictionTable


def classes_served(
    plan: Plan, asked: CompactQueries, table: PredictionTable | None, audits: Audited | None
) -> tuple[ClassServed, ...]:
    """Every class that was seen, the one that loses most first; empty where neither labels nor audits tell it."""
    names = audited_names(plan.pool.classes)
    first = len(names) - len(recall_names(plan.pool.classes))  # labels come after their sets
    if asked.count(lambda block: block.judged):
        found = list(_labelled(plan, asked, table))
    elif audits is not None:
        found = [
            ClassServed(name=names[number], known_by="audits", queries=queries, found=same, by_reference=queries)
            for number, queries, same in audits.by_class
            if number >= first
        ]
    else:
        return ()
    return tuple(
        sorted(found, key=lambda each: each.found - (each.queries if each.by_reference is None else each.by_reference))
    )


def _labelled(plan: Plan, asked: CompactQueries, table: PredictionTable | None) -> Iterator[ClassServed]:
    """By the labels, with the reference's recorded answers to the same queries where these are known."""
    names = recall_names(plan.pool.classes)
    sets = label_sets(plan.pool.classes)
    reference = plan.workload.reference
    recorded = table if table is not None and reference in table.members and asked.are_recorded() else None
    queries, found, theirs = (np.zeros(len(names), dtype=np.int64) for _ in range(3))

    def labels_of(answers: IntArray, rows: IntArray) -> BoolArray:
        assert sets is not None
        indicators = sets.contains[np.maximum(answers, 0)]
        if recorded is None:
            return indicators

        # The ledger does not have the labels of large sets, but the recorded predictions do.
        is_large = answers >= sets.other
        indicators[is_large] = label_indicators(recorded, answers[is_large], rows[is_large])
        return indicators

    def count_recalled(answers: IntArray, labels: IntArray, rows: IntArray) -> IntArray:
        if sets is None:
            return np.bincount(labels[answers == labels], minlength=len(names))
        return np.asarray((labels_of(answers, rows) & labels_of(labels, rows)).sum(axis=0))

    for block in asked.blocks():
        is_counted = block.judged
        if sets is not None and recorded is None:
            is_counted = is_counted & (block.answers < sets.other)
        labels = block.labels[is_counted]
        rows = block.rows[is_counted]

        queries += count_recalled(labels, labels, rows)
        found += count_recalled(block.answers[is_counted], labels, rows)
        if recorded is not None:
            theirs += count_recalled(recorded.answers[rows, recorded.columns([reference])[0]], labels, rows)

    for number in np.flatnonzero(queries).tolist():
        yield ClassServed(
            name=names[number],
            known_by="labels",
            queries=int(queries[number]),
            found=int(found[number]),
            by_reference=None if recorded is None else int(theirs[number]),
        )


def mistakes_served(plan: Plan, asked: CompactQueries) -> float | None:
    """The price of the mistakes in the labelled answers, per query; None without labels or prices."""
    prices, judged = plan.workload.mistake_usd, asked.count(lambda block: block.judged)
    if prices is None or not judged:
        return None
    usd = price_table(plan.pool.classes, prices)
    total = sum(float(usd[block.labels[block.judged], block.answers[block.judged]].sum()) for block in asked.blocks())
    return total / judged
