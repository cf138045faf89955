"""The reference model's predictions for all rows, cached by each row's content so that no row is predicted twice."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

import numpy as np

from coe.io.data.dataset import DataSet, content_hashes
from coe.io.storage import files
from coe.members.checks.class_order import refuse_other_order
from coe.members.checks.staleness import asked_again, without_rounding_changes
from coe.members.code import fingerprint
from coe.members.predict import REQUESTS
from coe.project.cache import Fingerprints, ProjectCache, digest
from coe.project.folder import Progress, ProjectFolder
from coe.project.stages import hub_models, prompted_models
from coe.project.stages.model_records import ModelRecords
from coe.project.stages.row_outputs import RowOutputs, run_models
from coe.project.stages.self_contained import is_self_contained, packages_fingerprint
from coe.types import IntArray, Pool
from coe.types.tables import PredictionTable

REFERENCE_FILE = "reference.npz"
VERIFIED_FILE = "verified/reference.txt"
PREDICTIONS_FILE = "predictions.npz"
"""The predictions of all models, from which a hosted reference model's are reused."""


def reference_predictions(
    project: ProjectFolder, pool: Pool, rows: DataSet, confirm_requests: Callable[[Pool, int], None]
) -> PredictionTable:
    """Return the reference model's predictions, and run it on the rows that are not cached.

    Args:
        project: The project.
        pool: A pool that holds only the reference model.
        rows: The rows, in the pool's classes. Any labels are used to detect a model whose classes are in another order.
        confirm_requests: Called with the pool and the number of new rows before the model runs.

    Returns:
        A table with one entry per row. Its labels are placeholders.
    """
    (member,) = pool.members
    content = content_hashes(rows.x)
    first_of_kind = np.unique(content, return_index=True)[1]
    distinct = replace(rows.rows(first_of_kind), items=content[first_of_kind], groups=None, blocks=None)

    inputs = {"model": fingerprint(member, project.folder), "form": digest(pool.classes, rows.features)}
    outdated = None
    if member.is_prompted:
        prompted_models.check_replies(project, pool, rows)

        # A sample of the rows would miss a rare class that another scoring got wrong, so all run again.
        if project.cache.is_fresh(REFERENCE_FILE, inputs, survives_upgrade=True):
            outdated = files.read_predictions(project.cache.path(REFERENCE_FILE))
        inputs["scoring"] = prompted_models.SCORING_VERSION

    table = _load_valid(project, pool, distinct, inputs)
    new_rows = np.flatnonzero(~np.isin(distinct.items, () if table is None else table.items))
    if len(new_rows):
        project.cache.prepare_write(REFERENCE_FILE)
        confirm_requests(pool, len(new_rows))
        hub_models.compare_on_few_rows(project, pool, rows)

    # A hosted model's answers are paid for, so they are stored after each chunk.
    chunk_size = REQUESTS if member.traits.is_api else max(1, len(new_rows))
    with_file_ids = replace(distinct, items=rows.items[first_of_kind])  # errors name a row as the file does
    for start in range(0, len(new_rows), chunk_size):
        chunk = with_file_ids.rows(new_rows[start : start + chunk_size])
        progress = partial(_report_progress, project.progress, f"running {member.name}", start, len(new_rows))
        predictions = _keyed_by_content(run_models(project, pool, chunk, progress))
        if outdated is not None:
            predictions = _keep_confirmed(predictions, outdated, pool)
        table = predictions if table is None else _concatenate(table, predictions)
        project.cache.store(REFERENCE_FILE, inputs, partial(files.write_predictions, table=table))
    assert table is not None

    if is_self_contained(member) and not _is_verified(project.cache, inputs):
        project.cache.store_text(VERIFIED_FILE, _with_packages(inputs), member.name)

    order = np.argsort(table.items)
    positions = order[np.searchsorted(table.items, content, sorter=order)]
    _refuse_before_training(project, pool, table.answers[positions, 0], rows.y)

    return replace(
        table,
        items=rows.items,
        labels=np.zeros(len(rows), dtype=np.int64),
        splits=rows.splits,
        answers=table.answers[positions],
        probs=None if table.probs is None else table.probs[positions],
        tokens=None if table.tokens is None else table.tokens[positions],
        content=content,
        sample=rows.sample,
        groups=rows.groups,
    )


def _refuse_before_training(project: ProjectFolder, pool: Pool, answers: IntArray, labels: IntArray) -> None:
    """Refuse an order of classes that `check_models` would refuse only after students have learned it."""
    (member,) = pool.members
    is_labeled = labels >= 0
    if is_labeled.any() and (reading := ModelRecords(project, pool).reading(member)) is not None and not pool.labels:
        refuse_other_order(member, reading, answers[is_labeled], labels[is_labeled], pool.classes)


def _load_valid(project: ProjectFolder, pool: Pool, rows: DataSet, inputs: Fingerprints) -> PredictionTable | None:
    """Return the cached predictions that the model would still make, keyed by content, or None if there are none."""
    (member,) = pool.members
    is_hosted = member.traits.needs_approval

    table = None
    if project.cache.is_fresh(REFERENCE_FILE, inputs, survives_upgrade=True):
        table = files.read_predictions(project.cache.path(REFERENCE_FILE))
    elif member.traits.is_api:
        table = _load_from_all_predictions(project.cache, pool, inputs["model"])
    if table is None:
        return None

    table = replace(table, members=(member.name,), sources={member.name: inputs["model"]})
    if is_hosted:
        return table  # verifying it would need approval

    is_current = np.isin(table.items, rows.items)
    if not is_current.any():
        return None
    table = table.rows(is_current)
    if is_self_contained(member) and _is_verified(project.cache, inputs):
        return table

    has_changed = asked_again(member, pool, project.folder, rows, table) == "changed"
    if has_changed:
        RowOutputs(project, pool, member).clear()
    return None if has_changed else table


def _keep_confirmed(new: PredictionTable, stored: PredictionTable, pool: Pool) -> PredictionTable:
    """Return the stored outputs if only rounding has changed them. Other digits would need new students and tests."""
    if not np.isin(new.items, stored.items).all():
        return new

    order = np.argsort(stored.items)
    stored = stored.rows(order[np.searchsorted(stored.items, new.items, sorter=order)])
    return without_rounding_changes(new, replace(stored, members=new.members, sources=new.sources), pool)


def _is_verified(cache: ProjectCache, inputs: Fingerprints) -> bool:
    return cache.is_fresh(VERIFIED_FILE, _with_packages(inputs))


def _with_packages(inputs: Fingerprints) -> Fingerprints:
    return {**inputs, "packages": packages_fingerprint()}


def _load_from_all_predictions(cache: ProjectCache, pool: Pool, model_fingerprint: str) -> PredictionTable | None:
    """Return the answers that the model gave before it became the teacher, or None if there are none."""
    (member,) = pool.members
    if cache.recorded_inputs(PREDICTIONS_FILE).get(f"model {member.name}") != model_fingerprint:
        return None

    table = files.read_predictions(cache.path(PREDICTIONS_FILE))
    if table.classes != pool.classes or table.content is None:
        return None
    distinct = table.only([member.name]).rows(np.unique(table.content, return_index=True)[1])
    return replace(_keyed_by_content(distinct), probs=None)


def _keyed_by_content(table: PredictionTable) -> PredictionTable:
    """Return the table with each row's content hash as its id, and without labels."""
    assert table.content is not None
    return replace(table, items=table.content, labels=np.zeros_like(table.labels), sample="distinct", groups=None)


def _concatenate(first: PredictionTable, second: PredictionTable) -> PredictionTable:
    """Return the rows of both tables. An optional array is kept only if both have it."""
    arrays: dict[str, Any] = {}
    for name in ("items", "labels", "splits", "answers", "probs", "tokens", "content"):
        parts = [getattr(first, name), getattr(second, name)]
        arrays[name] = None if any(part is None for part in parts) else np.concatenate(parts)
    return replace(first, **arrays)


def _report_progress(progress: Progress, step: str, start: int, total: int, done: int, _chunk_size: int) -> None:
    progress(step, start + done, total)
