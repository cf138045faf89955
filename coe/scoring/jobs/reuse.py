"""The source of a job's cheap models: students that it trains, or a first tier that an earlier job has kept.

A new job takes one of three ways, and a resumed job stays on its way:

- `nothing`: all models answer the pilot sample, and the reference model also the rows that train the students.
- `students`: the same without training. The pilot sample shows whether the kept students still pay.
- `tier`: the hosted reference model has answered part of the table before, or the table is too small for a pilot
  sample. Earlier samples stand in for it.

The certificate never rests on any of this. It always comes from a new sample.
"""

from __future__ import annotations

import json
import math
import shutil
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
from filelock import BaseFileLock, FileLock
from numpy.typing import NDArray
from pydantic import ValidationError

from coe.cascade.table_certificate import TableGuarantee, answers_and_scores, count_reaching
from coe.cascade.table_forecast import evidence_of, pooled_evidence
from coe.cost.formatting import duration
from coe.cost.machines import HERE
from coe.errors import InvalidInput
from coe.io.storage.atomic import write_text
from coe.io.storage.permissions import private_folder
from coe.members.checks.model_check import CheckedModels
from coe.members.code import fingerprint
from coe.members.students.mlp import SYNTHETIC_ROWS
from coe.members.students.recipe import Targets, TrainingSet
from coe.members.students.training import load_or_train_students, recipes_for
from coe.project.cache import digest
from coe.project.folder import ProjectFolder
from coe.project.job_records import JOBS
from coe.project.stages.distillation import MIN_TRAINING_ROWS, answers_as_labels
from coe.scoring.items import Items
from coe.scoring.jobs.backends import Backends
from coe.scoring.jobs.pilot import MIN_ROWS, Pilot
from coe.scoring.store import Scores
from coe.types import BoolArray, Cascade, FloatArray, IntArray, Member
from coe.types.jobs import FirstTier, KeptTier
from coe.types.pool import STUDENT

MIN_CACHED_PILOT_ROWS = 5
"""The number of cached answers for the pilot sample that shows that earlier jobs have scored part of the table."""
MAX_LOST_SHARE = 0.2
"""The loss in the share of answered rows at which a tier is replaced. Training takes at most this share of the rows."""

RECORD = "tier.json"
_FOLDER_PLACEHOLDER = "{students}"

MIN_REFERENCE_TIME_S = 180.0
"""The time of a local reference model for the whole table, below which training students rarely pays."""
MAX_SYNTHETIC_SHARE = 0.05
"""The most synthetic rows that the reference model labels, as a share of the table. The output does not use them."""


class TierSupply:
    """Runs the pilot sample with the cheap models that a job may use, and keeps its certified tier for later jobs."""

    def __init__(self, backends: Backends, pilot: Pilot, check_models: Callable[[], CheckedModels]) -> None:
        self._backends = backends
        self._pilot = pilot
        self._check_models = check_models
        self._state = backends.state
        self._project = backends.project
        self._reference = backends.state.job.reference
        self._own_pool = backends.pool

    def prepare(self, certified: Cascade | None) -> CheckedModels:
        """Store the outputs from which the job is planned, check the models, and add the students to the pool."""
        for member in self._backends.pool.members:
            self._pilot.open_store(member)

        if certified is not None:
            self._prepare_certified(certified)
            return self._check_models()

        if self._state.is_new:
            self._check_out()
        is_kept = self._state.job.kept is not None and self._prepare_kept(self._state.job.kept)
        if not is_kept:
            self._pilot.run(with_training_rows=True)

        checked = self._check_models()
        if not is_kept:
            self._train_students()

        # A resumed job may have chosen a student that could not be trained this time.
        first_tier = self._state.job.first_tier
        if first_tier is not None and any(model not in self._state.stores for model in first_tier.members):
            self._state.reset_cascade()
        return checked

    def keep(self, tier: FirstTier, guarantee: TableGuarantee, sample: IntArray, passing_index: int | None) -> None:
        """Keep a tier for later jobs if it has paid, with what its certification sample has shown.

        Args:
            tier: The job's first tier.
            guarantee: The guarantee that was tested.
            sample: The positions of the certification sample.
            passing_index: The index of the certified threshold, or None if none has passed.
        """
        job = self._state.job
        earlier = job.kept if job.kept is not None and self._has_same_limit(job.kept) else None
        if earlier is not None and job.rows >= MIN_ROWS:
            accepted = self._acceptable_share(tier, sample, guarantee.budget / guarantee.rows)
            if not _still_pays(earlier, accepted):
                self._shelf.discard()
                return

        if job.reuses == "tier":
            assert earlier is not None
            evidence = pooled_evidence(earlier.evidence, evidence_of(*self._compare(tier, sample), tier.thresholds))
            self._shelf.save(earlier.model_copy(update={"evidence": evidence}))
        elif passing_index is not None:
            thresholds = tier.thresholds[: passing_index + 1]
            random_rows = np.union1d(sample, self._pilot.planning_rows)
            score, _ = self._compare(tier)
            cheap_models = map(self._backends.pool.member, tier.members)
            kept = KeptTier(
                tier=tier.model_copy(update={"thresholds": thresholds}),
                students=tuple(member for member in cheap_models if member.name not in self._project.file.models),
                max_differing=self._project.differs.at_most,
                evidence=evidence_of(*self._compare(tier, random_rows), thresholds),
                accepted=float(np.mean(score >= thresholds[-1])) if earlier is None else earlier.accepted,
            )
            self._shelf.save(kept)

    def _prepare_certified(self, cascade: Cascade) -> None:
        """Measure the project's cascade, without a hosted last model if earlier jobs have shown its price."""
        is_priced = (
            self._backends.is_hosted(self._reference) and self._backends.hosted(self._reference).pricer.has_history
        )
        if is_priced and len(cascade.tiers) == 2 and cascade.tiers[-1].members == (self._reference,):
            self._pilot.run_preview(cascade.tiers[0].members)
        else:
            self._pilot.run(with_training_rows=False)

    def _train_students(self) -> None:
        if not len(self._pilot.sample.training):
            return

        for student in train_students(self._backends, self._pilot):
            if isinstance(student, str):
                self._backends.notify(student)
            else:
                self._add_model(student)
                self._pilot.run_model(student.name, self._pilot.sample.shared)

    def _check_out(self) -> None:
        """Record in a new job what it reuses."""
        kept = self._shelf.check_out()
        if kept is None:
            return

        if self._can_skip_pilot(kept):
            self._state.update(reuses="tier", kept=kept)
        elif kept.students and self._state.job.rows >= MIN_ROWS:
            self._state.update(reuses="students", kept=kept)

    def _can_skip_pilot(self, kept: KeptTier) -> bool:
        if not self._backends.is_hosted(self._reference) or not self._has_same_limit(kept):
            return False

        reference = self._backends.hosted(self._reference)
        keys, _ = reference.identify(self._pilot.sample.shared.x)
        is_familiar = len(reference.cache.get(keys)) >= MIN_CACHED_PILOT_ROWS
        return reference.pricer.has_history and (is_familiar or self._state.job.rows < MIN_ROWS)

    def _prepare_kept(self, kept: KeptTier) -> bool:
        """Run the kept models, and return whether to use them. If not, the job is left as if nothing had been kept."""
        reason = self._try_students(kept)
        if not reason:
            self._run_kept(kept)
            reason = self._judge(kept)
        if not reason:
            self._backends.notify(f"Reusing {' + '.join(kept.tier.members)} from an earlier job.")
            return True

        self._backends.notify(f"The first tier of an earlier job is replaced, because {reason}.")
        self._backends.pool = self._own_pool
        for student in kept.students:
            self._state.delete_store(student.name)
        self._state.reset_cascade()
        self._state.update(reuses="nothing", kept=None)
        return False

    def _try_students(self, kept: KeptTier) -> str:
        """Add the kept students to the pool. Return the reason if they no longer run, as after a library's upgrade."""
        try:
            for student in kept.students:
                self._add_model(student)
                self._pilot.run_model(student.name, self._pilot.sample.shared)
        except InvalidInput as error:
            return f"it no longer runs ({' '.join(str(error).split())[:200]})"
        return ""

    def _run_kept(self, kept: KeptTier) -> None:
        if self._state.job.reuses == "students":
            self._pilot.run(with_training_rows=False)
            return

        # The pool of a small table has only the reference model.
        for name in kept.tier.members:
            if name not in self._state.stores:
                self._add_model(self._backends.runner.schema.pool.member(name))
        self._pilot.run_preview(kept.tier.members)

    def _judge(self, kept: KeptTier) -> str:
        """Return the reason if a kept tier no longer pays on the pilot sample, and a new one can be chosen."""
        job = self._state.job
        is_chosen = job.first_tier is not None or job.cascade is not None
        if is_chosen or job.rows < MIN_ROWS or not self._has_same_limit(kept):
            return ""

        # Without a pilot sample for the reference model, only the scores can show a change.
        compared_rows = self._pilot.rows if job.reuses == "students" else None
        accepted = self._acceptable_share(kept.tier, compared_rows, kept.max_differing)
        if _still_pays(kept, accepted):
            return ""
        return f"it would answer {accepted:.0%} of the rows instead of {kept.accepted:.0%}"

    def _acceptable_share(self, tier: FirstTier, sample: IntArray | None, max_differing: float) -> float:
        """Return the share of the pilot sample that a tier answers at its lowest threshold that `sample` allows.

        A threshold is allowed unless clearly more than the share `max_differing` of the sample differs. This is more
        lenient than the certificate, so that one unlucky sample does not cost a new training.
        """
        n_accepted = count_reaching(self._compare(tier)[0], tier.thresholds)
        if sample is not None:
            score, differs = self._compare(tier, sample)
            n_expected = max_differing * len(sample)
            n_differing = count_reaching(score[differs], tier.thresholds)
            n_accepted = n_accepted[n_differing <= n_expected + 2 * math.sqrt(n_expected)]
        return float(n_accepted.max(initial=0) / len(self._pilot.sample.shared))

    def _compare(self, tier: FirstTier, rows: IntArray | None = None) -> tuple[FloatArray, BoolArray]:
        """Return a tier's scores, by default for the pilot sample, and whether the reference model differs."""
        outputs = self._pilot.outputs(rows)
        answers, score = answers_and_scores(tier.members, tier.rule, outputs.outputs(tier.members))
        return score, answers != outputs[self._reference].answers

    def _add_model(self, member: Member) -> None:
        pool = self._backends.pool
        self._backends.pool = pool.model_copy(update={"members": (member, *pool.members)})
        self._pilot.open_store(member)

    def _has_same_limit(self, kept: KeptTier) -> bool:
        return kept.max_differing == self._project.differs.at_most

    @property
    def _shelf(self) -> TierShelf:
        all_models = self._backends.runner.schema.pool
        key = self._state.tier_key(all_models, self._reference, self._project.file.students)
        return TierShelf(self._project, key, self._state.students_folder)


def _still_pays(kept: KeptTier, accepted: float) -> bool:
    """Return whether a tier that now answers this share of the rows is still worth more than choosing a new one."""
    return accepted >= max(kept.accepted - MAX_LOST_SHARE, kept.accepted / 2)


class TierShelf:
    """The kept tier of one set of models.

    A job works on its own copy of the students, so a concurrent job may replace the kept ones at any time.

    Args:
        project: The project.
        key: The fingerprint of the models.
        students_folder: The folder of the job's students, relative to the project.
    """

    def __init__(self, project: ProjectFolder, key: str, students_folder: str) -> None:
        self._folder = project.cache.path(f"{JOBS}/tiers/{key}")
        self._job_folder = project.folder / students_folder
        self._job_prefix = json.dumps(students_folder)[1:-1]

    def check_out(self) -> KeptTier | None:
        """Copy the kept students into the job's folder, and return their tier. None if there is no usable one."""
        if not self._folder.exists():
            return None

        with self._lock():
            try:
                text = (self._folder / RECORD).read_text(encoding="utf-8")
                kept = KeptTier.model_validate_json(text.replace(_FOLDER_PLACEHOLDER, self._job_prefix))
                _copy_students(kept, self._folder, self._job_folder)
            except FileNotFoundError, UnicodeError, ValidationError:
                return None
        return kept

    def save(self, kept: KeptTier) -> None:
        """Replace the kept tier with the job's. The record is written last, so a killed job leaves none."""
        with self._lock():
            self._delete()
            _copy_students(kept, self._job_folder, private_folder(self._folder))
            write_text(self._folder / RECORD, kept.model_dump_json().replace(self._job_prefix, _FOLDER_PLACEHOLDER))

    def discard(self) -> None:
        """Delete the kept tier, so that the next job chooses a new one."""
        with self._lock():
            self._delete()

    def _delete(self) -> None:
        (self._folder / RECORD).unlink(missing_ok=True)
        shutil.rmtree(self._folder, ignore_errors=True)

    def _lock(self) -> BaseFileLock:
        return FileLock(private_folder(self._folder.parent) / "lock")


def _copy_students(kept: KeptTier, source: Path, destination: Path) -> None:
    for student in kept.students:
        recipe = student.name.removeprefix(STUDENT)
        shutil.copytree(source / recipe, destination / recipe, dirs_exist_ok=True)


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
