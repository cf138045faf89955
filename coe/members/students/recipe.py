"""The interface of a recipe for a student, and the training set that it learns from."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, ClassVar, NamedTuple

import numpy as np
from numpy.typing import NDArray

from coe.members.label_scores import SetCodec
from coe.members.students.pretrained import PretrainedEncoder
from coe.members.students.soft_targets import soft_targets
from coe.types import FloatArray, IntArray, Member, Pool, Probabilities

MAX_LABEL_LOGIT = 7.0
"""A limit for the targets of multi-label students, so that the fit is not spent on labels that are beyond doubt."""


class UnsuitableModel(Exception):
    """A recipe does not work for this reference model, as only loading the model shows."""


class Targets(NamedTuple):
    """The reference model's class indices for some rows, and its probabilities if it has any."""

    answers: IntArray
    probs: Probabilities | None


@dataclass(frozen=True)
class TrainingSet:
    """The training rows with the reference model's answers."""

    reference: Member
    pool: Pool
    folder: Path
    """The project's folder, which the reference's files are relative to."""
    x: NDArray[Any]
    answers: IntArray
    """(rows,) class indices."""
    probs: Probabilities | None
    """(rows, classes); None if the reference has no probabilities, or its answer is not the most probable class."""
    label_rows: Callable[[NDArray[Any]], Targets] | None
    """Returns the reference's outputs for further rows; None if that costs money or another server's time."""
    seed: int = 0
    labels: IntArray | None = None
    """(rows,) the true class indices, if the guarantee is about them."""

    @classmethod
    def from_outputs(
        cls,
        reference: Member,
        pool: Pool,
        folder: Path,
        x: NDArray[Any],
        answers: IntArray,
        probs: Probabilities | None,
        label_rows: Callable[[NDArray[Any]], Targets] | None,
    ) -> TrainingSet:
        """Create a training set, dropping probabilities that are all one-hot or that contradict the answers."""
        targets = probs if pool.labels else soft_targets(answers, probs)
        return cls(reference, pool, folder, x, answers, targets, label_rows)

    def sample(self, count: int) -> TrainingSet:
        """Return a random sample of at most `count` rows."""
        return self.rows(self.sampled_rows(count))

    def sampled_rows(self, count: int) -> IntArray:
        """Return the positions of the rows of `sample`, in ascending order."""
        return np.sort(np.random.default_rng(self.seed).permutation(len(self.x))[:count])

    def rows(self, rows: IntArray) -> TrainingSet:
        """Return the rows at these positions."""
        probs = None if self.probs is None else self.probs[rows]
        labels = None if self.labels is None else self.labels[rows]
        return replace(self, x=self.x[rows], answers=self.answers[rows], probs=probs, labels=labels)

    def label_logits(self, max_logit: float = MAX_LABEL_LOGIT) -> FloatArray:
        """Return a multi-label reference's logits, of shape (rows, labels), limited to `max_logit` on either side."""
        assert self.probs is not None
        logits = SetCodec(self.reference, self.pool).logits(self.probs, self.answers)
        return np.clip(logits, -max_logit, max_logit)

    @property
    def texts(self) -> list[str]:
        """The rows of a text model."""
        return list(self.x[:, 0].tolist())


class Recipe(ABC):
    """A way to make a cheap model from a training set. Its libraries are imported only for training."""

    name: str
    packages: tuple[str, ...] = ()
    """Modules that it needs beside scikit-learn and skops."""
    generation: ClassVar[int] = 1
    """The set of recipes that introduced it. A project with stored students does not start to train later ones."""
    learns_classes: ClassVar[bool] = True
    learns_labels: ClassVar[bool] = False
    """Whether it can learn from a reference with one class per item, and from a multi-label one."""
    learns_true_labels: ClassVar[bool] = False
    """Whether a second student of this kind is trained on the true labels, if there are any."""
    learns_from_rows: ClassVar[bool] = True
    """False if it only converts the reference model, so that it does no better on training rows than on others."""
    reads_labels = False
    """Whether its student depends on `TrainingSet.labels`."""

    @abstractmethod
    def applies(self, reference: Member, pool: Pool) -> bool:
        """Whether the recipe works for this kind of model and item."""

    def is_default(self, reference: Member) -> bool:  # noqa: ARG002
        """Whether the recipe is tried without being named, whatever the reference costs."""
        return True

    @abstractmethod
    def train(self, data: TrainingSet, folder: Path) -> None:
        """Write the student's files into an empty folder. Raises `UnsuitableModel`."""

    def retrain(self, data: TrainingSet, trained: Path, folder: Path) -> None:  # noqa: ARG002
        """Like `train`, for a temporary copy of the student in `trained`, whose files it may link."""
        self.train(data, folder)

    @abstractmethod
    def member_fields(self, reference: Member, pool: Pool, folder: str) -> dict[str, Any]:
        """Return the fields of the student's `Member` except its name. `folder` is relative to the project."""


class PretrainedRecipe(Recipe):
    """A head on a downloaded encoder. It pays only before an expensive reference, and has a variant for GPUs."""

    encoder: ClassVar[PretrainedEncoder]
    is_large: ClassVar[bool] = False
    """Whether training takes minutes, so that it needs prices at which it can pay."""

    @abstractmethod
    def write_float16(self, trained: Path, folder: Path) -> None:
        """Write the files of a trained student's float16 variant into an empty folder."""

    @abstractmethod
    def float16_fields(self, reference: Member, pool: Pool, folder: str) -> dict[str, Any]:
        """Return `member_fields` for that variant, except the precision."""


def is_table(pool: Pool) -> bool:
    """Whether an item is a row of a table."""
    return pool.is_record or (pool.input_dtype == "float32" and len(pool.input_shape) == 1)
