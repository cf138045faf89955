"""The evidence on which a job's models are checked: the project's labeled rows, or else the pilot sample."""

from __future__ import annotations

import shlex
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial

import numpy as np

from coe.io.data.dataset import DataSet, content_hashes
from coe.io.data.labels import certain, spelled
from coe.io.storage import files
from coe.members.checks.evidence import MIN_LABELS, Evidence, OrderKey, with_labels_in
from coe.members.checks.model_check import CheckedModels, check_models
from coe.members.code import fingerprint
from coe.project.cache import digest
from coe.project.stages.assumptions import order_key
from coe.project.stages.inputs import data_settings
from coe.project.stages.model_records import ModelRecords
from coe.project.stages.reference_answers import PREDICTIONS_FILE
from coe.project.stages.self_contained import is_self_contained
from coe.scoring.items import Items
from coe.scoring.jobs.backends import Backends
from coe.scoring.jobs.inputs import ScoringProject
from coe.scoring.jobs.pilot import Pilot
from coe.scoring.store import Scores
from coe.types import IntArray, Pool
from coe.types.tables import PredictionTable

LABELED_ROWS = 200
"""The labeled rows that each model answers, unless its classes need more."""
ROWS_PER_CLASS = 10
MAX_LABELED_ROWS = 2000


def check_job_models(backends: Backends, pilot: Pilot) -> CheckedModels:
    """Check the user's models of a job whose pilot sample has run.

    Raises:
        InvalidInput: See `check_models`.
    """
    project = backends.project

    # The job calls a model even if the project has a log of it.
    own_models = (member for member in backends.pool.members if member.name in project.file.models)
    members = tuple(member.model_copy(update={"logged": None}) for member in own_models)
    pool = backends.pool.model_copy(update={"members": members})

    reference = backends.state.job.reference
    evidence = _on_labels(project, pool, reference, pilot) or _on_pilot(project, pool, reference, pilot)
    return check_models(replace(evidence, is_compared_on_load=True))


def _on_labels(project: ScoringProject, pool: Pool, reference: str, pilot: Pilot) -> Evidence | None:
    """Return the evidence of the project's labeled rows, if it has enough. A hosted model is not paid for them."""
    inputs = project.inputs
    is_label_free = project.file.is_label_free
    free = tuple(member for member in pool.members if not member.traits.is_chat)
    if (inputs.rows.y >= 0).sum() < MIN_LABELS or not free:
        return None

    pool = pool.model_copy(update={"members": free})
    rows = with_labels_in(inputs.rows, pool.classes)
    sample = rows.rows(_balanced_sample(rows.y))

    def run_models() -> PredictionTable:
        items = Items(np.arange(len(sample)), sample.x, {})
        scores = {}
        for member in free:
            with pilot.load_locally(member.name) as score:
                scores[member.name] = score(items)
        return _as_table(pool, sample, scores)

    # Other models may have changed behind the same fingerprint.
    if all(map(is_self_contained, free)):
        versions = {f"model {member.name}": fingerprint(member, project.folder) for member in free}
        key = {"data": inputs.rows_fingerprint, "classes": digest(pool.classes), **versions}
        table = project.cache.get(
            PREDICTIONS_FILE, key, compute=run_models, read=files.read_predictions, write=files.write_predictions
        )
    else:
        table = run_models()

    return Evidence(
        pool=pool,
        folder=project.folder,
        table=inputs.complete(table) if pool.labels else table,
        rows=rows,
        file=project.folder / data_settings(project).file,
        reference=reference if is_label_free and reference in table.members else None,
        order_key=_order_key(project),
        records=ModelRecords(project, pool, inputs.rows_fingerprint),
    )


def _on_pilot(project: ScoringProject, pool: Pool, reference: str, pilot: Pilot) -> Evidence:
    """Return the evidence of the pilot sample. Its items are named as in the output's column `row`."""
    items = pilot.sample.shared
    rows = DataSet(
        x=items.x,
        y=_table_labels(project, pool, items.rows),
        items=items.rows.astype(np.str_),
        splits=np.full(len(items.rows), "test"),
        classes=pool.classes,
        features=pilot.sample.schema.features,
        columns=pool.columns,
    )
    scores = {member.name: pilot.stored_scores(member.name, items) for member in pool.members}

    return Evidence(
        pool=pool,
        folder=project.folder,
        table=_as_table(pool, rows, scores),
        rows=rows,
        reference=reference,
        order_key=_order_key(project),
        records=ModelRecords(project, pool, digest(*rows.features, *content_hashes(rows.x))),
    )


def _table_labels(project: ScoringProject, pool: Pool, rows: IntArray) -> IntArray:
    """Return the true class of some rows of the table, or -1 where it has none."""
    column = project.label_column
    if column is None or pool.labels:
        return np.full(len(rows), -1)

    number = {name: index for index, name in enumerate(pool.classes)}
    cells = project.source.sample(rows, [column]).columns[column]
    return np.array([number.get(spelled(cell), -1) for cell in cells], dtype=np.int64)


def _balanced_sample(labels: IntArray) -> IntArray:
    """Return the ascending positions of random labeled rows, with about equally many of each class."""
    shuffled = np.random.default_rng(0).permutation(np.flatnonzero(labels >= 0))
    by_class = shuffled[np.argsort(labels[shuffled], kind="stable")]
    rank_in_class = np.arange(len(by_class)) - np.searchsorted(labels[by_class], labels[by_class])

    n_classes = int((rank_in_class == 0).sum())
    size = min(max(LABELED_ROWS, ROWS_PER_CLASS * n_classes), MAX_LABELED_ROWS)
    chosen: IntArray = by_class[np.argsort(rank_in_class, kind="stable")[:size]]
    return np.sort(chosen)


def _as_table(pool: Pool, rows: DataSet, scores: Mapping[str, Scores]) -> PredictionTable:
    answers = np.stack([of_model.answers for of_model in scores.values()], axis=1)
    one_hot = partial(certain, classes=len(pool.classes))
    probs = [one_hot(np.maximum(each.answers, 0)) if each.probs is None else each.probs for each in scores.values()]

    return PredictionTable(
        members=tuple(scores),
        classes=pool.classes,
        items=rows.items,
        labels=np.maximum(rows.y, 0),
        splits=rows.splits,
        answers=answers,
        probs=np.where((answers >= 0)[..., np.newaxis], np.stack(probs, axis=1), np.float32(0)),
    )


def _order_key(project: ScoringProject) -> OrderKey:
    """Return `--classes`, which overrides `data.classes`, and also serves a project without `data`."""

    def propose(classes: Sequence[str]) -> str:
        return f"add --classes {shlex.quote(','.join(classes))}"

    return replace(order_key(project, project.inputs.rows), where="--classes", propose=propose)
