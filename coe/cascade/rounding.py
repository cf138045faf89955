"""The answers that a certificate can rely on when a model's outputs depend on its device and its precision.

One model may run in float32 on a CPU and in float16 on a GPU, and a query may meet any mix of such replicas. So a test
counts a row as wrong unless every mix gives the same answer. Its certificate then holds for every placement.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise, product

import numpy as np

from coe.cascade.evaluate import route
from coe.types import MISSING_VOTE, BoolArray, Cascade, IntArray, Probabilities
from coe.types.tables import Outputs, PredictionTable
from coe.types.variants import HalfPrecision


@dataclass(frozen=True)
class Rerun:
    """A model's outputs for the certification rows, on another device or in another precision.

    Attributes:
        member: The model.
        answers: Its class indices, of shape (items,).
        probs: Its probabilities, of shape (items, classes).
        precision: The type that the planner has chosen for it, or None if it ran in its own.
        gpu: The GPU type that computed the outputs. It is empty if the planning machine did.
    """

    member: str
    answers: IntArray
    probs: Probabilities
    precision: HalfPrecision | None = None
    gpu: str = ""


@dataclass(frozen=True)
class Rounding:
    """The reruns that a certificate covers, besides the predictions themselves."""

    reruns: tuple[Rerun, ...] = ()

    def precisions(self, members: Collection[str]) -> dict[str, HalfPrecision]:
        """Return the half precision of each of these models that has one."""
        return {run.member: run.precision for run in self.reruns if run.precision and run.member in members}

    def gpus(self, members: Collection[str]) -> tuple[str, ...]:
        """Return the GPU types that have rerun any of these models."""
        return tuple(sorted({run.gpu for run in self.reruns if run.gpu and run.member in members}))

    def without_half_precision(self) -> Rounding:
        """Return the reruns of the models in their own precisions."""
        return Rounding(tuple(run for run in self.reruns if run.precision is None))

    def reliable_answers(self, cascade: Cascade, sample: PredictionTable) -> IntArray:
        """Return a cascade's answers, with `MISSING_VOTE` for each row on which some mix of the reruns has another."""
        answers = route(cascade, sample).answer
        if not any(run.member in cascade.members for run in self.reruns):
            return answers
        return np.where(self._can_differ(cascade, sample, answers), MISSING_VOTE, answers)

    def _can_differ(self, cascade: Cascade, sample: PredictionTable, answers: IntArray) -> BoolArray:
        """Try every mix. Tiers that share no votes are varied one after another, so their numbers of mixes only add."""
        can_differ = np.zeros(len(sample), dtype=np.bool_)
        can_reach = np.ones(len(sample), dtype=np.bool_)

        ends = [number + 1 for number in range(len(cascade.tiers)) if not cascade.is_carried(number)]
        for start, end in pairwise([0, *ends]):
            remaining = cascade.model_copy(update={"tiers": cascade.tiers[start:]})
            members = [member for tier in cascade.tiers[start:end] for member in tier.members]

            can_escalate = np.zeros(len(sample), dtype=np.bool_)
            for mix in self._mixes(members, sample):
                routing = route(remaining, mix)
                escalates = routing.tier >= end - start
                can_differ |= can_reach & ~escalates & (routing.answer != answers)
                can_escalate |= escalates
            can_reach &= can_escalate

        return can_differ

    def _mixes(self, members: Sequence[str], sample: PredictionTable) -> Iterator[_Mix]:
        choices = [[None, *(run for run in self.reruns if run.member == member)] for member in members]
        for chosen in product(*choices):
            yield _Mix(sample, {run.member: run for run in chosen if run is not None})


NO_ROUNDING = Rounding()


@dataclass(frozen=True)
class _Mix:
    """A sample in which reruns replace some models' outputs."""

    sample: PredictionTable
    reruns: Mapping[str, Rerun]

    def __len__(self) -> int:
        return len(self.sample)

    def outputs(self, members: Sequence[str]) -> Outputs:
        outputs = self.sample.outputs(members)
        answers = outputs.answers.copy()
        probs = None if outputs.probs is None else outputs.probs.copy()

        for column, member in enumerate(members):
            if (run := self.reruns.get(member)) is not None:
                answers[:, column] = run.answers
                if probs is not None:
                    probs[:, column] = run.probs
        return replace(outputs, answers=answers, probs=probs)
