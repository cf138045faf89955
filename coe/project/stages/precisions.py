"""Chooses the half precision in which each network may run on GPUs, and computes its outputs for the certificate.

A *trial* on a few calibration rows chooses between float16, bfloat16 and neither. It proves nothing, and reads no
certification row. The proof is the certificate, which covers the rounded outputs (`coe.cascade.rounding`).
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from contextlib import closing
from dataclasses import dataclass, replace
from functools import cached_property, partial
from typing import get_args

import numpy as np

from coe.cascade.certify import CERTIFICATION_SPLIT
from coe.cascade.rounding import Rerun, Rounding
from coe.cascade.search import SPLIT
from coe.cost import accelerators
from coe.cost.estimate import CoreTimes
from coe.cost.gpu_time import supports
from coe.errors import InvalidInput
from coe.members.base import BatchReply, make_runner
from coe.members.checked import join_replies
from coe.members.devices.assignment import using_all_cores
from coe.members.predict import answered, replies
from coe.project.cache import digest
from coe.project.file import CORE
from coe.project.folder import ProjectFolder
from coe.project.keys.timings_key import imported_profiles, timing_keys
from coe.project.stages.distillation import Distillation
from coe.project.stages.gpu_reruns import GpuReruns, rows_of
from coe.project.stages.predictions import Predictions
from coe.project.stages.pricing import Hardware
from coe.types import MISSING_VOTE, FrozenModel, Member
from coe.types.tables import PredictionTable
from coe.types.variants import HalfPrecision, Variant

TRIAL_ROWS = 100
CHANCE_CHANGES = 2
LIMIT_SHARE = 0.25
"""A trial may change that many answers, and besides this share of what the guarantee allows."""

_MODEL_ERRORS = (InvalidInput, RuntimeError, TypeError, ValueError)
"""What a network raises if it cannot run in a precision. A failed download is none of them."""


class Trial(FrozenModel):
    """The result of running a model in a half precision on some calibration rows."""

    rows: int
    changed: int = 0
    overflowed: int = 0
    error: str = ""

    def objection(self, max_loss: float) -> str:
        """Return why the model should not run in that precision, or an empty text."""
        if self.error:
            return f"fails ({self.error})"
        if self.overflowed:
            return f"overflows on {self.overflowed} of {self.rows} rows"
        if self.changed > CHANCE_CHANGES + LIMIT_SHARE * max_loss * self.rows:
            return f"changes {self.changed} of {self.rows} answers"
        return ""


@dataclass(frozen=True)
class Precisions:
    """The half precisions of a project's networks.

    Attributes:
        cpu_times: The times of the models that run on nodes, which tell whether they can use a GPU.
        versions: The version of each model.
    """

    project: ProjectFolder
    hardware: Hardware
    students: Distillation
    predictions: Predictions
    cpu_times: Mapping[str, CoreTimes]
    versions: Mapping[str, str]

    @cached_property
    def chosen(self) -> dict[str, HalfPrecision]:
        """The precision of each model that has one. It applies on the GPUs that support it."""
        chosen = {}
        for member in self.students.pool.members:
            usable = (precision for precision in self._candidates(member) if not self._objection(member, precision))
            if (precision := next(usable, None)) is not None:
                chosen[member.name] = precision
        return chosen

    @cached_property
    def reruns(self) -> GpuReruns:
        """The store of the models' outputs in half precision and on GPUs."""
        sample = self.predictions.table().split(CERTIFICATION_SPLIT)
        return GpuReruns(self.project, sample, self.students.data_fingerprint, self.versions)

    def objections(self, model: str) -> list[str]:
        """Return what went wrong in each trial of a model that stays in float32. A pinned model has had none."""
        member = self.students.pool.member(model)
        tried = [] if model in self.chosen else self._candidates(member)
        return [f"in {precision} it {self._objection(member, precision)}" for precision in tried]

    def rounding(self, models: Collection[str]) -> Rounding:
        """Return the other outputs that these models may give for the certification rows, wherever they are placed."""
        return Rounding(tuple(rerun for model in sorted(models) for rerun in self._reruns_of(model)))

    # --- The choice ---------------------------------------------------------------------------------------------------

    def _candidates(self, member: Member) -> list[HalfPrecision]:
        """Return the precisions to try, the finer one first."""
        times = self.cpu_times.get(member.name)
        is_open = member.traits.has_precision and member.precision is None and not member.logged
        if not is_open or times is None or not times.uses_gpu:
            return []
        if times.variant not in (Variant(), Variant(engine="compile")) or not self._are_gpus_known:
            return []

        # A what-if that only sets a precision shares the project's models, so the entry may have one.
        entry = self.project.file.models.get(member.name)
        written = entry.get("precision") if isinstance(entry, dict) else None

        precisions: tuple[HalfPrecision, ...] = get_args(HalfPrecision)
        return [
            precision
            for precision in precisions
            if written in (None, precision) and self._gpus_with(precision) and self._may_be_timed(member, precision)
        ]

    @property
    def _are_gpus_known(self) -> bool:
        return all(accelerators.find(name) is not None for name in self.hardware.real_gpus)

    def _gpus_with(self, precision: HalfPrecision) -> list[str]:
        gpus = {name: accelerators.find(name) for name in sorted(self.hardware.real_gpus)}
        return [name for name, gpu in gpus.items() if gpu is not None and supports(gpu, Variant(precision))]

    def _may_be_timed(self, member: Member, precision: HalfPrecision) -> bool:
        """Return whether `timings` allows a precision. If it has the model on a GPU, it must be in that one."""
        gpus = self.hardware.real_gpus
        keys = (key for model, key in self._timing_keys if model == member.name and key != CORE)
        if not any(self.hardware.resolve(key) in gpus for key in keys):
            return True
        return any((p.member, p.precision) == (member.name, precision) for p in imported_profiles(self.project))

    @cached_property
    def _timing_keys(self) -> set[tuple[str, str]]:
        return timing_keys(self.project)

    def _objection(self, member: Member, precision: HalfPrecision) -> str:
        trial: Trial = self.project.cache.get_json(
            f"trials/{digest(member.name, precision)[:16]}.json",
            {"model": self.versions[member.name], "data": self.students.data_fingerprint},
            Trial,
            partial(self._run_trial, member, precision),
        )

        promise = self.project.file.promise
        if promise is None:
            return trial.objection(0.0)
        return trial.objection(max(0.0, promise.differs.at_most if promise.differs else promise.accuracy.max_loss))

    def _run_trial(self, member: Member, precision: HalfPrecision) -> Trial:
        calibration = self.predictions.table().split(SPLIT)
        spread = np.linspace(0, len(calibration) - 1, TRIAL_ROWS).astype(np.int64)
        sample = calibration.rows(np.unique(spread))

        try:
            reply = self._run(member, precision, sample)
        except _MODEL_ERRORS as error:
            return Trial(rows=len(sample), error=" ".join(str(error).split())[:200])

        changed = np.sum(reply.answers != sample.outputs([member.name]).answers[:, 0])
        return Trial(rows=len(sample), changed=int(changed), overflowed=len(reply.overflowed))

    # --- The outputs --------------------------------------------------------------------------------------------------

    def _reruns_of(self, model: str) -> Iterator[Rerun]:
        """Yield a model's outputs on the GPUs that were measured. This machine stands in for the others."""
        gpus = sorted(self.hardware.real_gpus)
        yield from filter(None, (self.reruns.load(model, gpu) for gpu in gpus))

        precision = self.chosen.get(model)
        if precision is None:
            return

        measured = [self.reruns.load(model, gpu, precision) for gpu in self._gpus_with(precision)]
        yield from filter(None, measured)
        if not all(measured):
            member = self.students.pool.member(model)
            yield self.reruns.local(model, precision, partial(self._certification_outputs, member, precision))

    def _certification_outputs(self, member: Member, precision: HalfPrecision) -> BatchReply:
        """Run a model on the certification rows. If it fails there, it answers none, and so is not certified."""
        sample = self.reruns.certified
        try:
            return self._run(member, precision, sample)
        except _MODEL_ERRORS:
            probs = np.zeros((len(sample), len(sample.classes)), dtype=np.float32)
            return BatchReply(probs, answers=np.full(len(sample), MISSING_VOTE))

    def _run(self, member: Member, precision: HalfPrecision, sample: PredictionTable) -> BatchReply:
        rounded = member.model_copy(update={"precision": precision})
        data = rows_of(sample, self.students.data)

        parts = []
        with using_all_cores(), closing(make_runner(rounded, self.students.pool, self.project.folder)) as runner:
            runner.load()
            for rows, reply in replies(rounded, runner, data):
                parts.append(replace(reply, answers=answered(reply.probs, reply.answers)))
                self.project.progress(f"running {member.name} in {precision}", rows.stop, len(data))
        return join_replies(parts)
