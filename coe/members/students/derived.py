"""Recipes that vary another one: by learning the true labels, or by running in float16."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

from coe.members.students.recipe import PretrainedRecipe, Recipe, TrainingSet, UnsuitableModel
from coe.types import Member, Pool
from coe.types.pool import FROM_LABELS


class FromLabels(Recipe):
    """The same student, trained on the true labels. It does not learn the reference's mistakes."""

    reads_labels = True

    def __init__(self, base: Recipe) -> None:
        self._base = base
        self.name = base.name + FROM_LABELS
        self.packages = base.packages

    def applies(self, reference: Member, pool: Pool) -> bool:
        """Return whether the base recipe applies, and each row has one class."""
        return not pool.labels and self._base.applies(reference, pool)

    def train(self, data: TrainingSet, folder: Path) -> None:
        """Train the base recipe with the labels in place of the reference's outputs."""
        self._base.train(_with_labels_as_answers(data), folder)

    def retrain(self, data: TrainingSet, trained: Path, folder: Path) -> None:
        """Do the same for a temporary copy."""
        self._base.retrain(_with_labels_as_answers(data), trained, folder)

    def member_fields(self, reference: Member, pool: Pool, folder: str) -> dict[str, Any]:
        """Return the fields of the base recipe."""
        return self._base.member_fields(reference, pool, folder)


def _with_labels_as_answers(data: TrainingSet) -> TrainingSet:
    assert data.labels is not None
    if len(set(data.labels.tolist())) < 2:
        raise UnsuitableModel("its training rows all have the same label")
    return replace(data, answers=data.labels, probs=None, label_rows=None)


class Float16(Recipe):
    """The variant of an encoder student for GPUs. It takes the trained head, so both answer almost alike.

    Args:
        original: The recipe of the student, which must be trained first.
        base: The recipe that has its encoder.
    """

    packages = ("torch", "transformers")

    def __init__(self, original: Recipe, base: PretrainedRecipe) -> None:
        self.original = original
        self._base = base
        self.name = f"{original.name}.float16"
        self.reads_labels = original.reads_labels

    def applies(self, reference: Member, pool: Pool) -> bool:
        """Return whether the original applies."""
        return self.original.applies(reference, pool)

    def train(self, data: TrainingSet, folder: Path) -> None:  # noqa: ARG002
        """Convert the original student, whose folder is beside this one."""
        self._base.write_float16(folder.with_name(self.original.name), folder)

    def member_fields(self, reference: Member, pool: Pool, folder: str) -> dict[str, Any]:
        """Return the fields of a transformer in float16."""
        return self._base.float16_fields(reference, pool, folder) | {"precision": "float16"}


def family_of(base: Recipe) -> list[Recipe]:
    """Return a recipe and those derived from it, in the order in which they can be trained."""
    family = [base, FromLabels(base)] if base.learns_true_labels else [base]
    if isinstance(base, PretrainedRecipe):
        family += [Float16(original, base) for original in family]
    return family
