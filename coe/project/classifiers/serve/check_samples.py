"""Chooses the rows with which new replicas check their outputs; see `coe.members.checks.self_check`."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

import numpy as np

from coe.data.dataset import content_hashes
from coe.data.records import only_columns
from coe.deploy.package import IN_IMAGE
from coe.members.base import Batch, make_runner, own_columns
from coe.members.checks.self_check import CheckSample, predict_each, sample_file
from coe.members.checks.staleness import ROUNDING, asked_again
from coe.project.folder import Notify
from coe.storage import files
from coe.types import IntArray, Member, Plan

if TYPE_CHECKING:
    from coe.project.classifiers.project import ClassifierProject

MAX_ROWS = 32
MAX_BYTES = 2 * 2**20
"""The size of a sample's inputs. It has at least one row, however large."""

NOT_LOCAL = ("openai", "endpoint", "table")
"""Runners whose outputs are not computed on the node."""


def sample_files(project: ClassifierProject, plan: Plan, notify: Notify) -> dict[str, dict[str, str]]:
    """Return the self-check's files as deployment -> path -> text, and tell the user that they contain data."""
    settings = project.file.service
    placements = [p for p in plan.placements if plan.pool.member(p.member).runner not in NOT_LOCAL]
    if not settings.self_check or not placements:
        return {}
    if (settings.code or "").startswith(IN_IMAGE):
        notify("self-check: skipped, because service.code names a folder in your own image")
        return {}

    texts = {name: _cached_sample(project, plan.pool.member(name)) for p in placements for name in p.members}
    if skipped := [model for model, text in texts.items() if not text]:
        notify(f"self-check: skipped for nondeterministic models: {', '.join(skipped)}")
    if any(texts.values()):
        notify(
            f"self-check: up to {MAX_ROWS} rows of the data are deployed with the models; "
            "to deploy none, set `service: {self_check: false}`"
        )

    samples = {p.deployment: {sample_file(name): texts[name] for name in p.members if texts[name]} for p in placements}
    return {deployment: sample for deployment, sample in samples.items() if sample}


def _cached_sample(project: ClassifierProject, member: Member) -> str:
    inputs = {
        "model": member.sha256 or "",
        "data": project.stages.students.data_fingerprint,
        "outputs": project.predictions().fingerprint([member.name]),
    }
    return project.cache.get(
        sample_file(member.name),
        inputs,
        compute=partial(_compute_sample, project, member),
        read=lambda path: path.read_text(encoding="utf-8"),
        write=files.write_text,
    )


def _compute_sample(project: ClassifierProject, member: Member) -> str:
    """Return a model's sample as JSON, or an empty string if the model is nondeterministic."""
    certified = _certified_sample(project, member)

    with closing(make_runner(member, project.pool, project.folder)) as runner:
        runner.load()
        try:
            probs, answers = zip(*predict_each(runner.ask, certified.rows), strict=True)
            repeated_probs = [row_probs for row_probs, _ in predict_each(runner.ask, certified.rows)]
        except Exception:  # a model that fails on a single row fails in service too, and its replicas report that
            return certified.to_json()

    if np.abs(np.subtract(probs, repeated_probs)).max() > ROUNDING:
        return ""

    change = float(np.abs(np.subtract(probs, certified.probs)).max())
    if change <= ROUNDING:
        return certified.to_json()

    # Either the outputs depend on the batch, or this machine does not reproduce the certified ones.
    verdict = asked_again(member, project.pool, project.folder, project.data, project.predictions())
    if verdict == "random":
        return ""
    if verdict == "changed":
        return certified.to_json()
    return replace(certified, probs=np.array(probs), answers=np.array(answers), batch_noise=change).to_json()


def _certified_sample(project: ClassifierProject, member: Member) -> CheckSample:
    """Return the sample with the stored predictions, and with only the columns that the model reads."""
    table = project.predictions()
    indices, rows = _choose_rows(project)
    if columns := own_columns(member, project.pool):
        rows = only_columns(rows, columns)

    column = table.members.index(member.name)
    answers = table.answers[indices, column]
    if table.probs is None:
        probs = (answers[:, None] == np.arange(len(table.classes))).astype(np.float32)
    else:
        probs = table.probs[indices, column]
    return CheckSample(member.sha256, rows, probs, answers)


def _choose_rows(project: ClassifierProject) -> tuple[IntArray, Batch]:
    """Return the rows with the smallest content hashes: their indices in the predictions, and their inputs.

    This is a random sample that does not depend on the rows' order or labels.
    """
    table = project.predictions()
    data = project.data
    row_of = {item: row for row, item in enumerate(data.items.tolist())}
    data_rows = np.array([row_of[item] for item in table.items.tolist()])

    hashes = content_hashes(data.x[data_rows]) if table.content is None else table.content
    indices = np.unique(hashes, return_index=True)[1][:MAX_ROWS]
    rows = data.x[data_rows[indices]]

    sizes = [row.nbytes if row.dtype.kind in "fiub" else sum(map(len, row.ravel())) for row in rows]
    count = max(1, int(np.searchsorted(np.cumsum(sizes), MAX_BYTES, side="right")))
    return indices[:count], rows[:count]
