"""The training of a job's students on the reference model's answers for the pilot sample."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Any

import numpy as np
from numpy.typing import NDArray

from coe.cost.formatting import duration
from coe.cost.machines import HERE
from coe.members.code import fingerprint
from coe.members.students.mlp import SYNTHETIC_ROWS
from coe.members.students.recipe import Targets, TrainingSet
from coe.members.students.training import load_or_train_students, recipes_for
from coe.project.cache import digest
from coe.project.stages.distillation import MIN_TRAINING_ROWS, answers_as_labels
from coe.scoring.items import Items
from coe.scoring.jobs.backends import Backends
from coe.scoring.jobs.pilot import Pilot
from coe.scoring.store import Scores
from coe.types import Member

MIN_REFERENCE_TIME_S = 180.0
"""The time of a local reference model for the whole table, below which training students rarely pays."""
MAX_SYNTHETIC_SHARE = 0.05
"""The most synthetic rows that the reference model labels, as a share of the table. The output does not use them."""


def train_students(backends: Backends, pilot: Pilot) -> Iterator[Member | str]:
    """Yield the students of the reference model, and notes on those that were not trained."""
    project = backends.project
    pool = backends.pool
    job = backends.state.job
    reference = pool.member(job.reference)
    training = pilot.sample.training

    scores = pilot.stored_scores(reference.name, training)
    is_answered = scores.answers >= 0
    x = training.x[is_answered]
    answers = scores.answers[is_answered]
    probs = None if scores.probs is None else scores.probs[is_answered]

    recipes = recipes_for(reference, pool, project.file.recipes)
    if len(x) < MIN_TRAINING_ROWS or len(np.unique(answers)) < 2 or not recipes:
        yield "No student was trained: no recipe applies, or the sample has only one class."
        return

    if job.first_tier is None and not project.on_cluster and not backends.is_hosted(reference.name):
        (baseline,) = backends.pass_options(reference.name, job.rows)
        if baseline.seconds < MIN_REFERENCE_TIME_S:
            needed = duration(baseline.seconds)
            yield f"No student was trained, because {reference.name} alone needs only about {needed}."
            return

    n_synthetic = 0

    def label_rows(rows: NDArray[Any]) -> Targets:
        nonlocal n_synthetic
        n_synthetic += len(rows)
        with pilot.load_locally(reference.name) as score:
            outputs = score(Items(np.arange(len(rows)), rows, {}))
        return Targets(answers_as_labels(outputs.answers), outputs.probs)

    can_label = not reference.traits.is_remote and MAX_SYNTHETIC_SHARE * job.rows >= SYNTHETIC_ROWS
    data = TrainingSet.from_outputs(
        reference, pool, project.folder, x, answers, probs, label_rows if can_label else None
    )
    data_fingerprint = digest(fingerprint(reference, project.folder), *training.rows, *answers)

    started_s = time.time()
    yield from load_or_train_students(data, data_fingerprint, recipes, project.progress, backends.state.students_folder)

    meter = backends.runner.meter
    meter.record_node_time(backends.local_offer, 1, started_s, time.time())
    synthetic = np.arange(n_synthetic)
    meter.record_task("(training)", HERE, None, Scores(synthetic, synthetic, busy_s=time.time() - started_s))
