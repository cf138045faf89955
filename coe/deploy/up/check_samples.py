"""Chooses the rows with which new replicas check their outputs; see `coe.members.checks.self_check`."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import numpy as np

from coe.deploy.services.deployable import Deployable
from coe.deploy.up.sample_origin import choose_origin, may_publish_rows
from coe.io.data.dataset import content_hashes
from coe.io.data.image_metadata import without_metadata
from coe.io.data.images import BadPicture
from coe.io.data.records import only_columns
from coe.io.storage import files
from coe.members.base import Batch, make_runner, own_columns
from coe.members.checks.output_changes import count_labels, output_changes
from coe.members.checks.self_check import NO_SAMPLES, CheckSample, Origin, Samples, predict_each, sample_file
from coe.members.checks.staleness import ROUNDING, asked_again
from coe.members.checks.synthetic_rows import synthetic_rows
from coe.project.cache import digest
from coe.project.folder import Notify
from coe.serving.cluster.ignore_file import IGNORE
from coe.serving.cluster.package import IN_IMAGE
from coe.types import IntArray, Member, Placement, Plan, Pool
from coe.types.tables import PredictionTable

if TYPE_CHECKING:
    from coe.deploy.services.project import ClassifierProject

MAX_ROWS = 32
UNCERTAIN_ROWS = 4
REPEATED_HUB_ROWS = 4
"""Transformers are slow, and a random layer would show on any row."""
MAX_BYTES = 2 * 2**20
"""The size of a sample's inputs. It has at least one row, however large."""


def sample_files(source: Deployable, plan: Plan, notify: Notify, *, is_written: bool = False) -> Samples:
    """Return the self-check's files, and tell the user whether they contain data. See `choose_origin`."""
    settings = source.file.service
    placements = [p for p in plan.placements if _can_check_itself(plan.pool.member(p.member))]
    if not settings.self_check or not placements:
        return NO_SAMPLES
    if (settings.code or "").startswith(IN_IMAGE):
        notify("self-check: skipped, because service.code names a folder in your own image")
        return NO_SAMPLES

    origin, reason = choose_origin(source, is_written=is_written)
    kept = source.kept_samples
    if kept is not None and (kept.origin == "synthetic" or origin != "synthetic"):
        return _by_deployment(placements, kept.texts, "synthetic" if kept.origin == "synthetic" else origin)

    texts = {name: _cached_sample(source, plan.pool, name, origin) for p in placements for name in p.members}

    if origin == "synthetic":
        notify(f"self-check: uses synthetic inputs, because {reason}")
    elif any(texts.values()):
        notify(
            f"self-check: up to {MAX_ROWS} rows of the data are deployed with the models; "
            f"to use synthetic inputs instead, list the data in {IGNORE}"
        )
    for model in (model for model, text in texts.items() if not text and plan.pool.member(model).logged):
        notify(f"self-check: skipped for {model}, whose logged answers would need rows of the data")
    if skipped := [model for model, text in texts.items() if not text and not plan.pool.member(model).logged]:
        also = ", and those that reject synthetic inputs" if origin == "synthetic" else ""
        notify(f"self-check: skipped for nondeterministic models{also}: {', '.join(skipped)}")

    return _by_deployment(placements, {sample_file(name): text for name, text in texts.items() if text}, origin)


def can_check_log(source: Deployable) -> bool:
    """Return whether, with `self_check: rows`, the replicas of a cluster folder would compare a logged model."""
    is_in_image = (source.file.service.code or "").startswith(IN_IMAGE)
    has_replicas = any(member.logged and _can_check_itself(member) for member in source.plan.pool.members)
    return has_replicas and not is_in_image and may_publish_rows(source)


def _by_deployment(placements: Sequence[Placement], texts: Mapping[str, str], origin: Origin) -> Samples:
    """Give each deployment the files of its models."""
    paths = {placement.deployment: map(sample_file, placement.members) for placement in placements}
    return Samples({name: {path: texts[path] for path in paths[name] if path in texts} for name in paths}, origin)


def _can_check_itself(member: Member) -> bool:
    """Return whether a model's replicas get a sample. A server needs a log, since it is slow to start here."""
    return bool(member.logged) if member.traits.is_server else member.traits.is_local


def _cached_sample(source: Deployable, pool: Pool, name: str, origin: Origin) -> str:
    """Return a model's sample as JSON, or an empty string if it cannot have one. `pool` is the plan's."""
    member = pool.member(name)

    def compute() -> str:
        if origin == "synthetic" or source.results is None:
            sample = _synthetic_sample(source, pool, member)
        else:
            sample = _data_sample(source.results, member)
        return "" if sample is None else replace(sample, origin=origin).to_json()

    inputs = {"model": member.sha256 or "", "origin": origin, "rows": "by class", "examples": digest(pool.columns)}
    if source.results is not None:
        inputs["data"] = source.results.stages.students.data_fingerprint
        inputs["outputs"] = source.results.predictions().fingerprint([member.name])
    return source.cache.get(
        sample_file(member.name),
        inputs,
        compute=compute,
        read=lambda path: path.read_text(encoding="utf-8"),
        write=files.write_text,
    )


def _synthetic_sample(source: Deployable, pool: Pool, member: Member) -> CheckSample | None:
    """Return the model's outputs on this machine, or None if it is nondeterministic or rejects the inputs."""
    if member.logged:
        return None

    row_bytes = np.dtype(np.float32).itemsize * math.prod(pool.input_shape)
    rows = synthetic_rows(pool, min(MAX_ROWS, max(1, MAX_BYTES // row_bytes)))

    try:
        return _run_twice(source.folder, source.results.pool if source.results else pool, member, rows)
    except _ModelError:
        return None


def _data_sample(project: ClassifierProject, member: Member) -> CheckSample | None:
    """Return rows of the data with the model's outputs, or None if it is nondeterministic."""
    certified = _certified_sample(project, member)
    if certified is None or member.logged:
        return certified

    try:
        alone = _run_twice(project.folder, project.pool, member, certified.rows)
    except _ModelError:  # a model that fails on a single row fails in service too, and its replicas report that
        return certified
    if alone is None:
        return None

    change = float(output_changes(alone.probs, certified.probs, count_labels(member)).max())
    if change <= ROUNDING:
        return certified

    # Either the outputs depend on the batch, or this machine does not reproduce the certified ones.
    table = project.stages.predictions.held_out_table()
    verdict = asked_again(member, project.pool, project.folder, project.data, table)
    if verdict == "random":
        return None
    if verdict == "changed":
        return certified
    return replace(alone, batch_noise=change)


class _ModelError(Exception):
    """A loaded model raised an error."""


def _run_twice(folder: Path, pool: Pool, member: Member, rows: Batch) -> CheckSample | None:
    """Return the model's outputs for each row alone, or None if a second run gives others."""
    with closing(make_runner(member, pool, folder)) as runner:
        runner.load()
        try:
            probs, answers = zip(*predict_each(runner.ask, rows), strict=True)
            repeated = rows[:REPEATED_HUB_ROWS] if member.traits.loads_hub_model else rows
            repeated_probs = [row_probs for row_probs, _ in predict_each(runner.ask, repeated)]
        except Exception as error:
            raise _ModelError from error

    if np.abs(np.subtract(probs[: len(repeated)], repeated_probs)).max() > ROUNDING:
        return None
    return CheckSample(member.sha256, rows, np.array(probs), np.array(answers))


def _certified_sample(project: ClassifierProject, member: Member) -> CheckSample | None:
    """Return the sample with the stored predictions, and with only the columns that the model reads."""
    table = project.stages.predictions.held_out_table()
    chosen = dict(_choose_rows(project, member))
    if not chosen:
        return None

    indices = list(chosen)
    rows = np.stack(list(chosen.values()))
    if columns := own_columns(member, project.pool):
        rows = only_columns(rows, columns)

    column = table.members.index(member.name)
    answers = table.answers[indices, column]
    if table.probs is None:
        probs = (answers[:, None] == np.arange(len(table.classes))).astype(np.float32)
    else:
        probs = table.probs[indices, column]
    return CheckSample(member.sha256, rows, probs, answers)


def _choose_rows(project: ClassifierProject, member: Member) -> Iterator[tuple[int, Batch]]:
    """Yield a model's rows: their index in the predictions, and their input. Image files lose their metadata."""
    table = project.stages.predictions.held_out_table()
    data = project.data
    row_of = {item: row for row, item in enumerate(data.items.tolist())}
    data_rows = np.array([row_of[item] for item in table.items.tolist()])
    hashes = content_hashes(data.x[data_rows]) if table.content is None else table.content

    distinct = np.unique(hashes, return_index=True)[1]
    if member.logged:  # the served model may answer where its log does not
        distinct = distinct[table.answers[distinct, table.members.index(member.name)] >= 0]

    total_bytes = 0
    for index in _covering_rows(table, member.name, distinct):
        row = data.x[data_rows[index]]
        if data.is_picture:
            try:
                row = np.array([without_metadata(row[0])], dtype=object)
            except BadPicture:
                continue

        is_first = not total_bytes
        total_bytes += row.nbytes if row.dtype.kind in "fiub" else sum(map(len, row.ravel()))
        if total_bytes > MAX_BYTES and not is_first:
            return
        yield index, row


def _covering_rows(table: PredictionTable, model: str, shuffled: IntArray) -> list[int]:
    """Choose rows that cover the model's answers, rare ones first, and a few on which it is least confident.

    `shuffled` has the distinct rows by content hash, so the choice does not depend on the data's order or labels.
    """
    column = table.members.index(model)
    answers = table.answers[shuffled, column]

    # Take the first row of each class, then the second, and so on.
    _, class_of, class_sizes = np.unique(answers, return_inverse=True, return_counts=True)
    by_class = np.argsort(class_of, kind="stable")
    turn = np.empty(len(shuffled), dtype=np.int64)
    turn[by_class] = np.arange(len(shuffled)) - np.repeat(np.cumsum(class_sizes) - class_sizes, class_sizes)
    in_turns = shuffled[np.lexsort((class_sizes[class_of], turn))][:MAX_ROWS].tolist()

    uncertain = []
    if table.probs is not None:
        confidence = table.probs[shuffled, column].max(axis=1)
        uncertain = shuffled[np.argsort(confidence, kind="stable")[:UNCERTAIN_ROWS]].tolist()
    return list(dict.fromkeys([*in_turns[: MAX_ROWS - UNCERTAIN_ROWS], *uncertain, *in_turns]))[:MAX_ROWS]
